//! Reads an input, and splits it into hashed chunks.

use super::chunk_ids::ChunkIds;
use super::chunker::RabinChunker;
use crate::backup::file_id::FileId;
use crate::backup::restic::rustic_id;
use crate::error::Error;
use rustic_core::DataId;
use rustic_core::repofile::ConfigFile;
use std::io::{self, Read};

/// Bytes to read at a time once a chunk has reached the minimum size.
const READ_BYTES: usize = 128 << 10;

/// The reason why data could not be stored.
#[derive(Debug)]
pub enum WriteError {
    /// Reading the input failed. Other inputs can still be stored.
    Source(io::Error),
    /// Writing to the repository failed. The backup cannot continue.
    Repository(Error),
}

impl From<Error> for WriteError {
    fn from(error: Error) -> WriteError {
        WriteError::Repository(error)
    }
}

/// A repository's chunker with its input buffer.
pub struct Splitter {
    chunker: RabinChunker,
    ids: ChunkIds,
    /// Input since the last chunk boundary. Has room for the largest chunk plus one read.
    buffer: Vec<u8>,
}

impl Splitter {
    pub fn new(config: &ConfigFile) -> Result<Splitter, Error> {
        let chunker = RabinChunker::from_config(config)?;
        Ok(Splitter {
            buffer: vec![0; chunker.max_size() + READ_BYTES],
            chunker,
            ids: ChunkIds::default(),
        })
    }

    /// Passes each chunk of `reader` to `store`. Returns their ids and the total length in bytes.
    pub fn split(
        &mut self,
        reader: &mut dyn Read,
        mut store: impl FnMut(FileId, &[u8]) -> Result<(), Error>,
    ) -> Result<(Vec<DataId>, u64), WriteError> {
        let (mut blobs, mut bytes) = (Vec::new(), 0);
        let (mut buffered, mut is_eof) = (0, false);
        loop {
            let mut scanned = 0;
            let end = loop {
                if let Some(end) = self.chunker.find_boundary(&self.buffer[..buffered], scanned) {
                    break end;
                }
                if is_eof {
                    break buffered;
                }
                scanned = buffered;
                let want = self.chunker.min_size().max(buffered + READ_BYTES);
                buffered +=
                    fill(reader, &mut self.buffer[buffered..want]).map_err(WriteError::Source)?;
                is_eof = buffered < want;
            };
            if end == 0 {
                return Ok((blobs, bytes));
            }
            let id = self.ids.of(&self.buffer[..end]);
            store(id, &self.buffer[..end])?;
            blobs.push(rustic_id(id).into());
            bytes += end as u64;
            self.buffer.copy_within(end..buffered, 0);
            buffered -= end;
        }
    }
}

/// Reads until `buffer` is full. A shorter result means end of input.
fn fill(reader: &mut dyn Read, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match reader.read(&mut buffer[filled..]) {
            Ok(0) => break,
            Ok(length) => filled += length,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
