//! Paces the release of orphans by sessions without a mount.
//!
//! A round releases all of a session's orphans, because any limit on a round would be a rate that
//! deletions can exceed. Rounds do not overlap, so no orphan is released twice.

use super::Done;
use std::sync::Arc;

/// The minimum interval between rounds, in nanoseconds. No request waits for them.
const ROUND_INTERVAL: u64 = 500_000_000;

#[derive(Default)]
pub(crate) struct OrphanRounds {
    last_start: Option<u64>,
    /// Each unanswered command holds a reference.
    in_flight: Arc<()>,
}

impl OrphanRounds {
    /// Starts a round if one is due, and returns whether it did.
    pub fn try_start(&mut self, now: u64) -> bool {
        let is_due = Arc::strong_count(&self.in_flight) == 1
            && self.last_start.is_none_or(|last| now >= last + ROUND_INTERVAL);

        if is_due {
            self.last_start = Some(now);
        }
        is_due
    }

    /// Returns the callback for a command of this round. The next round repeats one that fails.
    pub fn callback(&self) -> Done {
        let in_flight = Arc::clone(&self.in_flight);
        Box::new(move |_| drop(in_flight))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Failure;

    #[test]
    fn a_round_waits_for_the_interval_and_for_the_last_round() {
        let mut rounds = OrphanRounds::default();
        let now = 1;
        assert!(rounds.try_start(now));
        assert!(!rounds.try_start(now));

        let done = rounds.callback();
        assert!(!rounds.try_start(now + ROUND_INTERVAL));

        done(Err(Failure::Unknown));
        assert!(rounds.try_start(now + ROUND_INTERVAL));
    }
}
