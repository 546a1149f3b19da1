//! What may be in use here without an OPEN: directories that are removed through this mount, and
//! fifos, whoever removes them. Their inodes are kept until the kernel forgets them, as those of
//! open files are. Of all else that it holds, a working directory or a descriptor with `O_PATH`,
//! the last attributes are: its [`Remains`].

use super::Memory;
use super::remains::Remains;
use crate::tree::{Attributes, Ino, Kind, Tree};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Removed {
    inodes: Mutex<BTreeSet<Ino>>,
    last: Mutex<BTreeMap<Ino, Remains>>,
}

impl Memory {
    /// Its last name is gone.
    pub fn orphaned(&self, ino: Ino, tree: &Tree) {
        if tree.attributes(ino).is_some_and(|it| it.kind == Kind::Fifo) {
            self.removed.add(ino);
        }
        self.keep_remains(ino, tree);
    }

    /// `tree` is the last one that has it.
    pub fn keep_remains(&self, ino: Ino, tree: &Tree) {
        // Locked first: a FORGET that is not seen here finds it.
        let mut last = self.removed.last.lock();
        if self.inodes.is_known(ino) {
            last.extend(Remains::of(ino, tree).map(|remains| (ino, remains)));
        }
    }
}

impl Removed {
    /// Before its removal is heard of, which may be before that is answered.
    pub fn add(&self, ino: Ino) {
        self.inodes.lock().insert(ino);
    }

    pub fn contains(&self, ino: Ino) -> bool {
        self.inodes.lock().contains(&ino)
    }

    /// Of an inode that is no more.
    pub fn last_attributes(&self, ino: Ino) -> Option<Attributes> {
        self.remains(ino, |it| it.attributes)
    }

    /// Reads or changes them, if there are any.
    pub fn remains<T>(&self, ino: Ino, with: impl FnOnce(&mut Remains) -> T) -> Option<T> {
        self.last.lock().get_mut(&ino).map(with)
    }

    /// It was not removed, or the kernel has forgotten it. Whether it was here.
    pub fn take(&self, ino: Ino) -> bool {
        self.inodes.lock().remove(&ino)
    }

    /// [`Removed::take`] of one that the kernel has forgotten.
    pub fn forget(&self, ino: Ino) -> bool {
        self.last.lock().remove(&ino);
        self.take(ino)
    }
}
