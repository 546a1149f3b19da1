//! A tree in which users can no longer write or lock.

use crate::limits::TREE_RESERVE_SHARE;
use crate::tree::Tree;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// A limit of the tree of which at most root's reserve is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FullTree {
    Bytes,
    Inodes,
    Locks,
}

impl FullTree {
    /// Returns the limits that users have reached.
    pub fn of(tree: &Tree) -> Vec<FullTree> {
        let usage = tree.usage();
        let capacity = tree.user_capacity();
        // A write that does not fit is refused whole, so the last bytes may never be used.
        let margin = usage.limits.file_bytes.min(usage.limits.tree_bytes / TREE_RESERVE_SHARE);

        let full = [
            (usage.bytes.saturating_add(margin) > capacity.bytes).then_some(FullTree::Bytes),
            (usage.inodes >= capacity.inodes).then_some(FullTree::Inodes),
            (tree.lock_count() as u64 >= capacity.locks).then_some(FullTree::Locks),
        ];
        full.into_iter().flatten().collect()
    }

    /// Returns how much of its bytes and inodes the tree uses.
    pub fn percentages(tree: &Tree) -> BTreeMap<FullTree, u64> {
        let usage = tree.usage();
        BTreeMap::from([
            (FullTree::Bytes, usage.bytes * 100 / usage.limits.tree_bytes.max(1)),
            (FullTree::Inodes, usage.inodes * 100 / usage.limits.inodes.max(1)),
        ])
    }

    pub fn name(self) -> &'static str {
        match self {
            FullTree::Bytes => "bytes",
            FullTree::Inodes => "inodes",
            FullTree::Locks => "locks",
        }
    }

    pub fn remedy(self) -> &'static str {
        match self {
            FullTree::Bytes => {
                "remove files, or raise the limit with `keepfs limits --tree-size SIZE`"
            }
            FullTree::Inodes => "remove files, or raise the limit with `keepfs limits --inodes N`",
            FullTree::Locks => {
                "find the holders with `keepfs locks`, or raise both --inodes and --tree-size with \
                 `keepfs limits`"
            }
        }
    }
}

impl fmt::Display for FullTree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FullTree::Locks => f.write_str("the tree is full: users can take no more locks"),
            _ => write!(f, "the tree is full: users have no {} left", self.name()),
        }
    }
}
