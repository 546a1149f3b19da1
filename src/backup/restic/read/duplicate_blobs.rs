//! Handles blobs that are indexed at more than one location.
//!
//! Any holder of the repository key can write a false index. One location of a blob may therefore
//! hold the wrong bytes while another holds the right ones.

use crate::backup::file_id::FileId;
use crate::backup::repository::Repository;
use crate::backup::restic::index::{BlobKey, blob_key};
use crate::backup::restic::{file_id, pack};
use rustic_core::repofile::{IndexBlob, IndexFile};
use std::collections::{HashMap, HashSet};
use std::num::NonZeroU32;

/// The locations of each blob: a pack id and the blob's index entry.
type BlobLocations = HashMap<BlobKey, Vec<(FileId, IndexBlob)>>;

/// Returns a blob's uncompressed length in bytes, according to its index entry.
pub fn length(entry: &IndexBlob) -> u32 {
    let location = entry.location;
    location
        .uncompressed_length
        .map_or(location.length.saturating_sub(pack::CRYPTO_OVERHEAD), NonZeroU32::get)
}

/// Finds the duplicate blobs in the indexes that `for_each_index` visits.
///
/// Makes two passes. The first keeps only an 8-byte id prefix per blob, to save memory.
fn find_duplicates(for_each_index: impl Fn(&mut dyn FnMut(&IndexFile))) -> BlobLocations {
    let id_prefix = |entry: &IndexBlob| file_id(&entry.id).0.first_chunk::<8>().copied();
    let mut all = Vec::new();
    for_each_index(&mut |index| {
        all.extend(index.packs.iter().flat_map(|it| &it.blobs).filter_map(id_prefix))
    });
    all.sort_unstable();
    let repeated: HashSet<_> = all.windows(2).filter(|it| it[0] == it[1]).map(|it| it[0]).collect();
    let mut locations = BlobLocations::new();
    for_each_index(&mut |index| {
        for pack in &index.packs {
            let id = file_id(&pack.id);
            for entry in pack
                .blobs
                .iter()
                .filter(|it| id_prefix(it).is_some_and(|it| repeated.contains(&it)))
            {
                let known = locations.entry(blob_key(entry)).or_default();
                if !known.contains(&(id, *entry)) {
                    known.push((id, *entry));
                }
            }
        }
    });
    locations.retain(|_, places| places.len() > 1);
    locations
}

/// Returns the ids of those `indexes` that give a wrong location in a local pack for a `used` blob.
///
/// Only blobs with several locations are read and checked.
pub fn invalid_indexes(
    repository: &Repository,
    indexes: &[(&FileId, &IndexFile)],
    used: &HashSet<BlobKey>,
) -> HashSet<FileId> {
    let mut wrong = find_duplicates(|visit| indexes.iter().for_each(|(_, index)| visit(index)));
    wrong.retain(|blob, locations| {
        locations.retain(|(pack, entry)| {
            used.contains(blob) && pack::verify_local_blob(repository, *pack, entry) == Some(false)
        });
        !locations.is_empty()
    });
    let is_invalid = |index: &IndexFile| {
        index.packs.iter().any(|pack| {
            pack.blobs.iter().any(|entry| {
                wrong
                    .get(&blob_key(entry))
                    .is_some_and(|it| it.contains(&(file_id(&pack.id), *entry)))
            })
        })
    };
    indexes.iter().filter(|(_, index)| is_invalid(index)).map(|(id, _)| **id).collect()
}
