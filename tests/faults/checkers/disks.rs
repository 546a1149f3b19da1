//! Checks that one sick disk does not stop the other hosts (E7), and that no lock is lost while all
//! disks hang or are slow (E9).
//!
//! A fault counts only if no other overlaps it. Time in which the machine stalled is deducted.

use super::violation::{Anomaly, Violations};
use crate::faults::history::{Call, HeldWrite, History, InjectedFault, Span, Time};
use crate::faults::injection::Kind;
use std::time::Duration;

/// The limit for a write on a healthy replica. It is half of `op_timeout`, which is the limit on an
/// observer, because that may first have to leave the sick replica.
const WRITE_LIMIT: Duration = Duration::from_secs(5);
/// A machine that stalls this long during a fault may cause elections and end sessions by itself.
pub const STALL_LIMIT: Duration = Duration::from_secs(2);

/// A disk fault, and the writes that it must not disturb.
pub struct Trial<'a> {
    pub fault: &'a InjectedFault,
    pub writes: Vec<&'a Call<HeldWrite>>,
}

pub fn trials(history: &History) -> Vec<Trial<'_>> {
    let mut trials = Vec::new();
    let mut calm_since = Time(0);
    for fault in &history.faults {
        let hits_all = matches!(fault.kind, Kind::HangAllDisks | Kind::SlowAllDisks);
        let overlapping = history.faults.iter().filter(|other| other.span.overlaps(fault.span));
        if (hits_all || fault.kind.hits_one_disk())
            && overlapping.count() == 1
            && stalled_time(history, fault.span) < STALL_LIMIT
        {
            // An earlier fault may have taken a lock that has not been used since.
            let counts = |write: &&Call<HeldWrite>| {
                write.span.overlaps(fault.span)
                    && write.op.confirmed >= calm_since
                    && (hits_all || write.host != fault.victim)
            };
            let writes = history.held_writes.iter().filter(counts).collect();
            trials.push(Trial { fault, writes });
        }
        calm_since = fault.span.end;
    }
    trials
}

pub fn stalled_time(history: &History, span: Span) -> Duration {
    history.stalls.iter().filter(|it| it.0.overlaps(span)).map(|it| it.0.length()).sum()
}

pub fn check(history: &History, found: &mut Violations) {
    for Trial { fault, writes } in trials(history) {
        for write in writes {
            let limit = WRITE_LIMIT + stalled_time(history, write.span);
            let is_late = write.host.is_replica() && write.span.length() > limit;

            if HeldWrite::ends_lock(write.errno) {
                found.add(Anomaly::LostLock, format!("{write:?} in {fault:?}"));
            } else if fault.kind.hits_one_disk() && (is_late || !write.is_ok()) {
                found.add(Anomaly::StoppedByOneDisk, format!("{write:?} in {fault:?}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{anomalies, failed, fault, ok, span};
    use super::*;
    use crate::faults::history::{Record, Stall};
    use Anomaly::*;

    fn write(host: usize, end: u64) -> Call<HeldWrite> {
        ok(host, 2000, end, HeldWrite { confirmed: span(500, 500).start })
    }

    fn lost(host: usize) -> Call<HeldWrite> {
        Call { errno: Some(libc::EIO), ..write(host, 2001) }
    }

    /// The fault hits host 0 from 1000 to 13,000.
    fn during(kind: Kind, write: Call<HeldWrite>, other: Option<Record>) -> Vec<Anomaly> {
        let fault = InjectedFault { kind, ..fault(1000, 13_000) };
        anomalies(check, other.into_iter().chain([fault.into(), write.into()]))
    }

    #[test]
    fn one_disk_may_only_disturb_its_own_host() {
        assert_eq!(during(Kind::HangDisk, write(1, 5000), None), []);
        assert_eq!(during(Kind::HangDisk, lost(0), None), []);
        assert_eq!(during(Kind::HangDisk, lost(1), None), [LostLock]);
        assert_eq!(during(Kind::SlowDisk, write(1, 8000), None), [StoppedByOneDisk]);
        assert_eq!(during(Kind::FailDisk, failed(write(4, 2001)), None), [StoppedByOneDisk]);
    }

    #[test]
    fn all_disks_may_stop_writes_but_take_no_lock() {
        assert_eq!(during(Kind::HangAllDisks, failed(write(1, 12_000)), None), []);
        assert_eq!(during(Kind::HangAllDisks, lost(0), None), [LostLock]);
    }

    #[test]
    fn another_fault_or_a_long_stall_excuses_a_loss() {
        let with = |other: Record| during(Kind::HangDisk, lost(1), Some(other));
        assert_eq!(with(fault(100, 400).into()), [LostLock]);
        assert_eq!(with(fault(100, 600).into()), []);
        assert_eq!(with(fault(900, 13_000).into()), []);
        assert_eq!(with(Stall(span(1000, 1500)).into()), [LostLock]);
        assert_eq!(with(Stall(span(1000, 4000)).into()), []);
    }
}
