//! The rule for viewers: they see only what every user may read.
//!
//! A viewer is no particular user. A permission therefore counts only if the owner, the group and
//! others all have it. A znode must also be readable for a ZooKeeper client without a login.

use crate::tree::znodes::{Credentials, Permissions};
use crate::tree::{Attributes, Ino, Tree};

const READ: u32 = 0o4;
const SEARCH: u32 = 0o1;

/// Returns whether every user who knows the path may read the file, or list the directory.
pub(super) fn is_public(tree: &Tree, ino: Ino) -> bool {
    is_readable(tree, ino) && all_above(tree, ino, is_searchable)
}

/// Returns whether every user can find [`Tree::path`] by listing the directories above the inode.
pub(super) fn is_visible(tree: &Tree, ino: Ino) -> bool {
    all_above(tree, ino, is_readable)
}

/// Like [`is_public`], but ignores the directories above.
pub(super) fn is_readable(tree: &Tree, ino: Ino) -> bool {
    let Some(inode) = tree.attributes(ino) else { return false };
    let wanted = if inode.is_directory() { READ | SEARCH } else { READ };
    common_bits(tree, &inode) & wanted == wanted
}

/// Returns whether every user may look up names in the directory.
pub(super) fn is_searchable(tree: &Tree, ino: Ino) -> bool {
    tree.attributes(ino).is_some_and(|inode| common_bits(tree, &inode) & SEARCH != 0)
}

/// Returns the permission bits for reading and searching that every user has.
pub(super) fn common_bits(tree: &Tree, inode: &Attributes) -> u32 {
    let znode = tree.znodes().holding(inode.ino);
    let is_open =
        znode.is_none_or(|it| it.acl().allows(&Credentials::default(), Permissions::READ));
    (inode.mode >> 6)
        & (inode.mode >> 3)
        & inode.mode
        & if is_open { READ | SEARCH } else { SEARCH }
}

/// Returns whether the inode has a path, and every directory on it passes `test`.
fn all_above(tree: &Tree, ino: Ino, test: fn(&Tree, Ino) -> bool) -> bool {
    let top = tree.above(ino).try_fold(ino, |_, above| test(tree, above).then_some(above));
    top == Some(Ino::ROOT)
}
