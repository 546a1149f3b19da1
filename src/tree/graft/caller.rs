//! The user for whom a graft runs, and that user's permissions.

use crate::tree::{Attributes, Ino, Refusal, Tree};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

pub(super) const READ: u32 = 4;
pub(super) const WRITE: u32 = 2;
pub(super) const SEARCH: u32 = 1;

/// A change to one path, as users see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Action {
    Create,
    Update,
    Remove,
}

/// Applies a mount's overrides of owners and modes.
pub(crate) type Shown<'a> = &'a dyn Fn(Attributes) -> Attributes;

/// A user with its groups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Caller {
    pub uid: u32,
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
}

impl Caller {
    pub const ROOT: Caller = Caller { uid: 0, gid: 0, groups: Vec::new() };

    pub(super) fn is_root(&self) -> bool {
        self.uid == 0
    }

    pub(super) fn is_in(&self, group: u32) -> bool {
        self.gid == group || self.groups.contains(&group)
    }

    pub(super) fn owns(&self, inode: &Attributes) -> bool {
        self.is_root() || self.uid == inode.uid
    }

    /// In a sticky directory, only its owner and that of an entry may remove the entry.
    pub(super) fn passes_sticky_bit(&self, parent: &Attributes, entry: &Attributes) -> bool {
        !is_sticky(parent) || self.owns(parent) || self.owns(entry)
    }

    /// Returns whether the caller has the `access` bits. An owner has: it could change the mode.
    pub fn may(&self, access: u32, inode: &Attributes) -> bool {
        let bits = if self.is_in(inode.gid) { inode.mode >> 3 } else { inode.mode };
        self.owns(inode) || bits & access == access
    }

    pub fn may_search(&self, directory: &Attributes) -> bool {
        self.may(SEARCH, directory)
    }

    pub(super) fn may_read(&self, inode: &Attributes) -> bool {
        self.may(if inode.is_directory() { READ | SEARCH } else { READ }, inode)
    }

    /// Resolves a path without following links. Returns `None` if it does not exist.
    pub(super) fn find(&self, tree: &Tree, path: &[u8]) -> Result<Option<Attributes>, Refusal> {
        self.find_shown(tree, path, &std::convert::identity)
    }

    /// Like [`Caller::find`], with the permissions that a mount shows. The result is as stored.
    pub(super) fn find_shown(
        &self,
        tree: &Tree,
        path: &[u8],
        shown: Shown<'_>,
    ) -> Result<Option<Attributes>, Refusal> {
        let mut found = tree.attributes(Ino::ROOT);
        for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
            let Some(directory) = found.filter(Attributes::is_directory) else { return Ok(None) };
            require(self.may(SEARCH, &shown(directory)))?;
            found = tree.lookup(directory.ino, name).ok().and_then(|ino| tree.attributes(ino));
        }
        Ok(found)
    }

    /// Fails unless the permissions that a mount shows allow this change of `path`. The tree knows
    /// only the stored ones.
    pub fn check_shown(
        &self,
        tree: &Tree,
        path: &[u8],
        action: Action,
        shown: Shown<'_>,
    ) -> Result<(), Refusal> {
        let entry = self.find_shown(tree, path, shown)?.map(shown);
        if action == Action::Update {
            return require(entry.is_none_or(|it| self.may(WRITE, &it)));
        }

        // A missing directory is created by another edit, which is checked too.
        let slash = path.iter().rposition(|byte| *byte == b'/').unwrap_or(0);
        let parent = self.find_shown(tree, &path[..slash], shown)?.filter(Attributes::is_directory);
        let Some(parent) = parent.map(shown) else { return Ok(()) };

        require(entry.is_none_or(|it| self.passes_sticky_bit(&parent, &it)))?;
        require(self.may(WRITE | SEARCH, &parent))
    }
}

pub(super) fn require(is_permitted: bool) -> Result<(), Refusal> {
    if is_permitted { Ok(()) } else { Err(Refusal::NotPermitted) }
}

pub(super) fn is_sticky(inode: &Attributes) -> bool {
    inode.is_directory() && inode.mode & libc::S_ISVTX != 0
}
