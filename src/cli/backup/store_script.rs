//! `keepfs backup store` for a node whose `backup` is a directory: runs a command, and has the
//! mount store what it has written there as one snapshot.

use crate::backup_api::delivered_files::CommandHash;
use crate::backup_api::directory::LACKS_FLAG;
use crate::cli::jobs::runner::exit_code::{NOT_FOUND, NOT_RUN, code_of_child};
use crate::cli::jobs::runner::{CommandEnd, Foreground};
use crate::cli::print_error;
use crate::error::Error;
use crate::mount::{
    Obstacle, OtherRun, RunSnapshot, Start, StoreFlag, attach_to_run, begin_run, end_run, plan_run,
};
use crate::util::escape;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

/// The environment variable that has the path of the `backup` directory.
const DIRECTORY_VARIABLE: &str = "KEEPFS_BACKUP_DIR";
/// How long the files of an earlier copy may take to be stored.
const FILES_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a `store` that has just ended may still seem to run.
const RUN_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How a run has ended.
pub(super) struct ScriptEnd {
    /// The command's exit code, as a shell would give it.
    pub code: u8,
    pub snapshot: io::Result<RunSnapshot>,
}

pub(super) enum BeginError {
    /// With the words for the obstacle.
    Busy(String),
    Mount(io::Error),
}

/// A run that the mount knows of. It fails if this is dropped before its end.
pub(super) struct ScriptRun<'a> {
    control: File,
    directory: &'a Path,
    /// That of the directory at the start.
    inode: u64,
    command: &'a [OsString],
}

impl<'a> ScriptRun<'a> {
    /// `directory` is an absolute path in `mount`.
    pub fn begin(
        mount: &Path,
        node: &str,
        directory: &'a Path,
        command: &'a [OsString],
    ) -> Result<ScriptRun<'a>, BeginError> {
        let control = File::open(mount.join(".keepfs/version")).map_err(BeginError::Mount)?;
        let hash = CommandHash::of(node, command);
        let began = Instant::now();

        loop {
            let inode = directory.metadata().map_err(BeginError::Mount)?.ino();
            let Some(obstacle) = begin_run(&control, inode, hash).map_err(BeginError::Mount)?
            else {
                return Ok(ScriptRun { control, directory, inode, command });
            };

            let timeout = match obstacle {
                Obstacle::EarlierFiles => FILES_TIMEOUT,
                Obstacle::OtherRun(_) | Obstacle::EarlierCommand { .. } => RUN_TIMEOUT,
            };
            if began.elapsed() >= timeout {
                return Err(BeginError::Busy(describe(&obstacle)));
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Empties the directory if the run is to replace its files.
    fn prepare(&self, flag: Option<StoreFlag>) -> Result<(), Error> {
        match plan_run(&self.control, flag) {
            Ok(Start::Empty) if flag == Some(StoreFlag::Replace) => self.empty(),
            Ok(Start::Empty | Start::Keep) => Ok(()),
            Ok(Start::KeepAndWarn) => {
                let _ = writeln!(io::stderr(), "keepfs: warning: {LACKS_FLAG}");
                Ok(())
            }
            // A daemon of 0.1.9 does not know the request, and empties the directory itself.
            Err(error)
                if flag != Some(StoreFlag::Add) && error.raw_os_error() == Some(libc::ENOTTY) =>
            {
                Ok(())
            }
            Err(error) if error.raw_os_error() == Some(libc::ENOTTY) => Err(Error::Other(
                "the daemon is too old for --add: restart it after the upgrade".into(),
            )),
            Err(error) => Err(Error::file("empty", self.directory)(error)),
        }
    }

    /// Removes the files of others, with the caller's permissions.
    fn empty(&self) -> Result<(), Error> {
        let failed = || Error::file("empty", self.directory);

        // Whoever may write the node could put a link to any other directory in its place.
        let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
        let open = File::options().read(true).custom_flags(flags).open(self.directory);
        let open = open.map_err(failed())?;
        let identity =
            |file: &File| file.metadata().map(|it| (it.dev(), it.ino())).map_err(failed());
        if identity(&open)? != (identity(&self.control)?.0, self.inode) {
            return Err(failed()(rustix::io::Errno::STALE.into()));
        }

        let directory = Path::new("/proc/self/fd").join(open.as_raw_fd().to_string());
        let remove = |name: &OsStr| {
            remove(&directory.join(name)).map_err(Error::file("remove", self.directory.join(name)))
        };

        let entries = fs::read_dir(&directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        entries.map_err(failed())?.iter().try_for_each(|entry| remove(&entry.file_name()))
    }

    /// Runs the command, and waits for the snapshot.
    pub fn finish(self, flag: Option<StoreFlag>) -> Result<ScriptEnd, Error> {
        if let Err(error) = self.prepare(flag) {
            print_error(error);
            let snapshot = end_run(&self.control, ExitStatus::from_raw(1 << 8), Vec::new());
            return Ok(ScriptEnd { code: 1, snapshot });
        }

        let program = &self.command[0];
        let mut command = Command::new(program);
        command.args(&self.command[1..]).env(DIRECTORY_VARIABLE, self.directory);

        let control = self.control.as_raw_fd();
        // SAFETY: the child has the descriptor until `exec`. The closure makes one system call, and
        // if that fails, so does the end of the run.
        unsafe {
            command.pre_exec(move || attach_to_run(BorrowedFd::borrow_raw(control)).or(Ok(())));
        }

        let ended = Foreground::new()?.run(&mut command);
        let CommandEnd { status, leftovers } = ended.unwrap_or_else(|error| {
            let code = if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_RUN };
            print_error(Error::file("start", program)(error));
            CommandEnd { status: ExitStatus::from_raw(i32::from(code) << 8), leftovers: Vec::new() }
        });

        let code = code_of_child(status);
        Ok(ScriptEnd { code, snapshot: end_run(&self.control, status, leftovers) })
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata()?.is_dir() {
        true => fs::remove_dir_all(path)
            .or_else(|_| unlock(path).and_then(|()| fs::remove_dir_all(path))),
        false => fs::remove_file(path),
    }
}

/// Lets the caller change its own directories in a tree, such as copies of read-only ones. Root
/// needs no such help, and must not follow a link that replaces one of them.
fn unlock(top: &Path) -> io::Result<()> {
    let user = rustix::process::geteuid().as_raw();
    let mut pending = Vec::from_iter((user != 0).then(|| top.to_owned()));

    while let Some(path) = pending.pop() {
        let found = path.symlink_metadata()?;
        if found.is_dir() && found.uid() == user {
            fs::set_permissions(&path, Permissions::from_mode(found.mode() | 0o700))?;
            pending.extend(fs::read_dir(&path)?.flatten().map(|it| it.path()));
        }
    }
    Ok(())
}

fn describe(obstacle: &Obstacle) -> String {
    const OTHER: &str = "another `keepfs backup store` of this node is running";

    match obstacle {
        Obstacle::OtherRun(Some(OtherRun { host, pid, uid })) => {
            format!("{OTHER}: process {pid} of user {uid} on {}", escape::line(host))
        }
        Obstacle::OtherRun(None) => format!("{OTHER}; `keepfs locks` shows it"),
        Obstacle::EarlierCommand { pid } => format!(
            "the command of an earlier `keepfs backup store` of this node is still running: wait \
             for process {pid}, or end it"
        ),
        Obstacle::EarlierFiles => "the node's `backup` still has changes of an earlier copy, or a \
                                   file is open there: wait until they are stored"
            .into(),
    }
}
