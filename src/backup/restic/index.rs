//! Reads and caches index files, which map blobs to packs.

use super::{crypto, file_id};
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::repository::Repository;
use crate::backup::store::Residency;
use crate::error::Error;
use parking_lot::Mutex;
use rustic_core::repofile::{BlobType, IndexBlob, IndexFile};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Read};
use std::sync::Arc;

/// First byte of a compressed index or snapshot file. Uncompressed files start with JSON.
pub const COMPRESSED: u8 = 2;
/// Maximum decompressed size of such a file, in bytes. It allows 400,000 blobs; a typical index has
/// up to 50,000. Without a limit, a few KB could decompress to more than the available memory.
const MAX_DECOMPRESSED_BYTES: u64 = 64 << 20;
/// Limit for [`check_parse_cost`], in units of 32 bytes: about 500 MB. A directory of half a
/// million files costs 15 million units.
const MAX_PARSE_COST: usize = 16 << 20;

/// Identifies a blob: whether it is a tree blob, and its id.
pub type BlobKey = (bool, FileId);

pub fn blob_key(blob: &IndexBlob) -> BlobKey {
    (blob.tpe == BlobType::Tree, file_id(&blob.id))
}

/// Parses a decrypted index or snapshot file, decompressing it if necessary.
pub fn parse<T: DeserializeOwned>(plain: &[u8]) -> Result<T, Error> {
    let parse_error = |error: &dyn std::fmt::Display| {
        Error::Backup(format!("cannot parse a repository file: {error}"))
    };
    let parsed = match plain.split_first() {
        Some((&COMPRESSED, rest)) => {
            let json = decompress(rest).map_err(|error| parse_error(&error))?;
            check_parse_cost(&json)?;
            serde_json::from_slice(&json)
        }
        _ => serde_json::from_slice(plain),
    };
    parsed.map_err(|error| parse_error(&error))
}

/// Fails if parsing `json` would use too much memory.
///
/// The estimate is 32 bytes per value, including unknown fields, and more per array or object. Two
/// bytes of JSON are enough for one value.
pub fn check_parse_cost(json: &[u8]) -> Result<(), Error> {
    let count = |mark| json.iter().filter(|byte| **byte == mark).count();
    let is_within_limit = json.len() <= MAX_PARSE_COST / 10
        || count(b',') + 4 * count(b'[') + 10 * count(b'{') <= MAX_PARSE_COST;
    is_within_limit
        .then_some(())
        .ok_or_else(|| Error::Backup("the JSON has too many values to parse".into()))
}

fn decompress(compressed: &[u8]) -> io::Result<Vec<u8>> {
    let mut json = Vec::new();
    zstd::Decoder::new(compressed)?.take(MAX_DECOMPRESSED_BYTES + 1).read_to_end(&mut json)?;
    match json.len() as u64 > MAX_DECOMPRESSED_BYTES {
        true => Err(io::Error::other(format!(
            "it decompresses to more than {MAX_DECOMPRESSED_BYTES} bytes"
        ))),
        false => Ok(json),
    }
}

/// Lists the local index files and the missing ones, which may be being repaired from a peer.
pub fn ids(repository: &Repository) -> Result<Vec<FileId>, Error> {
    Ok(Vec::from_iter(repository.store.all_indexes()?))
}

/// Reads and parses an index, fetching it from a peer if necessary.
pub fn read(repository: &Repository, id: FileId) -> Result<IndexFile, Error> {
    let index = parse(&read_and_decrypt(repository, id)?)?;
    record_packs(repository, id, &index);
    Ok(index)
}

/// Like [`read`], but cached. Every backup reads all indexes, and there are usually many small
/// ones.
pub fn read_cached(repository: &Repository, id: FileId) -> Result<Arc<IndexFile>, Error> {
    repository.key()?;
    let cached = CACHE.lock().indexes.get(&id).cloned();
    if let Some(index) = cached {
        if repository.store.ledger().named_by(id).is_none() {
            record_packs(repository, id, &index);
        }
        return Ok(index);
    }
    let index = Arc::new(read(repository, id)?);
    CACHE.lock().insert(id, index.clone());
    Ok(index)
}

