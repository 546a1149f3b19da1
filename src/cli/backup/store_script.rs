//! `keepfs backup store` for a node whose `backup` is a directory: runs a command, and has the
//! mount store what it has written there as one snapshot.

use crate::backup_api::delivered_files::CommandHash;
use crate::cli::jobs::runner::exit_code::{NOT_FOUND, NOT_RUN};
use crate::cli::jobs::runner::{CommandEnd, Foreground};
use crate::cli::print_error;
use crate::error::Error;
use crate::mount::{Obstacle, OtherRun, RunSnapshot, attach_to_run, begin_run, end_run};
use crate::util::escape;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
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
            let answer = directory.metadata().and_then(|it| begin_run(&control, it.ino(), hash));
            let Some(obstacle) = answer.map_err(BeginError::Mount)? else {
                return Ok(ScriptRun { control, directory, command });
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

    /// Runs the command, and waits for the snapshot.
    pub fn finish(self) -> Result<ScriptEnd, Error> {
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

        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        let code = code.and_then(|it| u8::try_from(it).ok()).unwrap_or(1);
        Ok(ScriptEnd { code, snapshot: end_run(&self.control, status, leftovers) })
    }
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
        Obstacle::EarlierFiles => "the node's `backup` still has files of an earlier copy, or one \
                                   is open there: wait until they are stored, or remove them"
            .into(),
    }
}
