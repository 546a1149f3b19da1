//! Looks into streams that are so short that they may hold nothing.

use super::input::Input;
use super::{DETECT_BYTES, trailer};
use crate::backup::tar::header::BLOCK;
use crate::backup::tar::is_zero;
use crate::util::panics::contained;
use std::io::{self, Read};

/// tar pads even an archive without members to one record.
const TAR_RECORD: usize = 20 * BLOCK;
/// The name of cpio's last member, and where the first name starts in each kind of header.
const CPIO_END: &[u8] = b"TRAILER!!!\0";
const CPIO_NAMES: [(&[u8], usize); 4] =
    [(b"070701", 110), (b"070702", 110), (b"070707", 76), (b"\xc7\x71", 26)];
/// A stream with more content is not empty, so the rest is not decompressed.
const CONTENT_BYTES_MAX: usize = 64 << 10;
/// Twice the dictionary of `xz -9`.
const XZ_MEMORY_KIB: u32 = 128 << 10;

/// All that a short compressed stream holds.
pub struct Decompressed {
    pub format: &'static str,
    pub content: Vec<u8>,
}

/// Returns the format of an archive or dump that has no members. Consumes nothing.
pub fn archive_without_members(input: &mut Input<'_>) -> io::Result<Option<&'static str>> {
    let all = input.peek(TAR_RECORD + 1)?;
    let is_cpio_end = |(magic, name): &(&[u8], usize)| {
        all.starts_with(magic) && all.get(*name..).is_some_and(|it| it.starts_with(CPIO_END))
    };

    Ok(match all.len() {
        length if length > TAR_RECORD => None,
        length if length >= 2 * BLOCK && length % BLOCK == 0 && is_zero(all) => Some("tar"),
        _ if all == b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCOMMIT;\n" => Some("sqlite3"),
        _ if all.starts_with(b"PK\x05\x06") => Some("zip"),
        _ => CPIO_NAMES.iter().any(is_cpio_end).then_some("cpio"),
    })
}

/// Decompresses a stream that ends within `start`, its first [`DETECT_BYTES`]. These formats take
/// too long to decompress in general.
pub fn decompress(start: &[u8]) -> Option<Decompressed> {
    // bsdtar pads its output with zeros.
    let is_short = start.len() < DETECT_BYTES || is_zero(&start[DETECT_BYTES / 2..]);
    let (format, decoder): (_, Box<dyn Read>) = match start {
        _ if !is_short => return None,
        _ if start.starts_with(trailer::XZ) => {
            ("xz", Box::new(lzma_rust2::XzReader::new_mem_limit(start, true, XZ_MEMORY_KIB)))
        }
        [b'L', b'Z', b'I', b'P', ..] => ("lzip", Box::new(lzma_rust2::LzipReader::new(start))),
        [b'B', b'Z', b'h', ..] if start.len() == DETECT_BYTES => {
            ("bzip2", Box::new(bzip2::read::BzDecoder::new(start)))
        }
        [b'B', b'Z', b'h', ..] => ("bzip2", Box::new(bzip2::read::MultiBzDecoder::new(start))),
        [0x04, 0x22, 0x4d, 0x18, ..] => {
            ("lz4", Box::new(lz4_flex::frame::FrameDecoder::new(start)))
        }
        _ => return None,
    };

    let mut content = Vec::new();
    let read = contained(|| decoder.take(CONTENT_BYTES_MAX as u64).read_to_end(&mut content));
    (read.ok()?.ok()? < CONTENT_BYTES_MAX).then_some(Decompressed { format, content })
}
