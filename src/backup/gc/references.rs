//! Reference lists: the packs and indexes that each snapshot needs, for replicas that lack the key
//! and cannot read the snapshot (`key = host`).
//!
//! The writer makes the list, and the manifest records its hash. Each holder fetches the list as
//! soon as it learns of the snapshot, and never accepts another for it. Later tombstones or amended
//! manifests from the node's host therefore cannot delete the files of an existing snapshot.
//!
//! A list is stored as `REPOSITORY/needs/SNAPSHOT-HASH`, in the format of a receipt request: a
//! line `KIND ID` for each file, in order.
//!
//! A replica lists all existing files as needed if the manifest has no `needs`, if no replica has
//! that list, or if the snapshot counts at the replica before it has a list.

use super::prune::has_manifest;
use crate::backup::catalog::Catalog;
use crate::backup::engine::Archived;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::model::manifest::Manifest;
use crate::backup::repository::Repository;
use crate::backup::store::Store;
use crate::backup::store::ledger::FileKey;
use crate::backup::transfer::peers::{PeerRequest, Peers};
use crate::backup::transfer::receipt::{self, Inventory};
use crate::error::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;

const DIRECTORY: &str = "needs";

/// The union of one repository's reference lists.
#[derive(Default)]
pub struct References {
    /// The lists that were loaded.
    lists: Lists,
    pub files: BTreeSet<FileKey>,
}

/// List hashes by snapshot id.
type Lists = BTreeMap<FileId, FileId>;

impl References {
    /// Reloads the lists if they have changed.
    ///
    /// Deletes a list whose snapshot is neither on this disk nor in `recorded`. Also deletes a
    /// damaged list, which [`fetch_missing_lists`] then replaces.
    pub fn refresh(&mut self, store: &Store, recorded: &[String]) -> Result<(), Error> {
        let is_present =
            |id: FileId| store.has(FileKind::Snapshot, id) || has_manifest(id, recorded);
        let (lists, stale): (Lists, Lists) =
            lists(store)?.into_iter().partition(|(snapshot, _)| is_present(*snapshot));
        for (snapshot, hash) in stale {
            let path = path(store, snapshot, hash);
            fs::remove_file(&path).map_err(Error::file("remove", &path))?;
        }
        if lists == self.lists {
            return Ok(());
        }
        *self = References::default();
        for (snapshot, hash) in lists {
            let path = path(store, snapshot, hash);
            let text = fs::read(&path).map_err(Error::file("read", &path))?;
            if FileId::of(&text) != hash {
                log::error!("backup: {} is damaged", path.display());
                fs::remove_file(&path).map_err(Error::file("remove", &path))?;
                continue;
            }
            self.files.extend(Inventory::read(&*text).map_err(Error::file("read", &path))?.files());
            self.lists.insert(snapshot, hash);
        }
        Ok(())
    }

    /// Returns whether this snapshot's list is included in [`References::files`].
    pub fn knows(&self, snapshot: FileId) -> bool {
        self.lists.contains_key(&snapshot)
    }
}

/// Writes the list for a new snapshot whose file is stored, and returns its hash for the manifest.
/// Returns `None` if all replicas have the key.
pub fn write_for_snapshot(
    repository: &Repository,
    archived: &Archived,
) -> Result<Option<FileId>, Error> {
    let write_list = || write(&repository.store, archived.id, &archived.needs);
    repository.credentials.are_hosts().then(write_list).transpose()
}

