//! How much a proposal weighs, for queues and frames.

use super::{Command, Proposal};

impl Proposal {
    /// About how many bytes it takes, in memory and in a frame.
    pub fn weight(&self) -> usize {
        let data = match &self.command {
            Command::Write(write) => write.data.len(),
            Command::Store(stored) => stored.data.len() + stored.changed.len(),
            Command::SetXattr { value, .. } => value.len(),
            Command::RecordSnapshot { manifest, .. } | Command::AmendSnapshot { manifest, .. } => {
                manifest.len()
            }
            Command::KeepSealed { new, .. } => new.len(),
            Command::LetGo { inodes } => 8 * inodes.len(),
            Command::AsOwner { users, .. } => 8 * users.len(),
            _ => 0,
        };
        data + 1024
    }
}
