//! What a tree may hold, with and without root's reserve.

use crate::limits::{
    HOST_LOCK_SHARE, INODES_PER_LOCK, LOCKS_MIN, TREE_BYTES_PER_LOCK, TREE_RESERVE_SHARE,
};
use crate::tree::level::RESERVE_LEVEL;
use crate::tree::{Tree, TreeLimits};

/// The most that a tree may hold.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Capacity {
    pub bytes: u64,
    pub inodes: u64,
    /// Tickets, and held or awaited ranges.
    pub locks: u64,
    /// Those of one host.
    pub host_locks: u64,
}

impl Capacity {
    /// Returns what root may use.
    pub fn of(limits: TreeLimits) -> Capacity {
        let TreeLimits { tree_bytes: bytes, inodes, .. } = limits;
        let locks = (inodes / INODES_PER_LOCK).min(bytes / TREE_BYTES_PER_LOCK).max(LOCKS_MIN);

        Capacity { bytes, inodes, locks, host_locks: locks / HOST_LOCK_SHARE }
    }

    pub fn without_reserve(self) -> Capacity {
        let reduced = |limit: u64| limit - limit / TREE_RESERVE_SHARE;
        Capacity {
            bytes: reduced(self.bytes),
            inodes: reduced(self.inodes),
            locks: reduced(self.locks),
            host_locks: reduced(self.host_locks),
        }
    }
}

impl Tree {
    /// Returns what users and scoped hosts may use.
    pub(crate) fn user_capacity(&self) -> Capacity {
        let whole = Capacity::of(self.limits);
        if self.level >= RESERVE_LEVEL { whole.without_reserve() } else { whole }
    }
}
