//! Builds packs, and reads blobs from stored packs. The layout is documented with the encryption
//! functions.

use super::index::BlobKey;
use super::{crypto, file_id, rustic_id};
use crate::backup::engine::WriteObserver;
use crate::backup::file_id::{FileId, FileKind, RepositoryFile};
use crate::backup::repository::Repository;
use crate::error::Error;
use crate::limits::BACKUP_PACK_BYTES;
use rustic_core::repofile::{BlobType, IndexBlob, IndexPack};
use serde_json::json;
use std::num::NonZeroU32;
use std::sync::LazyLock;
use zstd::bulk::Decompressor;

/// Maximum number of blobs in a pack, whose header is read in one piece.
const MAX_PACK_BLOBS: usize = 10_000;
/// Maximum blob size in bytes, enough for a tree of half a million files. restic's data blobs are
/// at most 8 MiB.
pub const MAX_BLOB_BYTES: u32 = 256 << 20;
/// Bytes that encryption adds: the nonce and the MAC.
pub const CRYPTO_OVERHEAD: u32 = 32;

/// A template for index entries. `rustic_core` does not export the type of the `location` field, so
/// an entry can only be created by deserializing.
static BLANK_ENTRY: LazyLock<IndexBlob> = LazyLock::new(|| {
    let json = json!({"id": FileId([0; 32]), "type": "data", "offset": 0, "length": 0});
    serde_json::from_value(json).expect("the template is a valid index entry")
});

/// A pack being built in memory: encrypted blobs of one type, and their index entries.
#[derive(Default)]
pub struct Pack {
    content: Vec<u8>,
    index: IndexPack,
}

impl Pack {
    pub fn is_empty(&self) -> bool {
        self.index.blobs.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.content.len() as u64 >= BACKUP_PACK_BYTES || self.index.blobs.len() >= MAX_PACK_BLOBS
    }

    /// Returns whether all blobs of `other` would also fit.
    pub fn has_room(&self, other: &Pack) -> bool {
        let bytes = self.content.len() + other.content.len();
        let blobs = self.index.blobs.len() + other.index.blobs.len();
        bytes as u64 <= BACKUP_PACK_BYTES && blobs <= MAX_PACK_BLOBS
    }

    /// Encrypts `stored` and appends it as a blob. `uncompressed_length` is set if `stored` is
    /// compressed.
    pub fn encrypt_blob(
        &mut self,
        master_key: &[u8],
        (is_tree, id): BlobKey,
        stored: &[u8],
        uncompressed_length: Option<usize>,
    ) -> Result<(), Error> {
        let mut entry = *BLANK_ENTRY;
        entry.id = rustic_id(id).into();
        entry.tpe = if is_tree { BlobType::Tree } else { BlobType::Data };
        entry.location.offset = self.content.len() as u32;
        crypto::encrypt_into(master_key, stored, &mut self.content)?;
        entry.location.length = self.content.len() as u32 - entry.location.offset;
        entry.location.uncompressed_length =
            uncompressed_length.and_then(|plain| NonZeroU32::new(plain as u32));
        self.index.blobs.push(entry);
        Ok(())
    }

    /// Appends an already encrypted blob from another pack.
    pub fn copy(&mut self, source: &IndexBlob, ciphertext: &[u8]) {
        let mut entry = *source;
        entry.location.offset = self.content.len() as u32;
        self.index.blobs.push(entry);
        self.content.extend_from_slice(ciphertext);
    }

    /// Appends all blobs of another unfinished pack.
    pub fn merge(&mut self, other: Pack) {
        if self.is_empty() {
            *self = other;
            return;
        }
        let offset = self.content.len() as u32;
        self.index.blobs.extend(other.index.blobs.into_iter().map(|mut entry| {
            entry.location.offset += offset;
            entry
        }));
        self.content.extend_from_slice(&other.content);
    }

    /// Appends the header and writes the pack to the repository. Returns its index entry and file,
    /// or `None` if it is empty.
    ///
    /// Afterwards the pack is empty and keeps its buffer for reuse. After an error it must be
    /// discarded.
    pub fn store(
        &mut self,
        repository: &Repository,
        follower: &dyn WriteObserver,
    ) -> Result<Option<(IndexPack, RepositoryFile)>, Error> {
        let write = |id, content: &[u8]| repository.store.write(FileKind::Pack, id, &[content]);
        self.store_with(write, repository, follower)
    }

    /// Like [`Pack::store`], but writes the file with `write`.
    pub fn store_with(
        &mut self,
        write: impl FnOnce(FileId, &[u8]) -> Result<(), Error>,
        repository: &Repository,
        follower: &dyn WriteObserver,
    ) -> Result<Option<(IndexPack, RepositoryFile)>, Error> {
        if self.is_empty() {
            return Ok(None);
        }
        let entries: Vec<u8> = self.index.blobs.iter().flat_map(header_entry).collect();
        let start = self.content.len();
        crypto::encrypt_into(repository.key()?, &entries, &mut self.content)?;
        let length = (self.content.len() - start) as u32;
        self.content.extend_from_slice(&length.to_le_bytes());
        let (kind, id) = (FileKind::Pack, FileId::of(&self.content));
        write(id, &self.content)?;
        let file = RepositoryFile { kind, id, size: self.content.len() as u64 };
        follower.stored(file);
        self.index.id = rustic_id(id).into();
        self.content.clear();
        Ok(Some((std::mem::take(&mut self.index), file)))
    }
}

