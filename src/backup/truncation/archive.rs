//! Checks a tar archive by following its headers up to the end-of-archive block.

use super::input::Input;
use super::listings::{self, Omitted, Seen, Visitor};
use super::{Content, StreamDefect};
use crate::backup::tar::header::{BLOCK, Header};
use crate::backup::tar::is_zero;
use crate::backup::tar::pax::Records;
use std::io::{self, Read};

/// The longest pax header or long name that is read, in bytes.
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
    let mut omitted: Option<Omitted> = None;
    let has_data = walk(input, &mut omitted)?;

    match omitted {
        Some(omitted) if has_data || !omitted.is_empty() => Ok(Content::Listed(omitted)),
        None if has_data => Ok(Content::Plausible),
        _ => Err(StreamDefect::Hollow("tar").into()),
    }
}

/// Shows the members to `visitor` until it is done. Returns whether one of them is no directory.
pub fn walk(input: &mut Input<'_>, visitor: &mut dyn Visitor) -> io::Result<bool> {
    let mut files = 0;
    let mut has_data = false;
    let mut records = Records::default();
    let mut long_name = None;

    while !visitor.is_done()
        && let Some(block) = next_header(input, files)?
    {
        let header = Header::parse(&block).ok_or(StreamDefect::TarHeader(files))?;
        match header.kind {
            b'x' | b'X' | b'L' if header.size > RECORDS_MAX => {
                visitor.see(Seen::Unknown);
                skip(input, padded(header.size))?;
            }
            b'x' | b'X' => {
                records = Records::parse(&data(input, header.size)?).unwrap_or_default();
            }
            b'L' => {
                let text = data(input, header.size)?;
                long_name = text.split(|byte| *byte == 0).next().map(<[u8]>::to_vec);
            }
            b'g' | b'K' => skip(input, padded(header.size))?,
            kind => {
                let mut map_follows = kind == b'S' && block[MAP_FOLLOWS_HEADER] != 0;
                while map_follows {
                    map_follows = next_block(input)?[MAP_FOLLOWS_MAP] != 0;
                }

                let records = std::mem::take(&mut records);
                let path = header.member(&records, long_name.take(), None).path;
                visit(input, &header, &records, &path, visitor)?;
                files += 1;
                has_data |= !matches!(kind, b'5' | b'D');
            }
        }
    }
    Ok(has_data)
}

/// Shows one member to `visitor`, and consumes its data.
fn visit(
    input: &mut Input<'_>,
    header: &Header,
    records: &Records,
    path: &[u8],
    visitor: &mut dyn Visitor,
) -> io::Result<()> {
    // Links, devices, directories and FIFOs have no data, whatever their size says.
    let size = match header.kind {
        b'1'..=b'6' => 0,
        _ => records.number("size").unwrap_or(header.size),
    };

    let mut data = input.take(size);
    match (header.kind, records.get("GNU.dumpdir")) {
        (b'D', _) => listings::parse(path, &mut data, visitor)?,
        (_, Some(mut listing)) => listings::parse(path, &mut listing, visitor)?,
        (b'5', None) => visitor.see(Seen::UnlistedDirectory),
        _ => visitor.see(Seen::File(listings::hash(path))),
    }

    let read = size - data.limit();
    if visitor.is_done() { Ok(()) } else { skip(input, padded(size) - read) }
}

/// Returns the block that should be the header after `files` members, or `None` at the end.
fn next_header(input: &mut Input<'_>, files: u64) -> io::Result<Option<[u8; BLOCK]>> {
    let block = next_block(input)?;
    if !is_zero(&block) {
        return Ok(Some(block));
    }

    let mut zero_blocks = 1;
    while input.peek(BLOCK)?.len() == BLOCK && is_zero(input.peek(BLOCK)?) {
        input.skip(BLOCK as u64)?;
        zero_blocks += 1;
    }
    match input.peek(BLOCK)? {
        // A header was overwritten: tar would stop here and drop the other files.
        rest if zero_blocks == 1 && !is_zero(rest) => Err(StreamDefect::TarHeader(files).into()),
        rest if detect(rest) => input.array(),
        _ => Ok(None),
    }
}

fn data(input: &mut Input<'_>, size: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = input.take(size).read_to_end(&mut bytes)?;
    skip(input, padded(size) - read as u64)?;
    Ok(bytes)
}

fn skip(input: &mut Input<'_>, length: u64) -> io::Result<()> {
    if input.skip(length)? { Ok(()) } else { Err(StreamDefect::Truncated("tar").into()) }
}

fn next_block(input: &mut Input<'_>) -> io::Result<[u8; BLOCK]> {
    Ok(input.array()?.ok_or(StreamDefect::Truncated("tar"))?)
}

fn padded(size: u64) -> u64 {
    size.checked_next_multiple_of(BLOCK as u64).unwrap_or(u64::MAX)
}
