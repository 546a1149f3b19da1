//! [`WatchSource`]: the interface through which `keepfs watch` reads a path and waits for changes.

mod inotify;
mod remote;

pub(super) use inotify::InotifySource;
pub(super) use remote::RemoteSource;

use super::file_access::is_gone;
use crate::admin::find_mount::is_dead_mount;
use crate::error::Error;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The part of the watched tree that must be rescanned.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rescan {
    /// Everything, after resolving the watched path again.
    All,
    /// This path and everything below it. It is at or below the result of [`WatchSource::resolve`].
    At(PathBuf),
}

/// The result of resolving the watched path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The path exists here, with all symbolic links resolved.
    At(PathBuf),
    Missing,
    /// The mount is dead or was unmounted, so the result is unknown.
    Unavailable,
}

/// The attributes that are compared to detect a change of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryState {
    pub inode: u64,
    /// The file type and permissions.
    pub mode: u32,
    /// The uid and gid.
    pub owner: (u32, u32),
    /// The ctime in seconds and nanoseconds, which differs after every change.
    pub ctime: (i64, i64),
    pub is_directory: bool,
    pub is_link: bool,
}

impl EntryState {
    pub fn of_local(at: &Path) -> io::Result<EntryState> {
        let metadata = fs::symlink_metadata(at)?;
        Ok(EntryState {
            inode: metadata.ino(),
            mode: metadata.mode(),
            owner: (metadata.uid(), metadata.gid()),
            ctime: (metadata.ctime(), metadata.ctime_nsec()),
            is_directory: metadata.is_dir(),
            is_link: metadata.is_symlink(),
        })
    }
}

pub(super) fn local_names(directory: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.file_name())).collect()
}

/// What a scan of a path needs.
pub trait EntrySource {
    /// Returns an entry's attributes, without following a symbolic link.
    fn stat(&self, at: &Path) -> io::Result<EntryState>;

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>>;

    /// Returns `false` if scans since the path was resolved may have read a different filesystem.
    fn is_stable(&self) -> bool {
        true
    }

    /// Starts watching a directory below the target, unless it is missing or unreadable.
    fn watch_below(&mut self, _directory: &Path) -> Result<(), Error> {
        Ok(())
    }
}

/// Access to one watched path. Its notifications say only what to rescan, not what has changed.
pub trait WatchSource: EntrySource {
    /// Resolves the path, and starts watching its components and its target.
    fn resolve(&mut self) -> Result<Resolution, Error>;

    /// Waits for changes until `deadline`, or forever if it is `None`. Returns an empty set on
    /// timeout.
    fn wait(&mut self, deadline: Option<Instant>) -> BTreeSet<Rescan>;

    /// Returns whether any host has changed the file in place, and has not closed it yet.
    fn is_being_written(&self, _file: &Path) -> bool {
        false
    }

    fn read(&self, file: &Path) -> io::Result<Vec<u8>>;
}

/// Returns whether the path does not exist or its mount is dead.
pub fn is_unreachable(error: &io::Error) -> bool {
    is_gone(error) || is_dead_mount(error)
}

/// Returns whether a scan may skip the entry, because it is unreachable or access is denied.
pub fn is_skippable(error: &io::Error) -> bool {
    is_unreachable(error) || error.kind() == ErrorKind::PermissionDenied
}
