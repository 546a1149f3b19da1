//! Files whose bytes lie on this host's disk and not in the tree: those of a `delivery/`.

use crate::tree::Ino;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// All of one mount.
#[derive(Default)]
pub struct Spool {
    files: RwLock<BTreeMap<Ino, Arc<Spooled>>>,
    /// Those without a name, which stay while they are open.
    unnamed: Mutex<BTreeSet<Ino>>,
}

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
        self.files.write().entry(ino).or_insert(Arc::new(new)).clone()
    }

    pub fn get(&self, ino: Ino) -> Option<Arc<Spooled>> {
        self.files.read().get(&ino).cloned()
    }

    /// Those that lie in `directory`, and should have a name.
    pub fn named_in(&self, directory: &Path) -> BTreeSet<Ino> {
        let (unnamed, files) = (self.unnamed.lock(), self.files.read());
        let there = files.iter().filter(|(_, file)| file.path.starts_with(directory));
        there.map(|(ino, _)| *ino).filter(|ino| !unnamed.contains(ino)).collect()
    }

    /// This mount has taken their last names.
    pub fn let_go(&self, inos: impl IntoIterator<Item = Ino>) {
        self.unnamed.lock().extend(inos);
    }

    /// Removes those that have no name and are not open. Waits for the disk.
    pub fn sweep(&self) {
        let mut gone = Vec::new();
        self.unnamed.lock().retain(|ino| {
            let mut files = self.files.write();
            let is_open = files.get(ino).is_some_and(|file| Arc::strong_count(file) > 1);
            if !is_open {
                gone.extend(files.remove(ino));
            }
            is_open
        });
        // What stays goes with its directory.
        gone.iter().for_each(|file| drop(fs::remove_file(&file.path)));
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
