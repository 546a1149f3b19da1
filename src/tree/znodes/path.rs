//! The syntax of znode paths, and the names of their directory entries.

use crate::limits::{NAME_BYTES_MAX, ZNODE_DEPTH_MAX, ZNODE_PATH_BYTES_MAX};
use sha2::{Digest, Sha256};
use std::borrow::Cow;

/// The file that holds the data of a znode that is a directory.
pub(crate) const DATA_NAME: &[u8] = b".zk-data";

/// The most bytes of a long name that its directory entry shows.
const LONG_NAME_PREFIX_BYTES: usize = 200;

/// Returns whether ZooKeeper accepts the path, and it is within keepfs's limits.
pub(crate) fn is_valid_path(path: &str) -> bool {
    let Some(names) = path.strip_prefix('/') else { return false };
    let mut each = names.as_bytes().split(|byte| *byte == b'/').enumerate();
    names.is_empty()
        || path.len() <= ZNODE_PATH_BYTES_MAX
            && each.all(|(above, name)| above < ZNODE_DEPTH_MAX && !is_reserved_name(name))
            && names.chars().all(is_valid_char)
}

fn is_reserved_name(name: &[u8]) -> bool {
    matches!(name, b"" | b"." | b".." | DATA_NAME)
}

pub(super) fn is_valid_char(c: char) -> bool {
    !matches!(c, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

/// Splits a path into its parent's path and its last name. Returns `None` if it has no slash.
pub(super) fn split(path: &str) -> Option<(&str, &str)> {
    let (parent, name) = path.rsplit_once('/')?;
    Some((if parent.is_empty() { "/" } else { parent }, name))
}

pub(super) fn join(parent: &str, name: &str) -> String {
    [parent.trim_end_matches('/'), name].join("/")
}

/// Returns the name of a znode's directory entry.
///
/// A name that is too long for the kernel becomes a prefix and a hash. The character between them
/// is invalid in znode names, so the result cannot collide with one.
pub(super) fn entry_name(name: &str) -> Cow<'_, str> {
    if name.len() <= NAME_BYTES_MAX {
        return name.into();
    }
    let end = (0..=LONG_NAME_PREFIX_BYTES).rfind(|end| name.is_char_boundary(*end)).unwrap_or(0);
    format!("{}\u{fffd}{}", &name[..end], hex::encode(&Sha256::digest(name)[..24])).into()
}

/// Returns the name under which other clients see ticket `number` of a lock directory.
///
/// Curator orders contenders by the text after the last `lock-`, and kazoo by the digits after a
/// final `__lock__`. This name suits both.
pub(super) fn ticket_alias(name: &str, number: i32) -> Box<str> {
    let name = name.replace(|c| !is_valid_char(c), "_");
    format!("{name}-lock-{number:010}__lock__{number:010}").into()
}

/// Returns the number in a [`ticket_alias`], or `None` if the name cannot be one.
pub(super) fn ticket_number(alias: &str) -> Option<i32> {
    alias.rsplit_once("__lock__")?.1.parse().ok()
}
