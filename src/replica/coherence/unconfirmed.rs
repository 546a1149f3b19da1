//! The entries that an observer has yet to confirm, so that a later entry need not wait for them.
//!
//! An entry that touches nothing in an observer's cache is visible there at once, if the observer's
//! paths lead to the inodes that it has changed. An unconfirmed entry can alter that in two ways:
//!
//! * It has given a name to a *leaf*, such as a file or an empty directory. Later changes to that
//!   leaf then wait for the observer too.
//! * It has given a name to a symbolic link or a directory with entries, or changed who may enter a
//!   directory. All later entries then wait for it.

use crate::tree::{Change, Ino, Kind, Tree, Zxid};
use std::collections::VecDeque;

/// With more unconfirmed entries, all later ones wait for the observer.
const ENTRIES_MAX: usize = 256;

/// What an entry means for the paths to other inodes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum PathEffect {
    None,
    NamesLeaf(Ino),
    Any,
}

impl PathEffect {
    pub fn of(tree: &Tree, changes: &[Change]) -> PathEffect {
        let is_file = |ino| tree.attributes(ino).is_some_and(|it| it.kind == Kind::File);
        let is_leaf = |ino| tree.attributes(ino).is_some_and(|it| !it.leads_to_others());
        // A new entry changes its directory's times, which decide about no path.
        let has_new_entries = |ino| tree.attributes(ino).is_some_and(|it| it.pzxid == tree.zxid());

        let mut effect = PathEffect::None;
        for change in changes {
            match *change {
                Change::Added { ino, .. } | Change::Replaced { new: ino, .. } => {
                    if !is_leaf(ino) || effect != PathEffect::None {
                        return PathEffect::Any;
                    }
                    effect = PathEffect::NamesLeaf(ino);
                }
                Change::Attributes { ino } if !is_file(ino) && !has_new_entries(ino) => {
                    return PathEffect::Any;
                }
                _ => {}
            }
        }
        effect
    }
}

#[derive(Default)]
pub(super) struct Unconfirmed {
    /// Nothing after the observer's visible index is visible there until it has confirmed this one.
    barrier: Option<Zxid>,
    /// The entries after the barrier, oldest first.
    entries: VecDeque<Entry>,
}

struct Entry {
    index: Zxid,
    effect: PathEffect,
}

impl Unconfirmed {
    /// Returns the state of an observer that must confirm everything up to `index`.
    pub fn up_to(index: Zxid) -> Unconfirmed {
        Unconfirmed { barrier: Some(index), entries: VecDeque::new() }
    }

    pub fn push(&mut self, index: Zxid, effect: PathEffect) {
        assert!(self.entries.back().is_none_or(|last| last.index < index), "entries are in order");

        if effect == PathEffect::Any || self.entries.len() == ENTRIES_MAX {
            *self = Unconfirmed::up_to(index);
        } else {
            self.entries.push_back(Entry { index, effect });
        }
    }

    pub fn confirm(&mut self, visible: Zxid) {
        self.barrier.take_if(|barrier| *barrier <= visible);
        self.entries.retain(|entry| entry.index > visible);
    }

    pub fn is_empty(&self) -> bool {
        self.barrier.is_none() && self.entries.is_empty()
    }

    pub fn holds_back_all(&self) -> bool {
        self.barrier.is_some()
    }

    pub fn holds_back(&self, index: Zxid) -> bool {
        self.holds_back_all() || self.entries.binary_search_by_key(&index, |it| it.index).is_ok()
    }

    /// Returns whether `changes` touch a leaf whose new name the observer may not show yet.
    pub fn names_one_of(&self, changes: &[Change]) -> bool {
        self.entries.iter().any(|entry| match entry.effect {
            PathEffect::NamesLeaf(leaf) => {
                changes.iter().flat_map(Change::touched).any(|ino| ino == leaf)
            }
            PathEffect::None | PathEffect::Any => false,
        })
    }
}
