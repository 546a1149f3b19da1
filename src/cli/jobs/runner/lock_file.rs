//! A job's lock file, accessed through a local mount or through an agent.

use crate::admin::find_mount;
use crate::cli::role;
use crate::cli::target::agent::{Agent, AgentRequest, Channel, FileOwner};
use crate::cli::target::queue::queue_of;
use crate::client::unsquashed;
use crate::cluster::jobs::Predecessor;
use crate::error::Error;
use crate::mount::{LockStatus, register_job};
use crate::node::TOKEN_PREFIX;
use crate::procfs::mountinfo as table;
use jiff::Timestamp;
use rustix::fs::{
    AtFlags, CWD, FlockOperation, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, flock, utimensat,
};
use rustix::io::Errno;
use rustix::process::geteuid;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The mode of a job directory. As in `/tmp`, every user may create files and remove their own.
pub const SHARED_DIRECTORY_MODE: u32 = 0o1777;
/// The mode of a job's file. The sticky bit prevents users with only read access from locking it.
const JOB_FILE_MODE: u32 = 0o1666;

/// The file owners that a job accepts in a world-writable directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    Any,
    /// Files owned by the caller or by root.
    Own,
    /// Like `Own`, but root also accepts the file of another user's job.
    OwnOrUsers,
}

/// Identifies a file or directory.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    fn of(metadata: fs::Metadata) -> FileId {
        FileId { device: metadata.dev(), inode: metadata.ino() }
    }
}

/// An open lock file. Its lock is shared by all processes that inherit the descriptor.
#[derive(Clone)]
pub struct Lockable {
    pub path: PathBuf,
    backend: Backend,
}

#[derive(Clone)]
enum Backend {
    Mounted {
        mount: PathBuf,
        file: Arc<File>,
        /// Whether the file is a ticket in a lock directory. A ticket joins the queue when it is
        /// opened.
        is_ticket: bool,
        /// The file, or the directory of a ticket.
        id: FileId,
        /// The path as the user gave it, relative to the root of the mounted filesystem.
        given_path: PathBuf,
    },
    Remote {
        channel: Arc<Channel>,
    },
}

impl Lockable {
    /// Opens the file, creating it if necessary.
    ///
    /// It is opened read-only, as by flock(1). Closing such a descriptor does not wait for the
    /// daemon, even in a process that is being killed.
    pub fn open(path: &Path, agent: Option<&Agent>) -> Result<Lockable, Error> {
        Lockable::open_with(path, agent, 0o666)
    }

    /// Opens the file of a named job and checks its owner, so that another user cannot block the
    /// job.
    pub fn open_own(
        path: &Path,
        agent: Option<&Agent>,
        ownership: Ownership,
    ) -> Result<Lockable, Error> {
        if let Some(agent) = agent {
            let created =
                agent.request(&AgentRequest::MakeFile { path: path.into(), mode: JOB_FILE_MODE });
            let () = created.map_err(Error::file("create", path))?;
        }
        let file = Lockable::open_with(path, agent, JOB_FILE_MODE)?;
        // Without a mount, a ticket does not exist until its lock is requested.
        if agent.is_none() || file.read().is_ok() {
            file.check_owner(ownership)?;
        }
        Ok(file)
    }

