//! Parses the sparse file maps of GNU tar: the old GNU format and pax formats 0.0, 0.1 and 1.0.

use super::header::{BLOCK, Header, number};
use super::pax::{Records, decimal};
use super::{Archive, MAX_RECORD_BYTES};
use std::io;

/// Maximum size of an old GNU map with its extension blocks, in bytes: about 350,000 extents.
const MAX_MAP_BYTES: usize = 8 << 20;

/// A file's size, and its extents as (offset, length).
type Layout = (u64, Vec<(u64, u64)>);

/// A sparse map, as far as the header and pax records describe it.
pub enum SparseMap {
    /// The whole map is known.
    Complete(Layout),
    /// The map continues in extension blocks (old GNU format).
    Extended(Layout),
    /// The map precedes the file's data, as decimal text (format 1.0). Holds the file's size.
    InData(u64),
    /// The map is malformed.
    Damaged,
}

/// Returns the member's sparse map, or `None` if it is not a sparse file.
pub fn find(header: &Header, block: &[u8; BLOCK], records: &Records) -> Option<SparseMap> {
    let size = records.number("GNU.sparse.realsize").or_else(|| records.number("GNU.sparse.size"));
    if records.number("GNU.sparse.major") == Some(1) {
        return Some(size.map_or(SparseMap::Damaged, SparseMap::InData));
    }
    if let Some(size) = size {
        let parts = match records.get("GNU.sparse.map") {
            Some(map) => pairs(map.split(|byte| *byte == b',')),
            None => Some(records.extents.clone()),
        };
        return Some(parts.map_or(SparseMap::Damaged, |parts| SparseMap::Complete((size, parts))));
    }
    if header.kind != b'S' {
        return None;
    }
    let layout = number(&block[483..495]).zip(entries(&block[386..482]));
    Some(match (layout, block[482]) {
        (Some(parts), 0) => SparseMap::Complete(parts),
        (Some(parts), _) => SparseMap::Extended(parts),
        (None, _) => SparseMap::Damaged,
    })
}

impl SparseMap {
    /// Reads the rest of the map and validates it. Returns `None` if it is damaged. `stored` is the
    /// member's data size according to its header.
    pub fn read(self, archive: &mut Archive<'_>, stored: u64) -> io::Result<Option<Layout>> {
        let (size, parts) = match self {
            SparseMap::Damaged => return Ok(None),
            SparseMap::Complete(parts) => parts,
            SparseMap::Extended((size, mut parts)) => loop {
                if archive.framing.len() > MAX_MAP_BYTES {
                    return Ok(None);
                }
                let Some(block) = archive.block()? else { return Ok(None) };
                let Some(more) = entries(&block[..504]) else { return Ok(None) };
                parts.extend(more);
                if block[504] == 0 {
                    break (size, parts);
                }
            },
            SparseMap::InData(size) => {
                let Some((length, parts)) = read_inline_map(archive)? else { return Ok(None) };
                let is_consistent = length.saturating_add(total(&parts)) == stored;
                return Ok(Some((size, parts)).filter(|parts| is_consistent && is_in_order(parts)));
            }
        };
        let is_consistent = total(&parts) == stored;
        Ok(Some((size, parts)).filter(|parts| is_consistent && is_in_order(parts)))
    }
}

/// Reads a format 1.0 map: a count and that many pairs, one number per line. Returns the map's own
/// size in bytes, rounded up to whole blocks, and the extents.
fn read_inline_map(archive: &mut Archive<'_>) -> io::Result<Option<Layout>> {
    let mut text = Vec::new();
    loop {
        let Some(block) = archive.block()? else { return Ok(None) };
        text.extend_from_slice(&block);
        let mut lines = text.split(|byte| *byte == b'\n');
        let complete_lines = text.iter().filter(|byte| **byte == b'\n').count() as u64;
        let count = lines.next().filter(|_| complete_lines > 0).map(decimal);
        match count {
            Some(None) => return Ok(None),
            Some(Some(count)) if count.saturating_mul(2) < complete_lines => {
                let parts = pairs(lines.take(count as usize * 2));
                return Ok(parts.map(|parts| (text.len() as u64, parts)));
            }
            _ if text.len() as u64 > MAX_RECORD_BYTES => return Ok(None),
            _ => {}
        }
    }
}

fn pairs<'a>(mut numbers: impl Iterator<Item = &'a [u8]>) -> Option<Vec<(u64, u64)>> {
    let mut parts = Vec::new();
    while let Some(offset) = numbers.next() {
        parts.push((decimal(offset)?, decimal(numbers.next()?)?));
    }
    Some(parts)
}

/// Parses old GNU map entries, each two 12-byte numbers, up to the first empty entry.
fn entries(field: &[u8]) -> Option<Vec<(u64, u64)>> {
    let used = field.as_chunks::<24>().0.iter().take_while(|entry| entry[0] != 0);
    used.map(|entry| number(&entry[..12]).zip(number(&entry[12..]))).collect()
}

fn total(parts: &[(u64, u64)]) -> u64 {
    parts.iter().fold(0, |sum, (_, length)| sum.saturating_add(*length))
}

/// Returns whether the extents are sorted, disjoint and within the file.
fn is_in_order((size, parts): &Layout) -> bool {
    let mut end = 0;
    parts.iter().all(|(start, length)| {
        let follows = *start >= end;
        end = start.saturating_add(*length);
        follows && end <= *size
    })
}
