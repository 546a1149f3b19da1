//! The side that has the files.

use super::{BlobReply, BlobRequest, Hash, compress, decompress, to_json};
use crate::backup::engine::Selection;
use crate::backup::file_id::FileId;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::restic::write::file_snapshot::store_files;
use crate::backup::restic::write::splitter::{Splitter, WriteError};
use crate::backup::restic::write::writer::BlobWriter;
use crate::backup::restic::{file_id, rustic_id};
use crate::error::Error;
use rustic_core::repofile::Tree;
use rustic_core::{DataId, TreeId};
use std::collections::HashMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

/// Chunks are offered once they amount to this many bytes, or to this number.
const BATCH_BYTES: usize = 4 << 20;
const BATCH_CHUNKS: usize = 1024;

/// A function that sends a request to the replica and waits for the reply.
type Exchange<'a> = &'a dyn Fn(BlobRequest) -> Result<BlobReply, Error>;

/// Sends the selected files, except the directory `own_data`, to a [`super::BlobReceiver`].
pub fn send_files(
    exchange: Exchange<'_>,
    selection: &Selection,
    own_data: &Path,
    tally: &Arc<ProgressTracker>,
) -> Result<(), Error> {
    let BlobReply::Begun { config, parent } = exchange(BlobRequest::Begin)? else {
        return Err(unexpected());
    };
    let splitter = Splitter::new(&serde_json::from_slice(&config).map_err(|_| unexpected())?)?;
    let batch = Batch::default();
    let mut sender = BlobSender { exchange, splitter, batch, earlier: HashMap::new() };
    store_files(&mut sender, selection, parent.map(tree_id), Some(own_data), tally).map(drop)
}

struct BlobSender<'a> {
    exchange: Exchange<'a>,
    splitter: Splitter,
    batch: Batch,
    /// The ids of the parent snapshot's trees, by the hash of their JSON as it was received.
    earlier: HashMap<FileId, Hash>,
}

/// The chunks that have not been offered yet.
#[derive(Default)]
struct Batch {
    ids: Vec<Hash>,
    chunks: Vec<Vec<u8>>,
    bytes: usize,
}

impl Batch {
    fn add(&mut self, exchange: Exchange<'_>, id: FileId, chunk: &[u8]) -> Result<(), Error> {
        self.ids.push(id.0);
        self.chunks.push(chunk.to_vec());
        self.bytes += chunk.len();
        let is_full = self.bytes >= BATCH_BYTES || self.ids.len() >= BATCH_CHUNKS;
        if is_full { self.flush(exchange) } else { Ok(()) }
    }

    /// Sends the chunks that the repository lacks.
    fn flush(&mut self, exchange: Exchange<'_>) -> Result<(), Error> {
        let Batch { ids, chunks, .. } = std::mem::take(self);
        if ids.is_empty() {
            return Ok(());
        }
        let BlobReply::Lacks(lacks) = exchange(BlobRequest::Offer(ids))? else {
            return Err(unexpected());
        };
        let new = chunks.into_iter().zip(lacks).filter_map(|(chunk, lacks)| lacks.then_some(chunk));
        exchange(BlobRequest::Chunks(new.collect())).map(drop)
    }
}

impl BlobWriter for BlobSender<'_> {
    fn store(&mut self, reader: &mut dyn Read) -> Result<(Vec<DataId>, u64), WriteError> {
        self.splitter.split(reader, |id, chunk| self.batch.add(self.exchange, id, chunk))
    }

    fn store_chunk(&mut self, chunk: &[u8]) -> Result<(), Error> {
        self.batch.add(self.exchange, FileId::of(chunk), chunk)
    }

    fn store_tree(&mut self, tree: &Tree) -> Result<TreeId, Error> {
        self.batch.flush(self.exchange)?;
        let json = to_json(tree)?;
        let request = match self.earlier.remove(&FileId::of(&json)) {
            Some(id) => BlobRequest::SameTree(id),
            None => BlobRequest::NewTree(compress(&json)?),
        };
        match (self.exchange)(request)? {
            BlobReply::TreeStored(id) => Ok(tree_id(id)),
            _ => Err(unexpected()),
        }
    }

    /// Returns `true`: the receiver lists only blobs that can be reused.
    fn reuse_blobs(&mut self, _: &[DataId]) -> bool {
        true
    }

    fn tree(&mut self, id: TreeId) -> Option<Tree> {
        let id = file_id(&id).0;
        // A lost connection also fails the next request, which reports it.
        let BlobReply::Tree(tree) = (self.exchange)(BlobRequest::ReadTree(id)).ok()? else {
            return None;
        };
        let json = decompress(&tree?).ok()?;
        self.earlier.insert(FileId::of(&json), id);
        serde_json::from_slice(&json).ok()
    }
}

fn tree_id(id: Hash) -> TreeId {
    rustic_id(FileId(id)).into()
}

fn unexpected() -> Error {
    Error::Backup("unexpected reply from the replica".into())
}