/// Drops deleted indexes from the cache.
pub(crate) fn uncache_indexes(deleted: &BTreeSet<FileId>) {
    let mut cache = CACHE.lock();
    cache.order.retain(|id| !deleted.contains(id));
    deleted.iter().for_each(|id| cache.remove(id));
}

/// Capacity of the index cache, in blobs: about 5 MB, or 50 MB if each index has only two blobs.
const CACHE_BLOBS: usize = 100_000;

static CACHE: Mutex<IndexCache> =
    Mutex::new(IndexCache { indexes: BTreeMap::new(), order: VecDeque::new(), blobs: 0 });

/// A FIFO cache of parsed indexes. Ids are content hashes, so all repositories can share it.
struct IndexCache {
    indexes: BTreeMap<FileId, Arc<IndexFile>>,
    /// Insertion order, oldest first.
    order: VecDeque<FileId>,
    blobs: usize,
}

impl IndexCache {
    fn insert(&mut self, id: FileId, index: Arc<IndexFile>) {
        if self.indexes.contains_key(&id) {
            return;
        }
        self.blobs += blobs(&index);
        self.indexes.insert(id, index);
        self.order.push_back(id);
        while self.blobs > CACHE_BLOBS
            && let Some(oldest) = self.order.pop_front()
        {
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, id: &FileId) {
        self.blobs -= self.indexes.remove(id).map_or(0, |index| blobs(&index));
    }
}

fn blobs(index: &IndexFile) -> usize {
    index.packs.iter().map(|pack| pack.blobs.len()).sum()
}

/// Records in the ledger which packs an index lists.
fn record_packs(repository: &Repository, id: FileId, index: &IndexFile) {
    let packs: Vec<_> = index.packs.iter().map(|pack| file_id(&pack.id)).collect();
    repository.store.ledger().names(id, &packs, are_packs_required(repository, id));
}

/// Returns whether this replica should store the packs that `index` lists.
fn are_packs_required(repository: &Repository, index: FileId) -> bool {
    let store = &repository.store;
    store.residency().current() != Residency::Elsewhere
        && !store.going().obsolete_indexes().contains(&index)
}

/// Returns the ids of the packs that an index lists, from the ledger if it knows them.
pub fn packs(repository: &Repository, id: FileId) -> Result<Arc<[FileId]>, Error> {
    let ledger = repository.store.ledger();
    if let Some(packs) = ledger.named_by(id) {
        return Ok(packs);
    }
    Ok(read(repository, id)?.packs.iter().map(|pack| file_id(&pack.id)).collect())
}

/// Returns the plaintext of an index file. Repairs a damaged or missing file from a peer.
fn read_and_decrypt(repository: &Repository, id: FileId) -> Result<Vec<u8>, Error> {
    let key = repository.key()?;
    let read = || crypto::decrypt(key, &repository.read(FileKind::Index, id)?);
    read().or_else(|_| {
        repository.heal([(FileKind::Index, id)]);
        read()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decompressed_size_is_limited() {
        let packed = |spaces: u64| {
            let json = [vec![b' '; spaces as usize], b"{\"packs\":[]}".to_vec()].concat();
            [vec![COMPRESSED], zstd::encode_all(&json[..], 1).unwrap()].concat()
        };
        assert!(parse::<IndexFile>(&packed(1000)).is_ok());
        let bomb = packed(MAX_DECOMPRESSED_BYTES);
        assert!(bomb.len() < 100_000);
        let error = parse::<IndexFile>(&bomb).unwrap_err().to_string();
        assert!(error.contains("decompresses to more than"), "{error}");
    }

    #[test]
    fn parse_cost_is_limited() {
        let json = format!("{{\"packs\":[],\"x\":[{}0]}}", "{},".repeat(MAX_PARSE_COST / 10));
        let bomb = [vec![COMPRESSED], zstd::encode_all(json.as_bytes(), 1).unwrap()].concat();
        let error = parse::<IndexFile>(&bomb).unwrap_err().to_string();
        assert!(error.contains("too many values to parse"), "{error}");
    }
}