/// The memory for reading blobs. Faulting in new pages for each costs as much as decompressing it.
#[derive(Default)]
pub struct BlobBuffers {
    /// The blob's content.
    pub bytes: Vec<u8>,
    /// The blob as it is stored. It is empty after a read for which no replica has the pack.
    pub ciphertext: Vec<u8>,
    /// A copy of that, which is decrypted in place.
    scratch: Vec<u8>,
}

impl BlobBuffers {
    /// Decrypts, decompresses and verifies `ciphertext`. Its MAC only proves that the writer had
    /// the key, so the content is checked against its id too.
    fn decode(&mut self, repository: &Repository, entry: &IndexBlob) -> Result<(), Error> {
        self.scratch.clone_from(&self.ciphertext);
        let stored = crypto::decrypt_in_place(repository.key()?, &mut self.scratch)?;
        decompress(stored, entry, &mut self.bytes)?;

        let id = file_id(&entry.id);
        match FileId::of(&self.bytes) == id {
            true => Ok(()),
            false => Err(Error::Backup(format!("blob {id} does not match its index entry"))),
        }
    }
}

/// Reads and verifies a blob. If its pack is damaged or missing, fetches that from a peer.
pub fn read_into(
    repository: &Repository,
    pack: FileId,
    entry: &IndexBlob,
    buffers: &mut BlobBuffers,
) -> Result<(), Error> {
    if read_local(repository, pack, entry, buffers) {
        return Ok(());
    }

    if repository.store.has(FileKind::Pack, pack) {
        repository.heal([(FileKind::Pack, pack)]);
    }

    let offset = entry.location.offset.into();
    let length = entry.location.length as usize;
    buffers.ciphertext.clear();
    buffers.ciphertext = repository.read_at(FileKind::Pack, pack, offset, length)?;
    buffers.decode(repository, entry)
}

/// The first step of [`read_into`]. Returns whether the local pack has supplied the blob.
pub fn read_local(
    repository: &Repository,
    pack: FileId,
    entry: &IndexBlob,
    buffers: &mut BlobBuffers,
) -> bool {
    // An index may lie. A longer blob is left to the next step, which fills no memory in advance.
    let location = entry.location;
    buffers.ciphertext.resize(BACKUP_PACK_BYTES.min(location.length.into()) as usize, 0);

    let read = repository.store.read_pack(pack, location.offset.into(), &mut buffers.ciphertext);
    read.is_ok() && buffers.decode(repository, entry).is_ok()
}

/// Like [`read_into`], with buffers of its own.
pub fn read(repository: &Repository, pack: FileId, entry: &IndexBlob) -> Result<Vec<u8>, Error> {
    let mut buffers = BlobBuffers::default();
    read_into(repository, pack, entry, &mut buffers).map(|()| buffers.bytes)
}

/// Returns whether a blob is intact at its indexed location, or `None` if the pack is not stored
/// locally. Never contacts a peer.
pub fn verify_local_blob(repository: &Repository, pack: FileId, entry: &IndexBlob) -> Option<bool> {
    let (store, location) = (&repository.store, entry.location);
    let ciphertext =
        store.read_at(FileKind::Pack, pack, location.offset.into(), location.length as usize);
    let is_intact = ciphertext.and_then(|sealed| decode(repository, sealed, entry)).is_ok();
    store.has(FileKind::Pack, pack).then_some(is_intact)
}

/// Reads a blob from the local copy of a damaged pack, if it is intact there.
pub fn salvage(repository: &Repository, pack: FileId, entry: &IndexBlob) -> Option<Vec<u8>> {
    let location = entry.location;
    let ciphertext =
        repository.store.salvage_at(pack, location.offset.into(), location.length as usize);
    ciphertext.and_then(|sealed| decode(repository, sealed, entry)).ok()
}

fn decode(repository: &Repository, ciphertext: Vec<u8>, of: &IndexBlob) -> Result<Vec<u8>, Error> {
    let mut buffers = BlobBuffers { ciphertext, ..BlobBuffers::default() };
    buffers.decode(repository, of).map(|()| buffers.bytes)
}

fn decompress(stored: &[u8], entry: &IndexBlob, bytes: &mut Vec<u8>) -> Result<(), Error> {
    bytes.clear();
    let Some(length) = entry.location.uncompressed_length else {
        bytes.extend_from_slice(stored);
        return Ok(());
    };

    // The tree of a directory that keepfs has saved itself can have any length.
    let length = length.get() as usize;
    if entry.tpe == BlobType::Data && length > MAX_BLOB_BYTES as usize {
        return Err(Error::Backup(
            "the indexed length of a blob exceeds the maximum blob size".into(),
        ));
    }

    bytes.try_reserve_exact(length).map_err(|error| Error::Backup(error.to_string()))?;
    Decompressor::new()
        .and_then(|mut decompressor| decompressor.decompress_to_buffer(stored, bytes))
        .map_err(|error| Error::Backup(format!("cannot decompress a blob: {error}")))?;
    match bytes.len() == length {
        true => Ok(()),
        false => Err(Error::Backup("the length of a blob does not match its index entry".into())),
    }
}

/// Encodes a blob's entry in the pack header: `type | u32 LE encrypted length | u32 LE uncompressed
/// length, if compressed | SHA-256`.
pub fn header_entry(entry: &IndexBlob) -> Vec<u8> {
    let location = entry.location;
    let is_tree = u8::from(entry.tpe == BlobType::Tree);
    let length = location.length.to_le_bytes();
    let id = file_id(&entry.id).0;
    match location.uncompressed_length {
        None => [&[is_tree][..], &length, &id].concat(),
        Some(plain) => [&[2 | is_tree][..], &length, &plain.get().to_le_bytes(), &id].concat(),
    }
}
