//! The interest set of an observer that has suspended caching: the inodes whose pages its kernel
//! holds nevertheless. An inode stays until another host changes it and its pages are dropped.

use crate::tree::{Change, Ino};
use std::collections::BTreeSet;

/// The inodes that writers must still wait for. An inode may be in several of the sets.
#[derive(Default)]
pub struct Pins {
    held: BTreeSet<Ino>,
    changed: BTreeSet<Ino>,
    dropping: BTreeSet<Ino>,
}

impl Pins {
    pub fn add(&mut self, inos: &[Ino]) {
        self.held.extend(inos);
    }

    /// Records an applied entry. The replica adds the inodes that an own change links to its copy
    /// of the set, so they have to be removed like any other.
    pub fn note(&mut self, changes: &[Change], is_own: bool) {
        for change in changes {
            match change {
                Change::Added { ino, .. } | Change::Replaced { new: ino, .. } if is_own => {
                    self.held.insert(*ino);
                }
                _ if is_own && !matches!(change, Change::Freed { .. }) => {}
                _ => self.changed.extend(change.touched().filter(|ino| self.held.remove(ino))),
            }
        }
    }

    /// Returns the inodes whose pages to drop now, if there are any and no drop is running.
    pub fn begin_drop(&mut self) -> Option<Vec<Ino>> {
        if self.is_dropping() || self.changed.is_empty() {
            return None;
        }

        self.dropping = std::mem::take(&mut self.changed);
        Some(self.dropping.iter().copied().collect())
    }

    pub fn is_dropping(&self) -> bool {
        !self.dropping.is_empty()
    }

    pub fn end_drop(&mut self, kept: &[Ino]) {
        self.dropping.clear();
        self.add(kept);
    }

    pub fn all(&self) -> impl Iterator<Item = Ino> {
        self.held.iter().chain(&self.changed).chain(&self.dropping).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inode_leaves_only_after_a_drop_during_which_it_was_not_read() {
        let [unchanged, read_again, kept, dropped] = [20, 21, 22, 23].map(Ino);
        let mut pins = Pins::default();
        pins.add(&[unchanged, read_again, kept, dropped]);
        pins.note(&[read_again, kept, dropped].map(|ino| Change::Attributes { ino }), false);
        assert_eq!(pins.begin_drop(), Some(vec![read_again, kept, dropped]));
        assert_eq!(pins.all().count(), 4);

        pins.add(&[read_again]);
        pins.end_drop(&[kept]);
        assert_eq!(Vec::from_iter(pins.all()), [unchanged, read_again, kept]);
    }
}
