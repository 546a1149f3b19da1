//! The entries that an observer has yet to confirm, so that a later entry need not wait for them.
//!
//! An entry that touches nothing in an observer's cache is visible there at once, if the observer's
//! paths lead to the inodes that it has changed. An unconfirmed entry can alter that, by its
//! [`PathEffect`]. Later changes to those inodes then wait for the observer too.

use crate::session::PathEffect;
use crate::tree::{Change, Ino, Zxid};
use std::collections::{BTreeMap, VecDeque};

/// With more unconfirmed entries, or inodes behind them, all later entries wait for the observer.
/// One entry can concern thousands of observers.
const TRACKED_MAX: usize = 256;
/// The same for an observer's own entries, of which it may have thousands in flight.
const OWN_TRACKED_MAX: usize = 32_768;

#[derive(Default)]
pub(super) struct Unconfirmed {
    /// Nothing after the observer's visible index is visible there until it has confirmed this one.
    barrier: Option<Zxid>,
    /// The entries after the barrier, oldest first.
    entries: VecDeque<Zxid>,
    /// The inodes whose paths those have altered, each with the last such entry.
    hidden: BTreeMap<Ino, Zxid>,
}

impl Unconfirmed {
    /// Returns the state of an observer that must confirm everything up to `index`.
    pub fn up_to(index: Zxid) -> Unconfirmed {
        Unconfirmed { barrier: Some(index), ..Unconfirmed::default() }
    }

    pub fn push(&mut self, index: Zxid, effect: &PathEffect, is_own: bool) {
        assert!(self.entries.back().is_none_or(|last| *last < index), "entries are in order");
        let limit = if is_own { OWN_TRACKED_MAX } else { TRACKED_MAX };

        match effect {
            PathEffect::LeadsTo(inodes)
                if self.entries.len() < limit && self.hidden.len() + inodes.len() <= limit =>
            {
                self.entries.push_back(index);
                self.hidden.extend(inodes.iter().map(|ino| (*ino, index)));
            }
            _ => *self = Unconfirmed::up_to(index),
        }
    }

    pub fn confirm(&mut self, visible: Zxid) {
        self.barrier.take_if(|barrier| *barrier <= visible);
        self.entries.retain(|index| *index > visible);
        self.hidden.retain(|_, index| *index > visible);
    }

    pub fn is_empty(&self) -> bool {
        self.barrier.is_none() && self.entries.is_empty()
    }

    pub fn holds_back_all(&self) -> bool {
        self.barrier.is_some()
    }

    pub fn holds_back(&self, index: Zxid) -> bool {
        self.holds_back_all() || self.entries.binary_search(&index).is_ok()
    }

    /// Returns whether `changes` touch an inode to which the observer may not show the path yet.
    pub fn names_one_of(&self, changes: &[Change]) -> bool {
        changes.iter().flat_map(Change::touched).any(|ino| self.hidden.contains_key(&ino))
    }
}
