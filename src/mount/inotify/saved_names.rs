//! The listings of the cached directories at a handover. The successor has no earlier tree, and
//! learns from them which names have changed.

use super::event::Event;
use super::snapshot_diff::{NameDiff, Namespace, Target};
use crate::mount::view::View;
use crate::tree::{Ino, Name, Tree, Zxid};
use bincode::config::standard;
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Encode, Decode)]
pub(crate) struct SavedNames {
    zxid: Zxid,
    directories: BTreeMap<Ino, SavedDirectory>,
}

#[derive(Encode, Decode)]
struct SavedDirectory {
    parent: Option<Ino>,
    /// Pairs of a name and a [`Target`]. They are decoded only if the directory has changed.
    entries: Vec<u8>,
}

impl SavedNames {
    /// Saves the listings of the directories among `cached`.
    pub fn of(tree: &Tree, cached: impl Iterator<Item = Ino>) -> SavedNames {
        let save = |ino| {
            let mut entries = Vec::new();
            let listed = tree.list(ino, 0, &mut |entry| {
                let pair = (entry.name, Target { ino: entry.ino, kind: entry.kind });
                bincode::encode_into_std_write(pair, &mut entries, standard()).is_ok()
            });
            listed.ok().map(|_| (ino, SavedDirectory { parent: tree.above(ino).next(), entries }))
        };

        SavedNames { zxid: tree.zxid(), directories: cached.filter_map(save).collect() }
    }

    /// Returns the events that turn the saved listings into those of `tree`.
    pub fn events_until(&self, tree: &Tree, view: &View) -> Vec<Event> {
        let changed = self.directories.iter().filter(|(ino, _)| !self.is_unchanged(**ino, tree));
        let changed = changed.map(|(ino, directory)| (*ino, directory.decode())).collect();
        let before = Earlier { saved: self, changed, tree };

        let directories = BTreeSet::from_iter(before.changed.keys().copied());
        NameDiff { before: &before, after: tree, view }.events(&directories)
    }

    fn is_unchanged(&self, directory: Ino, tree: &Tree) -> bool {
        tree.attributes(directory).is_some_and(|now| now.pzxid <= self.zxid)
    }
}

impl SavedDirectory {
    fn decode(&self) -> BTreeMap<Name, Target> {
        let mut rest = &self.entries[..];
        let next = || bincode::decode_from_std_read(&mut rest, standard()).ok();
        std::iter::from_fn::<(Name, Target), _>(next).collect()
    }
}

/// The names at the handover, as far as they are known.
struct Earlier<'a> {
    saved: &'a SavedNames,
    changed: BTreeMap<Ino, BTreeMap<Name, Target>>,
    tree: &'a Tree,
}

impl Namespace for Earlier<'_> {
    fn resolve(&self, directory: Ino, name: &[u8]) -> Option<Ino> {
        match self.changed.get(&directory) {
            Some(entries) => entries.get(name).map(|target| target.ino),
            None if self.saved.is_unchanged(directory, self.tree) => {
                self.tree.lookup(directory, name).ok()
            }
            None => None,
        }
    }

    fn for_each_entry(&self, directory: Ino, visit: &mut dyn FnMut(&[u8], Target)) {
        let entries = self.changed.get(&directory).into_iter().flatten();
        entries.for_each(|(name, target)| visit(name, *target));
    }

    fn ancestors(&self, directory: Ino) -> Vec<Ino> {
        let parent = |ino: &Ino| self.saved.directories.get(ino)?.parent.filter(|it| it != ino);
        std::iter::successors(parent(&directory), parent).collect()
    }
}
