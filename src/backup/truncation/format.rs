//! What all compression formats have in common: members or frames in a row, each with a decoder.

use super::StreamDefect;
use super::input::Input;
use std::io::{self, Read};

/// The limit that `zstd -d` has by default. It is twice the dictionary of `xz -9`.
pub const WINDOW_BYTES_MAX: u64 = 128 << 20;
/// Enough bytes for any magic number, and for the header of a skippable frame.
const MAGIC_MAX: usize = 8;

/// Reads the content of one member or frame. Fails with `Unsupported` or `OutOfMemory` if that may
/// be intact, but cannot be decompressed here.
pub trait Decoder<'a>: Read {
    /// Returns what follows the member.
    fn into_input(self: Box<Self>) -> Input<'a>;
}

pub type Opened<'a> = io::Result<Box<dyn Decoder<'a> + 'a>>;

pub struct Format {
    pub name: &'static str,
    /// A member starts with one of these.
    pub magics: &'static [&'static [u8]],
    pub open: for<'a> fn(Input<'a>) -> Opened<'a>,
    /// Checks as much of the rest as the format shows without decompression.
    pub check_end: fn(&mut Input<'_>) -> io::Result<()>,
}

pub fn skippable_length(frame: &[u8]) -> Option<u64> {
    let [0x50..=0x5f, 0x2a, 0x4d, 0x18, rest @ ..] = frame else { return None };
    Some(8 + u64::from(u32::from_le_bytes(*rest.first_chunk()?)))
}

/// Moves to the next member. Returns false if nothing but zeros is left.
pub fn next_member(format: &Format, input: &mut Input<'_>) -> io::Result<bool> {
    let truncated = || Err(StreamDefect::Truncated(format.name).into());
    while let Some(length) = skippable_length(input.peek(MAGIC_MAX)?) {
        if !input.skip(length)? {
            return truncated();
        }
    }

    let rest = input.peek(MAGIC_MAX)?;
    if format.magics.iter().any(|magic| rest.starts_with(magic)) {
        Ok(true)
    } else if !rest.is_empty() && format.magics.iter().any(|magic| magic.starts_with(rest)) {
        truncated()
    } else if input.ends_after_zeros()? {
        Ok(false)
    } else if format.name == "xz" && input.peek(MAGIC_MAX)?.starts_with(format.magics[0]) {
        // This format allows zeros between its members too.
        Ok(true)
    } else {
        let cause = "other data follows its end".into();
        Err(StreamDefect::Damaged { format: format.name, cause }.into())
    }
}
