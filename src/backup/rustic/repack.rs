//! Packs of which little is used, or that are small, become few that are full: else what one blob
//! needs keeps sixteen MiB, and each stream leaves two small files for ever.
//!
//! Blobs are copied as they are, sealed; the layout of a pack is drawn in `seal.rs`.

use super::index::{Blob, blob};
use super::pack::{self, Pack};
use crate::backup::engine::Follower;
use crate::backup::files::{FileId, RepositoryFile};
use crate::backup::repository::Repository;
use crate::error::Error;
use crate::limits::BACKUP_PACK_BYTES;
use crate::room;
use rustic_core::repofile::{BlobType, IndexPack};
use std::collections::{BTreeMap, HashSet};

/// A pack is copied if less than this part of it is used,
const USED_MIN: u64 = 2;
/// or if it is smaller than this, bytes, and there are so many of them.
const SMALL: u64 = 1 << 20;
const SMALL_MANY: usize = 16;

/// What was copied, and in what it is now.
#[derive(Default)]
pub struct Repacked {
    pub packs: Vec<IndexPack>,
    pub files: Vec<RepositoryFile>,
    /// Of the new packs; those there would be, if none is written.
    pub count: u64,
    pub bytes: u64,
}

/// Copies what is used of such packs, and takes them out of `needed`. Without a follower nothing is
/// written; without room on the disk nothing is done.
pub fn repack(
    repository: &Repository,
    needed: &mut BTreeMap<FileId, &IndexPack>,
    used: &HashSet<Blob>,
    sizes: &BTreeMap<FileId, u64>,
    follower: Option<&dyn Follower>,
) -> Result<Repacked, Error> {
    let use_of = |pack: &IndexPack| -> u64 {
        let used = pack.blobs.iter().filter(|it| used.contains(&blob(it)));
        used.map(|it| u64::from(it.location.length)).sum()
    };
    let is_small = |id: &FileId| sizes.get(id).is_some_and(|size| *size < SMALL);
    let are_many = needed.keys().filter(|id| is_small(id)).count() >= SMALL_MANY;
    let is_thin = |id: &FileId, pack: &IndexPack| {
        let size = sizes.get(id).copied().unwrap_or_default();
        use_of(pack) < size / USED_MIN || are_many && is_small(id)
    };
    let thin: Vec<(FileId, &IndexPack)> = needed
        .iter()
        .filter(|(id, pack)| sizes.contains_key(id) && is_thin(id, pack))
        .map(|(id, pack)| (*id, *pack))
        .collect();
    let bytes = thin.iter().map(|(_, pack)| use_of(pack)).sum();
    if thin.is_empty() || room::check(repository.store.root(), bytes).is_err() {
        return Ok(Repacked::default());
    }
    needed.retain(|id, _| thin.binary_search_by_key(id, |(thin, _)| *thin).is_err());
    let Some(follower) = follower else {
        let count = bytes.div_ceil(BACKUP_PACK_BYTES);
        return Ok(Repacked { count, bytes, ..Repacked::default() });
    };
    let mut done = Repacked::default();
    // A pack has blobs of one kind.
    for kind in [BlobType::Tree, BlobType::Data] {
        let mut new = Pack::default();
        let mut copied = HashSet::new();
        for (id, pack) in &thin {
            let wanted = pack.blobs.iter().filter(|it| it.tpe == kind && used.contains(&blob(it)));
            for found in wanted {
                if copied.insert(blob(found)) {
                    new.copy(found, &pack::open(repository, *id, found)?.0);
                }
                if new.is_full() {
                    done.store(&mut new, repository, follower)?;
                }
            }
        }
        done.store(&mut new, repository, follower)?;
    }
    Ok(done)
}

impl Repacked {
    fn store(
        &mut self,
        pack: &mut Pack,
        repository: &Repository,
        follower: &dyn Follower,
    ) -> Result<(), Error> {
        if let Some((index, file)) = pack.store(repository, follower)? {
            self.count += 1;
            self.bytes += file.size;
            self.packs.push(index);
            self.files.push(file);
        }
        Ok(())
    }
}
