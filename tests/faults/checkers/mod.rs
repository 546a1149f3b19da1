//! Checks a history against docs/reference/semantics.md.
//!
//! Safety checks use only the order of events, so a slow machine cannot fail them. The promises
//! that depend on time, C1, E7, E9 and J3, are not checked while the machine stalls.

mod appends;
mod backups;
pub mod disks;
#[cfg(test)]
mod fixtures;
mod jobs;
mod locks;
pub mod progress;
mod queue;
mod registers;
mod restarts;
mod violation;
mod visibility;
mod zookeeper;

use crate::faults::history::History;
use violation::{Violation, Violations};

pub fn check(history: &History) -> Vec<Violation> {
    let checkers = [
        registers::check,
        visibility::check,
        appends::check,
        locks::check,
        queue::check,
        jobs::check,
        backups::check,
        zookeeper::check,
        disks::check,
        restarts::check,
    ];
    let mut found = Violations::default();
    progress::check(history, &mut found);
    checkers.into_iter().for_each(|checker| checker(history, &mut found));
    found.0
}

#[test]
fn every_checker_takes_part() {
    use crate::faults::history::*;
    use fixtures::{failed, fault, final_state, ok};
    use violation::Anomaly::*;

    let mut history = History::default();
    let (register, content) = (Register::InPlace, Content::Number(9));
    history.add(ok(0, 1, 2, Read { register, after_fsync: false, content }));
    for start in [10, 20, 30] {
        history.add(ok(0, start, start + 1, Probe { writer: Host(1), saw_write: false }));
    }
    history.add(ok(0, 1, 2, Append { file: 0, value: 1 }));
    history.add(ok(0, 1, 2, Trespass));
    history.add(ok(0, 1, 2, Enqueue { job: 1 }));
    history.add(ok(0, 1, 2, OnceRun { period: 1 }));
    history.add(ok(1, 1, 2, OnceRun { period: 1 }));
    history.add(ok(0, 1, 2, Backup { stream: 1 }));
    history.add(ok(0, 1, 2, SessionExpiry { timeout_ms: 4000 }));
    history
        .add(InjectedFault { kind: crate::faults::injection::Kind::HangDisk, ..fault(100, 200) });
    history.add(failed(ok(1, 100, 200, HeldWrite { confirmed: Time(0) })));
    history.add(InjectedFault { kind: crate::faults::injection::Kind::Restart, ..fault(300, 400) });
    history.add(failed(ok(0, 300, 400, Bulk)));
    history.add(final_state());
    let found = Vec::from_iter(check(&history).iter().map(|violation| violation.anomaly));
    let planted = [
        NoProgress,
        UnwrittenValue,
        StaleMount,
        LostAppend,
        FenceBreached,
        LostJob,
        RanTwice,
        LostBackup,
        EarlyExpiry,
        StoppedByOneDisk,
        FailedByRestart,
    ];
    assert_eq!(Vec::from_iter(planted.into_iter().filter(|it| !found.contains(it))), []);
}
