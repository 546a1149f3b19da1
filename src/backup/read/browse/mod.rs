//! Serves the contents of snapshots to the mount, which shows them as directories.
//!
//! Browsing needs the repository's index in memory. One index serves all snapshots of a node, and
//! is dropped a minute after its last use. The cached listings are dropped with the last index. A
//! failed read is retried with a reloaded index, because a prune may have moved its blobs.

mod entry;
mod file_reader;
mod listing_cache;

use super::reader::{INDEX_AGE, OpenStream, Source};
use crate::backup::Backup;
use crate::backup::catalog::{Catalog, text_files};
use crate::backup::engine::{Engine, FILES, SnapshotReader};
use crate::backup::file_id::FileId;
use crate::backup::model::entry::StoredEntry;
use crate::backup::model::manifest::Manifest;
use crate::backup::repository::Repositories;
use crate::backup::strategy::task::Task;
use crate::backup_api::snapshots::{
    DirectoryId, Listing, Snapshot, SnapshotEntry, SnapshotStore, SnapshotSummary,
};
use crate::backup_api::streams::StreamSource;
use crate::error::Error;
use crate::tree::Tree;
pub(crate) use entry::file_type;
use file_reader::SnapshotFileReader;
pub(crate) use listing_cache::ListingCache;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of cached indexes. Open files keep theirs in addition.
const INDEXES_MAX: usize = 4;
/// How long an index stays cached after its last use.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The cached indexes and listings of the snapshots being browsed.
#[derive(Default)]
pub struct BrowseCache {
    nodes: Mutex<BTreeMap<String, Arc<NodeSlot>>>,
    listings: ListingCache,
}

/// The cache slot of one node.
struct NodeSlot {
    /// Locked while the index loads, so that concurrent callers share one load.
    index: Mutex<Option<Index>>,
    last_used: Mutex<Instant>,
}

/// A loaded repository index.
#[derive(Clone)]
struct Index {
    reader: Arc<dyn SnapshotReader>,
    repository: FileId,
    /// The snapshots that existed when it was loaded. It may lack the blobs of others.
    snapshots: Arc<BTreeSet<String>>,
    loaded_at: Instant,
}

impl BrowseCache {
    /// Drops the indexes that have not been used for a minute, and the listings if no index is
    /// left.
    pub fn let_go_of_idle(&self) {
        let mut nodes = self.nodes.lock();
        nodes.retain(|_, node| node.last_used.lock().elapsed() < IDLE_TIMEOUT);
        if nodes.is_empty() {
            self.listings.clear();
        }
    }

    /// Drops a node's index if it has not been used for `idle`.
    pub fn let_go_of(&self, name: &str, idle: Duration) {
        self.nodes.lock().retain(|it, node| it != name || node.last_used.lock().elapsed() < idle);
    }

    /// Returns a node's slot. If the cache is full, a new slot evicts the least recently used one.
    fn node(&self, name: &str) -> Arc<NodeSlot> {
        let mut nodes = self.nodes.lock();
        if !nodes.contains_key(name) && nodes.len() >= INDEXES_MAX {
            let oldest = nodes.iter().min_by_key(|(_, node)| *node.last_used.lock());
            if let Some(oldest) = oldest.map(|(name, _)| name.clone()) {
                nodes.remove(&oldest);
            }
        }
        let new = || {
            Arc::new(NodeSlot { index: Mutex::default(), last_used: Mutex::new(Instant::now()) })
        };
        let node = nodes.entry(name.to_owned()).or_insert_with(new);
        *node.last_used.lock() = Instant::now();
        node.clone()
    }
}

/// Lists and reads the contents of snapshots through a [`BrowseCache`].
pub(crate) struct Browser {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub repositories: Arc<Repositories>,
    pub cache: Arc<BrowseCache>,
}

