//! [`JobAccess`]: what `lock`, `once` and `elect` need of the tree.

use super::file_access::Stat;
use crate::client::{ROLE_XATTR, SLOTS_XATTR};
use crate::cluster::job_runs::{OVERDUE_XATTR, PERIOD_XATTR};
use crate::cluster::jobs::Predecessor;
pub(crate) use crate::cluster::jobs::SHARED_DIRECTORY_MODE;
use crate::error::Error;
use crate::mount::LockStatus;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;

/// An xattr that jobs read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Attribute {
    Role,
    /// Only a directory with tickets has it.
    Slots,
    Holder,
    Token,
    RootSquash,
    /// These two are of a job of `keepfs once`. The others are virtual.
    Period,
    Overdue,
}

impl Attribute {
    pub fn xattr(self) -> &'static [u8] {
        match self {
            Attribute::Role => ROLE_XATTR,
            Attribute::Slots => SLOTS_XATTR,
            Attribute::Holder => b"user.keepfs.holder",
            Attribute::Token => b"user.keepfs.token",
            Attribute::RootSquash => b"user.keepfs.root_squash",
            Attribute::Period => PERIOD_XATTR,
            Attribute::Overdue => OVERDUE_XATTR,
        }
    }
}

pub trait JobAccess: Send + Sync {
    /// Opens a lock file or ticket. A missing file is created at once if it has a `mode`, and
    /// otherwise at the latest when it is locked.
    fn open(&self, path: &Path, mode: Option<u32>) -> Result<Arc<dyn OpenLock>, Error>;
    fn stat(&self, path: &Path, follow: bool) -> io::Result<Stat>;
    fn attribute(&self, path: &Path, name: Attribute) -> Option<String>;
    fn names(&self, directory: &Path) -> io::Result<Vec<OsString>>;
    fn read(&self, path: &Path) -> io::Result<String>;
    /// Replaces a file's contents atomically.
    fn write(&self, path: &Path, text: &str) -> io::Result<()>;
    /// Sets a file's mtime to the cluster's time, and returns its seconds and nanoseconds.
    fn touch(&self, path: &Path) -> io::Result<(i64, i32)>;
    fn set_mode(&self, path: &Path, mode: u32) -> io::Result<()>;
    fn set_seconds(&self, path: &Path, name: Attribute, seconds: u64) -> io::Result<()>;
    fn make_lock(&self, directory: &Path, slots: u32) -> Result<(), Error>;
    /// Creates `once` or `elect` in the root, if it is missing.
    fn make_shared(&self, directory: &Path) -> io::Result<()>;

    fn squashes_root(&self, path: &Path) -> bool {
        self.attribute(path, Attribute::RootSquash).is_some_and(|value| value == "1")
    }

    /// Fails if the file's mode keeps this user from writing it. Only a mount checks modes.
    fn check_writable(&self, _path: &Path) -> Result<(), Error> {
        Ok(())
    }

    /// Fails with [`Error::Refused`] if the cluster is known to refuse this process permanently.
    fn check_admission(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Returns whether no request will succeed again.
    fn is_gone(&self) -> bool {
        false
    }
}

/// An open lock file. Its lock is shared by all processes that inherit the descriptor.
pub trait OpenLock: Send + Sync {
    fn path(&self) -> &Path;
    fn descriptor(&self) -> BorrowedFd<'_>;
    /// Acquires the lock. Without `waits`, fails with EWOULDBLOCK if it is busy.
    fn lock(&self, shared: bool, waits: bool) -> Result<(), Errno>;
    /// Releases the lock. Other hosts can then acquire it, unless another descriptor holds it too.
    fn unlock(&self);
    /// Returns whether the path still resolves to the locked file, or to its ticket's directory.
    /// After an I/O error or an unmount, that is unknown.
    fn is_at_path(&self) -> Option<bool>;
    /// Registers the job that holds this lock. Returns an earlier job that must exit before this
    /// one starts, if there is one. Fails with ENOLCK if the lock is not held.
    fn register(&self, shared: bool) -> io::Result<Option<Predecessor>>;
    /// Returns `None` if the daemon does not answer in time. Fails if it is dead.
    fn status(&self) -> io::Result<Option<LockStatus>>;
    /// Returns where the user can find out why there is no quorum.
    fn status_hint(&self) -> String;

    /// Has the session resumed after an expired lease, as that of a mount always is.
    fn outlast_lease(&self) {}

    /// Returns whether this is a ticket that has joined its queue by being opened.
    fn is_ticket(&self) -> bool {
        false
    }
}

/// Returns the path of the locked inode: the file itself, or a ticket's directory.
pub fn queue_of(path: &Path, is_ticket: bool) -> &Path {
    path.parent().filter(|_| is_ticket).unwrap_or(path)
}
