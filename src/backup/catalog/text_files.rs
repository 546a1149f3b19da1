//! Helpers that read small text files and their directories from the tree.

use crate::backup::strategy::task::Task;
use crate::backup::strategy::{host_name, parse_tasks};
use crate::tree::{Ino, Refusal, Tree};

/// Returns the entries of a directory, skipping names that are not UTF-8.
pub fn entries(tree: &Tree, directory: Ino) -> Result<Vec<(Ino, String)>, Refusal> {
    let mut found = Vec::new();
    tree.list(directory, 0, &mut |entry| {
        let name = std::str::from_utf8(entry.name).ok();
        found.extend(name.map(|name| (entry.ino, name.to_owned())));
        true
    })?;
    Ok(found)
}

/// Returns the whole content of a file.
pub fn content(tree: &Tree, ino: Ino) -> Result<Vec<u8>, Refusal> {
    let size = tree.attributes(ino).ok_or(Refusal::Stale)?.size;
    tree.read(ino, 0, size as usize)
}

/// Returns the name in a node's `host`. Case is ignored if only one replica matches.
pub(crate) fn host(tree: &Tree, node: Ino) -> Option<String> {
    let written = host_name(&content(tree, tree.lookup(node, b"host").ok()?).ok()?)?;
    let members = tree.members();
    let mut alike = members.iter().filter(|member| member.name.eq_ignore_ascii_case(&written));
    match (alike.next(), alike.next()) {
        (Some(only), None) => Some(only.name.clone()),
        _ => Some(written),
    }
}

/// Returns a node's `strategy` without the edits of observers that nobody has reviewed.
pub(crate) fn reviewed_strategy(tree: &Tree, node: Ino) -> Vec<u8> {
    let current = || content(tree, tree.lookup(node, b"strategy").ok()?).ok();
    tree.unreviewed(node).map(|mark| mark.reviewed).or_else(current).unwrap_or_default()
}

/// Returns the valid tasks in the `text` of a node's `strategy`.
pub(crate) fn tasks(tree: &Tree, text: &[u8]) -> Vec<Task> {
    let find =
        |name: &str| content(tree, tree.lookup(Ino::BACKUP_STRATEGY, name.as_bytes()).ok()?).ok();
    parse_tasks(text, &find).into_iter().flatten().collect()
}

/// Returns whether a directory in `/backup/node` is only what is left of a deleted node.
pub(crate) fn is_remnant(tree: &Tree, directory: Ino) -> bool {
    tree.sealed(directory).is_some_and(<[u8]>::is_empty)
}
