//! What a mount may have shown, as far as its replica has to know: a change of anything else need
//! not wait for that mount.
//!
//! It is a set of marks, each of which stands for many inodes. So it takes 8 KiB, whatever a host
//! has looked at, and one that has looked at everything is interested in everything.

use crate::mix::STRIDE;
use crate::tree::{Change, Ino};

/// How many marks there are: as many as a `u16` has values.
const MARKS: usize = 1 << 16;

/// A mark: part of what observers say to their replicas, and so the same in every version.
pub type Mark = u16;

/// The mark of an inode. Neighbours are spread: they are often made by the same host, for others.
pub fn mark(ino: Ino) -> Mark {
    (ino.0.wrapping_mul(STRIDE) >> 48) as Mark
}

#[derive(Clone)]
pub struct Interest(Box<[u64]>);

impl Default for Interest {
    /// In nothing.
    fn default() -> Interest {
        Interest(vec![0; MARKS / 64].into())
    }
}

impl Interest {
    pub fn insert(&mut self, mark: Mark) {
        self.0[usize::from(mark / 64)] |= 1 << (mark % 64);
    }

    pub fn has(&self, mark: Mark) -> bool {
        self.0[usize::from(mark / 64)] & (1 << (mark % 64)) != 0
    }

    /// In ascending order.
    pub fn marks(&self) -> Vec<Mark> {
        (0..=Mark::MAX).filter(|mark| self.has(*mark)).collect()
    }

    pub fn count(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether a mount that is interested in this may have shown what this changes.
    pub fn is_touched_by(&self, changes: &[Change]) -> bool {
        changes.iter().flat_map(Change::touched).any(|ino| self.has(mark(ino)))
    }

    /// Whoever makes a name is shown what it means, and need not say so.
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
    fn what_was_not_shown_touches_nobody() {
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

    /// A host that holds a thousand inodes is bothered by one change in sixty.
    #[test]
    fn marks_are_spread() {
        let interest: Interest = (1..=1000).map(|ino| mark(Ino(ino))).collect();
        let others = (1_000_000..1_100_000).filter(|ino| interest.has(mark(Ino(*ino)))).count();
        assert!(interest.count() > 950 && others < 2_000, "{others}");
    }
}
