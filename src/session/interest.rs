//! The interest set: the inodes that an observer may cache. Changes to other inodes do not wait for
//! that observer.
//!
//! The set is a bitmap of 16-bit inode hashes (marks), so it always takes 8 KiB. It has false
//! positives but no false negatives.

use crate::tree::{Change, Ino};
use crate::util::splitmix::STRIDE;

/// The number of distinct marks.
const MARKS: usize = 1 << 16;

/// A 16-bit hash of an inode number. It is sent on the wire, so it must not change between
/// versions.
pub type Mark = u16;

/// Returns an inode's mark. Adjacent inodes get distant marks, because one host often creates them
/// for different readers.
pub fn mark(ino: Ino) -> Mark {
    (ino.0.wrapping_mul(STRIDE) >> 48) as Mark
}

/// A set of marks.
#[derive(Clone)]
pub struct Interest(Box<[u64]>);

impl Default for Interest {
    /// Returns the empty set.
    fn default() -> Interest {
        Interest(vec![0; MARKS / 64].into())
    }
}

impl Interest {
    pub fn insert(&mut self, mark: Mark) {
        self.0[usize::from(mark / 64)] |= 1 << (mark % 64);
    }

    pub(crate) fn insert_all(&mut self, other: &Interest) {
        self.0.iter_mut().zip(&other.0).for_each(|(word, more)| *word |= more);
    }

    pub fn has(&self, mark: Mark) -> bool {
        self.0[usize::from(mark / 64)] & (1 << (mark % 64)) != 0
    }

    /// Returns the marks in ascending order.
    pub fn marks(&self) -> Vec<Mark> {
        (0..=Mark::MAX).filter(|mark| self.has(*mark)).collect()
    }

    #[cfg(test)]
    pub fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns whether `changes` affect an inode that may be in the set.
    pub fn is_touched_by(&self, changes: &[Change]) -> bool {
        changes.iter().flat_map(Change::touched).any(|ino| self.has(mark(ino)))
    }

    /// Adds the inodes that the observer's own `changes` linked. It caches them without registering
    /// them.
    pub fn learn_own(&mut self, changes: &[Change]) {
        for change in changes {
            if let Change::Added { ino, .. } | Change::Replaced { new: ino, .. } = change {
                self.insert(mark(*ino));
            }
        }
    }
}

impl FromIterator<Mark> for Interest {
    fn from_iter<T: IntoIterator<Item = Mark>>(marks: T) -> Interest {
        let mut interest = Interest::default();
        marks.into_iter().for_each(|mark| interest.insert(mark));
        interest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_to_marked_inodes_match() {
        let interest: Interest = [Ino::ROOT, Ino(20)].map(mark).into_iter().collect();
        let added = |parent| Change::Added { parent, name: b"f"[..].into(), ino: Ino(30) };
        assert!(interest.is_touched_by(&[added(Ino::ROOT)]));
        assert!(!interest.is_touched_by(&[added(Ino(21))]));
        assert!(interest.is_touched_by(&[Change::Attributes { ino: Ino(20) }]));
        assert!(!interest.is_touched_by(&[Change::Attributes { ino: Ino(30) }]));
        let mut own = interest.clone();
        own.learn_own(&[added(Ino(21))]);
        assert!(own.is_touched_by(&[Change::Data { ino: Ino(30), offset: 0, length: 1 }]));
        assert_eq!((own.count(), own.marks().len()), (3, 3));
    }

    /// With 1,000 cached inodes, about one unrelated change in 60 is a false positive.
    #[test]
    fn marks_are_spread() {
        let interest: Interest = (1..=1000).map(|ino| mark(Ino(ino))).collect();
        let others = (1_000_000..1_100_000).filter(|ino| interest.has(mark(Ino(*ino)))).count();
        assert!(interest.count() > 950 && others < 2_000, "{others}");
    }
}
