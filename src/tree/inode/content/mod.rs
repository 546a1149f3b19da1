//! The in-memory content of a regular file.
//!
//! A small file is a single allocation. A larger file is split into 64 KiB chunks, so that a write
//! copies only the chunks that it touches and that a clone shares. Missing chunks are holes and use
//! no memory.

pub(crate) mod extents;
mod patch;

pub(crate) use patch::Patch;

use bincode::{Decode, Encode};
use std::ops::Range;
use std::sync::Arc;

/// The largest file that is stored as a single allocation of its exact size.
const SMALL_BYTES_MAX: u64 = 4 << 10;
/// The unit of copy-on-write and of holes in a large file.
const CHUNK_BYTES: u64 = 64 << 10;

/// The bytes of a regular file, which may be sparse.
#[derive(Clone, Encode, Decode)]
pub(crate) enum Content {
    Small(Arc<[u8]>),
    Chunked(Arc<Chunks>),
}

#[derive(Clone, Encode, Decode)]
pub(crate) struct Chunks {
    size: u64,
    /// The chunks, by index. `None` and indexes past the end are holes. A short chunk is implicitly
    /// padded with zeros. No chunk holds bytes past `size`.
    chunks: Vec<Option<Arc<Vec<u8>>>>,
}

impl Content {
    pub fn empty() -> Content {
        Content::Small(Arc::default())
    }

    /// Returns contents of this size that take no memory, and read as zeros.
    pub fn hole(size: u64) -> Content {
        Content::Chunked(Arc::new(Chunks { size, chunks: Vec::new() }))
    }

    pub fn size(&self) -> u64 {
        match self {
            Content::Small(bytes) => bytes.len() as u64,
            Content::Chunked(chunks) => chunks.size,
        }
    }

    /// Returns the number of bytes in memory: the size without holes.
    pub fn stored(&self) -> u64 {
        match self {
            Content::Small(bytes) => bytes.len() as u64,
            Content::Chunked(chunks) => {
                (0..chunks.chunks.len()).map(|index| chunks.chunk_len(index)).sum()
            }
        }
    }

    /// Returns the number of bytes by which [`Content::stored`] grows if `length` bytes are written
    /// at `offset`.
    pub fn growth(&self, offset: u64, length: u64) -> u64 {
        if length == 0 {
            return 0;
        }
        let end = offset + length;
        let chunk_len = |chunk: usize| match self {
            Content::Small(bytes) if chunk == 0 => bytes.len() as u64,
            Content::Small(_) => 0,
            Content::Chunked(chunks) => chunks.chunk_len(chunk),
        };
        if let Content::Small(bytes) = self
            && end <= SMALL_BYTES_MAX
        {
            return end.saturating_sub(bytes.len() as u64);
        }
        chunk_slices(offset..end).map(|piece| piece.to.saturating_sub(chunk_len(piece.chunk))).sum()
    }

    /// Returns the minimum number of bytes stored after a resize to `size`. Small files have no
    /// holes.
    pub fn min_stored(size: u64) -> u64 {
        if size <= SMALL_BYTES_MAX { size } else { 0 }
    }

    /// Returns up to `length` bytes from `offset`; fewer at the end of the file.
    pub fn read(&self, offset: u64, length: u64) -> Vec<u8> {
        let start = offset.min(self.size());
        let end = offset.saturating_add(length).min(self.size());
        match self {
            Content::Small(bytes) => bytes[start as usize..end as usize].to_vec(),
            Content::Chunked(chunks) => chunks.read(start..end),
        }
    }

    /// Writes `data` at `offset`. A gap between the old end and `offset` reads as zeros.
    pub fn write(&mut self, offset: u64, data: &[u8]) {
        if data.is_empty() {
            return;
        }
        let end = offset + data.len() as u64;
        match self {
            Content::Small(bytes) if end <= SMALL_BYTES_MAX => write_small(bytes, offset, data),
            _ => self.chunked().write(offset, data),
        }
    }

    /// Truncates the file to `size`, or extends it with zeros.
    pub fn resize(&mut self, size: u64) {
        if size <= SMALL_BYTES_MAX {
            if size != self.size() || matches!(self, Content::Chunked(_)) {
                let mut bytes = self.read(0, size);
                bytes.resize(size as usize, 0);
                *self = Content::Small(bytes.into());
            }
        } else {
            self.chunked().resize(size);
        }
    }

    /// Zeroes `range` and frees the chunks that it covers. The size does not change.
    pub fn punch(&mut self, range: Range<u64>) {
        let range = range.start..range.end.min(self.size());
        if range.is_empty() {
            return;
        }
        match self {
            Content::Small(bytes) => {
                Arc::make_mut(bytes)[range.start as usize..range.end as usize].fill(0);
            }
            Content::Chunked(chunks) => Arc::make_mut(chunks).punch(range),
        }
    }

