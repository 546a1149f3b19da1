//! Looks into streams that are so short that they may hold nothing.

use super::input::Input;
use crate::backup::tar::header::BLOCK;
use crate::backup::tar::is_zero;
use std::io;

/// tar pads even an archive without members to one record.
const TAR_RECORD: usize = 20 * BLOCK;
/// The name of cpio's last member, and where the first name starts in each kind of header.
const CPIO_END: &[u8] = b"TRAILER!!!\0";
const CPIO_NAMES: [(&[u8], usize); 4] =
    [(b"070701", 110), (b"070702", 110), (b"070707", 76), (b"\xc7\x71", 26)];

/// Returns the format of an archive or dump that has no members. Consumes nothing.
pub fn archive_without_members(input: &mut Input<'_>) -> io::Result<Option<&'static str>> {
    let all = input.peek(TAR_RECORD + 1)?;
    let is_cpio_end = |(magic, name): &(&[u8], usize)| {
        all.starts_with(magic) && all.get(*name..).is_some_and(|it| it.starts_with(CPIO_END))
    };

    Ok(match all.len() {
        length if length > TAR_RECORD => None,
        length if length >= 2 * BLOCK && length % BLOCK == 0 && is_zero(all) => Some("tar"),
        _ if all == b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\nCOMMIT;\n" => Some("sqlite3"),
        _ if all.starts_with(b"PK\x05\x06") => Some("zip"),
        _ => CPIO_NAMES.iter().any(is_cpio_end).then_some("cpio"),
    })
}
