//! Finds the large holes of a sparse file. They are stored as repetitions of one blob of zeros,
//! without being read.

use crate::backup::file_id::FileId;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use std::fs::File;
use std::ops::Range;

/// The length of that blob, which is restic's largest.
pub const HOLE_BYTES: u64 = 8 << 20;
/// Its SHA-256.
pub const HOLE_BLOB: FileId = FileId([
    0x2d, 0xae, 0xb1, 0xf3, 0x60, 0x95, 0xb4, 0x4b, 0x31, 0x84, 0x10, 0xb3, 0xf4, 0xe8, 0xb5, 0xd9,
    0x89, 0xdc, 0xc7, 0xbb, 0x2, 0x3d, 0x14, 0x26, 0xc4, 0x92, 0xda, 0xb0, 0xa3, 0x5, 0x3e, 0x74,
]);

/// Returns the holes within the first `length` bytes, each shortened to a multiple of
/// [`HOLE_BYTES`]. Returns none if the filesystem does not tell.
pub fn find(file: &File, length: u64) -> Vec<Range<u64>> {
    let mut holes = Vec::new();
    let mut offset = 0;

    while offset + HOLE_BYTES <= length
        && let Ok(start) = seek(file, SeekFrom::Hole(offset))
    {
        let end = match seek(file, SeekFrom::Data(start)) {
            Err(Errno::NXIO) => file.metadata().map_or(0, |found| found.len()),
            end => end.unwrap_or(0),
        };
        if start < offset || end <= start {
            break;
        }

        let blobs = end.min(length).saturating_sub(start) / HOLE_BYTES;
        holes.extend((blobs > 0).then_some(start..start + blobs * HOLE_BYTES));
        offset = end;
    }
    holes
}
