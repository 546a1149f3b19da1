//! Repacking: copies the used blobs of mostly unused or small packs into new, full packs.
//!
//! Without it, one used blob would keep a 16 MiB pack alive, and every stream would leave two small
//! packs behind. Blobs are copied without being encrypted again.

use crate::backup::engine::WriteObserver;
use crate::backup::file_id::{FileId, RepositoryFile};
use crate::backup::repository::Repository;
use crate::backup::restic::index::{BlobKey, blob_key};
use crate::backup::restic::pack::{self, Pack};
use crate::error::Error;
use crate::limits::BACKUP_PACK_BYTES;
use rustic_core::repofile::{BlobType, IndexPack};
use std::collections::{BTreeMap, HashSet};

/// A pack is repacked if less than `size / MIN_USED_DIVISOR` of it is used.
const MIN_USED_DIVISOR: u64 = 2;
/// Packs below this size, in bytes, are merged once there are `MIN_SMALL_PACKS` of them.
const SMALL_PACK_BYTES: u64 = 1 << 20;
const MIN_SMALL_PACKS: usize = 16;
/// Maximum size of a blob's entry in the pack header, in bytes.
const HEADER_ENTRY_BYTES: u64 = 41;

/// The new packs that a repack wrote.
#[derive(Default)]
pub struct Repacked {
    pub packs: Vec<IndexPack>,
    pub files: Vec<RepositoryFile>,
    /// Number of new packs. In a dry run, this and `bytes` are estimates.
    pub count: u64,
    pub bytes: u64,
}

/// A pack that qualifies for repacking.
struct Candidate<'a> {
    id: FileId,
    pack: &'a IndexPack,
    size: u64,
    /// The bytes that its used blobs take in a new pack.
    used: u64,
    /// Whether it has an unused blob, and the prune is thorough.
    is_purged: bool,
}

impl Candidate<'_> {
    fn must_go(&self) -> bool {
        self.is_purged || self.used < self.size / MIN_USED_DIVISOR
    }
}

/// Keeps the candidates that fit into the repack budget, preferring those that free the most per
/// copied byte. If the budget is short, small packs are not merged, because that frees nothing.
fn fit_to_budget(candidates: &mut Vec<Candidate<'_>>, follower: &dyn WriteObserver) {
    let mut budget = follower.repack_budget();
    if candidates.iter().map(|candidate| candidate.used).sum::<u64>() <= budget {
        return;
    }
    candidates.retain(Candidate::must_go);
    candidates.sort_by_key(|candidate| candidate.used * 1000 / candidate.size);
    let (mut unused, mut needs) = (0, u64::MAX);
    candidates.retain(|candidate| {
        let left = budget.checked_sub(candidate.used);
        match left {
            Some(left) => budget = left,
            None => {
                (unused, needs) = (
                    unused + candidate.size.saturating_sub(candidate.used).max(1),
                    needs.min(candidate.used),
                )
            }
        }
        left.is_some()
    });
    if unused > 0 {
        follower.repack_deferred(unused, needs);
    }
}

/// Repacks the qualifying packs in `needed`, within the budget, and removes them from `needed`.
///
/// If `follower` is `None`, this is a dry run without a budget.
pub fn repack<'a>(
    repository: &Repository,
    needed: &mut BTreeMap<FileId, &'a IndexPack>,
    used: &HashSet<BlobKey>,
    sizes: &BTreeMap<FileId, u64>,
    follower: Option<&dyn WriteObserver>,
) -> Result<Repacked, Error> {
    let used_bytes = |pack: &IndexPack| -> u64 {
        let used = pack.blobs.iter().filter(|entry| used.contains(&blob_key(entry)));
        used.map(|entry| u64::from(entry.location.length) + HEADER_ENTRY_BYTES).sum()
    };
    let is_small = |id: &FileId| sizes.get(id).is_some_and(|size| *size < SMALL_PACK_BYTES);
    let merge_small = needed.keys().filter(|id| is_small(id)).count() >= MIN_SMALL_PACKS;
    let is_thorough = follower.is_some_and(|it| it.is_thorough());
    let candidate = |(id, pack): (&FileId, &&'a IndexPack)| {
        let is_purged = is_thorough && pack.blobs.iter().any(|it| !used.contains(&blob_key(it)));
        Some(Candidate { id: *id, pack, size: *sizes.get(id)?, used: used_bytes(pack), is_purged })
    };
    let mut candidates: Vec<_> = needed.iter().filter_map(candidate).collect();
    candidates.retain(|it| it.must_go() || merge_small && is_small(&it.id));
    if let Some(follower) = follower {
        fit_to_budget(&mut candidates, follower);
    }
    let bytes: u64 = candidates.iter().map(|it| it.used).sum();
    for copied in &candidates {
        needed.remove(&copied.id);
    }
    let Some(follower) = follower else {
        let count = bytes.div_ceil(BACKUP_PACK_BYTES);
        return Ok(Repacked { count, bytes, ..Repacked::default() });
    };
    let mut repacked = Repacked::default();
    let mut buffers = pack::BlobBuffers::default();
    // A pack holds blobs of only one type.
    for kind in [BlobType::Tree, BlobType::Data] {
        let mut new = Pack::default();
        let mut copied = HashSet::new();
        for Candidate { id, pack, .. } in &candidates {
            let entries = pack
                .blobs
                .iter()
                .filter(|entry| entry.tpe == kind && used.contains(&blob_key(entry)));
            for blob_entry in entries {
                if copied.insert(blob_key(blob_entry)) {
                    pack::read_into(repository, *id, blob_entry, &mut buffers)?;
                    new.copy(blob_entry, &buffers.ciphertext);
                }
                if new.is_full() {
                    repacked.store(&mut new, repository, follower)?;
                }
            }
        }
        repacked.store(&mut new, repository, follower)?;
    }
    Ok(repacked)
}

impl Repacked {
    fn store(
        &mut self,
        pack: &mut Pack,
        repository: &Repository,
        follower: &dyn WriteObserver,
    ) -> Result<(), Error> {
        let write = |id, mut content: &[u8]| {
            repository.store.receive_repacked(id, content.len() as u64, &mut content)
        };
        if let Some((index, file)) = pack.store_with(write, repository, follower)? {
            self.count += 1;
            self.bytes += file.size;
            self.packs.push(index);
            self.files.push(file);
        }
        Ok(())
    }
}
