//! Names an inode in the log, and in the status, which every user may read.

use crate::tree::{Ino, Tree};

/// Returns the path of an inode, or its number if it has none.
pub(crate) fn full_path(tree: &Tree, ino: Ino) -> String {
    tree.path(ino).map_or_else(|| number(ino), |path| String::from_utf8_lossy(&path).into_owned())
}

/// Like [`full_path`], but returns the number unless every user may list the directories above.
pub(crate) fn public_path(tree: &Tree, ino: Ino) -> String {
    let is_open = |directory| tree.attributes(directory).is_some_and(|it| it.mode & 0o055 == 0o055);
    if tree.above(ino).all(is_open) { full_path(tree, ino) } else { number(ino) }
}

fn number(ino: Ino) -> String {
    format!("inode {}", ino.0)
}
