//! Makes untrusted text safe for one line of a listing, a status file or the log.
//!
//! A newline becomes `\n`, a carriage return `\r`, a tab `\t`. Other control characters, and the
//! Unicode characters that break or reorder a line, become octal bytes: `\033`. Everything else is
//! kept, backslashes too, so escaping twice changes nothing more.

use std::ffi::OsStr;
use std::fmt::Display;

/// Returns the text as one line without control characters.
pub(crate) fn line(text: impl Display) -> String {
    let text = text.to_string();
    if !text.contains(is_unsafe) {
        return text;
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            c if is_unsafe(c) => escaped.extend(c.encode_utf8(&mut [0; 4]).bytes().map(octal)),
            c => escaped.push(c),
        }
    }
    escaped
}

/// Quotes a name or path as one argument of a command that a user will paste into a shell.
pub(crate) fn argument(text: impl AsRef<OsStr>) -> String {
    line(shell_words::quote(&text.as_ref().to_string_lossy()))
}

/// Escapes each line of a text that is meant to have several.
pub(crate) fn lines(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// Joins the lines of another program's or library's message, whose line breaks are only layout.
pub(crate) fn joined(text: &str) -> String {
    let lines = text.lines().map(str::trim).filter(|it| !it.is_empty());
    line(lines.collect::<Vec<_>>().join(" "))
}

/// Escapes a file name. Bytes that are not UTF-8 are kept, except for 8-bit control codes.
pub(crate) fn name(name: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(name.len());
    for chunk in name.utf8_chunks() {
        escaped.extend(line(chunk.valid()).bytes());
        for &byte in chunk.invalid() {
            match byte {
                0x80..0xa0 => escaped.extend(octal(byte).bytes()),
                _ => escaped.push(byte),
            }
        }
    }
    escaped
}

/// Like [`line()`], for an error message that quotes input. A long message is shortened in the
/// middle.
pub(crate) fn message(text: impl Display) -> String {
    const HALF: usize = 300;
    let text = line(text);
    let head = text.char_indices().nth(HALF).map(|(at, _)| at);
    let tail = text.char_indices().nth_back(HALF).map(|(at, _)| at);
    match head.zip(tail) {
        Some((head, tail)) if head < tail => format!("{}...{}", &text[..head], &text[tail..]),
        _ => text,
    }
}

/// Returns whether a character breaks or reorders a line, or controls a terminal.
pub(crate) fn is_unsafe(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn octal(byte: u8) -> String {
    format!("\\{byte:03o}")
}
