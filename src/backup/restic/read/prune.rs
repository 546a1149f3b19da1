//! Finds the blobs that snapshots use, and rewrites the indexes for a prune.
//!
//! A blob may be in several packs, and a pack in several indexes. Packs are immutable, so a prune
//! first drops unused packs from the indexes. New snapshots then no longer deduplicate against
//! them.

use super::browse::OpenSnapshot;
use super::{duplicate_blobs, repack};
use crate::backup::engine::{PrunePlan, SnapshotReader, WriteObserver};
use crate::backup::file_id::{FileId, FileKind, RepositoryFile};
use crate::backup::model::entry::StoredEntry;
use crate::backup::model::manifest::Packs;
use crate::backup::repository::Repository;
use crate::backup::restic::index::{self, BlobKey, COMPRESSED, blob_key};
use crate::backup::restic::{crypto, file_id, pack};
use crate::backup::store::ledger::FileKey;
use crate::error::Error;
use rustic_core::repofile::{IndexBlob, IndexFile, IndexPack};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// Number of blobs after which an index file is closed, as in restic. The last pack may exceed it.
const INDEX_BLOBS: usize = 50_000;
const ZSTD_LEVEL: i32 = 3;

/// Returns all blobs that `snapshots` use.
fn used_blobs(
    repository: &Arc<Repository>,
    snapshots: &[FileId],
) -> Result<HashSet<BlobKey>, Error> {
    let Some(first) = snapshots.first() else { return Ok(HashSet::new()) };
    let opened = OpenSnapshot::open(repository, *first)?;
    reachable_blobs(&opened, snapshots, &|tree| opened.is_lost(tree))
}

/// Returns the blobs reachable from `snapshots`. An unreadable tree is an error unless `is_lost`
/// returns true for it.
fn reachable_blobs(
    opened: &OpenSnapshot,
    snapshots: &[FileId],
    is_lost: &dyn Fn(FileId) -> bool,
) -> Result<HashSet<BlobKey>, Error> {
    let mut used = HashSet::new();
    let mut stack = opened.roots(snapshots)?;
    while let Some(tree) = stack.pop() {
        if !used.insert((true, tree)) {
            continue;
        }
        let directory = StoredEntry::directory(tree);
        let entries = match opened.list(&directory) {
            // The contents of a lost tree cannot be recovered.
            Err(_) if is_lost(tree) => continue,
            other => other?,
        };
        for child in entries {
            match child.entry.is_directory() {
                true => stack.extend(child.pieces),
                false => used.extend(child.pieces.into_iter().map(|id| (false, id))),
            }
        }
    }
    Ok(used)
}

/// Returns, for each snapshot, how many of its blobs are unavailable if only `files` exist. A
/// missing snapshot file counts as 1.
pub fn count_missing_blobs(
    repository: &Arc<Repository>,
    snapshots: &[FileId],
    files: &BTreeSet<FileKey>,
) -> Result<Vec<u64>, Error> {
    let mut available = HashSet::new();
    for (_, index) in files.iter().filter(|(kind, _)| *kind == FileKind::Index) {
        for pack in index::read(repository, *index)?.packs {
            let id = file_id(&pack.id);
            let has_pack = files.contains(&(FileKind::Pack, id));
            let readable = pack
                .blobs
                .iter()
                .filter(|entry| has_pack || pack::salvage(repository, id, entry).is_some());
            available.extend(readable.map(blob_key));
        }
    }
    let has_file = |id: &FileId| files.contains(&(FileKind::Snapshot, *id));
    let with_file: Vec<_> = snapshots.iter().copied().filter(has_file).collect();
    let Some(first) = with_file.first() else { return Ok(vec![1; snapshots.len()]) };
    let opened = OpenSnapshot::open_once(repository, *first)?;
    let count_missing = |of: &[FileId]| -> Result<u64, Error> {
        let used = reachable_blobs(&opened, of, &|tree| !available.contains(&(true, tree)))?;
        Ok(used.difference(&available).count() as u64)
    };
    // Check all snapshots together first, so that shared trees are read only once.
    let any = count_missing(&with_file)? > 0;
    let count_for = |id: &FileId| match has_file(id) {
        true if any => count_missing(&[*id]),
        has_file => Ok(u64::from(!has_file)),
    };
    snapshots.iter().map(count_for).collect()
}

