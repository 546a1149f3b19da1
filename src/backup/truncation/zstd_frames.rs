//! The decoder of zstd.
//!
//! Frames that need a dictionary or a larger window than [`WINDOW_BYTES_MAX`] are not decompressed.
//! Their block headers still show where they end (RFC 8878, section 3.1).

use super::StreamDefect;
use super::format::{Decoder, Format, Opened, WINDOW_BYTES_MAX, next_member};
use super::input::Input;
use std::io::{self, BufRead, ErrorKind, Read};

pub const FORMAT: Format = Format { name: "zstd", magics: &[MAGIC], open, check_end };

const MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";
const HEADER_MAX: usize = 18;
const TRUNCATED: StreamDefect = StreamDefect::Truncated(FORMAT.name);

struct Frame<'a> {
    decoder: zstd::Decoder<'static, Input<'a>>,
    is_decodable: bool,
}

fn open(mut input: Input<'_>) -> Opened<'_> {
    let is_decodable = FrameHeader::peek(&mut input)?.is_decodable;
    let decoder = zstd::Decoder::with_buffer(input)?.single_frame();
    Ok(Box::new(Frame { decoder, is_decodable }))
}

impl Read for Frame<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.is_decodable {
            true => self.decoder.read(buffer),
            false => Err(ErrorKind::Unsupported.into()),
        }
    }
}

impl<'a> Decoder<'a> for Frame<'a> {
    fn into_input(self: Box<Self>) -> Input<'a> {
        self.decoder.into_inner()
    }
}

fn check_end(input: &mut Input<'_>) -> io::Result<()> {
    while next_member(&FORMAT, input)? {
        if !skip_frame(input)? {
            return Err(TRUNCATED.into());
        }
    }
    Ok(())
}

/// Returns false if the stream ends inside the frame.
fn skip_frame(input: &mut Input<'_>) -> io::Result<bool> {
    const RUN_LENGTH_BLOCK: u64 = 1;
    let header = FrameHeader::peek(input)?;
    input.consume(header.length);

    while let Some(block) = input.array::<3>()? {
        let block = little_endian(&block);
        let length = if (block >> 1) & 3 == RUN_LENGTH_BLOCK { 1 } else { block >> 3 };
        if block & 1 == 1 {
            return input.skip(length + if header.has_checksum { 4 } else { 0 });
        }
        input.skip(length)?;
    }
    Ok(false)
}

/// The fields of a frame header that decide how the frame is read.
struct FrameHeader {
    length: usize,
    is_decodable: bool,
    has_checksum: bool,
}

impl FrameHeader {
    /// `input` starts with the magic number.
    fn peek(input: &mut Input<'_>) -> io::Result<FrameHeader> {
        Ok(FrameHeader::parse(&input.peek(HEADER_MAX)?[MAGIC.len()..]).ok_or(TRUNCATED)?)
    }

    /// Parses the bytes after the magic number. Returns `None` if there are too few.
    fn parse(fields: &[u8]) -> Option<FrameHeader> {
        let (descriptor, rest) = fields.split_first()?;
        let is_single_segment = descriptor & 0x20 != 0;
        let (window, rest) = rest.split_at_checked(usize::from(!is_single_segment))?;
        let (dictionary, rest) =
            rest.split_at_checked([0, 1, 2, 4][usize::from(descriptor & 3)])?;
        let size_length = [usize::from(is_single_segment), 2, 4, 8][usize::from(descriptor >> 6)];
        let size = little_endian(rest.get(..size_length)?);
        let window_size = match window {
            [byte] => (1 << (7 + (byte >> 3))) * u64::from(8 + (byte & 7)),
            _ => size,
        };
        Some(FrameHeader {
            length: MAGIC.len() + 1 + window.len() + dictionary.len() + size_length,
            is_decodable: window_size <= WINDOW_BYTES_MAX && little_endian(dictionary) == 0,
            has_checksum: descriptor & 4 != 0,
        })
    }
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
