//! A file's contents in a log entry. The order of fields is part of the disk format.

use super::Content;
use crate::limits::FILE_BYTES_MAX;
use bincode::{Decode, Encode};

/// An aligned run of this many zeros becomes a hole.
const BLOCK_BYTES: u64 = 64 << 10;

/// The content of a regular file.
#[derive(Clone, Default, PartialEq, Encode, Decode)]
pub(crate) struct Data {
    pub size: u64,
    pub extents: Vec<Extent>,
}

#[derive(Clone, PartialEq, Encode, Decode)]
pub(crate) struct Extent {
    pub offset: u64,
    pub bytes: Vec<u8>,
}

impl Data {
    pub fn of(content: &Content) -> Data {
        let mut extents: Vec<Extent> = Vec::new();
        for offset in (0..content.size()).step_by(BLOCK_BYTES as usize) {
            let bytes = content.read(offset, BLOCK_BYTES);
            match extents.last_mut() {
                _ if bytes.iter().all(|byte| *byte == 0) => {}
                Some(last) if last.offset + last.bytes.len() as u64 == offset => {
                    last.bytes.extend(bytes);
                }
                _ => extents.push(Extent { offset, bytes }),
            }
        }
        Data { size: content.size(), extents }
    }

    /// Returns `None` if it is too large, or an extent lies beyond its end.
    pub fn to_content(&self) -> Option<Content> {
        let size = Some(self.size).filter(|size| *size <= FILE_BYTES_MAX)?;

        let mut content = Content::empty();
        for Extent { offset, bytes } in &self.extents {
            offset.checked_add(bytes.len() as u64).filter(|end| *end <= size)?;
            content.write(*offset, bytes);
        }
        content.resize(size);
        Some(content)
    }
}

impl From<&[u8]> for Data {
    fn from(bytes: &[u8]) -> Data {
        Data { size: bytes.len() as u64, extents: vec![Extent { offset: 0, bytes: bytes.into() }] }
    }
}
