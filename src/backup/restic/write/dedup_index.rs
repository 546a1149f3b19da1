//! The deduplication index: the existing blobs that a new snapshot may reference.
//!
//! A blob qualifies only if its pack is stored locally, has a verified checksum and matches its
//! index entry. Any other blob is stored again.

use super::blob_table::{BlobTable, IndexedPack};
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::repository::Repository;
use crate::backup::restic::index::{self, BlobKey};
use crate::backup::restic::read::duplicate_blobs;
use crate::backup::restic::{file_id, rustic_id, verify_index};
use crate::error::Error;
use rustic_core::repofile::IndexBlob;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The indexed blobs, and the packs that the new snapshot references.
pub struct DedupIndex {
    repository: Arc<Repository>,
    table: Arc<BlobTable>,
    /// The verification result for each of the table's packs, set when one of its blobs is first
    /// needed. `Some(true)` means that the snapshot references the pack.
    is_valid: Vec<Option<bool>>,
}

impl DedupIndex {
    /// Loads all indexes except those pending deletion.
    pub fn of(repository: &Arc<Repository>) -> Result<DedupIndex, Error> {
        let table = BlobTable::of(repository)?;
        let is_valid = vec![None; table.packs.len()];
        Ok(DedupIndex { repository: repository.clone(), table, is_valid })
    }

    /// Marks a pack that holds the blob as referenced, and returns the blob's length in bytes.
    /// Returns `None` if no valid pack holds it.
    pub fn reference(&mut self, (is_tree, id): BlobKey) -> Option<u32> {
        let id = rustic_id(id);
        let mut is_usable = |number: &u32| {
            let verify = || self.table.packs[*number as usize].verify(&self.repository);
            *self.is_valid[*number as usize].get_or_insert_with(verify)
        };
        if is_tree {
            let mut locations = self.table.trees.range((id, 0)..=(id, u32::MAX));
            return locations
                .find(|((_, pack), _)| is_usable(pack))
                .map(|(_, entry)| duplicate_blobs::length(entry));
        }
        let data = &self.table.data;
        let from = &data[data.partition_point(|(other, ..)| *other < id)..];
        let mut locations = from.iter().take_while(|(other, ..)| *other == id);
        locations.find(|(_, pack, _)| is_usable(pack)).map(|(.., length)| *length)
    }

    /// Returns the pack and index entry of a tree blob, without marking the pack as referenced.
    pub fn tree(&self, id: FileId) -> Option<(FileId, IndexBlob)> {
        let id = rustic_id(id);
        self.table.trees.range((id, 0)..=(id, u32::MAX)).find_map(|((_, number), entry)| {
            let pack = &self.table.packs[*number as usize];
            let is_usable = self.is_valid[*number as usize]
                .unwrap_or_else(|| pack.has_verified_checksum(&self.repository));
            is_usable.then_some((file_id(&pack.pack), *entry))
        })
    }

    /// Returns the packs that [`DedupIndex::reference`] has marked.
    pub fn referenced_packs(&self) -> BTreeSet<FileId> {
        let packs = self.table.packs.iter().zip(&self.is_valid);
        packs.filter(|(_, it)| **it == Some(true)).map(|(it, _)| file_id(&it.pack)).collect()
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