    fn open_with(path: &Path, agent: Option<&Agent>, mode: u32) -> Result<Lockable, Error> {
        if let Some(agent) = agent {
            let channel = agent.channel().map_err(Error::file("open", path))?;
            let backend = Backend::Remote { channel: Arc::new(channel) };
            return Ok(Lockable { path: path.to_owned(), backend });
        }
        let given_path = within_mount(path).unwrap_or_default();
        let path = find_mount::absolute(path)?;
        let mount = mount_of(&path)?;
        let is_ticket = path.parent().is_some_and(role::has_tickets);
        if !is_ticket && fs::metadata(&path).is_ok_and(|found| !found.is_file()) {
            return Err(Error::Other(format!(
                "{} is a directory, pipe or device, whose locks are local to this host; lock a \
                 regular file",
                path.display()
            )));
        }
        if path.parent().is_some_and(role::has_claims) {
            return Err(Error::Other(format!(
                "{} is in a queue directory, where opening a file claims it; lock a file \
                 elsewhere",
                path.display()
            )));
        }
        let open = |flags| File::options().read(true).custom_flags(flags).mode(mode).open(&path);
        // With `fs.protected_regular`, O_CREAT fails on another user's file in a sticky directory.
        let file = open(libc::O_CREAT).or_else(|error| match error.kind() {
            ErrorKind::PermissionDenied if !is_ticket => open(0).map_err(|_| error),
            _ => Err(error),
        });
        let file = Arc::new(file.map_err(Error::file("open", &path))?);
        let metadata =
            if is_ticket { fs::metadata(queue_of(&path, true)) } else { file.metadata() };
        let id = FileId::of(metadata.map_err(Error::file("stat", &path))?);
        let given_path = queue_of(&given_path, is_ticket).to_owned();
        Ok(Lockable { path, backend: Backend::Mounted { mount, file, is_ticket, id, given_path } })
    }

    /// Acquires the lock. Without `waits`, fails with EWOULDBLOCK if it is busy.
    pub fn lock(&self, shared: bool, waits: bool) -> Result<(), Errno> {
        match &self.backend {
            Backend::Mounted { file, .. } => flock(
                &**file,
                match (shared, waits) {
                    (false, true) => FlockOperation::LockExclusive,
                    (false, false) => FlockOperation::NonBlockingLockExclusive,
                    (true, true) => FlockOperation::LockShared,
                    (true, false) => FlockOperation::NonBlockingLockShared,
                },
            ),
            Backend::Remote { channel } => {
                let (path, pid) = (self.path.clone(), std::process::id());
                let request =
                    AgentRequest::Lock { path, shared, waits, pid, command: command_line() };
                channel.request(&request).map_err(|error| errno(&error))
            }
        }
    }

    /// Releases the lock. When this returns, other hosts can acquire it, unless another descriptor
    /// holds it too.
    pub fn unlock(&self) {
        match &self.backend {
            Backend::Mounted { file, .. } => drop(flock(&**file, FlockOperation::Unlock)),
            Backend::Remote { channel } => drop(channel.request::<()>(&AgentRequest::Unlock)),
        }
    }

    /// Returns whether the path still resolves to the locked file, or to its ticket's directory.
    pub fn is_at_path(&self) -> bool {
        match &self.backend {
            Backend::Mounted { is_ticket, id, .. } => {
                fs::metadata(queue_of(&self.path, *is_ticket)).is_ok_and(|it| FileId::of(it) == *id)
            }
            Backend::Remote { .. } => {
                self.request(AgentRequest::IsThere { path: self.path() }).unwrap_or(false)
            }
        }
    }

    /// Returns whether the path definitely no longer resolves to the locked file. An I/O error or
    /// an unmount yields `false`.
    pub fn is_displaced(&self) -> bool {
        let Backend::Mounted { mount, is_ticket, id, .. } = &self.backend else {
            return self
                .request::<bool>(AgentRequest::IsThere { path: self.path() })
                .is_ok_and(|it| !it);
        };
        let differs = match fs::metadata(queue_of(&self.path, *is_ticket)) {
            Ok(metadata) => FileId::of(metadata) != *id,
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        };
        differs && fs::metadata(mount).is_ok_and(|it| it.dev() == id.device)
    }

    /// Registers the job that holds this lock. Returns an earlier job that must exit before this
    /// one starts, if there is one. Fails with ENOLCK if the lock is not held.
    pub fn register(&self, shared: bool) -> io::Result<Option<Predecessor>> {
        let Backend::Mounted { file, given_path, .. } = &self.backend else {
            let pid = std::process::id();
            return self.request(AgentRequest::Register { path: self.path(), shared, pid });
        };
        match register_job(file, given_path, shared) {
            // The daemon of an older release has no registry.
            Err(error) if error.raw_os_error() == Some(libc::ENOTTY) => Ok(None),
            other => other,
        }
    }

