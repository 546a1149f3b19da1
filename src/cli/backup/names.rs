//! Reads a backup node's name as a shell completes it: with its directory, and a final slash.

use std::convert::Infallible;

const NODES: &str = "backup/node/";

/// Parses an argument that is a node.
pub(super) fn node(text: &str) -> Result<String, Infallible> {
    let name = without_directory(text);
    Ok(name.strip_suffix('/').unwrap_or(name).to_owned())
}

/// Parses `NODE[@SNAPSHOT][:PATH]`. A slash after NODE stays, because it marks the name's end.
pub(super) fn target(text: &str) -> Result<String, Infallible> {
    Ok(without_directory(text).to_owned())
}

fn without_directory(text: &str) -> &str {
    match text.split_once(NODES) {
        // After a colon, it is a part of PATH.
        Some((mount, rest)) if !mount.contains(':') && !rest.is_empty() => rest,
        _ => text.strip_prefix("./").unwrap_or(text),
    }
}
