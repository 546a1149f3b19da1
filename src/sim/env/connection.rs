//! One direction of a connection that is held or slow. It loses nothing, and keeps its order.

use crate::sim::rng::Rng;
use crate::sim::{MILLISECOND, SECOND};

pub(crate) const HOLD_MAX: u64 = 5 * SECOND;

/// All times are simulated nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Delay {
    /// What is sent before `replaced_at` arrives at `until`. A new connection carries the rest, so
    /// that may overtake it.
    Held { replaced_at: u64, until: u64 },
    /// What is sent before `until` takes `by` longer.
    Slow { by: u64, until: u64 },
}

impl Delay {
    /// Returns a hold that begins at `now`, and ends by `end`.
    pub fn hold(rng: &mut Rng, now: u64, end: u64) -> Delay {
        let longest = rng.one_of([300 * MILLISECOND, 1500 * MILLISECOND, HOLD_MAX]);
        let until = end.min(now + rng.between(20 * MILLISECOND, longest));
        let replaced_at = if rng.chance(400) { rng.between(now, until) } else { until };

        Delay::Held { replaced_at, until }
    }

    /// Returns a slow period that begins at `now`, and ends by `end`.
    pub fn slow(rng: &mut Rng, now: u64, end: u64) -> Delay {
        let least = rng.one_of([10, 40, 160, 1000]) * MILLISECOND;
        let by = rng.between(least, 2 * least);
        let until = if rng.chance(300) { end } else { end.min(now + rng.between(0, HOLD_MAX)) };

        Delay::Slow { by, until }
    }

    /// Returns when a message that is sent at `now` arrives, or `None` if it is not delayed.
    pub fn arrival(self, now: u64) -> Option<u64> {
        match self {
            Delay::Held { replaced_at, until } => (now < replaced_at).then_some(until),
            // Later messages queue up behind the last slow one.
            Delay::Slow { by, until } => (now < until + by).then_some(now.min(until) + by),
        }
    }
}
