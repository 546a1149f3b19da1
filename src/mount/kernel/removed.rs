//! What may be in use here without an OPEN: directories that are removed through this mount, and
//! fifos, whoever removes them. Their inodes are kept until the kernel forgets them, as those of
//! open files are.

use crate::tree::Ino;
use parking_lot::Mutex;
use std::collections::BTreeSet;

#[derive(Default)]
pub struct Removed {
    inodes: Mutex<BTreeSet<Ino>>,
}

impl Removed {
    /// Before its removal is heard of, which may be before that is answered.
    pub fn add(&self, ino: Ino) {
        self.inodes.lock().insert(ino);
    }

    pub fn contains(&self, ino: Ino) -> bool {
        self.inodes.lock().contains(&ino)
    }

    /// It was not removed, or the kernel has forgotten it. Whether it was here.
    pub fn take(&self, ino: Ino) -> bool {
        self.inodes.lock().remove(&ino)
    }
}