    /// Returns whether this is a ticket in a mounted lock directory.
    pub fn is_ticket(&self) -> bool {
        matches!(self.backend, Backend::Mounted { is_ticket: true, .. })
    }

    /// Returns the lock's status, or `None` if the daemon does not answer in time. Fails if the
    /// daemon is dead.
    pub fn status(&self) -> io::Result<Option<LockStatus>> {
        match &self.backend {
            Backend::Mounted { mount, file, .. } => {
                let file = Arc::clone(file);
                find_mount::with_timeout(mount, move || LockStatus::of(&file)).ok().transpose()
            }
            Backend::Remote { channel } => channel.request(&AgentRequest::Tenure).map(Some),
        }
    }

    /// Returns the host name and pid of the lock's holder.
    pub fn holder(&self) -> Option<(String, u32)> {
        match &self.backend {
            Backend::Mounted { .. } => {
                let holder = find_mount::xattr(&self.path, c"user.keepfs.holder").ok()?;
                let (host, process) = holder.rsplit_once(':')?;
                Some((host.to_owned(), process.parse().ok()?))
            }
            Backend::Remote { .. } => {
                self.request(AgentRequest::Holder { path: self.path() }).ok()?
            }
        }
    }

    /// Returns where the user can find out why there is no quorum, for error messages.
    pub fn status_hint(&self) -> String {
        match &self.backend {
            Backend::Mounted { mount, .. } => format!("{}/.keepfs/status", mount.display()),
            Backend::Remote { .. } => "`keepfs status` on a replica's host".into(),
        }
    }

    pub fn read(&self) -> Result<String, Error> {
        let text = match &self.backend {
            Backend::Mounted { .. } => {
                fs::read(&self.path).map(|text| String::from_utf8_lossy(&text).into_owned())
            }
            Backend::Remote { .. } => self.request(AgentRequest::Read { path: self.path() }),
        };
        text.map_err(Error::file("read", &self.path))
    }

    /// Replaces the contents atomically.
    pub fn write(&self, text: &str) -> Result<(), Error> {
        let written = match &self.backend {
            Backend::Mounted { .. } => {
                let file = File::options().write(true).truncate(true).open(&self.path);
                file.and_then(|mut file| file.write_all(text.as_bytes()))
            }
            Backend::Remote { .. } => {
                self.request(AgentRequest::Write { path: self.path(), text: text.into() })
            }
        };
        written.map_err(Error::file("write", &self.path))
    }

    /// Touches the file and returns the cluster's time, which is the timestamp of that log entry.
    pub fn touch(&self) -> Result<Timestamp, Error> {
        let touched = match &self.backend {
            Backend::Mounted { .. } => touch(&self.path),
            Backend::Remote { .. } => self.request(AgentRequest::Touch { path: self.path() }),
        };
        let (seconds, nanoseconds) = touched.map_err(Error::file("write", &self.path))?;
        Timestamp::new(seconds, nanoseconds)
            .map_err(|error| Error::Other(format!("the cluster's clock: {error}")))
    }

    /// Rejects a file that another user created in a world-writable directory, because its owner
    /// could record the job as done.
    ///
    /// Call this again under the lock, after which no other user can replace the file. Returns the
    /// owner's uid if root has accepted another user's file.
    pub fn check_owner(&self, ownership: Ownership) -> Result<Option<u32>, Error> {
        let file_owner = match &self.backend {
            Backend::Mounted { .. } => owner(&self.path),
            Backend::Remote { .. } => self.request(AgentRequest::Owner { path: self.path() }),
        };
        let FileOwner { uid, mode, directory_mode } =
            file_owner.map_err(Error::file("stat", &self.path))?;
        let is_shared_directory = directory_mode & SHARED_DIRECTORY_MODE == SHARED_DIRECTORY_MODE;
        if !is_shared_directory || [Some(0), Some(geteuid().as_raw())].contains(&uid) {
            return Ok(None);
        }
        let is_job_file = uid.is_some() && mode & libc::S_ISVTX != 0;
        if ownership == Ownership::OwnOrUsers && geteuid().is_root() && is_job_file {
            return Ok(uid);
        }
        let owner_note = uid.map_or_else(String::new, |uid| {
            format!(", and its owner, user {uid}, could record the job as done")
        });
        Err(Error::Other(format!(
            "{} is not a regular file of yours{owner_note}; choose another name",
            self.path.display(),
        )))
    }

