//! A tree in which users can no longer write or lock.

use crate::limits::TREE_RESERVE_SHARE;
use crate::tree::Tree;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A limit of the tree of which at most root's reserve is left.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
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
}

impl fmt::Display for FullTree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FullTree::Bytes => {
                "the tree is full: users have no bytes left; remove files, or raise the limit with \
                 `keepfs limits --tree-size SIZE`"
            }
            FullTree::Inodes => {
                "the tree is full: users have no inodes left; remove files, or raise the limit \
                 with `keepfs limits --inodes N`"
            }
            FullTree::Locks => {
                "the tree is full: users can take no more locks; find the holders with `keepfs \
                 locks`, or raise both --inodes and --tree-size with `keepfs limits`"
            }
        })
    }
}
