//! [`FileAccess`]: what the commands on files need of the tree.

use crate::client::Entry;
use crate::edits::graft::FENCED;
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub trait FileAccess {
    /// Copies a file to standard output.
    fn print(&self, path: &Path) -> Result<(), Error>;
    fn list(&self, path: &Path) -> Result<Vec<Stat>, Error>;
    fn is_directory(&self, path: &Path) -> bool;
    /// Returns `None` unless it is a file that can be read without any effect.
    fn contents(&self, path: &Path) -> Option<Vec<u8>>;
    /// Replaces a file atomically. With `new`, fails if it exists.
    fn put(&self, path: &Path, content: &[u8], new: bool) -> Result<(), Error>;
    /// Creates a new file, and returns the path that its directory has given it.
    fn create(&self, path: &Path, content: &[u8]) -> Result<PathBuf, Error>;
    fn create_directory(&self, path: &Path, parents: bool) -> io::Result<()>;
    fn rename(&self, old: &Path, new: &Path, replaces: bool) -> io::Result<()>;
    /// Removes an entry. May call `progress` for each one below it.
    fn remove(&self, path: &Path, recursive: bool, progress: &dyn Fn()) -> io::Result<()>;
    /// Fails if a path that this host does not find may exist outside its subtrees.
    fn check_in_sight(&self, missing: &Path) -> Result<(), Error>;

    /// Fails if this process has stopped following the cluster.
    fn check(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// The attributes of a directory entry.
#[derive(Serialize, Deserialize)]
pub struct Stat {
    /// Empty unless it is part of a listing.
    pub name: Vec<u8>,
    pub is_directory: bool,
    pub is_file: bool,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub size: u64,
    /// Modification time, in seconds since the epoch.
    pub mtime: i64,
}

impl From<Metadata> for Stat {
    fn from(metadata: Metadata) -> Stat {
        Stat {
            name: Vec::new(),
            is_directory: metadata.is_dir(),
            is_file: metadata.is_file(),
            mode: metadata.mode() & 0o7777,
            uid: metadata.uid(),
            gid: metadata.gid(),
            size: metadata.len(),
            mtime: metadata.mtime(),
        }
    }
}

impl From<Entry> for Stat {
    fn from(Entry { name, attributes }: Entry) -> Stat {
        Stat {
            name,
            is_directory: attributes.is_directory(),
            is_file: attributes.is_file(),
            mode: attributes.mode,
            uid: attributes.uid,
            gid: attributes.gid,
            size: attributes.size,
            mtime: attributes.mtime.seconds(),
        }
    }
}

/// Returns whether the error means that the path does not exist.
pub(super) fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

pub(super) fn write_error(attempt: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| match error.kind() {
        ErrorKind::AlreadyExists => Error::Other(format!("{} already exists", path.display())),
        _ if error.raw_os_error() == Some(libc::ENOLCK) => {
            Error::Other(format!("cannot {attempt} {}: {FENCED}", path.display()))
        }
        _ => Error::file(attempt, path)(error),
    }
}
