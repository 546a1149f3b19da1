//! What a repository has and a new snapshot may rely on: the blobs in packs that are proven to be
//! here. All else is stored again.

use super::index::{self, Blob};
use super::{file_id, rustic_id};
use crate::backup::files::{FileId, FileKind};
use crate::backup::repository::Repository;
use crate::backup::store::Store;
use crate::error::Error;
use rustic_core::Id;
use rustic_core::repofile::{BlobType, IndexBlob, IndexFile};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The blobs, and which packs are relied on. Some 40 bytes for one of a file.
pub struct Known {
    store: Arc<Store>,
    /// With whether each is proven, once one of its blobs was wanted: then it is relied on.
    packs: Vec<(Id, Option<bool>)>,
    /// Blobs of files and the numbers of their packs, sorted.
    data: Vec<(Id, u32)>,
    trees: BTreeMap<(Id, u32), IndexBlob>,
}

impl Known {
    /// What the indexes here name, but for those that go.
    pub fn of(repository: &Repository) -> Result<Known, Error> {
        let store = repository.store.clone();
        let condemned = store.going().condemned();
        let mut known =
            Known { store, packs: Vec::new(), data: Vec::new(), trees: BTreeMap::new() };
        for id in index::ids(repository)?.into_iter().filter(|id| !condemned.contains(id)) {
            match index::read_lately(repository, id) {
                Ok(index) => known.add(&index),
                Err(error) => {
                    log::error!("backup: the blobs of index {id} cannot be found: {error}")
                }
            }
        }
        known.data.sort_unstable();
        Ok(known)
    }

    fn add(&mut self, index: &IndexFile) {
        for pack in &index.packs {
            let number = self.packs.len() as u32;
            self.packs.push((*pack.id, None));
            for found in &pack.blobs {
                match found.tpe {
                    BlobType::Data => self.data.push((*found.id, number)),
                    BlobType::Tree => drop(self.trees.insert((*found.id, number), *found)),
                }
            }
        }
    }

    /// Whether the blob is here; its pack is needed from now on.
    pub fn rely_on(&mut self, (is_tree, id): Blob) -> bool {
        let id = rustic_id(id);
        let mut holds = |number: &u32| {
            let (pack, proven) = &mut self.packs[*number as usize];
            *proven.get_or_insert_with(|| is_proven(&self.store, pack))
        };
        if is_tree {
            return self.trees.range((id, 0)..=(id, u32::MAX)).any(|((_, pack), _)| holds(pack));
        }
        let from = &self.data[self.data.partition_point(|(other, _)| *other < id)..];
        from.iter().take_while(|(other, _)| *other == id).any(|(_, pack)| holds(pack))
    }

    /// Where a directory is.
    pub fn tree(&self, id: FileId) -> Option<(FileId, IndexBlob)> {
        let id = rustic_id(id);
        self.trees.range((id, 0)..=(id, u32::MAX)).find_map(|((_, number), found)| {
            let (pack, proven) = &self.packs[*number as usize];
            proven.unwrap_or_else(|| is_proven(&self.store, pack)).then(|| (file_id(pack), *found))
        })
    }

    /// The packs of all blobs that were found.
    pub fn relied_on(&self) -> BTreeSet<FileId> {
        let packs = self.packs.iter().filter(|(_, proven)| *proven == Some(true));
        packs.map(|(pack, _)| file_id(pack)).collect()
    }
}

fn is_proven(store: &Store, pack: &Id) -> bool {
    store.proven(FileKind::Pack, file_id(pack)).is_some()
}