/// Fetches the lists that this replica lacks for the `recorded` snapshots.
pub fn fetch_missing_lists(
    catalog: &dyn Catalog,
    peers: &dyn Peers,
    host: &str,
    repository: &Repository,
    recorded: &[String],
) -> Result<(), Error> {
    if !repository.credentials.are_hosts() {
        return Ok(());
    }
    let known: BTreeSet<_> = lists(&repository.store)?.keys().map(|id| id.short()).collect();
    let is_known = |name: &String| name.rsplit('-').next().is_some_and(|id| known.contains(id));
    let fetch_list = |name: &String| {
        let manifest = Manifest::from_json(&catalog.manifest(host, name)?)?;
        // Distrust the hash if the snapshot is already promoted: the manifest may have been
        // amended.
        let listed = manifest.needs.filter(|_| !repository.store.counts(manifest.snapshot));
        let files = fetch(peers, repository, manifest.snapshot, listed)?;
        write(&repository.store, manifest.snapshot, &files).map(drop)
    };
    // A failure on one list must not block the others.
    let outcomes: Vec<_> = recorded.iter().filter(|name| !is_known(name)).map(fetch_list).collect();
    outcomes.into_iter().collect()
}

/// Fetches the list with this `hash` from a peer.
///
/// Without a hash, or if no peer has the list, returns all packs and indexes on any replica. Fails
/// if a peer is unreachable and no other has the list.
fn fetch(
    peers: &dyn Peers,
    repository: &Repository,
    snapshot: FileId,
    hash: Option<FileId>,
) -> Result<Vec<FileKey>, Error> {
    let name = PeerRequest::Needs { repository: repository.id(), snapshot };
    let mut peer_error = None;
    for peer in peers.others().iter().filter(|_| hash.is_some()) {
        let fetched = peers.fetch(peer.id, &name);
        match fetched.and_then(|(_, text)| Inventory::read(text)) {
            Ok(list) => {
                let files = Vec::from_iter(list.files().copied());
                if hash == Some(FileId::of(receipt::encode_file_list(&files).as_bytes())) {
                    return Ok(files);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                peer_error = Some(Error::network("fetch a reference list from", &peer.name)(error))
            }
        }
    }
    peer_error.map_or(Ok(()), Err)?;
    let mut files = repository.store.files()?;
    for inventory in repository.inventories() {
        files.extend(inventory?.files());
    }
    Ok(files.into_iter().filter(|(kind, _)| *kind != FileKind::Snapshot).collect())
}

/// Opens a snapshot's list for a peer. Returns the file and its length.
pub fn open(store: &Store, snapshot: FileId) -> io::Result<(File, u64)> {
    let hash = lists(store).map_err(io::Error::other)?.remove(&snapshot);
    let hash = hash.ok_or_else(|| io::Error::from_raw_os_error(libc::ENOENT))?;
    let file = File::open(path(store, snapshot, hash))?;
    let length = file.metadata()?.len();
    Ok((file, length))
}

/// Returns the files of a snapshot's list. Fails if the list is missing or damaged.
pub fn read(store: &Store, snapshot: FileId) -> Result<BTreeSet<FileKey>, Error> {
    let problem = |what| Error::Backup(format!("the reference list of {snapshot} is {what}"));
    let hash = lists(store)?.remove(&snapshot).ok_or_else(|| problem("missing"))?;
    let path = path(store, snapshot, hash);
    let text = fs::read(&path).map_err(Error::file("read", &path))?;
    if FileId::of(&text) != hash {
        return Err(problem("damaged"));
    }

    let list = Inventory::read(&*text).map_err(Error::file("read", &path))?;
    Ok(list.files().copied().collect())
}

/// Writes a list and returns its hash. `files` must be sorted and free of duplicates.
fn write(store: &Store, snapshot: FileId, files: &[FileKey]) -> Result<FileId, Error> {
    let text = receipt::encode_file_list(files);
    let hash = FileId::of(text.as_bytes());
    let write = &mut |file: &mut File| file.write_all(text.as_bytes());
    store.aside().put(&path(store, snapshot, hash), Some(hash), write).map(|_| hash)
}

fn lists(store: &Store) -> Result<Lists, Error> {
    let parsed = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        let (snapshot, hash) = name.to_str()?.split_once('-')?;
        Some((snapshot.parse().ok()?, hash.parse().ok()?))
    };
    Ok(store.entries(DIRECTORY)?.iter().filter_map(parsed).collect())
}

fn path(store: &Store, snapshot: FileId, hash: FileId) -> PathBuf {
    store.root().join(DIRECTORY).join(format!("{snapshot}-{hash}"))
}
