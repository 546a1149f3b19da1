//! Jobs: `once` runs at most once in a period, and `elect` and `flock` run one command at a time.

use super::violation::{Anomaly, Violations};
use crate::faults::history::{Call, Heartbeat, History};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A supervisor has the last third of the session timeout to kill its command, and cannot do so
/// while the machine stalls. This is that third, rounded up.
const KILL_WINDOW: Duration = Duration::from_millis(3400);

pub fn check(history: &History, found: &mut Violations) {
    let mut periods = BTreeMap::new();
    for run in history.once_runs.iter().filter(|run| run.is_ok()) {
        if let Some(earlier) = periods.insert(run.op.period, run) {
            found.add(Anomaly::RanTwice, format!("{earlier:?} and {run:?}"));
        }
    }
    check_leaders(history, found);
    check_flock(history, found);
}

/// The guard has as long as a supervisor to stop a command.
fn check_flock(history: &History, found: &mut Violations) {
    let starts = BTreeSet::from_iter(history.flock_beats.iter().map(|beat| beat.op.began));
    let mut reported = BTreeSet::new();

    for beat in &history.flock_beats {
        if let Some(next) = starts.range(beat.op.began..=beat.span.start).nth(1)
            && !history.has_stall_in(beat.span.with_lead(KILL_WINDOW))
            && reported.insert(beat.op.began)
        {
            found.add(Anomaly::TwoJobs, format!("{beat:?}, and another began at {next:?}"));
        }
    }
}

/// Tokens grow with each leader, so a heartbeat with a smaller one comes from a former leader.
fn check_leaders(history: &History, found: &mut Violations) {
    let mut heartbeats: Vec<&Call<Heartbeat>> = history.heartbeats.iter().collect();
    heartbeats.sort_by_key(|heartbeat| heartbeat.span.start);
    let Some(mut leader) = heartbeats.first().copied() else { return };
    let mut reported = BTreeSet::new();
    for heartbeat in heartbeats {
        if heartbeat.op.token > leader.op.token {
            leader = heartbeat;
        }
        let is_leader = heartbeat.op.token == leader.op.token && heartbeat.host == leader.host;
        if !is_leader
            && !history.has_stall_in(heartbeat.span.with_lead(KILL_WINDOW))
            && reported.insert(heartbeat.op.token)
        {
            found.add(Anomaly::TwoLeaders, format!("{heartbeat:?} after {leader:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{anomalies, ok, span};
    use super::*;
    use crate::faults::history::{FlockBeat, OnceRun, Record, Stall};
    use Anomaly::*;

    #[test]
    fn two_runs_in_one_period_are_found() {
        let runs = |periods: [i64; 2]| periods.map(|period| ok(0, 1, 2, OnceRun { period }).into());
        assert_eq!(anomalies(check, runs([4, 5])), []);
        assert_eq!(anomalies(check, runs([4, 4])), [RanTwice]);
    }

    #[test]
    fn a_command_that_runs_after_the_next_has_begun_is_found() {
        let beat = |began, at| ok(0, at, at, FlockBeat { began: span(began, at).start }).into();
        assert_eq!(anomalies(check, [beat(10, 19), beat(20, 30)]), []);
        assert_eq!(anomalies(check, [beat(10, 21), beat(20, 30)]), [TwoJobs]);
    }

    #[test]
    fn two_leaders_are_found_unless_the_machine_stalled() {
        let beat = |host, at, token| Record::from(ok(host, at, at, Heartbeat { token }));
        let with = |more: Vec<Record>| {
            anomalies(check, [beat(0, 5000, 1), beat(1, 9000, 2)].into_iter().chain(more))
        };
        assert_eq!(with(vec![beat(0, 8999, 1)]), []);
        assert_eq!(with(vec![beat(0, 9001, 1), beat(0, 9050, 1)]), [TwoLeaders]);
        assert_eq!(with(vec![beat(2, 9001, 2)]), [TwoLeaders]);
        assert_eq!(with(vec![beat(0, 9001, 1), Stall(span(6000, 8900)).into()]), []);
        assert_eq!(with(vec![beat(0, 9001, 1), Stall(span(1000, 2000)).into()]), [TwoLeaders]);
    }
}
