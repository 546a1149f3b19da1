//! An estimate of a proposal's size, used to bound queues and network frames.

use crate::tree::{Command, Proposal};

impl Proposal {
    /// Returns the proposal's approximate size in bytes, in memory or encoded.
    pub fn weight(&self) -> usize {
        self.command.data_bytes() + 1024
    }
}

impl Command {
    /// Returns the size of the arguments that can be large.
    pub(crate) fn data_bytes(&self) -> usize {
        match self {
            Command::Write(write) => write.data.len(),
            Command::Store(stored) => stored.data.len() + stored.changed.len(),
            Command::SetXattr { value, .. } => value.len(),
            Command::RecordSnapshot { manifest, .. } | Command::AmendSnapshot { manifest, .. } => {
                manifest.len()
            }
            Command::KeepSealed { new, .. } => new.len(),
            Command::LetGo { inodes } => 8 * inodes.len(),
            Command::AsOwner { users, .. } => 8 * users.len(),
            _ => self.envelope().map_or(0, |envelope| envelope.value.len()),
        }
    }
}
