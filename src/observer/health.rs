//! Tracks whether the followed replica reaches a quorum and whether the local tree has caught up.
//!
//! A replica's own report is not enough: it may be stuck, or may not have noticed a partition yet.
//! Only acknowledged keep-alives and answered barriers prove that it works. Times are nanoseconds.

use crate::tree::Zxid;

/// Upper bound of [`Health::interval`]: the keep-alive interval of a default session.
const INTERVAL_MAX: u64 = 1_250_000_000;
/// Intervals without a confirmation before other replicas are tried. A session lease lasts more
/// than five intervals, which leaves time to move.
const SUSPECT_INTERVALS: u64 = 3;
/// Intervals between two probes while keep-alives are acknowledged. Only a barrier shows that the
/// replica still applies entries, which it does not if its disk hangs.
const PROBE_INTERVALS: u64 = 4;
/// Time without a confirmation before the status reports no quorum.
const UNRESPONSIVE_AFTER: u64 = 5_000_000_000;

/// The state of one connection to a replica.
pub struct Health {
    interval: u64,
    /// The replica's latest report; `None` before the first.
    reports_quorum: Option<bool>,
    /// Whether its next report is overdue.
    is_silent: bool,
    confirmed_at: u64,
    probed_at: Option<u64>,
    /// A probe has had no answer yet.
    is_probing: bool,
    /// The index of the first barrier that was answered on this connection.
    target: Option<Zxid>,
}

/// Returns [`Health::interval`] for a session with this timeout.
pub fn interval_for(session_timeout: u64) -> u64 {
    (session_timeout / 8).min(INTERVAL_MAX)
}

impl Health {
    pub fn new(session_timeout: u64, now: u64) -> Health {
        Health {
            interval: interval_for(session_timeout),
            reports_quorum: None,
            is_silent: false,
            confirmed_at: now,
            probed_at: None,
            is_probing: false,
            target: None,
        }
    }

    /// Returns the expected time between two confirmations.
    pub fn interval(&self) -> u64 {
        self.interval
    }

    /// Returns the time that a suspect replica gets to recover. A silent one has had most of it.
    pub fn grace(&self) -> u64 {
        self.interval / if self.is_silent { 16 } else { 4 }
    }

    pub fn fall_silent(&mut self) {
        self.is_silent = true;
    }

    pub fn is_silent(&self) -> bool {
        self.is_silent
    }

    /// Lets keep-alives confirm the replica, because the answer to a probe waits behind a download.
    pub fn excuse_probe(&mut self) {
        self.is_probing = false;
    }

    /// Records the replica's report. When it regains its quorum, it is probed at once.
    pub fn report(&mut self, has_quorum: bool, now: u64) {
        self.is_silent = false;
        if self.reports_quorum.replace(has_quorum) == Some(false) && has_quorum {
            (self.probed_at, self.confirmed_at) = (None, now);
        }
    }

    /// Records an acknowledged keep-alive. It does not make up for an unanswered probe.
    pub fn keep_alive(&mut self, now: u64) {
        if !self.is_probing {
            self.confirm(now);
        }
    }

    /// Records that this replica has answered a barrier, on any connection.
    pub fn confirm(&mut self, now: u64) {
        self.confirmed_at = now;
    }

    /// Records that a barrier was answered with `index`.
    pub fn pass_barrier(&mut self, index: Zxid, now: u64) {
        self.target.get_or_insert(index);
        self.is_probing = false;
        self.confirm(now);
    }

    /// Returns the earliest time at which a probe can be due. The replica is not suspect before.
    pub fn next_probe_at(&self) -> u64 {
        let routine = self.probed_at.map_or(0, |at| at + PROBE_INTERVALS * self.interval);
        routine.min(self.confirmed_at + self.patience())
    }

    /// Longer than the keep-alive interval, so that keep-alives save most probes.
    fn patience(&self) -> u64 {
        self.interval + self.interval / 4
    }

    /// Returns whether to send a barrier now, and assumes that the caller does.
    pub fn take_probe(&mut self, now: u64) -> bool {
        let pause = self.patience();
        let is_needed = self.target.is_none() || now >= self.confirmed_at + pause;
        let pause = if is_needed { pause } else { PROBE_INTERVALS * self.interval };
        let is_due =
            self.reports_quorum != Some(false) && self.probed_at.is_none_or(|at| now >= at + pause);
        if is_due {
            (self.probed_at, self.is_probing) = (Some(now), true);
        }
        is_due
    }

    /// Returns whether a tree at `applied` has all that was committed before this connection began.
    pub fn has_caught_up(&self, applied: Zxid) -> bool {
        self.target.is_some_and(|target| applied >= target)
    }

    /// Returns whether to look for a better replica.
    pub fn is_suspect(&self, now: u64) -> bool {
        self.is_silent
            || self.reports_quorum == Some(false)
            || now >= self.confirmed_at + SUSPECT_INTERVALS * self.interval
    }

    /// Returns whether confirmations have been missing for too long to trust the replica's report.
    pub fn is_unresponsive(&self, now: u64) -> bool {
        now >= self.confirmed_at + UNRESPONSIVE_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn a_replica_that_claims_a_quorum_but_confirms_nothing_is_suspect_before_the_lease_ends() {
        for timeout in [2, 10, 3600].map(|seconds| seconds * SECOND) {
            let mut health = Health::new(timeout, 0);
            health.report(true, 0);
            assert!(!health.is_suspect(2 * health.interval()));
            assert!(health.is_suspect(timeout / 2), "{timeout}");
            health.confirm(timeout / 2);
            assert!(!health.is_suspect(timeout / 2));
            health.report(false, timeout / 2);
            assert!(health.is_suspect(timeout / 2));
        }
    }

    #[test]
    fn keep_alives_do_not_hide_a_replica_that_has_stopped_applying() {
        let mut health = Health::new(10 * SECOND, 0);
        assert!(health.take_probe(0));
        health.pass_barrier(7, 0);
        let first_suspect = (1..60).find(|second| {
            health.keep_alive(second * SECOND);
            health.take_probe(second * SECOND);
            health.is_suspect(second * SECOND)
        });
        assert_eq!(first_suspect, Some(9));
    }

    #[test]
    fn a_driver_that_sleeps_until_the_next_probe_misses_none() {
        for confirmed_at in [0, 4 * SECOND] {
            let mut health = Health::new(10 * SECOND, 0);
            assert!(health.take_probe(0));
            health.pass_barrier(7, confirmed_at);

            let due = health.next_probe_at();
            assert!(!health.is_suspect(due) && !health.take_probe(due - 1));
            assert!(health.take_probe(due));
        }
    }

    #[test]
    fn only_a_barrier_shows_that_the_tree_has_caught_up() {
        let mut health = Health::new(10 * SECOND, 0);
        assert!(health.take_probe(0) && !health.take_probe(1));
        health.report(false, 1);
        assert!(!health.take_probe(3 * SECOND));
        health.report(true, 3 * SECOND);
        health.confirm(3 * SECOND);
        assert!(health.take_probe(3 * SECOND) && !health.has_caught_up(Zxid::MAX));
        health.pass_barrier(7, 4 * SECOND);
        assert!(!health.has_caught_up(6) && health.has_caught_up(7));
        assert!(!health.take_probe(5 * SECOND) && health.take_probe(6 * SECOND));
    }
}
