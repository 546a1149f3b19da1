//! A simulated host's clocks: a drifting monotonic clock, and a wall clock that can also jump.

use crate::replica::Moment;
use crate::sim::MILLISECOND;
use crate::sim::rng::Rng;

/// The maximum drift, in parts per million: 100 times that of a poor quartz, to cover virtual
/// machines.
const DRIFT_PPM_MAX: u64 = 10_000;
/// The nominal wall time at the start of a run, in nanoseconds since the Unix epoch.
const START_TIME: u64 = 1_800_000_000_000_000_000;
const SKEW_MAX: u64 = 600_000 * MILLISECOND;

#[derive(Debug)]
pub(crate) struct Clock {
    /// The clock's speed in parts per million. 1,000,000 is exact.
    rate: u64,
    /// `CLOCK_BOOTTIME` at the start of the run.
    boot: u64,
    /// The wall clock at the start of the run.
    wall: u64,
}

impl Clock {
    pub fn new(rng: &mut Rng) -> Clock {
        let rate = rng.between(1_000_000 - DRIFT_PPM_MAX, 1_000_000 + DRIFT_PPM_MAX);
        let mut clock = Clock { rate, boot: rng.between(0, SKEW_MAX), wall: 0 };
        clock.jump(rng);
        clock
    }

    /// Moves the wall clock forward or back by a random amount.
    pub fn jump(&mut self, rng: &mut Rng) {
        self.wall = START_TIME + rng.between(0, 2 * SKEW_MAX) - SKEW_MAX;
    }

    /// Returns the first simulated time at which the monotonic clock reads at least `reading`.
    pub fn time_of(&self, reading: u64) -> u64 {
        let passed = u128::from(reading.saturating_sub(self.boot));
        (passed * 1_000_000).div_ceil(u128::from(self.rate)) as u64
    }

    /// Returns both clocks' readings at simulated time `now`.
    pub fn read(&self, now: u64) -> Moment {
        let passed = (u128::from(now) * u128::from(self.rate) / 1_000_000) as u64;
        Moment { monotonic: self.boot + passed, wall: self.wall + passed }
    }
}
