//! The copy of an entry from which it is created again after a lost session.
//!
//! The order of the fields is part of a stored format.

use crate::tree::{Attributes, Ino, Kind, Name, NewNode, Tree, Xattr, Zxid};
use bincode::{Decode, Encode};

/// The most inodes of one copy. It is taken while the tree is locked.
pub(super) const INODES_MAX: usize = 256;
/// The most bytes of data and xattrs in one copy.
pub(super) const BYTES_MAX: u64 = 1 << 20;

/// An entry with everything below it.
#[derive(PartialEq, Eq, Encode, Decode)]
pub(super) struct EntryCopy {
    /// The cluster in which its inode numbers are valid.
    pub cluster: Option<u128>,
    /// The tree's zxid when the copy was taken.
    pub zxid: Zxid,
    /// The entry itself comes first, and a directory comes before its contents.
    pub nodes: Vec<NodeCopy>,
}

/// One inode, without its times and counters.
#[derive(PartialEq, Eq, Encode, Decode)]
pub(super) struct NodeCopy {
    /// `None` for the entry itself.
    pub place: Option<Place>,
    pub node: NewNode,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub data: Vec<u8>,
    pub xattrs: Vec<Xattr>,
}

/// The position of an inode below the entry.
#[derive(PartialEq, Eq, Encode, Decode)]
pub(super) struct Place {
    /// The index of its directory in [`EntryCopy::nodes`].
    pub directory: usize,
    pub name: Name,
}

impl EntryCopy {
    /// Copies the subtree at `top`, except for tickets, claims and ephemeral entries below it.
    /// Returns `None` if it is too large or has a fence.
    ///
    /// Adds the inodes on which the result depends to `visited`.
    pub fn take(tree: &Tree, top: Ino, visited: &mut Vec<Ino>) -> Option<EntryCopy> {
        let mut nodes = Vec::new();
        let mut bytes_left = BYTES_MAX;
        let mut pending = vec![(None, tree.attributes(top)?)];

        while let Some((place, inode)) = pending.pop() {
            visited.push(inode.ino);
            let directory = nodes.len();
            nodes.push(NodeCopy::take(tree, place, &inode, &mut bytes_left)?);

            let children = if inode.is_directory() { inode.size as usize } else { 0 };
            if nodes.len() + pending.len() + children > INODES_MAX {
                return None;
            }
            for (name, child) in tree.saved_entries(inode.ino) {
                if !tree.ends_with_session(child.ino) {
                    pending.push((Some(Place { directory, name: name.into() }), child));
                }
            }
        }

        Some(EntryCopy { cluster: tree.cluster(), zxid: tree.zxid(), nodes })
    }
}

impl NodeCopy {
    fn take(
        tree: &Tree,
        place: Option<Place>,
        inode: &Attributes,
        bytes_left: &mut u64,
    ) -> Option<NodeCopy> {
        let Attributes { ino, mode, uid, gid, rdev, size, .. } = *inode;
        if tree.fence(ino).is_some() {
            return None;
        }

        let xattrs = tree.portable_xattrs(ino);
        let xattr_bytes: usize = xattrs.iter().map(|it| it.name.len() + it.value.len()).sum();
        *bytes_left = bytes_left.checked_sub(size + xattr_bytes as u64)?;

        let node = match inode.kind {
            Kind::File => NewNode::File,
            Kind::Directory => NewNode::Directory,
            Kind::Symlink => NewNode::Symlink { target: tree.symlink_target(ino).ok()?[..].into() },
            Kind::Fifo => NewNode::Fifo,
            Kind::Socket => NewNode::Socket,
            Kind::CharDevice => NewNode::CharDevice { rdev },
            Kind::BlockDevice => NewNode::BlockDevice { rdev },
            Kind::Stream => return None,
        };
        let data = tree.read(ino, 0, size as usize).unwrap_or_default();
        Some(NodeCopy { place, node, mode, uid, gid, data, xattrs })
    }
}
