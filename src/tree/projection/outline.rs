//! Outlines: inodes with their attributes, but without their data and locks.
//!
//! A process asks for an outline by adding slashes to a path. A replica of 0.1.9 ignores them, and
//! sends the whole subtree, which serves as well.
//!
//! Among [`Subtrees`], an outline is a *mark*: a name with a zero byte, below the outlined path. So
//! that path is on the way to a subtree, and is sent like an ancestor, only with more of it.

use crate::tree::inode::{Body, Inode};
use crate::tree::ops::orphan::UNLISTED;
use crate::tree::{Content, Ino, Subtrees, Tree};

/// What follows the path in a mark, before the letter of its [`Detail`].
pub(super) const MARK: &str = "/\0";
/// The number of an outlined directory's entries. No user can set an xattr with a zero byte.
const ENTRIES_XATTR: &[u8] = b"\0entries";

/// How much a process needs of a path. Each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Detail {
    /// The outline of the inode at the path.
    Entry,
    /// Also those of its entries.
    Listing,
    /// Those of everything below it.
    Names,
    /// All that is at and below it, with data and locks.
    Whole,
}

impl Detail {
    /// By the number of slashes that ask for it. The order is part of the wire format.
    const BY_SLASHES: [Detail; 4] = [Detail::Whole, Detail::Names, Detail::Listing, Detail::Entry];

    /// Returns how a process asks for `path`, in which each name follows a slash.
    pub fn request(self, path: &str) -> String {
        let before = Detail::BY_SLASHES.iter().take_while(|it| **it != self);
        path.to_owned() + &"/".repeat(before.count())
    }

    pub(super) fn parse(request: &str) -> (&str, Detail) {
        let path = request.trim_end_matches('/');
        let detail = Detail::BY_SLASHES.get(request.len() - path.len());
        (path, detail.copied().unwrap_or(Detail::Whole))
    }

    /// Returns the detail of a directory that includes this of all its entries.
    pub fn of_parent(self) -> Detail {
        if self == Detail::Entry { Detail::Listing } else { self.max(Detail::Names) }
    }

    /// Returns what stands for this much of `path` among [`Subtrees`].
    pub(super) fn mark(self, path: &str) -> String {
        match self {
            Detail::Entry => format!("{path}{MARK}e"),
            Detail::Listing => format!("{path}{MARK}l"),
            Detail::Names => format!("{path}{MARK}n"),
            Detail::Whole => path.to_owned(),
        }
    }
}

/// Returns how many levels below `path` a mark outlines, or `None` if not even `path` itself.
pub(super) fn levels_below(mark: &[u8], path: &[u8]) -> Option<usize> {
    let (letter, rest) = mark.split_last()?;
    let top = rest.strip_suffix(MARK.as_bytes())?;
    let below = path.strip_prefix(top).filter(|it| matches!(it, [] | [b'/', ..]))?;

    let levels: usize = match letter {
        b'e' => 0,
        b'l' => 1,
        _ => usize::MAX,
    };
    levels.checked_sub(below.iter().filter(|byte| **byte == b'/').count())
}

impl Subtrees {
    /// A ticket without an entry is a part of its directory's locks, so no outline has it.
    pub(super) fn outlines(&self, path: &[u8]) -> bool {
        self.paths().any(|mark| levels_below(mark.as_bytes(), path).is_some())
            && path.rsplit(|byte| *byte == b'/').next() != Some(UNLISTED)
    }

    pub(super) fn outlines_entries(&self, directory: &[u8]) -> bool {
        self.paths().any(|mark| levels_below(mark.as_bytes(), directory) > Some(0))
    }
}

/// Turns `shown`, a copy of `inode` without entries, into its outline. A file keeps its size.
pub(super) fn reduce(shown: &mut Inode, inode: &Inode) {
    match &inode.body {
        Body::File(content) => shown.body = Body::File(Content::hole(content.size())),
        Body::Directory(directory) => {
            let count = (directory.entries.len() as u64).to_le_bytes();
            shown.update_ext(|ext| ext.xattrs.insert(ENTRIES_XATTR.into(), count.into()));
        }
        _ => {}
    }
}

impl Tree {
    /// Returns the true number of a directory's entries, if the tree has only its outline.
    pub(crate) fn outlined_entries(&self, directory: Ino) -> Option<u64> {
        let count = self.inodes.get(directory)?.ext.as_ref()?.xattrs.get(ENTRIES_XATTR)?;
        Some(u64::from_le_bytes(count[..].try_into().ok()?))
    }
}
