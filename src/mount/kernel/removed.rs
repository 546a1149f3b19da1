//! What may be in use here without an OPEN: directories that are removed through this mount, and
//! fifos, whoever removes them. Their inodes are kept until the kernel forgets them, as those of
//! open files are. Of all else that it holds, a working directory or a descriptor with `O_PATH`,
//! the last attributes are.

use super::Memory;
use crate::tree::{Attributes, Ino, Kind};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Removed {
    inodes: Mutex<BTreeSet<Ino>>,
    last: Mutex<BTreeMap<Ino, Attributes>>,
}

impl Memory {
    /// Its last name is gone.
    pub fn orphaned(&self, attributes: Attributes) {
        let ino = attributes.ino;
        if attributes.kind == Kind::Fifo {
            self.removed.add(ino);
        }
        // Locked first: a FORGET that is not seen here finds it.
        let mut last = self.removed.last.lock();
        if self.inodes.is_known(ino) {
            last.insert(ino, attributes);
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
        self.last.lock().get(&ino).copied()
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
