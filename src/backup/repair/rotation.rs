//! Spreads the routine checks of many repositories over several rounds, so that an idle replica
//! costs about the same in any fleet, and at any age.

/// A round checks this many, or as many as it takes to reach all in [`ROUNDS_MAX`].
const PER_ROUND: usize = 16;
const ROUNDS_MAX: usize = 60;
/// A repository is checked once in as many rounds as it has multiples of this number of files.
const FILES_PER_ROUND: usize = 100;

/// Which repositories the current round checks.
#[derive(Default)]
pub(crate) struct Rotation {
    count: usize,
    round: usize,
}

impl Rotation {
    /// Begins the next round over `count` repositories.
    pub fn advance(&mut self, count: usize) {
        self.round += 1;
        self.count = count;
    }

    pub fn includes(&self, position: usize, files: usize) -> bool {
        assert!(position < self.count);
        let period = self.count.div_ceil(PER_ROUND).max(files / FILES_PER_ROUND).min(ROUNDS_MAX);
        (self.round + position).is_multiple_of(period)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_large_repository_has_fewer_turns() {
        for (files, expected) in [(90, 60), (3000, 2), (1_000_000, 1)] {
            let mut rotation = Rotation::default();
            let turns = (0..ROUNDS_MAX).filter(|_| {
                rotation.advance(1);
                rotation.includes(0, files)
            });
            assert_eq!(turns.count(), expected);
        }
    }

    #[test]
    fn every_repository_has_its_turn() {
        for (count, rounds) in [(0, 1), (1, 1), (16, 1), (17, 2), (200, 13), (5000, ROUNDS_MAX)] {
            let mut rotation = Rotation::default();
            let mut left = BTreeSet::from_iter(0..count);
            for _ in 0..rounds {
                rotation.advance(count);
                left.retain(|position| !rotation.includes(*position, 0));
            }
            assert!(left.is_empty(), "{count}");
        }
    }
}
