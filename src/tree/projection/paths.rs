//! The paths that decide who gets an inode. Each name follows a slash, so the root's is empty.

use crate::tree::ops::orphan::UNLISTED;
use crate::tree::{Ino, Reach, Subtrees, Tree};

pub(super) type Path = Vec<u8>;

pub(super) fn join(directory: &[u8], name: &[u8]) -> Path {
    [directory, b"/", name].concat()
}

impl Subtrees {
    /// Returns the reach of an inode with these paths. Only a directory can lead to a subtree, but
    /// any inode in outline counts as above one.
    pub(super) fn reach_of(&self, paths: &[impl AsRef<[u8]>], is_directory: bool) -> Reach {
        match paths.iter().map(|path| self.reach(path.as_ref())).max() {
            Some(Reach::Inside) => Reach::Inside,
            Some(Reach::Above) if is_directory => Reach::Above,
            _ if paths.iter().any(|path| self.outlines(path.as_ref())) => Reach::Above,
            _ => Reach::Outside,
        }
    }
}

impl Tree {
    pub(in crate::tree) fn reach(&self, subtrees: &Subtrees, ino: Ino) -> Reach {
        subtrees.reach_of(&self.paths_of(ino), self.parent(ino).is_some())
    }

    /// Returns the path of `name` in `parent`, or `None` below an orphan without a recorded path.
    pub(in crate::tree) fn entry_path(&self, parent: Ino, name: &[u8]) -> Option<Path> {
        let (top, below) = self.climb(parent, usize::MAX);
        let above = if top == Ino::ROOT { &[] } else { self.orphans.get(top)?.path.as_deref()? };

        Some([above, &below, b"/", name].concat())
    }

    /// Returns the path of each of an inode's names, or the one that stands in for them.
    pub(super) fn paths_of(&self, ino: Ino) -> Vec<Path> {
        if ino == Ino::ROOT {
            return vec![Path::new()];
        }

        let mut names = self.names_of(ino);
        if names.is_empty() {
            if let Some(orphan) = self.orphans.get(ino) {
                return Vec::from_iter(orphan.path.as_deref().map(Path::from));
            }
            names.extend(self.locks.ticket_place(ino).map(|(queue, ..)| (queue, UNLISTED)));
        }
        names.into_iter().filter_map(|(parent, name)| self.entry_path(parent, name)).collect()
    }

    /// Like [`Tree::places`], but also tells apart two names that have the same hint.
    pub(super) fn names_of(&self, ino: Ino) -> Vec<(Ino, &[u8])> {
        let hints = self.inodes.get(ino).into_iter().flat_map(|inode| inode.parent_hints());
        let mut names = Vec::from_iter(hints.filter_map(|it| self.resolve_hint(ino, it)).flatten());
        names.sort_unstable();
        names.dedup();
        names
    }
}
