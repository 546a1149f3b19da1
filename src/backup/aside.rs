//! How a file gets its name: it is written aside, synced, read back from the disk, renamed, and its
//! directory synced. So what has its name was there, whole and right, at least once.

use super::direct;
use super::files::FileId;
use crate::durable;
use crate::error::Error;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{Advice, fadvise};
use sha2::{Digest, Sha256};
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, BufRead};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The place for files being written.
pub struct Aside {
    directory: PathBuf,
    /// Makes their names unique.
    numbers: AtomicU64,
    /// Held while a name gets another file.
    names: Mutex<()>,
}

impl Aside {
    /// Forgets what an earlier process left half written. The directory is made when it is needed.
    pub fn open(directory: PathBuf) -> Result<Aside, Error> {
        if directory.exists() {
            fs::remove_dir_all(&directory).map_err(Error::file("empty", &directory))?;
        }
        Ok(Aside { directory, numbers: AtomicU64::new(0), names: Mutex::default() })
    }

    /// Gives `path` the content that `write` writes, in place of what it has: InvalidData if that
    /// is not what `id` says. How the file looks then.
    pub fn put(
        &self,
        path: &Path,
        id: Option<FileId>,
        write: &mut dyn FnMut(&mut File) -> io::Result<()>,
    ) -> Result<Metadata, Error> {
        let directory = path.parent().expect("a repository file lies in a directory");
        make_directory(directory)?;
        make_directory(&self.directory)?;
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let aside = self.directory.join(number.to_string());
        let written = self.write(&aside, id, write).and_then(|file| {
            let _names = self.names.lock();
            fs::rename(&aside, path)?;
            file.metadata()
        });
        let metadata = written.map_err(|error| {
            // What stays is a file aside, which the next start forgets.
            let _ = fs::remove_file(&aside);
            Error::file("write", path)(error)
        })?;
        sync_directory(directory)?;
        Ok(metadata)
    }

    fn write(
        &self,
        aside: &Path,
        id: Option<FileId>,
        write: &mut dyn FnMut(&mut File) -> io::Result<()>,
    ) -> io::Result<File> {
        let mut file =
            OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(aside)?;
        write(&mut file)?;
        file.sync_data()?;
        match id {
            Some(id) if digest(&mut file)? != id => {
                let problem = format!("what came as {id} has another SHA-256 on the disk");
                Err(io::Error::new(io::ErrorKind::InvalidData, problem))
            }
            _ => Ok(file),
        }
    }

    /// Until it is dropped, no name gets another file.
    pub fn names(&self) -> MutexGuard<'_, ()> {
        self.names.lock()
    }
}

/// The SHA-256 of what the disk has of the file, not of what memory remembers.
pub fn digest(file: &mut File) -> io::Result<FileId> {
    // For filesystems that read through their cache in any case. Only advice: some have none.
    let forget = |file: &File| {
        let _ = fadvise(file, 0, None, Advice::DontNeed);
    };
    forget(file);
    let (mut digest, mut reader) = (Sha256::new(), direct::Reader::new(file)?);
    while let bytes @ [_, ..] = reader.fill_buf()? {
        let count = bytes.len();
        digest.update(bytes);
        reader.consume(count);
    }
    forget(file);
    Ok(FileId(digest.finalize().into()))
}

/// Makes a directory, durably, unless it is there.
pub fn make_directory(path: &Path) -> Result<(), Error> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().expect("the data directory has a parent");
    make_directory(parent)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            Err(Error::file("make", path)(error))
        }
        _ => sync_directory(parent),
    }
}

pub fn sync_directory(path: &Path) -> Result<(), Error> {
    durable::sync_directory(path).map_err(Error::file("sync", path))
}
