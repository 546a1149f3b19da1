//! A snapshot of the entries at and below a watched path. Changes are found by comparing scans.

use crate::admin::find_mount::is_dead_mount;
use crate::cli::access::watch::{EntrySource, EntryState, is_skippable};
use crate::cluster::watchers::{BACKUP_INODE, DIRECTORY, ROOT_INODE};
use crate::error::Error;
use crate::mount::is_snapshot_directory;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The version of a path that does not exist.
pub const NO_ENTRIES: u64 = 0;

/// The kind of change to an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Present,
    Created,
    Changed,
    Removed,
}

/// The last known state of the watched entries.
#[derive(Default)]
pub struct WatchSnapshot {
    recursive: bool,
    entries: Entries,
    /// The inodes of the directories that could not be listed, and of those that are not to be.
    unread: BTreeSet<u64>,
    skipped: BTreeSet<u64>,
    /// The two parts of the version.
    hash: OnceCell<u64>,
    links: u64,
}

/// By relative path. The empty path is the watched path itself.
type Entries = BTreeMap<PathBuf, Entry>;

#[derive(Clone, Copy)]
struct Entry {
    state: EntryState,
    listing: Listing,
}

/// Whether the entries of a directory are in the snapshot.
#[derive(Clone, Copy, PartialEq)]
enum Listing {
    None,
    /// With the directory's ctime, which also tells of an entry that has come and gone.
    At((i64, i64)),
    Denied,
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
        WatchSnapshot { recursive, ..WatchSnapshot::default() }
    }

    /// Leaves out the entries of the directories with these inodes.
    pub fn without(self, directories: &BTreeSet<u64>) -> WatchSnapshot {
        WatchSnapshot { skipped: directories.clone(), ..self }
    }

    /// Returns a hash of the symbolic links on the way to `path`, for [`WatchSnapshot::set_links`].
    pub fn links_on(path: &Path, source: &dyn EntrySource) -> u64 {
        let links = path.ancestors().filter_map(|at| source.stat(at).ok()).filter(|it| it.is_link);
        links.map(|link| stamp(Path::new(""), link.inode, link.ctime)).fold(0, u64::wrapping_add)
    }

    /// Makes the version differ from an earlier one after a link has been turned away and back.
    pub fn set_links(&mut self, links: u64) {
        self.links = links;
    }

    /// Returns a hash of the entries. It is the same on every host, and no later state has it
    /// again, except for [`NO_ENTRIES`].
    ///
    /// That of the root leaves out `/backup`. A mount shows a snapshot as a directory, and
    /// `--cluster` as its manifest, so they would never agree.
    pub fn version(&self) -> u64 {
        let backup = Path::new("backup");
        let is_root = self.entries.get(backup).is_some_and(|it| it.state.inode == BACKUP_INODE);
        let counts = |(path, _): &(&PathBuf, &Entry)| !(is_root && path.starts_with(backup));

        let of_entries = || {
            let stamps =
                self.entries.iter().filter(counts).map(|(path, Entry { state, listing })| {
                    let ctime = if let Listing::At(ctime) = listing { *ctime } else { state.ctime };
                    stamp(path, state.inode, ctime)
                });
            stamps.fold(0, u64::wrapping_add)
        };

        match self.entries.is_empty() {
            true => NO_ENTRIES,
            false => self.hash.get_or_init(of_entries).wrapping_add(self.links),
        }
    }

    /// Returns the inodes of the directories that this user may not read.
    pub fn unread(&self) -> &BTreeSet<u64> {
        &self.unread
    }

    /// Rescans `subpath` and everything below it, and returns the changes in path order.
    ///
    /// `root` is where the watched path resolves to, or `None` if it does not exist.
    pub fn rescan(
        &mut self,
        root: Option<&Path>,
        subpath: &Path,
        source: &mut dyn EntrySource,
    ) -> Result<Vec<(PathBuf, ChangeKind)>, Error> {
        let is_out_of_scope = |root| {
            subpath.iter().count() > 1 && (!self.recursive || is_record(root, subpath, source))
        };
        let current = match root {
            Some(root) if is_out_of_scope(root) => None,
            Some(root) => self.scan(root, subpath, source)?,
            None => Some(BTreeMap::new()),
        };
        // If the mount died or changed, the scan is unreliable. The next mount triggers another
        // one.
        let Some(current) = current.filter(|_| source.is_stable()) else { return Ok(Vec::new()) };

        let below = self.entries.range(subpath.to_path_buf()..);
        let below = below.take_while(|(path, _)| path.starts_with(subpath));
        let before = Entries::from_iter(below.map(|(path, was)| (path.clone(), *was)));
        let all: BTreeSet<&PathBuf> = before.keys().chain(current.keys()).collect();
        let difference = |path: &PathBuf| match (before.get(path), current.get(path)) {
            (None, _) => Some(ChangeKind::Created),
            (_, None) => Some(ChangeKind::Removed),
            (Some(was), Some(is)) => (was.state != is.state).then_some(ChangeKind::Changed),
        };
        let changes = all.into_iter().filter_map(|path| Some((path.clone(), difference(path)?)));
        let changes = changes.collect();

        self.replace(&before, current);
        if let Some((root, parent)) = root.zip(subpath.parent()) {
            self.renew_listing(root, parent, source);
        }
        Ok(changes)
    }

    fn replace(&mut self, before: &Entries, current: Entries) {
        for (path, was) in before {
            self.entries.remove(path);
            self.unread.remove(&was.state.inode);
        }

        let denied = current.values().filter(|it| it.listing == Listing::Denied);
        self.unread.extend(denied.map(|it| it.state.inode));
        self.entries.extend(current);
        self.hash.take();
    }

    /// Notes the ctime of a directory, which has changed with one of its entries.
    fn renew_listing(&mut self, root: &Path, directory: &Path, source: &dyn EntrySource) {
        if let Some(Entry { state, listing: Listing::At(ctime) }) = self.entries.get_mut(directory)
            && let Ok(now) = source.stat(&root.join(directory))
            && now.inode == state.inode
        {
            *ctime = now.ctime;
        }
    }

    /// Scans `subpath` and everything below it. Returns `None` if the mount is dead.
    ///
    /// Directories are watched before they are listed, so that no new entry is missed.
    fn scan(
        &self,
        root: &Path,
        subpath: &Path,
        source: &mut dyn EntrySource,
    ) -> Result<Option<Entries>, Error> {
        let (mut found, mut pending) = (Entries::new(), vec![subpath.to_path_buf()]);
        while let Some(subpath) = pending.pop() {
            let is_top = subpath.as_os_str().is_empty();
            let at = if is_top { root.to_path_buf() } else { root.join(&subpath) };
            let mut state = match source.stat(&at) {
                Ok(_) if is_record(root, &subpath, source) => continue,
                Ok(state) => state,
                Err(error) if is_dead_mount(&error) => return Ok(None),
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    let parent = subpath.parent().and_then(|parent| found.get_mut(parent));
                    parent.into_iter().for_each(|parent| parent.listing = Listing::Denied);
                    continue;
                }
                Err(error) if is_skippable(&error) => continue,
                Err(error) => return Err(Error::file("stat", &at)(error)),
            };

            let mut listing = Listing::None;
            // A backup snapshot never changes, and may have millions of files.
            let descends = self.recursive && !is_snapshot_directory(state.inode);
            let is_listed = (is_top || descends) && !self.skipped.contains(&state.inode);
            if state.is_directory && is_listed {
                source.watch_below(&at)?;
                match source.list(&at) {
                    Ok(names) => {
                        pending.extend(names.into_iter().map(|name| subpath.join(name)));
                        listing = Listing::At(state.ctime);
                    }
                    Err(error) if is_dead_mount(&error) => return Ok(None),
                    Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                        listing = Listing::Denied;
                    }
                    Err(error) if is_skippable(&error) => {}
                    Err(error) => return Err(Error::file("list", &at)(error)),
                }
            }

            if state.is_directory {
                // Ignore a directory's ctime: changes to its entries are reported separately.
                state.ctime = (0, 0);
            }
            found.insert(subpath, Entry { state, listing });
        }
        Ok(Some(found))
    }
}

/// Returns whether a watcher of the tree's root has come to the records, which its runs change.
fn is_record(root: &Path, subpath: &Path, source: &dyn EntrySource) -> bool {
    subpath.starts_with(DIRECTORY) && source.stat(root).is_ok_and(|it| it.inode == ROOT_INODE)
}

fn stamp(path: &Path, inode: u64, (seconds, nanoseconds): (i64, i64)) -> u64 {
    let numbers = [inode.to_le_bytes(), seconds.to_le_bytes(), nanoseconds.to_le_bytes()];
    xxh3_64_with_seed(numbers.as_flattened(), xxh3_64(path.as_os_str().as_encoded_bytes()))
}

#[cfg(test)]
mod tests {
    use super::ChangeKind::{Changed, Created, Present, Removed};
    use super::*;
    use std::ffi::OsString;
    use std::io;

    /// The local filesystem, or a mount that fails with this errno.
    struct Mount(Option<i32>);

    impl EntrySource for Mount {
        fn stat(&self, at: &Path) -> io::Result<EntryState> {
            match self.0 {
                Some(errno) => Err(io::Error::from_raw_os_error(errno)),
                None => EntryState::of_local(at),
            }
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
