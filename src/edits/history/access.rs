//! Access control for the history: a user needs the permission both then and now.

use crate::cluster::Cluster;
use crate::edits::graft::Caller;
use crate::tree::history::Past;
use crate::tree::{Attributes, Ino, NOBODY, Tree};

/// A user, and the part of the tree that the user's mount shows.
pub(crate) struct Viewer<'a> {
    pub caller: Caller,
    /// The directory from which paths start.
    pub root: Ino,
    /// Applies the mount's overrides of owners and modes.
    pub effective: &'a dyn Fn(Attributes) -> Attributes,
}

impl Viewer<'_> {
    pub const READ: u32 = 4;
    pub const SEARCH: u32 = 1;

    /// Returns a viewer of the whole tree.
    pub fn without_mount(cluster: &dyn Cluster, mut caller: Caller) -> Viewer<'static> {
        if cluster.squashes(caller.uid) {
            caller = Caller { uid: NOBODY, gid: NOBODY, groups: Vec::new() };
        }
        Viewer { caller, root: Ino::ROOT, effective: &std::convert::identity }
    }

    /// Returns whether the mode grants the `access` bits. An owner could change it, and has all.
    pub fn is_granted(&self, access: u32, inode: Attributes) -> bool {
        self.caller.may(access, &(self.effective)(inode))
    }

    /// Returns [`Viewer::effective`] for a walk from the root of the tree. The mount does not show
    /// the directories above its own root, so they stay as they are.
    pub fn shown_in<'s>(&'s self, tree: &Tree) -> Box<dyn Fn(Attributes) -> Attributes + 's> {
        let above = Vec::from_iter(tree.above(self.root));

        Box::new(move |it| if above.contains(&it.ino) { it } else { (self.effective)(it) })
    }

    /// Returns whether the user has `access` to a past inode, and may search the directories above.
    ///
    /// Each of them must permit that as it was and as it is now, wherever it has moved, or as it
    /// was last if it is gone. So must whatever has its path now.
    pub fn may(&self, access: u32, ino: Ino, past: &Past, now: &Tree) -> bool {
        self.caller.uid == 0
            || ino == self.root && self.may_along(access, vec![(ino, b"")], past, now)
            || past.tree.places(ino).any(|(parent, name)| {
                let mut chain = vec![(ino, name)];
                let above = self.upward(&past.tree, parent);
                chain.extend(above.map(|ino| (ino, past.tree.place(ino).map_or(name, |it| it.1))));
                self.may_along(access, chain, past, now)
            })
    }

    /// Checks the inodes of one path, which `chain` lists with their names from the bottom up.
    fn may_along(&self, access: u32, chain: Vec<(Ino, &[u8])>, past: &Past, now: &Tree) -> bool {
        let mut at_path = None;
        chain.into_iter().enumerate().rev().all(|(height, (ino, name))| {
            let child = at_path.and_then(|parent| now.lookup(parent, name).ok());
            at_path = if ino == self.root { Some(ino) } else { child };
            let then = past.tree.attributes(ino);
            let last = now.attributes(ino).or_else(|| past.later_attributes.get(&ino).copied());
            let successor = at_path.and_then(|ino| now.attributes(ino));
            let access = if height == 0 { access } else { Self::SEARCH };
            let is_granted = |inode: Attributes| {
                let is_file_in_path = access == Self::SEARCH && !inode.is_directory();
                is_file_in_path || self.is_granted(access, inode)
            };
            [then, last, successor].into_iter().flatten().all(is_granted)
                && (at_path == Some(ino) || self.can_reach(ino, now))
        })
    }

    /// Returns whether the user may search the directories above an inode, if it has any.
    fn can_reach(&self, ino: Ino, tree: &Tree) -> bool {
        let mut above = self.upward(tree, ino).skip(1).filter_map(|ino| tree.attributes(ino));
        above.all(|directory| self.is_granted(Self::SEARCH, directory))
    }

    /// Returns an inode and its ancestors, up to the viewer's root or else the tree's.
    fn upward(&self, tree: &Tree, ino: Ino) -> impl Iterator<Item = Ino> {
        std::iter::successors(Some(ino), |ino| {
            tree.directory_of(*ino).filter(|_| *ino != self.root)
        })
    }

    /// Translates one of the viewer's paths. Returns `None` if `tree` lacks the viewer's root.
    pub(super) fn tree_path(&self, tree: &Tree, path: &[u8]) -> Option<Vec<u8>> {
        let root = if self.root == Ino::ROOT { Vec::new() } else { tree.path(self.root)? };
        Some([&root, path].concat())
    }

    /// Returns the viewer's path of a name, or `None` if it is outside. The root's path is empty.
    pub(super) fn path(&self, tree: &Tree, parent: Ino, name: &[u8]) -> Option<Vec<u8>> {
        let mut names = Vec::from_iter((!name.is_empty()).then_some(name));
        let mut directory = parent;
        while directory != self.root {
            let (above, name) = tree.place(directory)?;
            names.push(name);
            directory = above;
        }
        names.push(b"");
        names.reverse();
        Some(names.join(&b'/'))
    }
}
