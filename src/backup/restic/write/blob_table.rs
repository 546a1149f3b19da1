//! A table of the blobs in a repository's indexes.
//!
//! Each backup adds an index. The tables of repositories with many are therefore kept, so that the
//! next backup adds only the new indexes.

use crate::backup::file_id::FileId;
use crate::backup::repository::Repository;
use crate::backup::restic::read::duplicate_blobs;
use crate::backup::restic::{index, verify_index};
use crate::error::Error;
use parking_lot::Mutex;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, IndexBlob, IndexFile};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Each small backup adds an index of a few blobs.
const SMALL_INDEX_BLOBS: usize = 64;
/// A table of fewer indexes is made anew each time.
const KEPT_INDEXES_MIN: usize = 32;
/// The capacity of all kept tables, in blobs: 8 MB, or 40 MB if each pack has only one blob.
const KEPT_BLOBS_MAX: usize = 200_000;

/// The kept tables with the ids of their repositories, the last used first.
static KEPT: Mutex<VecDeque<(FileId, Arc<BlobTable>)>> = Mutex::new(VecDeque::new());

/// What some indexes say, which may be false. Uses about 40 bytes per data blob.
#[derive(Clone, Default)]
pub struct BlobTable {
    indexes: BTreeSet<FileId>,
    pub packs: Vec<IndexedPack>,
    /// Data blobs as (id, position in `packs`, length in bytes), sorted.
    pub data: Vec<(Id, u32, u32)>,
    /// Tree blobs by (id, position in `packs`).
    pub trees: BTreeMap<(Id, u32), IndexBlob>,
}

/// One index's entry for a pack.
#[derive(Clone)]
pub struct IndexedPack {
    pub pack: Id,
    pub index: FileId,
    /// The entry's position in the index.
    pub position: usize,
    /// Hash of the entry; see [`verify_index::entry_hash`]. `None` if the index is so small that
    /// it is cheaper to read it again in the few cases where the pack is needed.
    pub entry_hash: Option<FileId>,
}

impl BlobTable {
    /// Returns the table of all indexes except those pending deletion.
    pub fn of(repository: &Repository) -> Result<Arc<BlobTable>, Error> {
        let store = &repository.store;
        let live = &store.indexes_for_writer()? - &*store.going().obsolete_indexes();

        // The ledger learns an index's packs when that is read, and may have forgotten them.
        let named = store.ledger().named();
        let is_current =
            |it: &Arc<BlobTable>| it.indexes.is_subset(&live) && it.indexes.is_subset(&named);
        let mut table = take_kept(repository.id()).filter(is_current).unwrap_or_default();

        let new = &live - &table.indexes;
        if !new.is_empty() {
            Arc::make_mut(&mut table).read(repository, new);
        }
        keep(repository.id(), &table);
        Ok(table)
    }

    fn read(&mut self, repository: &Repository, indexes: BTreeSet<FileId>) {
        let sorted = self.data.len();
        for id in indexes {
            match index::read_cached(repository, id) {
                Ok(index) => self.add(id, &index),
                Err(error) => {
                    log::error!("backup: cannot read index {id}, skipping its blobs: {error}")
                }
            }
        }

        // The stable sort only merges the two sorted parts.
        self.data[sorted..].sort_unstable();
        if sorted > 0 {
            self.data.sort();
        }
    }

    fn add(&mut self, id: FileId, index: &IndexFile) {
        let is_large =
            index.packs.iter().map(|it| it.blobs.len()).sum::<usize>() > SMALL_INDEX_BLOBS;

        self.indexes.insert(id);
        for (position, pack) in index.packs.iter().enumerate() {
            let number = self.packs.len() as u32;
            let entry_hash = is_large.then(|| verify_index::entry_hash(pack));
            self.packs.push(IndexedPack { pack: *pack.id, position, index: id, entry_hash });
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

    /// Returns what it takes of [`KEPT_BLOBS_MAX`]. An index can list packs without blobs.
    fn weight(&self) -> usize {
        (self.data.len() + self.trees.len()).max(self.packs.len()).max(self.indexes.len())
    }
}

fn take_kept(repository: FileId) -> Option<Arc<BlobTable>> {
    let mut kept = KEPT.lock();
    let position = kept.iter().position(|(id, _)| *id == repository)?;
    kept.remove(position).map(|(_, table)| table)
}

fn keep(repository: FileId, table: &Arc<BlobTable>) {
    if table.indexes.len() < KEPT_INDEXES_MIN || table.weight() > KEPT_BLOBS_MAX {
        return;
    }

    let mut kept = KEPT.lock();
    kept.retain(|(id, _)| *id != repository);
    kept.push_front((repository, Arc::clone(table)));

    let mut weight = 0;
    kept.retain(|(_, table)| {
        weight += table.weight();
        weight <= KEPT_BLOBS_MAX
    });
}