/// Writes new indexes for the packs that `snapshots` need but that only indexes pending deletion
/// list. Returns the new index files.
pub fn reindex(
    repository: &Arc<Repository>,
    snapshots: &[FileId],
    pending_deletion: &BTreeSet<FileId>,
    files: &BTreeSet<FileKey>,
    follower: &dyn WriteObserver,
) -> Result<Vec<RepositoryFile>, Error> {
    let Some(first) = snapshots.first() else { return Ok(Vec::new()) };
    let (mut obsolete, mut live) = (Vec::new(), HashSet::new());
    for (_, index) in files.iter().filter(|(kind, _)| *kind == FileKind::Index) {
        let mut packs = index::read(repository, *index)?.packs;
        packs.retain(|pack| files.contains(&(FileKind::Pack, file_id(&pack.id))));
        match pending_deletion.contains(index) {
            true => obsolete.extend(packs),
            false => live.extend(packs.iter().flat_map(blobs)),
        }
    }
    let trees: HashSet<BlobKey> =
        obsolete.iter().flat_map(blobs).filter(|(is_tree, _)| *is_tree).collect();
    let is_lost = |tree| !live.contains(&(true, tree)) && !trees.contains(&(true, tree));
    let used = reachable_blobs(&OpenSnapshot::open_once(repository, *first)?, snapshots, &is_lost)?;
    let mut needed = PackCover { uncovered: &used - &live, packs: BTreeMap::new() };
    needed.add(obsolete.iter());
    write_indexes(repository, needed.packs.into_values().cloned().collect(), follower)
}

/// Reads all local index files.
fn indexes(repository: &Repository) -> Result<BTreeMap<FileId, IndexFile>, Error> {
    let files = repository.store.list(FileKind::Index)?;
    files.into_iter().map(|file| Ok((file.id, index::read(repository, file.id)?))).collect()
}

fn blobs(pack: &IndexPack) -> impl Iterator<Item = BlobKey> {
    pack.blobs.iter().map(blob_key)
}

/// Checks that the indexes in `without` can be deleted without losing a blob that `snapshots` use.
///
/// Returns the packs that only those indexes list, or `None` if a blob would be lost.
pub fn covers(
    repository: &Arc<Repository>,
    snapshots: &[FileId],
    without: &BTreeSet<FileId>,
) -> Result<Option<BTreeSet<FileId>>, Error> {
    let indexes = indexes(repository)?;
    let used = used_blobs(repository, snapshots)?;
    let (removed, kept): (Vec<_>, Vec<_>) =
        indexes.iter().partition(|(index, _)| without.contains(index));
    let is_local = |pack: &&IndexPack| repository.store.has(FileKind::Pack, file_id(&pack.id));
    // For each used blob in a local pack of a removed index, collect its old and remaining
    // locations.
    let mut moved = HashMap::<BlobKey, (Vec<Location>, Vec<Location>)>::new();
    for location in packs(&removed).filter(is_local).flat_map(locations) {
        if used.contains(&blob_key(location.1)) {
            moved.entry(blob_key(location.1)).or_default().0.push(location);
        }
    }
    for location in packs(&kept).filter(is_local).flat_map(locations) {
        moved.entry(blob_key(location.1)).and_modify(|(_, to)| to.push(location));
    }
    // An index may be false, so read each blob whose location changes.
    let is_intact =
        |(id, entry): &Location| pack::verify_local_blob(repository, *id, entry) == Some(true);
    let is_kept = |(from, to): &(Vec<Location>, Vec<Location>)| {
        from.iter().all(|location| to.contains(location)) || to.iter().any(is_intact)
    };
    if moved.values().any(|(_, to)| to.is_empty()) || !moved.values().all(is_kept) {
        return Ok(None);
    }
    let pack_ids = |of: &[(&FileId, &IndexFile)]| -> BTreeSet<FileId> {
        packs(of).map(|pack| file_id(&pack.id)).collect()
    };
    Ok(Some(&pack_ids(&removed) - &pack_ids(&kept)))
}

/// A pack id and a blob's index entry in that pack.
type Location<'a> = (FileId, &'a IndexBlob);

fn locations(pack: &IndexPack) -> impl Iterator<Item = Location<'_>> {
    let id = file_id(&pack.id);
    pack.blobs.iter().map(move |entry| (id, entry))
}

fn packs<'a>(indexes: &[(&'a FileId, &'a IndexFile)]) -> impl Iterator<Item = &'a IndexPack> {
    indexes.iter().flat_map(|(_, index)| index.packs.iter())
}