    fn path(&self) -> PathBuf {
        self.path.clone()
    }

    fn request<T: serde::de::DeserializeOwned>(&self, request: AgentRequest) -> io::Result<T> {
        match &self.backend {
            Backend::Remote { channel } => channel.request(&request),
            Backend::Mounted { .. } => Err(ErrorKind::Unsupported.into()),
        }
    }
}

/// Returns the keepfs mount that contains an absolute path.
pub fn mount_of(path: &Path) -> Result<PathBuf, Error> {
    find_mount::containing(path).ok_or_else(|| {
        Error::Other(format!(
            "{} is not in a keepfs mount; use flock(1) for a local lock, or --cluster to lock \
             without a mount",
            path.display()
        ))
    })
}

/// Returns `path` relative to the root of the keepfs filesystem that it enters. Symbolic links
/// inside that filesystem stay unresolved.
fn within_mount(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let directories: Vec<&Path> = path.ancestors().skip(1).collect();
    let all = find_mount::all();
    let is_within = |it: &PathBuf| all.iter().any(|mount| it.starts_with(mount));
    directories.into_iter().rev().find_map(|directory| {
        let real = directory.canonicalize().ok().filter(is_within)?;
        let mount = table::containing(&real).filter(|it| it.kind == table::TYPE)?;
        let inside = mount.root.join(real.strip_prefix(&mount.point).ok()?);
        Some(inside.join(path.strip_prefix(directory).ok()?))
    })
}

/// The maximum length of the command line that is shown for a lock's holder.
const COMMAND_CHARS_MAX: usize = 200;

/// Returns this process's command line with join tokens redacted, because other hosts can read it.
fn command_line() -> String {
    let redact = |word: std::ffi::OsString| match word.to_string_lossy().split_once(TOKEN_PREFIX) {
        Some((before, _)) => format!("{before}{TOKEN_PREFIX}..."),
        None => word.to_string_lossy().into_owned(),
    };
    let words: Vec<String> = std::env::args_os().map(redact).collect();
    words.join(" ").chars().take(COMMAND_CHARS_MAX).collect()
}

fn errno(error: &io::Error) -> Errno {
    Errno::from_raw_os_error(error.raw_os_error().unwrap_or(libc::EPIPE))
}

fn touch(path: &Path) -> io::Result<(i64, i32)> {
    let time = |tv_nsec| Timespec { tv_sec: 0, tv_nsec };
    let times = Timestamps { last_access: time(UTIME_OMIT), last_modification: time(UTIME_NOW) };
    utimensat(CWD, path, &times, AtFlags::empty())?;
    let touched = fs::metadata(path)?;
    Ok((touched.mtime(), touched.mtime_nsec() as i32))
}

fn owner(path: &Path) -> io::Result<FileOwner> {
    let metadata = fs::symlink_metadata(path)?;
    let parent = path.parent().map(fs::metadata).transpose()?;
    let mut squashes = [0];
    let _ = rustix::fs::getxattr(path, "user.keepfs.root_squash", &mut squashes);
    let uid = metadata.is_file().then(|| unsquashed(metadata.uid(), squashes == *b"1"));
    Ok(FileOwner { uid, mode: metadata.mode(), directory_mode: parent.map_or(0, |it| it.mode()) })
}

impl AsFd for Lockable {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match &self.backend {
            Backend::Mounted { file, .. } => file.as_fd(),
            Backend::Remote { channel } => channel.as_fd(),
        }
    }
}
