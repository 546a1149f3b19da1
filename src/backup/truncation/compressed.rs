//! Decompresses a stream, and fails with a [`StreamDefect`] if it is truncated or damaged.
//!
//! Every format may have several members or frames in a row, and zeros after the last one: bsdtar
//! pads its output to a whole block after compression.

use super::StreamDefect;
use super::decoders::FORMATS;
use super::format::{Decoder, Format, next_member, skippable_length};
use super::input::Input;
use crate::util::panics::contained;
use std::io::{self, ErrorKind, Read};

/// Returns the format of a stream that begins with `start`. zstd and lz4 have the same skippable
/// frames, so the first other frame decides.
pub fn detect(start: &[u8]) -> Option<&'static Format> {
    match skippable_length(start) {
        Some(length) => detect(start.get(length as usize..)?),
        None => FORMATS.iter().find(|it| it.magics.iter().any(|magic| start.starts_with(magic))),
    }
}

/// The content of a compressed stream.
pub struct Decompressed<'a> {
    format: &'static Format,
    /// `None` at the end.
    member: Option<Box<dyn Decoder<'a> + 'a>>,
    /// Whether the content ends early, at a member that needs a dictionary or too much memory.
    pub is_undecodable: bool,
}

impl<'a> Decompressed<'a> {
    pub fn new(format: &'static Format, input: Input<'a>) -> io::Result<Decompressed<'a>> {
        let mut content = Decompressed { format, member: None, is_undecodable: false };
        content.open_next(input)?;
        Ok(content)
    }

    fn open_next(&mut self, mut input: Input<'a>) -> io::Result<()> {
        if next_member(self.format, &mut input)? {
            self.member = Some((self.format.open)(input)?);
        }
        Ok(())
    }

    fn to_defect(&self, error: io::Error) -> io::Error {
        let format = self.format.name;
        match error.kind() {
            // Pass on the defect of an outer layer unchanged.
            _ if error.get_ref().is_some_and(|inner| inner.is::<StreamDefect>()) => error,
            ErrorKind::UnexpectedEof => StreamDefect::Truncated(format).into(),
            _ => StreamDefect::Damaged { format, cause: error.to_string() }.into(),
        }
    }
}

impl Read for Decompressed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(mut member) = self.member.take_if(|_| !buffer.is_empty()) {
            let read = contained(|| member.read(buffer));

            match read.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
                Ok(0) => self.open_next(member.into_input())?,
                Ok(length) => {
                    self.member = Some(member);
                    return Ok(length);
                }
                Err(why)
                    if matches!(why.kind(), ErrorKind::Unsupported | ErrorKind::OutOfMemory) =>
                {
                    (self.format.check_end)(&mut member.into_input())?;
                    self.is_undecodable = true;
                }
                Err(error) => return Err(self.to_defect(error)),
            }
        }
        Ok(0)
    }
}
