//! Decides from the replica's delay reports for how long this host counts as slow. Times are
//! nanoseconds.

/// For how long a host stays slow after the last report. It doubles with each relapse.
const HOLD_MIN: u64 = 10_000_000_000;
/// The longest hold, and the time after which a report is no longer a relapse.
const HOLD_MAX: u64 = 32 * HOLD_MIN;
/// A delay of up to this many round trips is due to the distance from the replica.
const ROUND_TRIPS_MAX: u64 = 3;

/// Whether this host is slow.
#[derive(Default)]
pub struct Slowness {
    /// The shortest round trip on this connection.
    round_trip: Option<u64>,
    slow_until: Option<u64>,
    hold: u64,
}

impl Slowness {
    pub fn record_round_trip(&mut self, took: u64) {
        self.round_trip = Some(self.round_trip.map_or(took, |shortest| shortest.min(took)));
    }

    pub fn disconnected(&mut self) {
        self.round_trip = None;
    }

    /// Records that this host keeps delaying writers by `delay`.
    pub fn report(&mut self, delay: u64, now: u64) {
        if self.round_trip.is_none_or(|round_trip| delay <= ROUND_TRIPS_MAX * round_trip) {
            return;
        }

        self.hold = match self.slow_until {
            Some(until) if now < until => self.hold,
            Some(until) if now < until + HOLD_MAX => HOLD_MAX.min(2 * self.hold),
            _ => HOLD_MIN,
        };
        self.slow_until = Some(now + self.hold);
    }

    pub fn is_slow(&self, now: u64) -> bool {
        self.slow_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn a_steady_long_link_is_not_slow() {
        let mut slowness = Slowness::default();
        slowness.record_round_trip(100 * MS);
        slowness.report(120 * MS, 0);
        assert!(!slowness.is_slow(0));

        slowness.report(400 * MS, 0);
        assert!(slowness.is_slow(0));
    }

    #[test]
    fn a_host_that_is_slow_every_minute_stops_switching() {
        let mut slowness = Slowness::default();
        slowness.record_round_trip(MS);
        let switches = (0..60).map(|minute| minute * 60_000 * MS).filter(|now| {
            let was_slow = slowness.is_slow(*now);
            slowness.report(120 * MS, *now);
            !was_slow
        });

        assert_eq!(switches.count(), 4);
        assert!(!slowness.is_slow(3_600_000 * MS + HOLD_MAX));
    }
}