impl Browser {
    /// Returns a snapshot's manifest and an index that covers it. Reloads an index that was loaded
    /// before `not_before`.
    fn index(
        &self,
        snapshot: &Snapshot,
        not_before: Option<Instant>,
    ) -> Result<(Manifest, Index), Error> {
        let Browser { catalog, engine, repositories, cache } = self;
        let manifest = Manifest::from_json(&catalog.manifest(&snapshot.node, &snapshot.manifest)?)?;
        let node = cache.node(&snapshot.node);
        let mut cached = node.index.lock();
        let is_usable = |index: &&Index| {
            index.repository == manifest.repository
                && index.snapshots.contains(&snapshot.manifest)
                && not_before.is_none_or(|time| index.loaded_at >= time)
        };
        if let Some(index) = cached.as_ref().filter(is_usable) {
            return Ok((manifest, index.clone()));
        }
        *cached = None;
        let no_repository = || Error::Backup(format!("{} has no repository", snapshot.node));
        let repository =
            repositories.of_host(&snapshot.node, &**catalog)?.ok_or_else(no_repository)?;
        let covered = catalog.snapshots(&snapshot.node)?.into_iter().collect();
        let index = Index {
            reader: Arc::from(engine.browse(&repository, manifest.snapshot)?),
            repository: manifest.repository,
            snapshots: Arc::new(covered),
            loaded_at: Instant::now(),
        };
        *cached = Some(index.clone());
        Ok((manifest, index))
    }

    /// Runs `read` on a snapshot. If it fails and the index is older than `INDEX_AGE`, retries once
    /// with a newer one: blobs may have moved to other packs.
    fn with_index<T>(
        &self,
        snapshot: &Snapshot,
        read: impl Fn(&Manifest, &Arc<dyn SnapshotReader>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (manifest, index) = self.index(snapshot, None)?;
        read(&manifest, &index.reader).or_else(|error| {
            if index.loaded_at.elapsed() < INDEX_AGE {
                return Err(error);
            }
            let (manifest, index) = self.index(snapshot, Instant::now().checked_sub(INDEX_AGE))?;
            read(&manifest, &index.reader)
        })
    }

    /// Returns a newer index and updates `since`, if the one loaded at `since` is older than
    /// `INDEX_AGE`. An index never retries a file that it once found unavailable.
    fn reload(&self, snapshot: &Snapshot, since: &mut Instant) -> Option<Arc<dyn SnapshotReader>> {
        if since.elapsed() < INDEX_AGE {
            return None;
        }
        let (_, index) = self.index(snapshot, Instant::now().checked_sub(INDEX_AGE)).ok()?;
        *since = index.loaded_at;
        Some(index.reader)
    }

    /// Runs `read` on the directory that holds all files of a snapshot.
    pub fn with_top<T>(
        &self,
        snapshot: &Snapshot,
        read: impl Fn(&Arc<dyn SnapshotReader>, StoredEntry) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.with_index(snapshot, |manifest, it| read(it, top_directory(manifest, &**it)?))
    }

    pub fn open_file(
        self: &Arc<Self>,
        snapshot: &Snapshot,
        file: &SnapshotEntry,
    ) -> Result<SnapshotFileReader, Error> {
        let (_, index) = self.index(snapshot, None)?;
        let (browser, snapshot) = (self.clone(), snapshot.clone());
        let since = Mutex::new(index.loaded_at);
        let renew = Box::new(move || browser.reload(&snapshot, &mut since.lock()));
        let blobs: Vec<FileId> = file.pieces.iter().map(|id| FileId(*id)).collect();
        let lengths = file.lengths.map(FileId);
        Ok(SnapshotFileReader::new(index.reader, renew, &blobs, lengths, file.size))
    }

    /// Returns a directory's listing, from the cache if it is there.
    pub fn cached_list(&self, of: &Snapshot, id: Option<&DirectoryId>) -> Result<Listing, Error> {
        self.cache.listings.get(of, id).map_or_else(|| self.list(of, id), Ok)
    }

    fn list(&self, snapshot: &Snapshot, directory: Option<&DirectoryId>) -> Result<Listing, Error> {
        let listing = self.with_index(snapshot, |manifest, reader| {
            let directory = match directory {
                Some(id) => StoredEntry::directory(FileId(*id)),
                None => top_directory(manifest, &**reader)?,
            };
            let found = reader.list(&directory)?;
            let mut entries: Vec<_> =
                found.into_iter().map(|found| entry::to_snapshot_entry(&**reader, found)).collect();
            entries.sort_by(|one, other| one.name.cmp(&other.name));
            Ok(Listing::from(entries))
        })?;
        self.cache.listings.insert(snapshot, directory, &listing);
        Ok(listing)
    }
}

impl SnapshotStore for Backup {
    fn describe(&self, manifest: &[u8]) -> Option<SnapshotSummary> {
        describe(manifest)
    }

    fn dump_tasks(&self, tree: &Tree, node: &str) -> Vec<String> {
        dump_tasks(tree, node)
    }

    fn listed(&self, snapshot: &Snapshot, directory: Option<&DirectoryId>) -> Option<Listing> {
        self.browser.cache.listings.get(snapshot, directory)
    }

