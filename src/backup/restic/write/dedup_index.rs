//! The deduplication index: the existing blobs that a new snapshot may reference.
//!
//! A blob qualifies only if its pack is stored locally, has a verified checksum and matches its
//! index entry. Any other blob is stored again.

use crate::backup::file_id::{FileId, FileKind};
use crate::backup::repository::Repository;
use crate::backup::restic::index::{self, BlobKey};
use crate::backup::restic::read::duplicate_blobs;
use crate::backup::restic::{file_id, rustic_id, verify_index};
use crate::error::Error;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, IndexBlob, IndexFile};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Each small backup adds an index of a few blobs.
const SMALL_INDEX_BLOBS: usize = 64;

/// The indexed blobs, and the packs that the new snapshot references. Uses about 40 bytes per data
/// blob.
pub struct DedupIndex {
    repository: Arc<Repository>,
    packs: Vec<IndexedPack>,
    /// Data blobs as (id, position in `packs`, length in bytes), sorted.
    data: Vec<(Id, u32, u32)>,
    /// Tree blobs by (id, position in `packs`).
    trees: BTreeMap<(Id, u32), IndexBlob>,
}

/// One index's entry for a pack.
struct IndexedPack {
    pack: Id,
    index: FileId,
    /// The entry's position in the index.
    position: usize,
    /// Hash of the entry; see [`verify_index::entry_hash`]. `None` if the index is so small that
    /// it is cheaper to read it again in the few cases where the pack is needed.
    entry_hash: Option<FileId>,
    /// The verification result, set when one of the pack's blobs is first needed. `Some(true)`
    /// means that the snapshot references the pack.
    is_valid: Option<bool>,
}

impl DedupIndex {
    /// Loads all indexes except those pending deletion.
    pub fn of(repository: &Arc<Repository>) -> Result<DedupIndex, Error> {
        let condemned = repository.store.going().obsolete_indexes();
        let mut dedup = DedupIndex {
            repository: repository.clone(),
            packs: Vec::new(),
            data: Vec::new(),
            trees: BTreeMap::new(),
        };
        for id in index::ids(repository)?.into_iter().filter(|id| !condemned.contains(id)) {
            match index::read_cached(repository, id) {
                Ok(index) => dedup.add(id, &index),
                Err(error) => {
                    log::error!("backup: cannot read index {id}, skipping its blobs: {error}")
                }
            }
        }
        dedup.data.sort_unstable();
        Ok(dedup)
    }

    fn add(&mut self, id: FileId, index: &IndexFile) {
        let is_large =
            index.packs.iter().map(|it| it.blobs.len()).sum::<usize>() > SMALL_INDEX_BLOBS;

        for (position, pack) in index.packs.iter().enumerate() {
            let number = self.packs.len() as u32;
            let entry_hash = is_large.then(|| verify_index::entry_hash(pack));
            self.packs.push(IndexedPack {
                pack: *pack.id,
                position,
                index: id,
                entry_hash,
                is_valid: None,
            });
            for entry in &pack.blobs {
                match entry.tpe {
                    BlobType::Data => {
                        self.data.push((*entry.id, number, duplicate_blobs::length(entry)))
                    }
                    BlobType::Tree => drop(self.trees.insert((*entry.id, number), *entry)),
                }
            }
        }
    }

    /// Marks a pack that holds the blob as referenced, and returns the blob's length in bytes.
    /// Returns `None` if no valid pack holds it.
    pub fn reference(&mut self, (is_tree, id): BlobKey) -> Option<u32> {
        let id = rustic_id(id);
        let mut is_usable = |number: &u32| {
            let indexed = &mut self.packs[*number as usize];
            let is_valid = indexed.is_valid.unwrap_or_else(|| indexed.verify(&self.repository));
            *indexed.is_valid.insert(is_valid)
        };
        if is_tree {
            let mut locations = self.trees.range((id, 0)..=(id, u32::MAX));
            return locations
                .find(|((_, pack), _)| is_usable(pack))
                .map(|(_, entry)| duplicate_blobs::length(entry));
        }
        let from = &self.data[self.data.partition_point(|(other, ..)| *other < id)..];
        let mut locations = from.iter().take_while(|(other, ..)| *other == id);
        locations.find(|(_, pack, _)| is_usable(pack)).map(|(.., length)| *length)
    }

    /// Returns the pack and index entry of a tree blob, without marking the pack as referenced.
    pub fn tree(&self, id: FileId) -> Option<(FileId, IndexBlob)> {
        let id = rustic_id(id);
        self.trees.range((id, 0)..=(id, u32::MAX)).find_map(|((_, number), entry)| {
            let pack = &self.packs[*number as usize];
            let is_usable =
                pack.is_valid.unwrap_or_else(|| pack.has_verified_checksum(&self.repository));
            is_usable.then_some((file_id(&pack.pack), *entry))
        })
    }

    /// Returns the packs that [`DedupIndex::reference`] has marked.
    pub fn referenced_packs(&self) -> BTreeSet<FileId> {
        self.packs
            .iter()
            .filter(|it| it.is_valid == Some(true))
            .map(|it| file_id(&it.pack))
            .collect()
    }
}

impl IndexedPack {
    fn has_verified_checksum(&self, repository: &Repository) -> bool {
        repository.store.proven(FileKind::Pack, file_id(&self.pack)).is_some()
    }

    /// Returns whether the pack is intact and matches its index entry. A pack written by another
    /// replica is read the first time.
    fn verify(&self, repository: &Repository) -> bool {
        let check = || {
            let Ok(index) = index::read_cached(repository, self.index) else { return false };
            index
                .packs
                .get(self.position)
                .is_some_and(|it| verify_index::is_pack_valid(repository, it))
        };
        self.has_verified_checksum(repository)
            && (self.entry_hash.is_some_and(|it| repository.store.verified_packs().contains(it))
                || check())
    }
}
