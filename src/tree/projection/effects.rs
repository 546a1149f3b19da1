//! [`Effects`]: what one log entry has changed, and at which paths. It is the same for all hosts.

use super::paths::{Path, join};
use super::writer::are_equal_ancestors;
use crate::tree::inode::{Body, Inode};
use crate::tree::locks::EarlierQueues;
use crate::tree::ops::orphan::Orphan;
use crate::tree::tracked::Earlier;
use crate::tree::writers::Writers;
use crate::tree::znodes::Znode;
use crate::tree::znodes::projection::{Addressed, Recipients, SentAbsences};
use crate::tree::{Change, Ino, Tree};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) struct Effects {
    pub inodes: Earlier<Inode>,
    pub orphans: Earlier<Orphan>,
    pub znodes: Earlier<Znode>,
    pub queues: EarlierQueues,
    pub writers: Earlier<Arc<Writers>>,
    /// The keys of the five maps above.
    pub touched: BTreeMap<Ino, Touched>,
    /// The path of each directory in which a name has changed.
    directories: BTreeMap<Ino, Option<Path>>,
    pub znode_updates: Vec<Addressed>,
}

pub(super) struct Touched {
    /// Its paths now. A freed inode has none.
    pub paths: Vec<Path>,
    /// Its path before, if it was an orphan and is now freed or named.
    pub last_path: Option<Path>,
    pub is_directory: bool,
    /// Whether the hosts for which it is an ancestor see a difference.
    pub differs_as_ancestor: bool,
}

/// A path at which something has changed.
pub(super) struct Topic {
    pub path: Path,
    /// Whether it also concerns the hosts that read something below the path.
    pub concerns_below: bool,
}

/// A directory entry that was added, removed or replaced.
#[derive(Clone, Copy)]
pub(super) struct NameChange<'a> {
    pub parent: Ino,
    pub name: &'a [u8],
    pub old: Option<Ino>,
    pub new: Option<Ino>,
}

impl NameChange<'_> {
    pub fn of(change: &Change) -> Option<NameChange<'_>> {
        let (parent, name, old, new) = match change {
            Change::Added { parent, name, ino } => (parent, name, None, Some(*ino)),
            Change::Removed { parent, name, ino } => (parent, name, Some(*ino), None),
            Change::Replaced { parent, name, old, new } => (parent, name, Some(*old), Some(*new)),
            _ => return None,
        };
        Some(NameChange { parent: *parent, name, old, new })
    }
}

impl Effects {
    /// Takes the last entry's effects from a watched tree. Returns `None` if some are unknown.
    pub fn take(tree: &mut Tree, changes: &[Change], sent: &mut SentAbsences) -> Option<Effects> {
        let mut effects = Effects {
            inodes: tree.inodes.take_watched(),
            orphans: tree.orphans.take_watched(),
            znodes: tree.znodes.nodes.take_watched(),
            queues: tree.locks.take_watched(),
            writers: tree.writers.files.take_watched(),
            touched: BTreeMap::new(),
            directories: BTreeMap::new(),
            znode_updates: tree.take_znode_updates(sent)?,
        };

        let keys = effects.inodes.keys().chain(effects.orphans.keys()).chain(effects.znodes.keys());
        let keys = keys.chain(effects.writers.keys());
        for ino in BTreeSet::from_iter(keys.copied().chain(effects.queues.inodes())) {
            effects.touched.insert(ino, effects.describe(tree, ino));
        }
        for NameChange { parent, .. } in changes.iter().filter_map(NameChange::of) {
            let touched = effects.touched.get(&parent).expect("a name changes its directory");
            let path = touched.paths.first().or(touched.last_path.as_ref());
            effects.directories.entry(parent).or_insert_with(|| path.cloned());
        }
        Some(effects)
    }

    fn describe(&self, tree: &Tree, ino: Ino) -> Touched {
        let now = tree.inodes.get(ino);
        let before = self.inodes.get(&ino).map_or(now, Option::as_ref);
        let is_directory = now.or(before).is_some_and(Inode::is_directory);

        let former = self.orphans.get(&ino).and_then(Option::as_ref);
        let last_path = former
            .filter(|_| !tree.orphans.contains(ino))
            .and_then(|orphan| orphan.path.as_deref())
            .map(Path::from);

        let was_znode = self.znodes.get(&ino).map(Option::is_some);
        let is_same = before.zip(now).is_some_and(|(old, new)| are_equal_ancestors(old, new))
            && was_znode.is_none_or(|was| was == tree.znodes.nodes.contains(ino));
        let differs_as_ancestor = is_directory && !is_same;
        Touched { paths: tree.paths_of(ino), last_path, is_directory, differs_as_ancestor }
    }

    /// Returns the path of a name that has changed.
    pub fn path_of(&self, parent: Ino, name: &[u8]) -> Option<Path> {
        Some(join(self.directories.get(&parent)?.as_ref()?, name))
    }

    pub fn is_directory(&self, ino: Ino) -> bool {
        self.touched.get(&ino).is_some_and(|touched| touched.is_directory)
    }

    /// Returns whether an inode is a symbolic link, or was one until the entry freed it.
    pub fn is_link(&self, tree: &Tree, ino: Ino) -> bool {
        let inode = tree.inodes.get(ino).or_else(|| self.inodes.get(&ino)?.as_ref());
        inode.is_some_and(|it| matches!(it.body, Body::Symlink(_)))
    }

    /// Returns whether the entry has created the inode.
    pub fn is_new(&self, ino: Ino) -> bool {
        self.inodes.get(&ino).is_some_and(Option::is_none)
    }

    /// Returns whether a directory has entries, or had some before.
    pub fn had_entries(&self, tree: &Tree, ino: Ino) -> bool {
        let directory = tree.inodes.get(ino).and_then(Inode::directory);
        directory.is_some_and(|it| !it.entries.is_empty()) || self.directories.contains_key(&ino)
    }

    /// Returns every path whose reach decides about a part of a patch.
    pub fn topics(&self, changes: &[Change]) -> Vec<Topic> {
        let mut topics = Vec::new();
        for touched in self.touched.values() {
            let concerns_below = touched.differs_as_ancestor;
            let paths = touched.paths.iter().chain(&touched.last_path).cloned();
            topics.extend(paths.map(|path| Topic { path, concerns_below }));
        }

        for NameChange { parent, name, old, new } in changes.iter().filter_map(NameChange::of) {
            let concerns_below = old.into_iter().chain(new).any(|ino| self.is_directory(ino));
            topics.extend(self.path_of(parent, name).map(|path| Topic { path, concerns_below }));
        }

        for Addressed { to, .. } in &self.znode_updates {
            if let Recipients::Readers(path) | Recipients::Listers(path) = to {
                topics.push(Topic { path: path.clone(), concerns_below: false });
            }
        }
        topics
    }
}
