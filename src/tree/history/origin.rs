//! The user's command that a log entry belongs to, such as one run of `sed -i`.
//!
//! The order of fields and variants is part of the formats of the log and the history.

use crate::tree::Zxid;
use bincode::{Decode, Encode};
use std::sync::Arc;

/// The longest name of a program or a console user, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// Who made a change, as the host reports it. It grants no rights.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Origin {
    pub uid: u32,
    /// The user of the console, if the change was made there.
    pub login: Option<Arc<str>>,
    pub program: Arc<str>,
    pub id: CommandId,
    pub extent: Extent,
}

/// Identifies a command on its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct CommandId {
    /// Every entry of the command comes after this one, so a reader knows when it has them all.
    pub since: Zxid,
    /// A random number. The bursts of one process share it.
    pub number: u32,
}

/// How much of a process's work one command is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Extent {
    /// All of it, because the program does one job and exits.
    Whole,
    /// The changes between two pauses, because the program may be a service.
    Burst,
}

impl Origin {
    pub(super) fn is_within_limits(&self) -> bool {
        self.login.iter().chain([&self.program]).all(|name| name.len() <= NAME_BYTES_MAX)
    }
}
