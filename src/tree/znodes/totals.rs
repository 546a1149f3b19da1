//! The number of znodes and the bytes of data in a subtree.
//!
//! A subtree with a quota is counted at its first checked write, and every later change adjusts
//! the total. Totals are derived from the znodes, so a host that has them decides like one that
//! counts anew. They are part of neither snapshots nor the state hash.

use super::request::Namespace;
use super::view::{ZnodeView, Znodes};
use crate::tree::inode::{Body, Inode};
use crate::tree::space::SubtreeUsage;
use crate::tree::{Ino, Tree};

impl Znodes<'_> {
    /// Returns the usage of the subtree at `path`. Visits all of it unless it has a total.
    pub(super) fn usage_at(self, path: &str) -> SubtreeUsage {
        let Some(root) = self.get(Namespace::Main, path) else { return SubtreeUsage::default() };
        self.0.znodes.totals.get(root.ino).copied().unwrap_or_else(|| root.count_usage())
    }
}

impl ZnodeView<'_> {
    pub(super) fn count_usage(self) -> SubtreeUsage {
        let mut usage = SubtreeUsage::default();
        let mut pending = vec![self];

        while let Some(znode) = pending.pop() {
            usage += SubtreeUsage::of_znode(znode.data_length());
            pending.extend(znode.child_entries().map(|(_, child)| child));
        }
        usage
    }
}

impl Inode {
    /// Returns the length of a regular file, and 0 for any other inode.
    pub(in crate::tree) fn file_length(&self) -> u64 {
        match &self.body {
            Body::File(content) => content.size(),
            _ => 0,
        }
    }
}

impl Tree {
    /// Keeps a total for the subtree at `path` from now on. A file needs none.
    pub(super) fn keep_total(&mut self, path: &str) {
        let root = self.znodes().get(Namespace::Main, path).filter(|root| root.is_directory());
        let Some(root) = root.filter(|root| !self.znodes.totals.contains(root.ino)) else { return };

        let ino = root.ino;
        let usage = root.count_usage();
        self.znodes.totals.insert(ino, usage);
    }

    /// Adds a change to the totals of the znode `ino` and of those above it.
    pub(super) fn adjust_totals(&mut self, ino: Ino, change: SubtreeUsage) {
        let mut next = (!self.znodes.totals.is_empty()).then_some(ino);
        while let Some(ino) = next {
            if let Some(total) = self.znodes.totals.get_mut(ino) {
                *total += change;
            }
            next = self.znodes().of(ino).and_then(ZnodeView::parent).map(|parent| parent.ino);
        }
    }

    /// Handles a file whose length has changed.
    pub(in crate::tree) fn track_resize(&mut self, file: Ino, old: u64, new: u64) {
        if old != new
            && !self.znodes.totals.is_empty()
            && let Some(znode) = self.znodes().holding(file).map(|znode| znode.ino)
        {
            self.adjust_totals(znode, SubtreeUsage::of_resize(old, new));
        }
    }

    /// Counts a znode that has just become a child of `parent`.
    pub(super) fn add_to_totals(&mut self, parent: Ino, ino: Ino) {
        if let Some(usage) = self.usage_for_totals(ino) {
            self.adjust_totals(parent, usage);
        }
    }

    /// Stops counting a znode that is about to leave `parent`.
    pub(super) fn remove_from_totals(&mut self, parent: Ino, ino: Ino) {
        if let Some(usage) = self.usage_for_totals(ino) {
            self.adjust_totals(parent, -usage);
            self.znodes.totals.remove(ino);
        }
    }

    fn usage_for_totals(&self, ino: Ino) -> Option<SubtreeUsage> {
        if self.znodes.totals.is_empty() {
            return None;
        }
        self.znodes().of(ino).map(ZnodeView::count_usage)
    }
}
