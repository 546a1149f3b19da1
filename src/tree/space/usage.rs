//! The two measures that a quota limits.

use std::ops::{AddAssign, Neg};

/// The size of a subtree, or a change of it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct SubtreeUsage {
    /// Inodes, or znodes in a quota of ZooKeeper.
    pub count: i64,
    pub bytes: i64,
}

impl SubtreeUsage {
    pub(in crate::tree) fn new(count: u64, bytes: u64) -> SubtreeUsage {
        SubtreeUsage { count: count as i64, bytes: bytes as i64 }
    }

    /// Returns the usage of one znode with this much data.
    pub(in crate::tree) fn of_znode(data_length: u64) -> SubtreeUsage {
        SubtreeUsage::new(1, data_length)
    }

    /// Returns the change when a size goes from `old` to `new` bytes.
    pub(in crate::tree) fn of_resize(old: u64, new: u64) -> SubtreeUsage {
        SubtreeUsage { count: 0, bytes: new as i64 - old as i64 }
    }

    /// Returns the data of a quota's statistics znode.
    pub fn to_data(self) -> Vec<u8> {
        format!("count={},bytes={}", self.count, self.bytes).into_bytes()
    }
}

impl AddAssign for SubtreeUsage {
    fn add_assign(&mut self, change: SubtreeUsage) {
        self.count += change.count;
        self.bytes += change.bytes;
    }
}

impl Neg for SubtreeUsage {
    type Output = SubtreeUsage;

    fn neg(self) -> SubtreeUsage {
        SubtreeUsage { count: -self.count, bytes: -self.bytes }
    }
}
