//! Checks a tar archive by following its headers up to the end-of-archive block.

use super::input::Input;
use super::{Content, StreamDefect};
use crate::backup::tar::header::{BLOCK, Header};
use crate::backup::tar::is_zero;
use crate::backup::tar::pax::Records;
use std::io::{self, Read};

/// The longest pax header that is searched for a `size` record, in bytes.
const RECORDS_MAX: u64 = 16 << 20;
/// The offsets of the flag "the sparse map continues", in a GNU header and in a map block.
const MAP_FOLLOWS_HEADER: usize = 482;
const MAP_FOLLOWS_MAP: usize = 504;

/// Returns whether `start` is a tar header. Uses the checksum, because V7 headers have no magic
/// number.
pub fn detect(start: &[u8]) -> bool {
    start.first_chunk().and_then(Header::parse).is_some()
}

/// Checks that the archive is complete. Concatenated archives, as for `tar --ignore-zeros`, must
/// all be complete. One of only directories holds no data.
pub fn check(input: &mut Input<'_>) -> io::Result<Content> {
    let (mut files, mut pax_size) = (0, None);
    let mut has_data = false;
    let mut listed = Listed::default();
    loop {
        let block = next_block(input)?;
        if is_zero(&block) {
            let mut zero_blocks = 1;
            while input.peek(BLOCK)?.len() == BLOCK && is_zero(input.peek(BLOCK)?) {
                input.skip(BLOCK as u64)?;
                zero_blocks += 1;
            }
            match input.peek(BLOCK)? {
                // A header was overwritten: tar would stop here and drop the other files.
                rest if zero_blocks == 1 && !is_zero(rest) => {
                    return Err(StreamDefect::TarHeader(files).into());
                }
                rest if detect(rest) => continue,
                _ if listed.left_out > 0 => {
                    return Ok(Content::Increment { omits_most: listed.left_out >= listed.saved });
                }
                _ if has_data => return Ok(Content::Plausible),
                _ => return Err(StreamDefect::Hollow("tar").into()),
            }
        }
        let header = Header::parse(&block).ok_or(StreamDefect::TarHeader(files))?;
        let mut unread = padded(header.size);
        match header.kind {
            b'x' | b'X' if header.size <= RECORDS_MAX => {
                let mut text = Vec::new();
                unread -= input.take(header.size).read_to_end(&mut text)? as u64;
                let records = Records::parse(&text).unwrap_or_default();
                pax_size = records.number("size");
                listed.add(records.get("GNU.dumpdir").unwrap_or_default());
            }
            b'D' => {
                let mut listing = Vec::new();
                unread -=
                    input.take(header.size.min(RECORDS_MAX)).read_to_end(&mut listing)? as u64;
                listed.add(&listing);
                files += 1;
            }
            b'x' | b'X' | b'g' | b'L' | b'K' => {}
            kind => {
                let mut map_follows = kind == b'S' && block[MAP_FOLLOWS_HEADER] != 0;
                while map_follows {
                    map_follows = next_block(input)?[MAP_FOLLOWS_MAP] != 0;
                }
                let size = pax_size.take().unwrap_or(header.size);
                // Links, devices, directories and FIFOs have no data, whatever their size says.
                unread = if matches!(kind, b'1'..=b'6') { 0 } else { padded(size) };
                files += 1;
                has_data |= kind != b'5';
            }
        }
        if !input.skip(unread)? {
            return Err(StreamDefect::Truncated("tar").into());
        }
    }
}

/// The files that GNU tar has listed in the directories of an incremental archive.
#[derive(Default)]
struct Listed {
    saved: u64,
    /// Unchanged or excluded.
    left_out: u64,
}

impl Listed {
    fn add(&mut self, listing: &[u8]) {
        for entry in listing.split(|byte| *byte == 0) {
            self.saved += u64::from(entry.starts_with(b"Y"));
            self.left_out += u64::from(entry.starts_with(b"N"));
        }
    }
}

fn next_block(input: &mut Input<'_>) -> io::Result<[u8; BLOCK]> {
    Ok(input.array()?.ok_or(StreamDefect::Truncated("tar"))?)
}

fn padded(size: u64) -> u64 {
    size.checked_next_multiple_of(BLOCK as u64).unwrap_or(u64::MAX)
}