    /// Returns the offset of the next hole, or of the next data, at or after `offset`. The end of
    /// the file counts as a hole. Returns `None` if there is none.
    pub fn seek(&self, offset: u64, hole: bool) -> Option<u64> {
        let size = self.size();
        if offset >= size {
            return None;
        }
        match self {
            Content::Small(_) => Some(if hole { size } else { offset }),
            Content::Chunked(chunks) => {
                let last = (size - 1) / CHUNK_BYTES;
                let mut indexes = offset / CHUNK_BYTES..=last;
                let found = indexes.find(|chunk| chunks.is_hole(*chunk as usize) == hole);
                match found {
                    Some(chunk) => Some(offset.max(chunk * CHUNK_BYTES)),
                    None => hole.then_some(size),
                }
            }
        }
    }

    /// Converts the content to chunks if necessary, and returns them for writing.
    fn chunked(&mut self) -> &mut Chunks {
        if let Content::Small(bytes) = self {
            let first = (!bytes.is_empty()).then(|| Arc::new(bytes.to_vec()));
            let size = bytes.len() as u64;
            *self = Content::Chunked(Arc::new(Chunks { size, chunks: vec![first] }));
        }
        match self {
            Content::Chunked(chunks) => Arc::make_mut(chunks),
            Content::Small(_) => unreachable!("the content was converted to chunks above"),
        }
    }
}

fn write_small(bytes: &mut Arc<[u8]>, offset: u64, data: &[u8]) {
    let (start, end) = (offset as usize, offset as usize + data.len());
    if start == 0 && end >= bytes.len() {
        if end == bytes.len()
            && let Some(unshared) = Arc::get_mut(bytes)
        {
            unshared.copy_from_slice(data);
        } else {
            *bytes = data.into();
        }
    } else if end <= bytes.len() {
        Arc::make_mut(bytes)[start..end].copy_from_slice(data);
    } else {
        let mut grown = Vec::with_capacity(end);
        grown.extend_from_slice(&bytes[..start.min(bytes.len())]);
        grown.resize(start, 0);
        grown.extend_from_slice(data);
        *bytes = grown.into();
    }
}

/// Writes `data` at `start` of a chunk. Of a shared chunk, only the bytes that remain are copied.
fn write_chunk(chunk: &mut Arc<Vec<u8>>, start: usize, data: &[u8]) {
    let end = start + data.len();
    let Some(bytes) = Arc::get_mut(chunk) else {
        let mut copy = Vec::with_capacity(end.max(chunk.len()));
        copy.extend_from_slice(&chunk[..start.min(chunk.len())]);
        copy.resize(start, 0);
        copy.extend_from_slice(data);
        copy.extend_from_slice(chunk.get(end..).unwrap_or_default());
        *chunk = Arc::new(copy);
        return;
    };
    if end <= bytes.len() {
        return bytes[start..end].copy_from_slice(data);
    }

    if end > bytes.capacity() {
        let capacity = (bytes.len() + bytes.len() / 4).min(CHUNK_BYTES as usize).max(end);
        bytes.reserve_exact(capacity - bytes.len());
    }
    bytes.resize(start, 0);
    bytes.extend_from_slice(data);
}

impl Chunks {
    /// Returns the number of bytes stored in a chunk.
    fn chunk_len(&self, chunk: usize) -> u64 {
        self.chunks.get(chunk).and_then(Option::as_ref).map_or(0, |bytes| bytes.len() as u64)
    }

    fn is_hole(&self, chunk: usize) -> bool {
        self.chunk_len(chunk) == 0
    }

    fn read(&self, range: Range<u64>) -> Vec<u8> {
        let mut read = Vec::with_capacity((range.end - range.start) as usize);
        for piece in chunk_slices(range) {
            let end = read.len() + (piece.to - piece.from) as usize;
            if let Some(Some(bytes)) = self.chunks.get(piece.chunk) {
                let to = (piece.to as usize).min(bytes.len());
                read.extend_from_slice(&bytes[(piece.from as usize).min(to)..to]);
            }
            read.resize(end, 0);
        }
        read
    }

    fn write(&mut self, offset: u64, mut data: &[u8]) {
        let end = offset + data.len() as u64;
        self.size = self.size.max(end);
        for piece in chunk_slices(offset..end) {
            let (head, tail) = data.split_at((piece.to - piece.from) as usize);
            data = tail;
            if self.chunks.len() <= piece.chunk {
                self.chunks.resize(piece.chunk + 1, None);
            }
            write_chunk(
                self.chunks[piece.chunk].get_or_insert_default(),
                piece.from as usize,
                head,
            );
        }
    }

