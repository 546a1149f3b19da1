//! The union of all observers' interest sets. A change outside it needs no look at any observer.
//!
//! It grows at once with each set, and is rebuilt from time to time so that it shrinks with them.

use crate::session::Interest;
use crate::session::interest::Mark;

/// The nanoseconds between two rebuilds, which read all sets.
const REBUILD_INTERVAL: u64 = 10_000_000_000;
/// The same while it contains everything.
const RETRY_INTERVAL: u64 = 500_000_000;

/// A superset of what the observers may cache.
#[derive(Default)]
pub(super) struct AnyInterest {
    /// `None` means any inode.
    union: Option<Interest>,
    tried_at: u64,
}

impl AnyInterest {
    /// Returns `false` only if `matches` is false for the set of every observer.
    pub(super) fn may_match(&self, matches: impl FnOnce(&Interest) -> bool) -> bool {
        self.union.as_ref().is_none_or(matches)
    }

    pub(super) fn add(&mut self, marks: &[Mark]) {
        self.extend_with(|union| marks.iter().for_each(|mark| union.insert(*mark)));
    }

    pub(super) fn extend_with(&mut self, extend: impl FnOnce(&mut Interest)) {
        if let Some(union) = &mut self.union {
            extend(union);
        }
    }

    pub(super) fn add_everything(&mut self) {
        self.union = None;
    }

    /// Rebuilds the union if that is due. `None` stands for an observer that may cache any inode.
    pub(super) fn tick<'a>(&mut self, now: u64, sets: impl Iterator<Item = Option<&'a Interest>>) {
        let interval = if self.union.is_some() { REBUILD_INTERVAL } else { RETRY_INTERVAL };
        if now < self.tried_at + interval {
            return;
        }

        self.tried_at = now;
        self.union = sets.collect::<Option<Vec<_>>>().map(|sets| {
            let mut union = Interest::default();
            sets.into_iter().for_each(|set| union.insert_all(set));
            union
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_at_once_and_shrinks_at_a_rebuild() {
        let sets = [Interest::from_iter([1]), Interest::from_iter([2])];
        let marks = |any: &AnyInterest| {
            Vec::from_iter((0..5).filter(|mark| any.may_match(|union| union.has(*mark))))
        };
        let mut any = AnyInterest::default();
        any.tick(RETRY_INTERVAL, [Some(&sets[0]), None].into_iter());
        assert_eq!(marks(&any), [0, 1, 2, 3, 4]);

        any.tick(2 * RETRY_INTERVAL, sets.iter().map(Some));
        any.add(&[3]);
        any.tick(3 * RETRY_INTERVAL, sets.iter().map(Some));
        assert_eq!(marks(&any), [1, 2, 3]);

        any.tick(2 * REBUILD_INTERVAL, sets.iter().map(Some));
        assert_eq!(marks(&any), [1, 2]);
    }
}
