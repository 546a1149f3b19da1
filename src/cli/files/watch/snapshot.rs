//! A snapshot of the entries at and below a watched path. Changes are found by comparing scans.

use crate::admin::find_mount::is_dead_mount;
use crate::cli::access::watch::{EntryState, WatchSource, is_skippable};
use crate::error::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The kind of change to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Present,
    Created,
    Changed,
    Removed,
}

/// The last known state of the watched entries.
pub struct WatchSnapshot {
    recursive: bool,
    /// The entries by relative path. The empty path is the watched path itself.
    entries: BTreeMap<PathBuf, EntryState>,
}

impl ChangeKind {
    pub fn name(self) -> &'static str {
        match self {
            ChangeKind::Present => "present",
            ChangeKind::Created => "created",
            ChangeKind::Changed => "changed",
            ChangeKind::Removed => "removed",
        }
    }

    /// Merges two consecutive unreported changes of an entry. Returns `None` if they cancel out.
    pub fn merge(self, next: ChangeKind) -> Option<ChangeKind> {
        match (self, next) {
            (ChangeKind::Created | ChangeKind::Present, ChangeKind::Removed) => None,
            (ChangeKind::Created | ChangeKind::Present, _) => Some(self),
            (ChangeKind::Removed, ChangeKind::Created) => Some(ChangeKind::Changed),
            (_, next) => Some(next),
        }
    }
}

impl WatchSnapshot {
    pub fn new(recursive: bool) -> WatchSnapshot {
        WatchSnapshot { recursive, entries: BTreeMap::new() }
    }

    /// Rescans `subpath` and everything below it, and returns the changes in path order.
    ///
    /// `root` is where the watched path resolves to, or `None` if it does not exist.
    pub fn rescan(
        &mut self,
        root: Option<&Path>,
        subpath: &Path,
        source: &mut dyn WatchSource,
    ) -> Result<Vec<(PathBuf, ChangeKind)>, Error> {
        let current = match root {
            Some(root) => self.scan(root, subpath, source)?,
            None => Some(BTreeMap::new()),
        };
        // If the mount died or changed, the scan is unreliable. The next mount triggers another
        // one.
        let Some(current) = current.filter(|_| source.is_stable()) else { return Ok(Vec::new()) };
        let below = self.entries.range(subpath.to_path_buf()..);
        let below = below.take_while(|(path, _)| path.starts_with(subpath));
        let before: BTreeMap<PathBuf, EntryState> =
            below.map(|(path, was)| (path.clone(), *was)).collect();
        let all: BTreeSet<&PathBuf> = before.keys().chain(current.keys()).collect();
        let difference = |path: &PathBuf| match (before.get(path), current.get(path)) {
            (None, _) => Some(ChangeKind::Created),
            (_, None) => Some(ChangeKind::Removed),
            (was, is) => (was != is).then_some(ChangeKind::Changed),
        };
        let changes = all.into_iter().filter_map(|path| Some((path.clone(), difference(path)?)));
        let changes = changes.collect();
        for path in before.keys() {
            self.entries.remove(path);
        }
        self.entries.extend(current);
        Ok(changes)
    }

    /// Scans `subpath` and everything below it. Returns `None` if the mount is dead.
    ///
    /// Directories are watched before they are listed, so that no new entry is missed.
    fn scan(
        &self,
        root: &Path,
        subpath: &Path,
        source: &mut dyn WatchSource,
    ) -> Result<Option<BTreeMap<PathBuf, EntryState>>, Error> {
        let (mut found, mut pending) = (BTreeMap::new(), vec![subpath.to_path_buf()]);
        while let Some(subpath) = pending.pop() {
            let is_top = subpath.as_os_str().is_empty();
            let at = if is_top { root.to_path_buf() } else { root.join(&subpath) };
            let mut state = match source.stat(&at) {
                Ok(state) => state,
                Err(error) if is_dead_mount(&error) => return Ok(None),
                Err(error) if is_skippable(&error) => continue,
                Err(error) => return Err(Error::file("stat", &at)(error)),
            };
            if state.is_directory {
                // Ignore a directory's ctime: changes to its entries are reported separately.
                state.ctime = (0, 0);
            }
            found.insert(subpath.clone(), state);
            if !state.is_directory || !(is_top || self.recursive) {
                continue;
            }
            source.watch_below(&at)?;
            match source.list(&at) {
                Ok(names) => pending.extend(names.into_iter().map(|name| subpath.join(name))),
                Err(error) if is_dead_mount(&error) => return Ok(None),
                Err(error) if is_skippable(&error) => {}
                Err(error) => return Err(Error::file("list", &at)(error)),
            }
        }
        Ok(Some(found))
    }
}

#[cfg(test)]
mod tests {
    use super::ChangeKind::{Changed, Created, Present, Removed};
    use super::*;
    use crate::cli::access::watch::{Rescan, Resolution};
    use std::ffi::OsString;
    use std::time::Instant;
    use std::{fs, io};

    /// The local filesystem, or a mount that fails with this errno.
    struct Mount(Option<i32>);

    impl WatchSource for Mount {
        fn stat(&self, at: &Path) -> io::Result<EntryState> {
            match self.0 {
                Some(errno) => Err(io::Error::from_raw_os_error(errno)),
                None => fs::metadata(at).map(|metadata| EntryState::of(&metadata)),
            }
        }

        fn resolve(&mut self) -> Result<Resolution, Error> {
            unreachable!("the snapshot is given its root")
        }

        fn wait(&mut self, _: Option<Instant>) -> BTreeSet<Rescan> {
            unreachable!("the snapshot does not wait")
        }

        fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
            unreachable!("the snapshot reads no contents")
        }

        fn list(&self, _: &Path) -> io::Result<Vec<OsString>> {
            unreachable!("the root is a file")
        }
    }

    #[test]
    fn a_daemon_that_dies_during_a_scan_is_neither_an_error_nor_a_removal() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut snapshot = WatchSnapshot::new(false);
        let mut rescan =
            |errno| snapshot.rescan(Some(file.path()), Path::new(""), &mut Mount(errno));
        assert_eq!(rescan(None).unwrap(), [(PathBuf::new(), Created)]);
        assert_eq!(rescan(Some(libc::ECONNABORTED)).unwrap(), []);
        assert_eq!(rescan(Some(libc::ENOTCONN)).unwrap(), []);
        assert_eq!(rescan(Some(libc::ENOENT)).unwrap(), [(PathBuf::new(), Removed)]);
    }

    #[test]
    fn unreported_changes_are_merged() {
        assert_eq!(Created.merge(Changed), Some(Created));
        assert_eq!(Created.merge(Removed), None);
        assert_eq!(Present.merge(Removed), None);
        assert_eq!(Removed.merge(Created), Some(Changed));
        assert_eq!(Changed.merge(Removed), Some(Removed));
    }
}
