//! Files whose bytes lie on this host's disk and not in the tree: those of a `delivery/`.

use crate::tree::Ino;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// All of one mount.
#[derive(Default)]
pub struct Spool(RwLock<BTreeMap<Ino, Arc<Spooled>>>);

/// One of them.
pub struct Spooled {
    pub path: PathBuf,
    /// Bytes; known without the disk.
    pub size: AtomicU64,
}

impl Spool {
    /// The bytes of this inode lie in `directory` from now on, once it has any.
    pub fn add(&self, ino: Ino, directory: &Path) -> Arc<Spooled> {
        let new = Spooled { path: directory.join(ino.0.to_string()), size: AtomicU64::new(0) };
        self.0.write().entry(ino).or_insert(Arc::new(new)).clone()
    }

    pub fn get(&self, ino: Ino) -> Option<Arc<Spooled>> {
        self.0.read().get(&ino).cloned()
    }

    /// Forgets those that lie in `directory`.
    pub fn forget(&self, directory: &Path) {
        self.0.write().retain(|_, file| !file.path.starts_with(directory));
    }
}

impl Spooled {
    /// For reading and writing; made if it is missing. Waits for the disk.
    pub fn open(&self) -> io::Result<File> {
        make_directory(self.path.parent().expect("it lies in a directory"))?;
        let mut options = File::options();
        options.read(true).write(true).create(self.size() == 0).mode(0o600).open(&self.path)
    }

    pub fn size(&self) -> u64 {
        self.size.load(Ordering::Acquire)
    }
}

/// With those above it, for the daemon alone.
pub fn make_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
