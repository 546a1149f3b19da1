//! The mapping between the tree and what one mount shows of it: root directory, owners and modes.
//!
//! The root of every FUSE mount has node id 1. In a subtree mount that stands for another inode, so
//! the id is translated in requests and replies. Inodes outside the subtree are never given to the
//! kernel, so no path leads to them. Access by inode number alone (`open_by_handle_at`) is allowed
//! only within the subtree.

use super::backup::spool::files::Spool;
use super::options::Options;
use crate::mount::kernel::attr::file_attr;
use crate::tree::{Attributes, Ino, Tree};
use fuser::{FileAttr, INodeNo};

/// The subtree and the attribute overrides of one mount.
pub struct View {
    /// The mounted directory: the root of the tree or of a subtree.
    pub root: Ino,
    /// The path that led to the subtree when it was mounted.
    pub subtree: Option<String>,
    /// Files whose data is on the local disk or in snapshots. The tree has them as empty.
    pub spooled: Spool,
    /// See [`Options::direct_io`].
    pub direct_io: bool,
    /// See [`Options::trusts_producers`].
    pub trusts_producers: bool,
    /// [`Options::lasting`], comma-separated.
    pub options: String,
    uid: Option<u32>,
    gid: Option<u32>,
    umask: Option<u32>,
}

impl View {
    pub fn new(root: Ino, options: &Options) -> View {
        View {
            root,
            subtree: options.subtree.clone(),
            spooled: Spool::default(),
            direct_io: options.direct_io,
            trusts_producers: options.trusts_producers(),
            options: Vec::from_iter(options.lasting()).join(","),
            uid: options.uid,
            gid: options.gid,
            umask: options.umask,
        }
    }

    /// Translates a FUSE node id to the tree's inode number.
    pub fn ino(&self, node: INodeNo) -> Ino {
        if node == INodeNo::ROOT { self.root } else { Ino(node.0) }
    }

    /// Translates the tree's inode number to a FUSE node id.
    pub fn node(&self, ino: Ino) -> INodeNo {
        if ino == self.root { INodeNo::ROOT } else { INodeNo(ino.0) }
    }

    /// Returns the attributes as this mount shows them, in FUSE's format.
    pub fn attr(&self, attributes: &Attributes) -> FileAttr {
        file_attr(&self.effective(*attributes))
    }

    /// Applies `uid=`, `gid=`, `umask=` and the size of a spooled file. The kernel checks
    /// permissions against the result.
    pub fn effective(&self, mut attributes: Attributes) -> Attributes {
        self.spooled.show(&mut attributes);
        Attributes {
            uid: self.uid.unwrap_or(attributes.uid),
            gid: self.gid.unwrap_or(attributes.gid),
            mode: self.umask.map_or(attributes.mode, |umask| 0o777 & !umask),
            ..attributes
        }
    }

    /// Returns whether `uid=`, `gid=` or `umask=` is set.
    pub(super) fn has_overrides(&self) -> bool {
        self.uid.or(self.gid).or(self.umask).is_some()
    }

    /// Returns whether files are shown with their real owners, that is, `uid=` is not set.
    pub fn shows_owners(&self) -> bool {
        self.uid.is_none()
    }

    /// Returns whether the inode is within the mounted subtree. Needed for inodes that were not
    /// reached by path.
    pub fn contains(&self, ino: Ino, tree: &Tree) -> bool {
        [Ino::ROOT, ino].contains(&self.root) || tree.above(ino).any(|at| at == self.root)
    }

    /// Returns whether the directory is within the mounted subtree, or was when it was removed.
    pub fn contained(&self, directory: Ino, tree: &Tree) -> bool {
        let next = |at: &Ino| tree.parent(*at).filter(|parent| parent != at);
        self.root == Ino::ROOT
            || std::iter::successors(Some(directory), next).any(|at| at == self.root)
    }

    /// Returns whether the directory was moved out of the mounted subtree. Processes may still have
    /// it as their working directory.
    pub fn is_moved_out(&self, directory: Ino, tree: &Tree) -> bool {
        !self.contains(directory, tree)
            && tree.attributes(directory).is_some_and(|attributes| attributes.links > 0)
    }

    /// Returns the inode's path relative to the mount root, or `None` if it is outside or unlinked.
    pub fn path(&self, ino: Ino, tree: &Tree) -> Option<Vec<u8>> {
        self.to_mount_path(tree.path(ino)?, tree)
    }

    /// Translates a path in this mount to a path in the tree. Returns `None` if the mount root has
    /// been removed.
    pub fn to_tree_path(&self, path: &[u8], tree: &Tree) -> Option<Vec<u8>> {
        match self.root {
            Ino::ROOT => Some(path.to_vec()),
            root => Some([&tree.path(root)?, path].concat()),
        }
    }

    /// Translates a path in the tree to a path in this mount. Returns `None` if it is outside.
    pub fn to_mount_path(&self, path: Vec<u8>, tree: &Tree) -> Option<Vec<u8>> {
        if self.root == Ino::ROOT {
            return Some(path);
        }
        let below = path.strip_prefix(&*tree.path(self.root)?)?;
        match below.first() {
            None => Some(b"/".to_vec()),
            Some(b'/') => Some(below.to_vec()),
            Some(_) => None,
        }
    }
}
