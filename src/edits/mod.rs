//! Changes of many entries at once, which all front ends offer: publications, undo, and the save
//! and restore of the tree.
//!
//! Each plans its steps on a copy of the tree, and commits them through [`graft`]. They use only
//! the cluster interface, and so run on any host. All functions here block.

pub(crate) mod graft;
pub(crate) mod history;
pub(crate) mod saved_tree;
pub(crate) mod tree_recovery;
pub(crate) mod tree_restore;
