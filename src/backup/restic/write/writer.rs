//! The snapshot writer: chunks and hashes data, deduplicates it, and passes new blobs to the
//! [`Packer`].

use super::dedup_index::DedupIndex;
use super::packer::Packer;
use super::splitter::Splitter;
pub use super::splitter::WriteError;
use crate::backup::engine::{Archived, Label, WriteObserver};
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::repository::Repository;
use crate::backup::restic::index::BlobKey;
use crate::backup::restic::{
    crypto, engine_error, file_id, pack, referenced_files, rustic_id, tree,
};
use crate::error::Error;
use rustic_core::repofile::{ConfigFile, SnapshotFile, Tree};
use rustic_core::{DataId, TreeId};
use std::collections::HashMap;
use std::io::Read;
use std::sync::Arc;

/// Writes the blobs, packs and indexes of one snapshot.
pub struct SnapshotWriter {
    repository: Arc<Repository>,
    blobs: Blobs,
    splitter: Splitter,
}

/// The blobs that a snapshot can reference.
struct Blobs {
    dedup: DedupIndex,
    /// The blobs that this snapshot has added, with their lengths in bytes.
    added: HashMap<BlobKey, u32>,
    packer: Packer,
}

/// The destination of a snapshot's blobs: a local repository, or a connection to a replica.
pub trait BlobWriter {
    /// Stores everything that `reader` yields. Returns the blob ids and the total length in bytes.
    fn store(&mut self, reader: &mut dyn Read) -> Result<(Vec<DataId>, u64), WriteError>;
    /// Stores one chunk as it is.
    fn store_chunk(&mut self, chunk: &[u8]) -> Result<(), Error>;
    /// Stores a tree blob and returns its id.
    fn store_tree(&mut self, tree: &Tree) -> Result<TreeId, Error>;
    /// Returns whether the repository has all of `blobs`, which an earlier tree lists, and marks
    /// their packs as referenced.
    fn reuse_blobs(&mut self, blobs: &[DataId]) -> bool;
    /// Reads a tree of an earlier snapshot. Returns `None` if it is unreadable or its pack is
    /// unverified.
    fn tree(&mut self, id: TreeId) -> Option<Tree>;
}

impl SnapshotWriter {
    pub fn new(
        repository: &Arc<Repository>,
        label: &Label,
        follower: Arc<dyn WriteObserver>,
    ) -> Result<SnapshotWriter, Error> {
        let config = crypto::decrypt(repository.key()?, &repository.credentials.config)?;
        let config: ConfigFile = serde_json::from_slice(&config).map_err(|error| {
            Error::Backup(format!("cannot parse the repository's config: {error}"))
        })?;
        let default_level =
            config.zstd().map_err(|error| engine_error("read the config", *error))?;
        let level = label.form.compression.or(default_level).filter(|level| *level != 0);
        let splitter = Splitter::new(&config)?;
        let blobs = Blobs {
            dedup: DedupIndex::of(repository)?,
            added: HashMap::new(),
            packer: Packer::new(repository.clone(), follower, level),
        };
        Ok(SnapshotWriter { repository: repository.clone(), blobs, splitter })
    }

    /// Flushes all packs and indexes. Returns the encrypted snapshot file, which the caller stores.
    /// `bytes` is the size of the snapshot's data.
    pub fn finish(self, snapshot: &SnapshotFile, bytes: u64) -> Result<Archived, Error> {
        let added = self.blobs.packer.finish()?;
        let json = serde_json::to_vec(snapshot).expect("a snapshot file always serializes");
        let snapshot = crypto::encrypt(self.repository.key()?, &json)?;
        let mut packs = self.blobs.dedup.referenced_packs();
        packs.extend(added.iter().filter(|(kind, _)| *kind == FileKind::Pack).map(|(_, id)| *id));
        let indexes = self.repository.store.indexes_for_writer()?;
        let needs = referenced_files(&self.repository, indexes, &packs, &added)?;
        Ok(Archived { id: FileId::of(&snapshot), snapshot, bytes, unpacked: None, needs })
    }
}

impl BlobWriter for SnapshotWriter {
    fn store(&mut self, reader: &mut dyn Read) -> Result<(Vec<DataId>, u64), WriteError> {
        self.splitter.split(reader, |id, chunk| self.blobs.add((false, id), chunk))
    }

    fn store_chunk(&mut self, chunk: &[u8]) -> Result<(), Error> {
        self.blobs.add((false, FileId::of(chunk)), chunk)
    }

    fn store_tree(&mut self, tree: &Tree) -> Result<TreeId, Error> {
        let json = tree::write(tree, |blob| self.blobs.length((false, blob)))?;
        let id = FileId::of(&json);
        self.blobs.add((true, id), &json)?;
        Ok(rustic_id(id).into())
    }

    fn reuse_blobs(&mut self, blobs: &[DataId]) -> bool {
        blobs.iter().all(|id| self.blobs.length((false, file_id(id))).is_some())
    }

    fn tree(&mut self, id: TreeId) -> Option<Tree> {
        let (pack, entry) = self.blobs.dedup.tree(file_id(&id))?;
        let json = pack::read(&self.repository, pack, &entry);
        json.ok().and_then(|json| serde_json::from_slice(&json).ok())
    }
}

impl Blobs {
    /// Returns the length of an existing blob and marks its pack as referenced. Returns `None` for
    /// a new blob.
    fn length(&mut self, blob: BlobKey) -> Option<u32> {
        self.added.get(&blob).copied().or_else(|| self.dedup.reference(blob))
    }

    /// Stores a blob, unless the repository has it.
    fn add(&mut self, blob: BlobKey, content: &[u8]) -> Result<(), Error> {
        if self.length(blob).is_none() {
            self.added.insert(blob, content.len() as u32);
            self.packer.add(blob, content)?;
        }
        Ok(())
    }
}
