//! Watches a path without a mount, through the change feed of a remote cluster.

use super::{EntrySource, EntryState, Rescan, Resolution, WatchSource, is_gone};
use crate::cli::access::{FileAccess, RemoteTree};
use crate::cli::print_error;
use crate::client::{self, Changes};
use crate::error::Error;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How often the connection to the cluster is checked while nothing changes.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The number of consecutive failed checks before a warning. An ordinary election causes no
/// warning.
const CHECKS_BEFORE_WARNING: u32 = 4;

/// A [`WatchSource`] for a cluster that is not mounted on this host.
pub struct RemoteSource {
    path: PathBuf,
    remote: RemoteTree,
    changes: Changes,
    /// The path with symbolic links resolved, or `None` if it does not exist.
    resolved: Option<PathBuf>,
    failed_checks: u32,
}

impl RemoteSource {
    pub fn new(path: &Path, remote: RemoteTree) -> RemoteSource {
        let changes = remote.files.changes();
        RemoteSource { path: path.to_owned(), remote, changes, resolved: None, failed_checks: 0 }
    }

    /// Warns once for each outage, during which changes are delayed.
    fn check_quorum(&mut self) {
        let status = self.remote.files.cluster().status();
        self.failed_checks = if status.quorum { 0 } else { self.failed_checks + 1 };
        if self.failed_checks == CHECKS_BEFORE_WARNING {
            let why = status.reason.unwrap_or_default();
            print_error(format_args!("no changes arrive until there is a quorum again: {why}"));
        }
    }

    /// Resolves the path. Returns `None` if it does not exist.
    fn resolve_path(&self) -> io::Result<Option<PathBuf>> {
        match self.remote.files.place(&self.path) {
            Err(error) if is_gone(&error) => Ok(None),
            found => found.map(Some),
        }
    }
}

impl WatchSource for RemoteSource {
    fn resolve(&mut self) -> Result<Resolution, Error> {
        self.remote.check()?;
        self.resolved = self.resolve_path().map_err(Error::file("find", &self.path))?;
        Ok(self.resolved.clone().map_or(Resolution::Missing, Resolution::At))
    }

    fn wait(&mut self, deadline: Option<Instant>) -> BTreeSet<Rescan> {
        loop {
            let check_at = Instant::now() + CHECK_EVERY;
            let until = deadline.map_or(check_at, |deadline| deadline.min(check_at));
            let Some(update) = self.remote.files.next_changes(&self.changes, Some(until)) else {
                if Instant::now() < until || self.remote.check().is_err() {
                    // The observer has stopped. `resolve` will return the reason.
                    return BTreeSet::from([Rescan::All]);
                }
                if Some(until) == deadline {
                    return BTreeSet::new();
                }
                self.check_quorum();
                continue;
            };
            let current = self.resolve_path().ok().flatten();
            let client::ChangedPaths::At(paths) = update else {
                return BTreeSet::from([Rescan::All]);
            };
            // A link on the way may have been replaced by an equal one.
            let given = Path::new("/").join(&self.path);
            if current != self.resolved || paths.iter().any(|path| given.starts_with(path)) {
                return BTreeSet::from([Rescan::All]);
            }
            let Some(resolved) = current else { continue };
            let within = paths.into_iter().filter(|path| path.starts_with(&resolved));
            let rescans: BTreeSet<Rescan> = within.map(Rescan::At).collect();
            if !rescans.is_empty() {
                return rescans;
            }
        }
    }

    fn is_being_written(&self, file: &Path) -> bool {
        let files = &self.remote.files;
        files.look(file, false).is_ok_and(|it| files.cluster().tree().is_being_written(it.ino))
    }

    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        self.remote.files.read(file)
    }
}

impl EntrySource for RemoteSource {
    fn stat(&self, at: &Path) -> io::Result<EntryState> {
        self.remote.stat(at)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        EntrySource::list(&self.remote, directory)
    }
}

impl EntrySource for RemoteTree {
    fn stat(&self, at: &Path) -> io::Result<EntryState> {
        let attributes = self.files.look(at, false)?;
        Ok(EntryState {
            inode: attributes.ino.0,
            mode: attributes.mode,
            owner: (attributes.uid, attributes.gid),
            ctime: (attributes.ctime.seconds(), attributes.ctime.nanoseconds().into()),
            is_directory: attributes.is_directory(),
            is_link: self.files.cluster().tree().symlink_target(attributes.ino).is_ok(),
        })
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        let entries = self.files.list(directory)?;
        Ok(entries.into_iter().map(|entry| OsString::from_vec(entry.name)).collect())
    }
}
