//! Walks a path in the cluster's own mount.
//!
//! The entries come from one copy of the tree rather than through the kernel, so they are
//! consistent with each other. The copy has no tickets or ephemeral entries.

use super::file_archiver::ContentSource;
use super::tar_node;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::tar::{Member, MemberKind};
use crate::cluster::mounted_inode::MountedInode;
use crate::tree::{Attributes, FENCE_XATTR, Kind, STANDSTILL, Time, Tree, Xattr};
use jiff::Timestamp;
use rustic_core::repofile::{Node, NodeType};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The bit of Go's file mode that marks a socket.
const SOCKET_MODE: u32 = 1 << 24;

/// The copy of the tree that all roots of one walk share. It is taken when the first needs it.
#[derive(Default)]
pub struct TreeCopy(Option<Arc<Tree>>);

/// An inode of the copy, and its path on this host.
pub struct TreeEntry {
    pub path: PathBuf,
    tree: Arc<Tree>,
    inode: Attributes,
}

impl TreeCopy {
    /// Returns `None` unless `root` is in a mount of the cluster that runs the backup.
    pub fn find(&mut self, root: &Path, tally: &ProgressTracker) -> Option<TreeEntry> {
        let (cluster, mounted) = (tally.cluster()?, MountedInode::at(root)?);
        if cluster.tree().cluster() != Some(mounted.cluster) {
            return None;
        }
        let tree = self.0.get_or_insert_with(|| Arc::new(cluster.frozen().without_sessions()));
        let inode = tree.attributes(mounted.ino).filter(|it| !tree.is_generated(it.ino))?;
        Some(TreeEntry { path: root.to_owned(), tree: tree.clone(), inode })
    }
}

impl TreeEntry {
    /// Returns this entry and those below it, depth-first and sorted by name. `skips` gets each
    /// path, and whether it is a directory.
    pub fn walk(self, skips: impl Fn(&Path, bool) -> bool) -> impl Iterator<Item = TreeEntry> {
        let mut pending = vec![self];
        std::iter::from_fn(move || {
            let entry = pending.pop()?;
            let hidden = entry.tree.znodes().unlisted_data_file(entry.inode.ino);
            for (name, inode) in entry.tree.saved_entries(entry.inode.ino).into_iter().rev() {
                let path = entry.path.join(OsStr::from_bytes(name));
                if Some(inode.ino) != hidden && !skips(&path, inode.is_directory()) {
                    pending.push(TreeEntry { path, tree: entry.tree.clone(), inode });
                }
            }
            Some(entry)
        })
    }

    pub fn content(&self) -> Option<ContentSource> {
        self.tree.read(self.inode.ino, 0, usize::MAX).ok().map(ContentSource::Memory)
    }

    /// Returns whether it is a znode whose ACL its mode cannot bring back.
    pub fn loses_acl(&self) -> bool {
        self.tree.znodes().of(self.inode.ino).is_some_and(|it| it.acl().names_identities())
    }

    pub fn node(&self) -> Node {
        let Attributes { ino, kind, mode, links, ctime, .. } = self.inode;
        let name = self.path.file_name().unwrap_or_default().as_bytes();
        let links = if kind == Kind::Directory { 0 } else { links.into() };
        let mut node = tar_node::node(name, Some(&self.as_member()), ino.0, links);
        if kind == Kind::Socket {
            (node.node_type, node.meta.mode) = (NodeType::Socket, Some(mode & 0o777 | SOCKET_MODE));
        }
        // The tree's clock can pause, so a recent file could change again under the same ctime. A
        // ctime of 0 makes the next increment read it.
        let settled = Time::of(self.tree.stamp().saturating_sub(STANDSTILL));
        let changed = Timestamp::new(ctime.seconds(), ctime.nanoseconds() as i32).ok();
        let changed = changed.filter(|_| ctime.seconds() < settled.seconds());
        node.meta.ctime = Some(changed.unwrap_or(Timestamp::UNIX_EPOCH));
        node
    }

    fn as_member(&self) -> Member {
        let Attributes { ino, kind, mode, uid, gid, size, rdev, mtime, .. } = self.inode;
        let (major, minor) = (libc::major(rdev.into()), libc::minor(rdev.into()));
        let fence =
            self.tree.fence(ino).map(|it| Xattr { name: FENCE_XATTR.into(), value: it.into() });
        let attributes = (self.tree.portable_xattrs(ino).into_iter().chain(fence))
            .map(|it| (String::from_utf8_lossy(&it.name).into_owned(), it.value.into()));
        Member {
            kind: match kind {
                Kind::File | Kind::Stream | Kind::Socket => MemberKind::File,
                Kind::Directory => MemberKind::Directory,
                Kind::Symlink => {
                    MemberKind::Symlink(self.tree.symlink_target(ino).unwrap_or_default().to_vec())
                }
                Kind::Fifo => MemberKind::Pipe,
                Kind::CharDevice => MemberKind::Character(major, minor),
                Kind::BlockDevice => MemberKind::Block(major, minor),
            },
            mode,
            uid,
            gid,
            // The walk adds them.
            owner_names: Default::default(),
            modified: (mtime.seconds(), mtime.nanoseconds()),
            attributes: attributes.collect(),
            size: if kind == Kind::File { size } else { 0 },
            path: Vec::new(),
            extents: Vec::new(),
        }
    }
}
