//! The space that is left at one place in the tree, as `df` shows it.

use crate::tree::{Ino, Tree};

/// A limit, and what is left of it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Allowance {
    pub limit: u64,
    pub free: u64,
}

impl Allowance {
    fn new(limit: u64, used: u64) -> Allowance {
        Allowance { limit, free: limit.saturating_sub(used) }
    }

    fn narrow(&mut self, limit: Option<u64>, used: i64) {
        if let Some(limit) = limit {
            self.limit = self.limit.min(limit);
            self.free = self.free.min(limit.saturating_sub(used as u64));
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Room {
    pub bytes: Allowance,
    pub inodes: Allowance,
    /// The free bytes without root's reserve.
    pub user_bytes: u64,
}

impl Tree {
    /// Returns the smallest limits and remainders of the tree and of the quotas above an inode.
    pub(crate) fn room_at(&self, ino: Ino) -> Room {
        let usage = self.usage();
        let mut bytes = Allowance::new(usage.limits.tree_bytes, usage.bytes);
        let mut inodes = Allowance::new(usage.limits.inodes, usage.inodes);

        let of_directories = self.above(ino).chain([ino]).filter_map(|it| self.quota(it));
        for quota in of_directories.chain(self.znodes().hard_quotas_of(ino)) {
            bytes.narrow(quota.limits.bytes, quota.used.bytes);
            inodes.narrow(quota.limits.inodes, quota.used.count);
        }

        let user_bytes = self.user_capacity().bytes.saturating_sub(usage.bytes).min(bytes.free);
        Room { bytes, inodes, user_bytes }
    }
}