    fn list(&self, snapshot: &Snapshot, directory: Option<&DirectoryId>) -> io::Result<Listing> {
        let listed = self.browser.list(snapshot, directory);
        listed.map_err(|error| read_error(snapshot, &error))
    }

    fn open(&self, snapshot: &Snapshot, file: &SnapshotEntry) -> io::Result<Box<dyn StreamSource>> {
        let name = String::from_utf8_lossy(&file.name);
        let label = format!("backup of {}: {name:?} in {}", snapshot.node, snapshot.manifest);
        let (browser, snapshot, size) = (self.browser.clone(), snapshot.clone(), file.size);
        let file = file.clone();
        let open: OpenStream = Box::new(move || Ok(Arc::new(browser.open_file(&snapshot, &file)?)));
        match Source::start(self.metrics.clone(), label, size, open) {
            Ok(source) => Ok(Box::new(source)),
            Err(error) => Err(io::Error::from_raw_os_error(error.errno())),
        }
    }

    fn open_stream(&self, of: &Snapshot) -> io::Result<Box<dyn StreamSource>> {
        let opened = self.catalog.manifest(&of.node, &of.manifest).and_then(|json| {
            let Manifest { snapshot, bytes, .. } = Manifest::from_json(&json)?;
            self.streams.open(of.node.clone(), snapshot, bytes)
        });
        match opened {
            Ok(source) => Ok(Box::new(source)),
            Err(error) => Err(read_error(of, &error)),
        }
    }
}

/// Returns the directory that holds all files of a snapshot.
fn top_directory(manifest: &Manifest, reader: &dyn SnapshotReader) -> Result<StoredEntry, Error> {
    let root = reader.root_of(manifest.snapshot)?;
    if !manifest.is_stream() {
        return Ok(root);
    }
    let mut children = reader.list(&root)?.into_iter();
    let files = children.find(|found| found.entry.name == FILES.as_bytes());
    files.ok_or_else(|| Error::Backup("there are no files in this stream".into()))
}

/// See [`SnapshotStore::describe`].
pub(crate) fn describe(manifest: &[u8]) -> Option<SnapshotSummary> {
    let manifest = Manifest::from_json(manifest).ok()?;
    Some(SnapshotSummary {
        name: manifest.directory_name(),
        is_complete: manifest.is_whole() && !manifest.is_outsider(),
        stream: manifest.has_stream().then_some(manifest.bytes),
        dump: manifest.is_one_file().then(|| manifest.strategy.clone()),
        has_files: manifest.has_files(),
        is_directory: manifest.directory,
        aside: manifest.whole_directory.as_ref().and_then(|it| it.aside).map(|FileId(id)| id),
        names_cut_files: manifest.whole_directory.is_some(),
    })
}

/// See [`SnapshotStore::dump_tasks`].
pub(crate) fn dump_tasks(tree: &Tree, node: &str) -> Vec<String> {
    let file = tree.at_path(format!("/backup/node/{node}/strategy").as_bytes());
    let text = file.and_then(|it| text_files::content(tree, it).ok()).unwrap_or_default();
    let tasks = text_files::tasks(tree, &text);

    tasks.iter().filter(|task| task.strategy.command.is_some()).map(Task::id).collect()
}

/// Logs a read error and converts it to an errno.
fn read_error(snapshot: &Snapshot, error: &Error) -> io::Error {
    log::error!("backup of {}: {} cannot be read: {error}", snapshot.node, snapshot.manifest);
    io::Error::from_raw_os_error(error.errno())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// B21, U4: the manifest has only the fields that the first stream backups wrote.
    #[test]
    fn a_manifest_of_the_first_form_is_a_complete_snapshot_with_a_stream() {
        let id = FileId::of(b"abc");
        let manifest = serde_json::json!({
            "version": 1, "host": "db", "repository": id, "snapshot": id, "kind": "full",
            "bytes": 3, "sha256": id, "writer": "a",
            "started": "2026-11-26T01:59:00Z", "finished": "2026-11-26T02:00:00Z",
            "files": [{"type": "snapshot", "id": id, "size": 300}],
            "packs": {"count": 2, "bytes": 500},
            "holders": [{"replica": "a", "at": "2026-11-26T02:00:00Z"}],
        });
        let described = describe(manifest.to_string().as_bytes()).unwrap();
        assert_eq!(described.name, "2026-11-26T02-00-00Z-full-ba7816bf");
        assert_eq!(
            (described.is_complete, described.stream, described.has_files),
            (true, Some(3), false)
        );
    }
}
