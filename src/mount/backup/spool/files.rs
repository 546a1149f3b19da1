//! Local storage for the files of a spooled backup. Their data is on this host's disk, not in the
//! tree.

use crate::tree::Ino;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The spool's directory for spilled files.
pub(super) const SPILLED: &str = "spilled";

/// The spooled files of one mount.
#[derive(Default)]
pub struct Spool {
    files: RwLock<BTreeMap<Ino, Arc<SpoolFile>>>,
    /// The unlinked files, which are kept while they are open.
    unlinked: Mutex<BTreeSet<Ino>>,
}

/// The local file that holds the data of one inode.
pub struct SpoolFile {
    pub path: PathBuf,
    /// The size in bytes, cached to avoid disk access.
    pub size: AtomicU64,
    /// Whether it lacks a write since it was last emptied.
    pub(crate) is_flawed: AtomicBool,
    /// Whether it was last opened for writing with `O_APPEND` while it was empty.
    pub(crate) is_appended: AtomicBool,
    /// Whether it is spilled, and nobody seems to be working on it.
    pub(super) is_left: AtomicBool,
}

impl Spool {
    /// Registers `ino` as spooled in `directory`. The local file is created when it is first
    /// opened.
    pub fn add(&self, ino: Ino, directory: &Path) -> Arc<SpoolFile> {
        self.insert(ino, SpoolFile::new(ino, directory))
    }

    /// Registers the files that an earlier daemon has left in `directory`, and returns their
    /// inodes. Anything else stays as it is. Blocks on the disk.
    pub(super) fn add_all(&self, directory: &Path) -> Vec<Ino> {
        let add = |entry: fs::DirEntry| {
            let ino = Ino(entry.file_name().to_str()?.parse().ok()?);
            let size = entry.metadata().ok().filter(fs::Metadata::is_file)?.len();

            self.add(ino, directory).size.store(size, Ordering::Release);
            Some(ino)
        };

        fs::read_dir(directory).into_iter().flatten().flatten().filter_map(add).collect()
    }

    pub(super) fn insert(&self, ino: Ino, new: SpoolFile) -> Arc<SpoolFile> {
        self.files.write().entry(ino).or_insert(Arc::new(new)).clone()
    }

    /// Blocks on the disk.
    pub(super) fn delete(&self, ino: Ino) {
        let file = self.files.write().remove(&ino);
        file.inspect(|file| drop(fs::remove_file(&file.path)));
    }

    pub(crate) fn spilled(&self, ino: Ino) -> Option<Arc<SpoolFile>> {
        self.get(ino).filter(|file| file.is_spilled())
    }

    pub(super) fn left(&self) -> Vec<Ino> {
        let files = self.files.read();
        let left = files.iter().filter(|(_, file)| file.is_left.load(Ordering::Relaxed));
        left.map(|(ino, _)| *ino).collect()
    }

    pub fn get(&self, ino: Ino) -> Option<Arc<SpoolFile>> {
        self.files.read().get(&ino).cloned()
    }

    /// Returns the files spooled in `directory` that have not been unlinked.
    pub fn linked_in(&self, directory: &Path) -> BTreeSet<Ino> {
        let (unlinked, files) = (self.unlinked.lock(), self.files.read());
        let inside = files.iter().filter(|(_, file)| file.path.starts_with(directory));
        inside.map(|(ino, _)| *ino).filter(|ino| !unlinked.contains(ino)).collect()
    }

    /// Records that this mount has removed the last link of each inode.
    pub fn mark_unlinked(&self, inos: impl IntoIterator<Item = Ino>) {
        self.unlinked.lock().extend(inos);
    }

    /// Deletes the unlinked files that are no longer open. Blocks on the disk.
    pub fn sweep(&self) {
        let mut closed = Vec::new();
        self.unlinked.lock().retain(|ino| {
            let mut files = self.files.write();
            let is_open = files.get(ino).is_some_and(|file| Arc::strong_count(file) > 1);
            if !is_open {
                closed.extend(files.remove(ino));
            }
            is_open
        });
        // A file that cannot be deleted now is deleted later with its directory.
        closed.iter().for_each(|file| drop(fs::remove_file(&file.path)));
    }
}

impl SpoolFile {
    pub(super) fn new(ino: Ino, directory: &Path) -> SpoolFile {
        let path = directory.join(ino.0.to_string());
        SpoolFile {
            path,
            size: 0.into(),
            is_flawed: false.into(),
            is_appended: false.into(),
            is_left: false.into(),
        }
    }

    pub(crate) fn directory(&self) -> &Path {
        self.path.parent().expect("a spool file has a parent directory")
    }

    pub(crate) fn is_spilled(&self) -> bool {
        self.directory().ends_with(SPILLED)
    }

    /// Opens the file for reading and writing, creating it if its size is zero. Blocks on the disk.
    pub fn open(&self) -> io::Result<File> {
        make_directory(self.directory())?;
        let mut options = File::options();
        options.read(true).write(true).create(self.size() == 0).mode(0o600).open(&self.path)
    }

    pub fn size(&self) -> u64 {
        self.size.load(Ordering::Acquire)
    }
}

/// Creates a directory and its parents with mode 0700.
pub fn make_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
