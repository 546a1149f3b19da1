//! Checks zip and xz streams by the record at their end. Zeros may follow that record.

use super::StreamDefect;
use super::input::Input;
use std::io::{self, Read};

pub const ZIP: &[u8] = b"PK\x03\x04";

/// Bytes kept from the end of the stream: enough for zip's end record, its comment and padding.
const TAIL_BYTES: usize = 128 << 10;

pub fn check_zip(input: &mut Input<'_>) -> io::Result<()> {
    const RECORD: usize = 22;
    let end = Tail::read(input)?;
    let is_last_record = |(at, record): (usize, &[u8])| {
        let number = |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|it| record[at + it]));
        let after = at + RECORD + usize::from(u16::from_le_bytes([record[20], record[21]]));
        // The record of a zip file that is stored inside the stream counts from that file's start.
        // A zip64 archive has another record between its directory and this one.
        let is_zip64 =
            at.checked_sub(20).is_some_and(|at| end.bytes[at..].starts_with(b"PK\x06\x07"));
        let is_outermost =
            || is_zip64 || u64::from(number(12)) + u64::from(number(16)) == end.offset + at as u64;
        record.starts_with(b"PK\x05\x06")
            && (end.without_zeros().len()..=end.bytes.len()).contains(&after)
            && is_outermost()
    };
    match end.bytes.windows(RECORD).enumerate().any(is_last_record) {
        true => Ok(()),
        false => Err(StreamDefect::Truncated("zip").into()),
    }
}

pub fn check_xz(input: &mut Input<'_>) -> io::Result<()> {
    let is_footer = |footer: &[u8; 12]| {
        footer.ends_with(b"YZ") && footer[..4] == crc32fast::hash(&footer[4..10]).to_le_bytes()
    };
    match Tail::read(input)?.without_zeros().last_chunk().is_some_and(is_footer) {
        true => Ok(()),
        false => Err(StreamDefect::Truncated("xz").into()),
    }
}

/// The last [`TAIL_BYTES`] bytes of a stream, or more.
struct Tail {
    bytes: Vec<u8>,
    /// The position of `bytes` in the stream.
    offset: u64,
}

impl Tail {
    fn read(input: &mut Input<'_>) -> io::Result<Tail> {
        let mut end = Tail { bytes: Vec::new(), offset: 0 };
        while input.take(8 * TAIL_BYTES as u64).read_to_end(&mut end.bytes)? > 0 {
            end.offset +=
                end.bytes.drain(..end.bytes.len().saturating_sub(TAIL_BYTES)).len() as u64;
        }
        Ok(end)
    }

    fn without_zeros(&self) -> &[u8] {
        &self.bytes[..self.bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)]
    }
}