    fn resize(&mut self, size: u64) {
        if size < self.size {
            self.chunks.truncate(size.div_ceil(CHUNK_BYTES) as usize);
            let last = (size / CHUNK_BYTES) as usize;
            if let Some(Some(bytes)) = self.chunks.get_mut(last) {
                let kept = (size % CHUNK_BYTES) as usize;
                if kept < bytes.len() {
                    *bytes = Arc::new(bytes[..kept].to_vec());
                }
            }
        }
        self.size = size;
    }

    fn punch(&mut self, range: Range<u64>) {
        for piece in chunk_slices(range) {
            let Some(chunk) = self.chunks.get_mut(piece.chunk) else { return };
            let Some(bytes) = chunk else { continue };
            let (from, to) = (piece.from as usize, (piece.to as usize).min(bytes.len()));
            if from == 0 && to == bytes.len() {
                *chunk = None;
            } else if from < to {
                Arc::make_mut(bytes)[from..to].fill(0);
            }
        }
    }
}

/// The part of a byte range that lies within one chunk. `from..to` is relative to the chunk.
struct ChunkSlice {
    chunk: usize,
    from: u64,
    to: u64,
}

/// Splits a byte range at chunk boundaries.
fn chunk_slices(range: Range<u64>) -> impl Iterator<Item = ChunkSlice> {
    let mut position = range.start;
    std::iter::from_fn(move || {
        if position >= range.end {
            return None;
        }
        let (chunk, from) = (position / CHUNK_BYTES, position % CHUNK_BYTES);
        let to = CHUNK_BYTES.min(from + (range.end - position));
        position += to - from;
        Some(ChunkSlice { chunk: chunk as usize, from, to })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const END: u64 = 3 * CHUNK_BYTES;

    /// Generates offsets and lengths, biased toward the boundaries of the representation.
    fn offsets() -> impl Strategy<Value = u64> {
        prop_oneof![
            0..64u64,
            SMALL_BYTES_MAX - 32..SMALL_BYTES_MAX + 32,
            CHUNK_BYTES - 32..CHUNK_BYTES + 32,
            0..END
        ]
    }

    /// Content behaves like a `Vec<u8>`, clones are unaffected by changes, and `growth` is exact.
    #[test]
    fn behaves_like_a_byte_vector() {
        crate::seeds::each([1], |seed| {
            let config = crate::seeds::proptest_config(seed);
            let steps = prop::collection::vec((0..6u8, offsets(), offsets()), 1..40);
            proptest!(config, |(steps in steps)| check(steps)?);
        });
    }

    fn check(steps: Vec<(u8, u64, u64)>) -> Result<(), TestCaseError> {
        let (mut content, mut model) = (Content::empty(), Vec::<u8>::new());
        let mut clone = (content.clone(), model.clone());
        for (step, (operation, offset, length)) in steps.into_iter().enumerate() {
            let end = (offset + length).min(END);
            match operation {
                0..3 => {
                    let data = vec![step as u8 + 1; end.saturating_sub(offset) as usize];
                    let stored = content.stored() + content.growth(offset, data.len() as u64);
                    content.write(offset, &data);
                    prop_assert_eq!(content.stored(), stored);
                    if !data.is_empty() {
                        model.resize(model.len().max(end as usize), 0);
                        model[offset as usize..end as usize].copy_from_slice(&data);
                    }
                }
                3 => {
                    content.resize(length);
                    model.resize(length as usize, 0);
                }
                4 => {
                    content.punch(offset..end);
                    let end = (end as usize).min(model.len());
                    let start = (offset as usize).min(end);
                    model[start..end].fill(0);
                }
                _ => clone = (content.clone(), model.clone()),
            }
            prop_assert_eq!(content.size(), model.len() as u64);
            prop_assert!(content.stored() <= content.size());
            prop_assert!(content.read(0, u64::MAX) == model);
            prop_assert!(clone.0.read(0, u64::MAX) == clone.1);
            let (from, to) = (offset.min(content.size()), end.min(content.size()));
            if from < to {
                let expected = &model[from as usize..to as usize];
                prop_assert!(content.read(from, to - from) == expected);
            }
        }
        Ok(())
    }

    #[test]
    fn holes_are_found() {
        let mut content = Content::empty();
        content.write(2 * CHUNK_BYTES + 5, b"x");
        assert_eq!(content.seek(0, false), Some(2 * CHUNK_BYTES));
        assert_eq!(content.seek(7, true), Some(7));
        assert_eq!(content.seek(2 * CHUNK_BYTES + 1, true), Some(2 * CHUNK_BYTES + 6));
        assert_eq!(content.seek(2 * CHUNK_BYTES + 6, false), None);
        content.punch(2 * CHUNK_BYTES..3 * CHUNK_BYTES);
        assert_eq!(content.seek(0, false), None);
        assert_eq!((content.size(), content.stored()), (2 * CHUNK_BYTES + 6, 0));
    }
}
