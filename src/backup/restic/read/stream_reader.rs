//! Random-access reader for the stream in a snapshot.
//!
//! It keeps only the locations of the stream's own blobs and the most recently read blob in memory.
//!
//! Offsets are computed from indexed blob lengths, which are untrusted. Unless they match the hash
//! of lengths in the tree, a read first loads all earlier blobs to verify their lengths.

use super::blobs::BlobReader;
use crate::backup::engine::StreamReader;
use crate::backup::file_id::FileId;
use crate::backup::model::entry::hash_of_lengths;
use crate::backup::read::fetch::{repair_for_reopening, sync_indexes};
use crate::backup::repository::Repository;
use crate::backup::restic::pack::BlobBuffers;
use crate::backup::restic::{STREAM_PATH, file_id, read_snapshot, tree};
use crate::error::Error;
use parking_lot::Mutex;
use std::sync::Arc;

/// An open stream of a snapshot.
pub struct OpenStream {
    reader: BlobReader,
    blobs: Vec<StreamBlob>,
    /// Length of the stream, in bytes.
    size: u64,
    cache: Mutex<BlobCache>,
}

/// The most recently read blob. The next read often starts in it.
#[derive(Default)]
struct BlobCache {
    /// The blob's position in the stream's blob list, or `None` if no blob is loaded.
    number: Option<usize>,
    buffers: BlobBuffers,
    /// Number of leading blobs whose indexed lengths are verified.
    verified: usize,
}

#[derive(Clone, Copy)]
struct StreamBlob {
    /// Byte offset in the stream.
    start: u64,
    length: u32,
    id: FileId,
}

impl OpenStream {
    /// Opens the stream. On failure, fetches missing files from peers and tries once more.
    pub fn open(repository: &Arc<Repository>, snapshot: FileId) -> Result<OpenStream, Error> {
        repository.key()?;
        OpenStream::open_once(repository, snapshot).or_else(|error| {
            repair_for_reopening(repository, snapshot, &error);
            OpenStream::open_once(repository, snapshot)
        })
    }

    fn open_once(repository: &Arc<Repository>, snapshot: FileId) -> Result<OpenStream, Error> {
        sync_indexes(repository)?;
        let tree = (true, file_id(&read_snapshot(repository, snapshot)?.tree));
        let json = BlobReader::of(repository, &[tree])?.read(tree)?;
        let node = tree::read(&json)?.find(|listed| listed.node.name == STREAM_PATH[1..]);
        let node = node.map(|listed| (listed.node, listed.lengths));
        let (node, lengths) =
            node.ok_or_else(|| Error::Backup("the snapshot does not contain a stream".into()))?;

        let ids: Vec<_> = node.content.iter().flatten().map(|id| (false, file_id(id))).collect();
        let reader = BlobReader::of(repository, &ids)?;
        let mut size = 0;
        let mut blobs = Vec::with_capacity(ids.len());
        for blob in ids {
            let length = reader.length(blob)?;
            blobs.push(StreamBlob { start: size, length, id: blob.1 });
            size += u64::from(length);
        }

        let lengths_match =
            lengths == Some(hash_of_lengths(blobs.iter().map(|it| it.length.into())));
        let cache = BlobCache {
            verified: if lengths_match { blobs.len() } else { 0 },
            ..BlobCache::default()
        };
        Ok(OpenStream { reader, blobs, size, cache: Mutex::new(cache) })
    }

    /// Loads blob `number` into `cache`. Fails if its length differs from the indexed one.
    fn load(&self, cache: &mut BlobCache, number: usize) -> Result<(), Error> {
        if cache.number == Some(number) {
            return Ok(());
        }
        cache.number = None;
        let StreamBlob { id, length, .. } = &self.blobs[number];
        self.reader.read_into((false, *id), &mut cache.buffers)?;
        // The offsets of all later blobs depend on this length.
        if cache.buffers.bytes.len() != *length as usize {
            return Err(Error::Backup(
                "the length of a blob does not match its index entry".into(),
            ));
        }
        cache.number = Some(number);
        cache.verified += usize::from(cache.verified == number);
        Ok(())
    }
}

impl StreamReader for OpenStream {
    fn size(&self) -> u64 {
        self.size
    }

    fn read_at(&self, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        let end = self.size.min(offset.saturating_add(length as u64));
        let mut bytes = Vec::with_capacity(end.saturating_sub(offset) as usize);
        let first = self.blobs.partition_point(|blob| blob.start <= offset).saturating_sub(1);
        let mut cache = self.cache.lock();
        if offset < end {
            (cache.verified..first).try_for_each(|number| self.load(&mut cache, number))?;
        }
        for number in first..self.blobs.len() {
            let at = offset + bytes.len() as u64;
            if at >= end {
                break;
            }
            self.load(&mut cache, number)?;
            let start = (at - self.blobs[number].start) as usize;
            let stop = cache.buffers.bytes.len().min(start + (end - at) as usize);
            bytes.extend_from_slice(&cache.buffers.bytes[start..stop]);
        }
        Ok(bytes)
    }
}
