//! Support for unlinked inodes that may be in use without an OPEN.
//!
//! Directories removed through this mount, and FIFOs removed through any mount, are pinned: like
//! open files, they stay in the tree until the kernel forgets them. For any other inode that the
//! kernel holds, such as a working directory or an `O_PATH` descriptor, only its last metadata is
//! kept here, as [`UnlinkedAttrs`]. For the data of regular files, see `referenced`.

use super::KernelCache;
use super::unlinked_attrs::UnlinkedAttrs;
use crate::tree::{Attributes, Ino, Kind, Tree};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// The unlinked inodes that the kernel still holds.
#[derive(Default)]
pub struct UnlinkedInodes {
    pub(super) pinned: Mutex<BTreeSet<Ino>>,
    attrs: Mutex<BTreeMap<Ino, UnlinkedAttrs>>,
    /// The inodes that are released even if the kernel still holds them.
    disposable: Mutex<BTreeSet<Ino>>,
}

impl KernelCache {
    /// Handles the removal of an inode's last link: pins a FIFO, and saves the metadata of any
    /// inode.
    pub fn orphaned(&self, ino: Ino, tree: &Tree) {
        if tree.attributes(ino).is_some_and(|attributes| attributes.kind == Kind::Fifo) {
            self.unlinked.pin(ino);
        }
        self.save_unlinked_attrs(ino, tree);
    }

    pub(super) fn mark_disposable(&self, ino: Ino) {
        // Lock first, so that a concurrent FORGET is either seen here or finds the mark.
        let mut disposable = self.unlinked.disposable.lock();
        if self.inodes.is_held(ino) {
            disposable.insert(ino);
        }
    }

    /// Saves the inode's metadata if the kernel holds it. `tree` is the last version that contains
    /// the inode.
    pub fn save_unlinked_attrs(&self, ino: Ino, tree: &Tree) {
        // Lock first, so that a concurrent FORGET is either seen here or finds the saved entry.
        let mut attrs = self.unlinked.attrs.lock();
        if self.inodes.is_held(ino) {
            attrs.extend(UnlinkedAttrs::of(ino, tree).map(|saved| (ino, saved)));
        }
    }
}

impl UnlinkedInodes {
    /// Pins an inode. Call it before submitting the removal, whose change event may arrive before
    /// its result.
    pub fn pin(&self, ino: Ino) {
        self.pinned.lock().insert(ino);
    }

    pub fn is_pinned(&self, ino: Ino) -> bool {
        self.pinned.lock().contains(&ino)
    }

    pub(super) fn is_disposable(&self, ino: Ino) -> bool {
        self.disposable.lock().contains(&ino)
    }

    /// Returns the saved attributes of an unlinked inode.
    pub fn last_attributes(&self, ino: Ino) -> Option<Attributes> {
        self.with_attrs(ino, |saved| saved.attributes)
    }

    /// Calls `f` on the inode's saved metadata. Returns `None` if there is none.
    pub fn with_attrs<T>(&self, ino: Ino, f: impl FnOnce(&mut UnlinkedAttrs) -> T) -> Option<T> {
        self.attrs.lock().get_mut(&ino).map(f)
    }

    /// Unpins an inode whose removal failed or that the kernel has forgotten. Returns whether it
    /// was pinned.
    pub fn unpin(&self, ino: Ino) -> bool {
        self.pinned.lock().remove(&ino)
    }

    /// Drops all state of an inode after its final FORGET. Returns whether it was pinned.
    pub fn forget(&self, ino: Ino) -> bool {
        self.attrs.lock().remove(&ino);
        self.disposable.lock().remove(&ino);
        self.unpin(ino)
    }
}
