//! Reads text that people wrote or pasted, in bounded memory.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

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

/// Returns UTF-8 text without its byte order mark, or an error that names the first invalid line.
pub(crate) fn decode(bytes: &[u8]) -> Result<&str, String> {
    str::from_utf8(bytes).map(without_bom).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        not_utf8(line)
    })
}

/// Returns the reason for refusing a line in another encoding. The first line is 1.
pub(crate) fn not_utf8(line: usize) -> String {
    format!("line {line} is not UTF-8; save the file as UTF-8")
}

/// Strips the byte order mark that some Windows editors put at the start of UTF-8 files.
pub(crate) fn without_bom(text: &str) -> &str {
    text.trim_start_matches('\u{feff}')
}

/// Trims a value that was pasted, or that a shell took from a file.
pub(crate) fn pasted(text: &str) -> &str {
    without_bom(text).trim()
}

/// Returns the trimmed lines of a text, which may end in LF, CRLF or CR.
pub(crate) fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r')).map(pasted)
}

/// Returns whether this is a blank, a quote or an invisible mark, as can surround copied text.
pub(crate) fn is_wrapping(character: char) -> bool {
    character.is_whitespace() || "\u{feff}\u{200b}\"'‘’“”".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_utf8_with_or_without_a_byte_order_mark() {
        let cases: [(&[u8], _); 4] = [
            (b"a\r\n", Ok("a\r\n")),
            (b"\xef\xbb\xbfa\r\n", Ok("a\r\n")),
            (b"a\r\ncaf\xe9", Err(not_utf8(2))),
            (b"\xff\xfea\0", Err(not_utf8(1))),
        ];

        for (bytes, expected) in cases {
            assert_eq!(decode(bytes), expected);
        }
    }

    #[test]
    fn a_pasted_value_is_trimmed_and_keeps_its_quotes() {
        for (text, expected) in [(" a b\r\n", "a b"), ("\u{feff} a", "a"), (" 'a' ", "'a'")] {
            assert_eq!(pasted(text), expected);
        }
    }
}
