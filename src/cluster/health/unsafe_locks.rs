//! Locks that do not exclude whom their holders think they do.

use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct UnsafeLock {
    pub path: String,
    #[serde(flatten)]
    pub hazard: Hazard,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "hazard", rename_all = "snake_case")]
pub(crate) enum Hazard {
    /// A process of this host has an `flock` on a directory.
    Directory { pid: u32 },
    /// The path leads to a new file, and both files are locked.
    Replaced { old: LockHolder, new: LockHolder },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LockHolder {
    pub host: String,
    pub pid: u32,
}

impl UnsafeLock {
    pub fn remedy(&self) -> &'static str {
        match self.hazard {
            Hazard::Directory { .. } => "lock a file in that directory instead",
            Hazard::Replaced { .. } => {
                "end one of them, and lock a separate file that nothing removes or replaces"
            }
        }
    }
}

impl fmt::Display for UnsafeLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.path;
        match &self.hazard {
            Hazard::Directory { pid } => write!(
                f,
                "process {pid} has an flock on the directory {path}, which excludes no other host"
            ),
            Hazard::Replaced { old, new } => write!(
                f,
                "{path} was replaced or removed while {}:{} held its lock, and {}:{} has locked \
                 the new file",
                old.host, old.pid, new.host, new.pid
            ),
        }
    }
}
