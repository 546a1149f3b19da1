//! The files of a mount whose data is on this host's disk, or in snapshots, and not in the tree.

use super::local::{Holds, Local};
use crate::tree::{Attributes, Ino, MarkedSize, Time};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

/// The spool's directory for spilled files.
pub(super) const SPILLED: &str = "spilled";

/// The spooled files of one mount.
#[derive(Default)]
pub struct Spool {
    files: RwLock<BTreeMap<Ino, Arc<SpoolFile>>>,
    /// The unlinked files, which are kept while they are open.
    unlinked: Mutex<BTreeSet<Ino>>,
}

/// The local copy of the data of one inode.
pub struct SpoolFile {
    pub path: PathBuf,
    /// The size in bytes, cached to avoid disk access.
    pub size: AtomicU64,
    /// Whether it lacks a write since it was last emptied.
    pub(crate) is_flawed: AtomicBool,
    /// Whether it is spilled, and nobody seems to be working on it.
    pub(super) is_left: AtomicBool,
    pub(crate) local: Mutex<Local>,
    pub(super) shown: Mutex<Shown>,
}

/// What `stat` needs of a spooled file. Its lock is never held for long.
#[derive(Default)]
pub(super) struct Shown {
    /// Whether the size of the local copy takes the place of an outdated one in the mark.
    pub has_size: bool,
    /// Whether it does so even if the mark looks current, as for a removed file.
    pub is_detached: bool,
    /// The change time from before the mark of its last snapshot. `tar` fails on a file whose
    /// change time moves while it reads.
    pub ctime: Option<Time>,
    /// When the tree was last told of a write. `None` if the next write must tell it.
    pub stamped: Option<Instant>,
}

impl Spool {
    /// Returns the file of `ino`, and registers it in `directory` if it is new. The local file is
    /// created when it is first opened.
    pub(crate) fn add(&self, ino: Ino, directory: &Path, holds: Holds) -> Arc<SpoolFile> {
        self.get(ino).unwrap_or_else(|| self.insert(ino, SpoolFile::new(ino, directory, holds)))
    }

    /// Registers the files that an earlier daemon has left in `directory`, and returns their
    /// inodes. Anything else stays as it is. Blocks on the disk.
    pub(super) fn add_all(&self, directory: &Path) -> Vec<Ino> {
        let add = |entry: fs::DirEntry| {
            let ino = Ino(entry.file_name().to_str()?.parse().ok()?);
            let size = entry.metadata().ok().filter(fs::Metadata::is_file)?.len();

            self.add(ino, directory, Holds::Found).set_size(size);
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

    /// Deletes a file that nobody uses, if `is_unneeded` agrees. Returns whether it is gone. Blocks
    /// on the disk.
    pub(super) fn delete_if(&self, ino: Ino, is_unneeded: impl FnOnce(Holds) -> bool) -> bool {
        let mut files = self.files.write();
        let Some(file) = files.get(&ino) else { return true };
        if Arc::strong_count(file) > 1 || !is_unneeded(file.local.lock().holds) {
            return false;
        }

        // The name must be free before the file can be registered again. The descriptor keeps the
        // slow part, which frees the blocks, for after the lock.
        let blocks = File::open(&file.path);
        let _ = fs::remove_file(&file.path);
        files.remove(&ino);
        drop(files);
        drop(blocks);
        true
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

    pub(super) fn is_empty(&self) -> bool {
        self.files.read().is_empty()
    }

    pub(super) fn inodes(&self) -> Vec<Ino> {
        self.files.read().keys().copied().collect()
    }

    /// Records that this mount has removed the last link of each inode.
    pub fn mark_unlinked(&self, inos: impl IntoIterator<Item = Ino>) {
        self.unlinked.lock().extend(inos);
    }

    /// Deletes the unlinked files that are no longer open. Blocks on the disk.
    pub fn sweep(&self) {
        let mut unlinked = std::mem::take(&mut *self.unlinked.lock());
        unlinked.retain(|ino| !self.delete_if(*ino, |_| true));
        self.mark_unlinked(unlinked);
    }

    /// Gives the attributes of a spooled file the size and the change time that this mount shows.
    pub(crate) fn show(&self, attributes: &mut Attributes) {
        if attributes.size > 0 {
            return;
        }

        let marked = attributes.marked_size;
        let mut size = marked.map(MarkedSize::bytes);
        if let Some(file) = self.get(attributes.ino) {
            let shown = file.shown.lock();
            let is_current = matches!(marked, Some(MarkedSize::Stored(_)));
            if shown.has_size && !is_current || shown.is_detached {
                size = Some(file.size());
            }
            attributes.ctime = shown.ctime.unwrap_or(attributes.ctime);
        }

        attributes.size = size.unwrap_or(0);
        attributes.stored = size.unwrap_or(attributes.stored);
    }
}

impl SpoolFile {
    pub(super) fn new(ino: Ino, directory: &Path, holds: Holds) -> SpoolFile {
        let is_new = holds == Holds::Unstored;
        let has_size = holds != Holds::Nothing;

        SpoolFile {
            path: directory.join(ino.0.to_string()),
            size: 0.into(),
            is_flawed: false.into(),
            is_left: false.into(),
            local: Mutex::new(Local { holds, ..Local::default() }),
            shown: Mutex::new(Shown {
                has_size,
                stamped: is_new.then(Instant::now),
                ..Shown::default()
            }),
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
        let mut options = File::options();
        options.read(true).write(true).create(self.size() == 0).mode(0o600);

        options.open(&self.path).or_else(|_| {
            make_directory(self.directory())?;
            options.open(&self.path)
        })
    }

    /// Notes that the local copy is not the file's present data.
    pub(super) fn outdate(&self, local: &mut Local) {
        local.holds = Holds::Nothing;
        *self.shown.lock() = Shown::default();
    }

    /// Syncs the local copy if there is one. Blocks on the disk.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let has_copy = self.local.lock().holds != Holds::Nothing;
        if has_copy { self.open()?.sync_data() } else { Ok(()) }
    }

    pub fn size(&self) -> u64 {
        self.size.load(Ordering::Acquire)
    }

    pub(crate) fn set_size(&self, size: u64) {
        self.size.store(size, Ordering::Release);
    }
}

/// Creates a directory and its parents with mode 0700.
pub fn make_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
