//! Files whose new version was dropped, or is still only on this host.

use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UnsavedFile {
    pub path: String,
    pub why: String,
}

/// A draft that has long been open, so that nobody else sees what is written. It is no problem.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OpenDraft {
    pub path: String,
    pub pid: u32,
    /// `None` if the process has exited, and a child of it has the descriptor.
    pub command: Option<String>,
    pub open_secs: u64,
}

impl fmt::Display for UnsavedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a new version of {} was not saved: {}", self.path, self.why)
    }
}

/// A file that a process of this host has tried to make larger than the limit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OversizedFile {
    pub path: String,
    /// These two are `None` for a process that the daemon cannot see.
    pub program: Option<String>,
    pub pid: Option<u32>,
    pub uid: u32,
}

impl fmt::Display for OversizedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OversizedFile { path, program, pid, uid } = self;
        match program.as_ref().zip(*pid) {
            Some((program, pid)) => write!(f, "{path} by {program} (process {pid}, user {uid})"),
            None => write!(f, "{path} by a process of user {uid}"),
        }
    }
}

/// A large file in a backup node's directory that was not renamed onto `backup`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UnstoredFile {
    pub path: String,
}

impl fmt::Display for UnstoredFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is in no snapshot, and only this host has its data", self.path)
    }
}
