//! Finds the observers that keep delaying writers, by timing their confirmations.
//!
//! Each period in which an observer confirms something raises its score if a confirmation was late,
//! and lowers it otherwise. One long pause thus counts once. Times are nanoseconds.
//!
//! An observer's wait for other hosts does not count as its own delay. So one that keeps creating
//! or renaming files can go unreported beside a host that is about equally slow.

use crate::session::ClientId;
use crate::tree::Zxid;
use std::collections::BTreeMap;

const PERIOD: u64 = 200_000_000;
/// The delay from which a confirmation is late, if this replica itself runs on time.
const LATE_AFTER: u64 = 40_000_000;
/// About how many thread wake-ups a confirmation takes. Each may be as late as this replica's own.
const WAKE_UPS: u64 = 8;
/// The number of ticks over which this replica's lateness is averaged.
const AVERAGED_TICKS: u64 = 16;
/// The score at which an observer is reported.
const SCORE_MAX: u8 = 8;
/// If at least this many observers are late, and they are the majority, the cause is not theirs.
const COMMON_CAUSE_MIN: usize = 3;

/// The recent delays of this replica's observers.
#[derive(Default)]
pub(super) struct ObserverDelays {
    observers: BTreeMap<ClientId, Record>,
    ticked_at: Option<u64>,
    /// The moving average of how late this replica's ticks are.
    own_lateness: u64,
    period_ends: u64,
}

#[derive(Default)]
struct Record {
    timed: Option<TimedRequest>,
    /// The longest delay that ended in this period.
    worst: Option<u64>,
    score: u8,
    /// Set from when the score reaches its maximum until it is zero.
    is_slow: bool,
}

struct TimedRequest {
    index: Zxid,
    sent: u64,
}

impl ObserverDelays {
    /// Times a request to confirm `index`, unless an earlier one is still unanswered.
    pub(super) fn on_request(&mut self, client: ClientId, index: Zxid, now: u64) {
        let record = self.observers.entry(client).or_default();
        record.timed.get_or_insert(TimedRequest { index, sent: now });
    }

    /// Restarts the time of a request that may have waited for the reply to the observer's own
    /// entry at `index`. That wait is for the other hosts.
    pub(super) fn on_reply(&mut self, client: ClientId, index: Zxid, now: u64) {
        let timed = self.observers.get_mut(&client).and_then(|record| record.timed.as_mut());
        if let Some(request) = timed.filter(|request| index <= request.index) {
            request.sent = now;
        }
    }

    pub(super) fn on_confirmation(&mut self, client: ClientId, index: Zxid, now: u64) {
        if let Some(record) = self.observers.get_mut(&client)
            && let Some(request) = record.timed.take_if(|request| request.index <= index)
        {
            record.worst = record.worst.max(Some(now.saturating_sub(request.sent)));
        }
    }

    pub(super) fn remove(&mut self, client: ClientId) {
        self.observers.remove(&client);
    }

    /// Returns the slow observers for which no request is being timed.
    pub(super) fn to_probe(&self) -> impl Iterator<Item = ClientId> {
        let slow = self.observers.iter().filter(|(_, record)| record.is_slow);
        slow.filter(|(_, record)| record.timed.is_none()).map(|(client, _)| *client)
    }

    /// Notes that the next tick is late on purpose.
    pub(super) fn begin_rest(&mut self) {
        self.ticked_at = None;
    }

    /// Returns the observers to report now, with their delays. Ticks are due every `interval`.
    pub(super) fn tick(&mut self, now: u64, interval: u64) -> BTreeMap<ClientId, u64> {
        if let Some(last) = self.ticked_at.replace(now) {
            let lateness = now.saturating_sub(last + interval);
            self.own_lateness =
                (self.own_lateness * (AVERAGED_TICKS - 1) + lateness) / AVERAGED_TICKS;
        }
        if now < self.period_ends {
            return BTreeMap::new();
        }
        self.period_ends = now + PERIOD;

        let limit = LATE_AFTER + WAKE_UPS * self.own_lateness;
        let records = self.observers.iter_mut();
        let reports = records
            .filter_map(|(client, record)| Some((*client, record.end_period(limit)?)))
            .collect();

        let late = self.observers.values().filter(|record| record.score >= SCORE_MAX / 2).count();
        let is_common = late >= COMMON_CAUSE_MIN && 2 * late > self.observers.len();
        if is_common { BTreeMap::new() } else { reports }
    }
}

impl Record {
    /// Updates the score. Returns the period's delay if a slow observer has exceeded `limit`.
    fn end_period(&mut self, limit: u64) -> Option<u64> {
        let worst = self.worst.take()?;
        if worst <= limit {
            self.score = self.score.saturating_sub(1);
            self.is_slow &= self.score > 0;
            return None;
        }

        self.score = SCORE_MAX.min(self.score + 1);
        self.is_slow |= self.score == SCORE_MAX;
        self.is_slow.then_some(worst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Returns how many reports each of three observers gets in 20 periods. `delay_ms` takes the
    /// observer and the period.
    fn reports(own_lateness_ms: u64, delay_ms: impl Fn(u64, u64) -> u64) -> [u8; 3] {
        let mut delays = ObserverDelays::default();
        let mut counts = [0; 3];
        for period in 1..=20 {
            let now = period * (PERIOD + own_lateness_ms * MS);
            for id in 0..3 {
                delays.on_request(ClientId(id), period, now - delay_ms(id, period) * MS);
                delays.on_confirmation(ClientId(id), period, now);
            }
            delays.tick(now, PERIOD).keys().for_each(|client| counts[client.0 as usize] += 1);
        }
        counts
    }

    #[test]
    fn only_an_observer_that_stays_late_is_reported() {
        let delay = |id, period| if id == 0 || (id == 1 && period % 3 == 0) { 120 } else { 1 };
        assert_eq!(reports(0, delay), [13, 0, 0]);
    }

    #[test]
    fn an_observer_is_charged_only_for_the_time_after_its_own_earlier_reply() {
        let delay_ms = |own_index| {
            let client = ClientId(1);
            let mut delays = ObserverDelays::default();
            delays.on_request(client, 7, 0);
            delays.on_reply(client, own_index, 100 * MS);
            delays.on_confirmation(client, 7, 130 * MS);

            delays.observers[&client].worst.unwrap() / MS
        };

        assert_eq!([delay_ms(6), delay_ms(8)], [30, 130]);
    }

    #[test]
    fn nobody_is_reported_if_the_replica_or_most_observers_are_as_slow() {
        assert_eq!(reports(60, |id, _| if id == 0 { 120 } else { 1 }), [0; 3]);
        assert_eq!(reports(0, |_, _| 120), [0; 3]);
    }
}