/// Plans a prune that keeps `snapshots`: selects the packs to keep, repacks sparse ones and writes
/// replacement indexes. Deletes nothing.
///
/// If `follower` is `None`, this is a dry run.
pub fn prune_indexes(
    repository: &Arc<Repository>,
    snapshots: &[FileId],
    condemned: &BTreeSet<FileId>,
    follower: Option<&dyn WriteObserver>,
) -> Result<PrunePlan, Error> {
    let indexes = indexes(repository)?;
    let used = used_blobs(repository, snapshots)?;
    let sizes: BTreeMap<FileId, u64> =
        repository.store.list(FileKind::Pack)?.iter().map(|pack| (pack.id, pack.size)).collect();
    let (obsolete, live): (Vec<_>, Vec<_>) =
        indexes.iter().partition(|(index, _)| condemned.contains(index));
    let invalid_ids = duplicate_blobs::invalid_indexes(repository, &live, &used);
    let (invalid, live): (Vec<_>, Vec<_>) =
        live.into_iter().partition(|(index, _)| invalid_ids.contains(index));
    let is_local = |pack: &&IndexPack| sizes.contains_key(&file_id(&pack.id));
    let mut needed = PackCover { uncovered: used.clone(), packs: BTreeMap::new() };
    needed.add(packs(&live).filter(is_local));
    // Recover packs that are pending deletion but needed again.
    needed.add(packs(&obsolete).filter(is_local));
    needed.add(packs(&invalid).filter(is_local));
    // Keep the index entries of blobs without a local copy, because their pack may be repaired
    // later.
    needed.add(
        packs(&live).chain(packs(&obsolete)).chain(packs(&invalid)).filter(|it| !is_local(it)),
    );
    let mut needed = needed.packs;
    let repacked = repack::repack(repository, &mut needed, &used, &sizes, follower)?;
    let is_needed = |pack: &IndexPack| needed.contains_key(&file_id(&pack.id));
    let (kept, mut replaced): (Vec<_>, Vec<_>) =
        live.into_iter().partition(|(_, index)| index.packs.iter().all(is_needed));
    replaced.extend(invalid);
    let indexed: BTreeSet<FileId> = packs(&kept).map(|pack| file_id(&pack.id)).collect();
    let to_index =
        needed.iter().filter(|(id, _)| !indexed.contains(id)).map(|(_, pack)| (*pack).clone());
    let to_index: Vec<IndexPack> = to_index.chain(repacked.packs).collect();
    let unused = packs(&replaced).map(|pack| file_id(&pack.id));
    let unused: BTreeSet<FileId> = unused.filter(|pack| !needed.contains_key(pack)).collect();
    let size = |packs: &mut dyn Iterator<Item = &FileId>| -> u64 {
        packs.filter_map(|pack| sizes.get(pack)).sum()
    };
    let kept_bytes = size(&mut needed.keys()) + repacked.bytes;
    Ok(PrunePlan {
        replaced: replaced.iter().map(|(index, _)| **index).collect(),
        goes: Packs {
            count: unused.len() as u64,
            bytes: size(&mut unused.iter()).saturating_sub(repacked.bytes),
        },
        stays: Packs { count: needed.len() as u64 + repacked.count, bytes: kept_bytes },
        packs: repacked.files,
        indexes: match follower {
            Some(follower) => write_indexes(repository, to_index, follower)?,
            None => Vec::new(),
        },
    })
}

/// A greedily chosen set of packs that covers the used blobs.
struct PackCover<'a> {
    uncovered: HashSet<BlobKey>,
    packs: BTreeMap<FileId, &'a IndexPack>,
}

impl<'a> PackCover<'a> {
    /// Adds those `packs` that hold an uncovered blob. Packs with the only copy of a blob come
    /// first, because they are needed anyway.
    fn add(&mut self, packs: impl Iterator<Item = &'a IndexPack>) {
        let packs: BTreeMap<FileId, &IndexPack> =
            packs.map(|pack| (file_id(&pack.id), pack)).collect();
        let mut copies = HashMap::<BlobKey, u32>::new();
        for blob in packs.values().flat_map(|pack| blobs(pack)) {
            if self.uncovered.contains(&blob) {
                *copies.entry(blob).or_default() += 1;
            }
        }
        let has_only_copy =
            |pack: &IndexPack| blobs(pack).any(|blob| copies.get(&blob) == Some(&1));
        let (first, others): (Vec<_>, Vec<_>) =
            packs.iter().partition(|(_, pack)| has_only_copy(pack));
        for (id, pack) in first.into_iter().chain(others) {
            let before = self.uncovered.len();
            for blob in blobs(pack) {
                self.uncovered.remove(&blob);
            }
            if self.uncovered.len() < before {
                self.packs.insert(*id, pack);
            }
        }
    }
}

/// Writes index files that list `packs`, and returns them.
pub fn write_indexes(
    repository: &Repository,
    packs: Vec<IndexPack>,
    follower: &dyn WriteObserver,
) -> Result<Vec<RepositoryFile>, Error> {
    let mut files = Vec::new();
    let mut packs = packs.into_iter().peekable();
    while packs.peek().is_some() {
        let mut index = IndexFile::default();
        let mut count = 0;
        while let Some(pack) = packs.next_if(|_| count < INDEX_BLOBS) {
            count += pack.blobs.len();
            index.packs.push(pack);
        }
        let json = serde_json::to_vec(&index).expect("an index always serializes");
        let compressed = zstd::encode_all(&json[..], ZSTD_LEVEL)
            .map_err(|error| Error::Backup(format!("cannot compress an index: {error}")))?;
        let ciphertext =
            crypto::encrypt(repository.key()?, &[&[COMPRESSED][..], &compressed].concat())?;
        let kind = FileKind::Index;
        let file =
            RepositoryFile { kind, id: FileId::of(&ciphertext), size: ciphertext.len() as u64 };
        repository.store.write(kind, file.id, &[&ciphertext])?;
        let pack_ids: Vec<FileId> = index.packs.iter().map(|pack| file_id(&pack.id)).collect();
        repository.store.ledger().names(file.id, &pack_ids, true);
        follower.stored(file);
        files.push(file);
    }
    Ok(files)
}
