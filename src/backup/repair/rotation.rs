//! Spreads the routine checks of many repositories over several rounds, so that an idle replica
//! costs about the same in any fleet.

/// A round checks this many, or as many as it takes to reach all in [`ROUNDS_MAX`].
const PER_ROUND: usize = 16;
const ROUNDS_MAX: usize = 60;

/// Which repositories the current round checks.
#[derive(Default)]
pub(crate) struct Rotation {
    count: usize,
    first: usize,
}

impl Rotation {
    /// Begins the next round over `count` repositories.
    pub fn advance(&mut self, count: usize) {
        self.first = (self.first + self.share()) % count.max(1);
        self.count = count;
    }

    pub fn includes(&self, position: usize) -> bool {
        assert!(position < self.count);
        (position + self.count - self.first) % self.count < self.share()
    }

    fn share(&self) -> usize {
        self.count.div_ceil(ROUNDS_MAX).max(PER_ROUND)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_repository_has_its_turn() {
        for (count, rounds) in [(0, 1), (1, 1), (16, 1), (17, 2), (200, 13), (5000, ROUNDS_MAX)] {
            let mut rotation = Rotation::default();
            let mut left = BTreeSet::from_iter(0..count);
            for _ in 0..rounds {
                rotation.advance(count);
                left.retain(|position| !rotation.includes(*position));
            }
            assert!(left.is_empty(), "{count}");
        }
    }
}
