//! Reads text that people wrote or pasted, in bounded memory.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The byte order mark that some Windows editors put at the start of UTF-8 files.
pub(crate) const BOM: &str = "\u{feff}";

/// Reads to the end, or fails after at most one byte more than `limit`.
pub(crate) fn read(from: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    super::threads::assert_not_driver("a user's file");

    // Small inputs may be secrets: without a reallocation, no stray copy of them is left.
    let mut bytes = Vec::with_capacity(4096);
    from.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        Err(io::Error::new(ErrorKind::FileTooLarge, too_large(limit)))
    } else {
        Ok(bytes)
    }
}

/// Opens a file that a daemon reads again and again. Fails for a pipe, which would block it.
pub(crate) fn open_regular(path: &Path) -> io::Result<File> {
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(ErrorKind::InvalidInput, "it is not a regular file"));
    }
    Ok(file)
}

/// Reads a UTF-8 file of at most `limit` bytes, without its byte order mark.
pub(crate) fn read_text(path: &Path, limit: u64) -> io::Result<String> {
    let bytes = read(File::open(path)?, limit)?;
    let text = decode(&bytes).map_err(|problem| io::Error::new(ErrorKind::InvalidData, problem))?;
    Ok(text.to_owned())
}

/// Returns the reason for refusing an input of more than `limit` bytes.
pub(crate) fn too_large(limit: u64) -> String {
    format!("it is too large: the limit is {}", bytesize::ByteSize(limit))
}

/// Returns UTF-8 text without its byte order mark, or an error that names the encoding.
pub(crate) fn decode(bytes: &[u8]) -> Result<&str, String> {
    refuse_wide(bytes)?;
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(text.trim_start_matches(BOM)),
        Err(error) => {
            let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
            Err(format!("line {line} is not UTF-8; save the file as UTF-8"))
        }
    }
}

/// Fails for UTF-16 and UTF-32, with or without a byte order mark.
pub(crate) fn refuse_wide(bytes: &[u8]) -> Result<(), String> {
    let encoding = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => "UTF-32",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "UTF-16",
        [a, 0, b, 0, ..] | [0, a, 0, b, ..] if *a != 0 && *b != 0 => "UTF-16",
        _ => return Ok(()),
    };
    Err(format!("the text is {encoding}; save it as UTF-8"))
}

/// Strips the whitespace, byte order mark and quotes that may surround a pasted value.
pub(crate) fn pasted(text: &str) -> &str {
    text.trim_matches(is_wrapping)
}

/// Returns whether [`pasted`] strips this character.
pub(crate) fn is_wrapping(character: char) -> bool {
    character.is_whitespace() || "\u{feff}\u{200b}\"'‘’“”".contains(character)
}
