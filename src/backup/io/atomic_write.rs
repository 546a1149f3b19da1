//! Atomic, durable file writes.
//!
//! The content is written to a temporary file, synced, checked against its expected SHA-256 by
//! reading it back from the disk, and renamed. The target directory is then synced. A file under
//! its final name was therefore complete and correct on the disk at least once.

use super::direct_io;
use crate::backup::file_id::{FileId, Hasher};
use crate::error::Error;
use crate::util::atomic_file::{self, PRIVATE};
use crate::util::fsync;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{Advice, fadvise};
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, BufRead};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// A writer that replaces files atomically, through a directory of temporary files.
pub struct AtomicWriter {
    directory: PathBuf,
    /// The name of the next temporary file.
    next_number: AtomicU64,
    /// Held while a temporary file is renamed to its final name.
    rename_lock: Mutex<()>,
    /// The directories whose names this writer has made durable.
    synced_names: Mutex<BTreeSet<PathBuf>>,
}

impl AtomicWriter {
    /// Deletes the temporary files of an earlier process. The directory is created on first use.
    pub fn open(directory: PathBuf) -> Result<AtomicWriter, Error> {
        if directory.exists() {
            fs::remove_dir_all(&directory).map_err(Error::file("empty", &directory))?;
        }
        Ok(AtomicWriter {
            directory,
            next_number: AtomicU64::new(0),
            rename_lock: Mutex::default(),
            synced_names: Mutex::default(),
        })
    }

    /// Creates or replaces `path` with the content that `write` produces, and returns its metadata.
    ///
    /// Fails with `InvalidData` if `id` is given and is not the content's SHA-256.
    pub fn put(
        &self,
        path: &Path,
        id: Option<FileId>,
        write: &mut dyn FnMut(&mut File) -> io::Result<()>,
    ) -> Result<Metadata, Error> {
        let directory = path.parent().expect("a repository file has a parent directory");
        make_directory(directory)?;
        make_directory(&self.directory)?;
        self.sync_path_to(directory)?;

        self.write_verified(path, id, write).map_err(Error::file("write", path))
    }

    /// Makes the names of `directory` and its ancestors durable, each only once. That a directory
    /// exists proves nothing: its creator may have been killed before the sync, or still be in it.
    pub(crate) fn sync_path_to(&self, directory: &Path) -> Result<(), Error> {
        for name in fsync::names_leading_to(directory).map_err(Error::file("find", directory))? {
            if !self.synced_names.lock().contains(&name) {
                fsync::sync_name(&name).map_err(Error::file("sync", &name))?;
                self.synced_names.lock().insert(name);
            }
        }
        Ok(())
    }

    fn write_verified(
        &self,
        path: &Path,
        id: Option<FileId>,
        write: &mut dyn FnMut(&mut File) -> io::Result<()>,
    ) -> io::Result<Metadata> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let mut staged =
            atomic_file::stage(self.directory.join(number.to_string()), PRIVATE, write)?;

        if let Some(id) = id
            && digest(&mut staged.file)? != id
        {
            let problem =
                format!("checksum mismatch: the data written as {id} has a different SHA-256");
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }

        let file = staged.file.try_clone()?;
        staged.commit_with(path, |temporary| {
            let _guard = self.rename_lock.lock();
            fs::rename(temporary, path)?;
            file.metadata()
        })
    }

    /// Blocks all renames by this writer until the guard is dropped.
    pub fn lock_renames(&self) -> MutexGuard<'_, ()> {
        self.rename_lock.lock()
    }
}

/// Returns the SHA-256 of the file as it is on the disk, bypassing the page cache.
pub fn digest(file: &mut File) -> io::Result<FileId> {
    // For filesystems without direct I/O. Errors are ignored: not all of them support the advice.
    let drop_cache = |file: &File| {
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    };
    drop_cache(file);

    let mut digest = Hasher::default();
    let mut reader = direct_io::Reader::new(file)?;
    while let bytes @ [_, ..] = reader.fill_buf()? {
        let count = bytes.len();
        digest.update(bytes);
        reader.consume(count);
    }
    drop_cache(file);
    Ok(digest.finish())
}

/// Creates a directory and its missing parents durably, with mode 0700.
pub fn make_directory(path: &Path) -> Result<(), Error> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().expect("the data directory has a parent");
    make_directory(parent)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(Error::file("create", path)(error))
        }
        _ => sync_directory(parent),
    }
}

pub fn sync_directory(path: &Path) -> Result<(), Error> {
    fsync::sync_directory(path).map_err(Error::file("sync", path))
}
