//! Finds the replicas that answer, and yet could not form a quorum.
//!
//! A fault counts once several reports in a row have shown it, because a replica that starts needs
//! a moment to connect and to catch up.

use crate::cluster::health::{BlockedLink, Health};
use crate::cluster::read_lease::BEHIND_AFTER;
use crate::tree::Zxid;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

const REPORTS_MIN: u32 = 4;
/// A replica's speed is measured over this time. Reports come once a second, so it takes three.
const SPEED_PERIOD: Duration = Duration::from_millis(1900);

/// What the reports of one replica have shown.
#[derive(Default)]
pub(super) struct PeerFaults {
    /// The number of reports in a row that had each link.
    blocked: BTreeMap<BlockedLink, u32>,
    applied: Option<Zxid>,
    /// The number of reports in a row in which the replica was behind and had applied nothing.
    stuck: u32,
    /// The reports of the last [`SPEED_PERIOD`], and one before them.
    positions: VecDeque<Position>,
    slow_since: Option<Instant>,
}

/// How far a replica was at one time.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub at: Instant,
    pub applied: Zxid,
    /// The highest index that any replica had applied.
    pub newest: Zxid,
}

impl PeerFaults {
    pub fn note_links(&mut self, blocked: impl Iterator<Item = BlockedLink>) {
        let count = |link| {
            let earlier = self.blocked.get(&link).copied().unwrap_or(0);
            (link, earlier.saturating_add(1))
        };
        self.blocked = blocked.map(count).collect();
    }

    pub fn note_progress(&mut self, applied: Option<Zxid>, applied_here: Zxid) {
        let is_stuck = applied == self.applied && applied.is_some_and(|it| it < applied_here);

        self.stuck = if is_stuck { self.stuck.saturating_add(1) } else { 0 };
        self.applied = applied;
    }

    /// Judges whether the replica needs longer than `limit` to catch up. That is so once it has
    /// been behind for a [`SPEED_PERIOD`], if its speed in that time would not be enough.
    pub fn note_position(&mut self, now: Position, limit: Duration) {
        self.positions.push_back(now);
        let is_old = |position: &Position| now.at >= position.at + SPEED_PERIOD;
        while self.positions.get(1).is_some_and(is_old) {
            self.positions.pop_front();
        }

        let then = self.positions[0];
        let done = now.applied.saturating_sub(then.applied) as f64;
        let left = now.newest.saturating_sub(now.applied) as f64;
        let is_behind = is_old(&then) && now.applied < then.newest;
        let is_far = left > done * limit.div_duration_f64(now.at - then.at);

        // Entries differ in size, so one good period proves nothing.
        self.slow_since = self.slow_since.or(is_far.then_some(now.at)).filter(|_| is_behind);
    }

    /// Returns whether the replica has been slow for longer than a burst or an election explains.
    pub fn is_behind(&self) -> bool {
        let period = self.slow_since.zip(self.positions.back());
        period.is_some_and(|(since, last)| last.at >= since + Duration::from_nanos(BEHIND_AFTER))
    }

    pub fn report(&self, member: &str, health: &mut Health) {
        let lasting = self.blocked.iter().filter(|(_, count)| **count >= REPORTS_MIN);

        health.blocked_links.extend(lasting.map(|(link, _)| link.clone()));
        health.stuck_replicas.extend((self.stuck >= REPORTS_MIN).then(|| member.to_owned()));
        health.slow_replicas.extend(self.slow_since.map(|_| member.to_owned()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replica_that_stays_behind_without_progress_is_stuck() {
        let is_stuck = |reports: [Zxid; 6]| {
            let mut faults = PeerFaults::default();
            reports.into_iter().for_each(|applied| faults.note_progress(Some(applied), 9));

            let mut health = Health::default();
            faults.report("b", &mut health);
            health.stuck_replicas == ["b"]
        };

        assert!(is_stuck([1; 6]));
        for healthy in [[9; 6], [1, 2, 3, 4, 5, 6], [1, 1, 1, 1, 1, 2], [1, 1, 1, 2, 2, 2]] {
            assert!(!is_stuck(healthy), "{healthy:?}");
        }
    }

    /// Returns a `!` for each second in which a replica is slow.
    fn verdicts(applied: [Zxid; 6], newest: [Zxid; 6]) -> String {
        let start = Instant::now();
        let mut faults = PeerFaults::default();

        let verdict = |second: usize| {
            let at = start + Duration::from_secs(second as u64);
            let position = Position { at, applied: applied[second], newest: newest[second] };
            faults.note_position(position, Duration::from_secs(5));
            if faults.slow_since.is_some() { '!' } else { '.' }
        };
        (0..6).map(verdict).collect()
    }

    #[test]
    fn a_replica_is_behind_once_it_has_been_slow_for_ten_seconds() {
        let start = Instant::now();
        let mut faults = PeerFaults::default();

        let verdict = |second| {
            let at = start + Duration::from_secs(second);
            let applied = if second < 15 { second } else { 99 };
            faults.note_position(Position { at, applied, newest: 99 }, Duration::from_secs(5));
            if faults.is_behind() { '!' } else { '.' }
        };
        assert_eq!(String::from_iter((0..17).map(verdict)), "............!!!..");
    }

    #[test]
    fn a_replica_is_slow_if_it_would_not_catch_up_in_time() {
        assert_eq!(verdicts([0, 1, 2, 3, 4, 5], [20; 6]), "..!!!!");
        assert_eq!(verdicts([0, 1, 2, 15, 19, 20], [20; 6]), "..!!!.");
        assert_eq!(verdicts([0, 1, 2, 3, 4, 5], [0, 10, 20, 30, 40, 50]), "...!!!");

        // A burst, a replica that is quick enough, and one that trails a busy cluster by a second.
        assert_eq!(verdicts([0, 0, 0, 900, 900, 900], [0, 900, 900, 900, 900, 900]), "......");
        assert_eq!(verdicts([0, 4, 8, 12, 16, 20], [20; 6]), "......");
        assert_eq!(verdicts([0, 10, 20, 30, 40, 50], [10, 20, 30, 40, 50, 60]), "......");
    }
}
