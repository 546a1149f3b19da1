//! A job's lock file, and who may own it.

use crate::cli::access::{Attribute, JobAccess, OpenLock, SHARED_DIRECTORY_MODE};
use crate::client::unsquashed;
use crate::error::Error;
use jiff::Timestamp;
use rustix::process::geteuid;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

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

/// An [`OpenLock`] with the contents of its file.
#[derive(Clone)]
pub struct Lockable {
    access: Arc<dyn JobAccess>,
    lock: Arc<dyn OpenLock>,
}

impl Deref for Lockable {
    type Target = dyn OpenLock;

    fn deref(&self) -> &Self::Target {
        &*self.lock
    }
}

impl Lockable {
    /// Opens the file. Checks the owner of a named job's, so that no other user can block it.
    pub fn open(
        access: &Arc<dyn JobAccess>,
        path: &Path,
        ownership: Ownership,
    ) -> Result<Lockable, Error> {
        let is_named = ownership != Ownership::Any;
        let lock = access.open(path, is_named.then_some(JOB_FILE_MODE))?;
        let file = Lockable { access: access.clone(), lock };

        // A ticket may not exist until its lock is requested.
        if is_named && access.stat(file.path(), false).is_ok() {
            file.check_owner(ownership)?;
        }
        Ok(file)
    }

    /// Returns the host name and pid of the lock's holder.
    pub fn holder(&self) -> Option<(String, u32)> {
        let holder = self.access.attribute(self.path(), Attribute::Holder)?;
        let (host, process) = holder.rsplit_once(':')?;
        Some((host.to_owned(), process.parse().ok()?))
    }

    pub fn read(&self) -> Result<String, Error> {
        self.access.read(self.path()).map_err(Error::file("read", self.path()))
    }

    /// Replaces the contents atomically.
    pub fn write(&self, text: &str) -> Result<(), Error> {
        self.access.write(self.path(), text).map_err(Error::file("write", self.path()))
    }

    /// Touches the file and returns the cluster's time, which is the timestamp of that log entry.
    pub fn touch(&self) -> Result<Timestamp, Error> {
        let touched = self.access.touch(self.path());
        let (seconds, nanoseconds) = touched.map_err(Error::file("write", self.path()))?;
        Timestamp::new(seconds, nanoseconds)
            .map_err(|error| Error::Other(format!("the cluster's clock: {error}")))
    }

    /// Rejects a file that another user created in a world-writable directory, because its owner
    /// could record the job as done.
    ///
    /// Call this again under the lock, after which no other user can replace the file. Returns the
    /// owner's uid if root has accepted another user's file.
    pub fn check_owner(&self, ownership: Ownership) -> Result<Option<u32>, Error> {
        let path = self.path();
        let stat = |at, follow| self.access.stat(at, follow).map_err(Error::file("stat", path));
        let file = stat(path, false)?;
        let directory_mode = stat(path.parent().unwrap_or(path), true)?.mode;
        let uid = file.is_file.then(|| unsquashed(file.uid, self.access.squashes_root(path)));

        let is_shared_directory = directory_mode & SHARED_DIRECTORY_MODE == SHARED_DIRECTORY_MODE;
        if !is_shared_directory || [Some(0), Some(geteuid().as_raw())].contains(&uid) {
            return Ok(None);
        }
        let is_job_file = uid.is_some() && file.mode & libc::S_ISVTX != 0;
        if ownership == Ownership::OwnOrUsers && geteuid().is_root() && is_job_file {
            return Ok(uid);
        }
        let owner_note = uid.map_or_else(String::new, |uid| {
            format!(", and its owner, user {uid}, could record the job as done")
        });
        Err(Error::Other(format!(
            "{} is not a regular file of yours{owner_note}; choose another name",
            path.display(),
        )))
    }
}
