//! The compression formats, each with the decoder of its library.

use super::format::{Decoder, Format, WINDOW_BYTES_MAX};
use super::input::Input;
use super::{trailer, zstd_frames};
use bzip2::bufread::BzDecoder;
use flate2::bufread::GzDecoder;
use lz4_flex::block::DecompressError::OffsetOutOfBounds;
use lz4_flex::frame::{Error as Lz4Error, FrameDecoder};
use lzma_rust2::{Action, LzipStream, XzReader};
use std::io::{self, BufRead, ErrorKind, Read};

const MEMORY_KIB: u32 = (WINDOW_BYTES_MAX >> 10) as u32;
/// The frames of `lz4 -l`, which have no end mark.
const LZ4_LEGACY: &[u8] = b"\x02\x21\x4c\x18";

pub const FORMATS: &[Format] = &[
    Format {
        name: "gzip",
        magics: &[b"\x1f\x8b\x08"],
        open: |input| Ok(Box::new(GzDecoder::new(input))),
        check_end: |_| Ok(()),
    },
    zstd_frames::FORMAT,
    Format {
        name: "xz",
        magics: &[b"\xfd7zXZ\0"],
        open: |input| Ok(Box::new(XzReader::new_mem_limit(input, false, MEMORY_KIB))),
        check_end: trailer::check_xz,
    },
    Format {
        name: "bzip2",
        magics: &[b"BZh1", b"BZh2", b"BZh3", b"BZh4", b"BZh5", b"BZh6", b"BZh7", b"BZh8", b"BZh9"],
        open: |input| Ok(Box::new(BzDecoder::new(input))),
        check_end: |_| Ok(()),
    },
    Format {
        name: "lz4",
        magics: &[b"\x04\x22\x4d\x18", LZ4_LEGACY],
        open: |mut input| {
            let is_legacy = input.peek(LZ4_LEGACY.len())? == LZ4_LEGACY;
            Ok(Box::new(Lz4 { frame: FrameDecoder::new(input), is_legacy }))
        },
        check_end: |_| Ok(()),
    },
    Format {
        name: "lzip",
        magics: &[b"LZIP\x01"],
        open: |input| {
            Ok(Box::new(Lzip { input, member: LzipStream::new_mem_limit(false, MEMORY_KIB) }))
        },
        check_end: |_| Ok(()),
    },
];

impl<'a> Decoder<'a> for GzDecoder<Input<'a>> {
    fn into_input(self: Box<Self>) -> Input<'a> {
        self.into_inner()
    }
}

impl<'a> Decoder<'a> for XzReader<Input<'a>> {
    fn into_input(self: Box<Self>) -> Input<'a> {
        self.into_inner()
    }
}

impl<'a> Decoder<'a> for BzDecoder<Input<'a>> {
    fn into_input(self: Box<Self>) -> Input<'a> {
        self.into_inner()
    }
}

struct Lz4<'a> {
    frame: FrameDecoder<Input<'a>>,
    is_legacy: bool,
}

impl Read for Lz4<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.frame.read(buffer).map_err(|error| {
            let may_be_intact = match error.get_ref().and_then(|it| it.downcast_ref()) {
                // A frame need not name its dictionary. It then just refers to data before it.
                Some(Lz4Error::DecompressionError(OffsetOutOfBounds)) => true,
                Some(Lz4Error::DictionaryNotSupported) => true,
                // The decoder takes the magic number of a further frame for a block's length.
                Some(Lz4Error::BlockTooBig) => self.is_legacy,
                _ => false,
            };
            if may_be_intact { ErrorKind::Unsupported.into() } else { error }
        })
    }
}

impl<'a> Decoder<'a> for Lz4<'a> {
    fn into_input(self: Box<Self>) -> Input<'a> {
        self.frame.into_inner()
    }
}

/// The library's own reader has no memory limit, and fails at the zeros after the last member.
struct Lzip<'a> {
    input: Input<'a>,
    member: LzipStream,
}

impl Read for Lzip<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.member.is_finished() {
            let bytes = self.input.fill_buf()?;
            let action = if bytes.is_empty() { Action::Finish } else { Action::Run };
            let step = self.member.process(bytes, buffer, action)?;

            self.input.consume(step.bytes_consumed);
            if step.bytes_produced > 0 {
                return Ok(step.bytes_produced);
            }
        }
        Ok(0)
    }
}

impl<'a> Decoder<'a> for Lzip<'a> {
    fn into_input(mut self: Box<Self>) -> Input<'a> {
        self.input.put_back(self.member.unused_input());
        self.input
    }
}
