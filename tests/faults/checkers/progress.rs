//! Liveness: every workload gets work done, and no daemon or client fails.

use super::violation::{Anomaly, Violations};
use crate::faults::history::{Call, History, Lock, Span, Time};

/// In a run with fewer faults, a slow workload may have no turn between them.
const FAULTS_FOR_PROGRESS: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    Writes,
    BarrierReads,
    Probes,
    Appends,
    Bulk,
    FileLock,
    TicketLock,
    HeldLock,
    Fence,
    Queue,
    Once,
    Elect,
    Flock,
    Backups,
    Znodes,
    ZnodeLock,
}

impl Workload {
    pub const ALL: [Workload; 16] = [
        Workload::Writes,
        Workload::BarrierReads,
        Workload::Probes,
        Workload::Appends,
        Workload::Bulk,
        Workload::FileLock,
        Workload::TicketLock,
        Workload::HeldLock,
        Workload::Fence,
        Workload::Queue,
        Workload::Once,
        Workload::Elect,
        Workload::Flock,
        Workload::Backups,
        Workload::Znodes,
        Workload::ZnodeLock,
    ];

    /// Returns the times at which its successful operations ended.
    pub fn successes(self, history: &History) -> Vec<Time> {
        fn ends<T>(calls: &[Call<T>], counts: impl Fn(&Call<T>) -> bool) -> Vec<Time> {
            calls.iter().filter(|call| counts(call)).map(|call| call.span.end).collect()
        }
        let under = |lock| ends(&history.increments, |it| it.is_ok() && it.op.lock == lock);
        match self {
            Workload::Writes => ends(&history.writes, Call::is_ok),
            Workload::BarrierReads => ends(&history.reads, |it| it.is_ok() && it.op.after_fsync),
            Workload::Probes => ends(&history.probes, Call::is_ok),
            Workload::Appends => ends(&history.appends, Call::is_ok),
            Workload::Bulk => ends(&history.bulk_writes, Call::is_ok),
            Workload::FileLock => under(Lock::File),
            Workload::TicketLock => under(Lock::Ticket),
            Workload::HeldLock => ends(&history.held_writes, Call::is_ok),
            Workload::Fence => ends(&history.trespasses, |it| it.errno == Some(libc::ENOLCK)),
            Workload::Queue => ends(&history.finishes, Call::is_ok),
            Workload::Once => ends(&history.once_runs, Call::is_ok),
            Workload::Elect => ends(&history.heartbeats, Call::is_ok),
            Workload::Flock => ends(&history.flock_beats, Call::is_ok),
            Workload::Backups => ends(&history.backups, Call::is_ok),
            Workload::Znodes => ends(&history.znode_accesses, Call::is_ok),
            Workload::ZnodeLock => ends(&history.znode_increments, Call::is_ok),
        }
    }
}

/// Returns the workloads that completed no operation in `span`.
pub fn idle_workloads(history: &History, span: Span) -> Vec<Workload> {
    let is_within = |end: &Time| (span.start..=span.end).contains(end);
    Workload::ALL.into_iter().filter(|it| !it.successes(history).iter().any(is_within)).collect()
}

pub fn check(history: &History, found: &mut Violations) {
    for incident in &history.incidents {
        found.add(Anomaly::Incident, format!("{incident:?}"));
    }
    let mut require = |span, when: &str| {
        for workload in idle_workloads(history, span) {
            found.add(Anomaly::NoProgress, format!("{workload:?} completed nothing {when}"));
        }
    };
    let start = history.faults.first().map_or(Time(0), |fault| fault.span.start);
    let end = history.faults.last().map_or(Time(0), |fault| fault.span.end);
    require(Span { start: end, end: Time::NEVER }, "after the last fault");
    if history.faults.len() >= FAULTS_FOR_PROGRESS {
        require(Span { start, end }, "between the first fault and the last");
    }
    if history.final_states.is_empty() {
        found.add(Anomaly::NoProgress, "the final state was not read".to_owned());
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{anomalies, failed, fault, final_state, ok};
    use super::*;
    use crate::faults::history::*;

    /// Returns one success of each workload. The backup is last.
    fn successes(at: u64) -> Vec<Record> {
        let (register, content) = (Register::InPlace, Content::Number(0));
        let increment = |lock| Increment { lock, token: 1, read: Content::Empty, held: None };
        let kind = AccessKind::Write;
        vec![
            ok(0, at, at, ZnodeAccess { kind, session: 0, serial: 1, value: 1, version: 1 }).into(),
            ok(0, at, at, ZnodeIncrement { read_version: 0, written_version: 1 }).into(),
            ok(0, at, at, Write { register, value: 1 }).into(),
            ok(0, at, at, Read { register, after_fsync: true, content }).into(),
            ok(0, at, at, Probe { writer: Host(1), saw_write: true }).into(),
            ok(0, at, at, Append { file: 0, value: 1 }).into(),
            ok(0, at, at, Bulk).into(),
            ok(0, at, at, HeldWrite { confirmed: Time(0) }).into(),
            ok(0, at, at, increment(Lock::File)).into(),
            ok(0, at, at, increment(Lock::Ticket)).into(),
            Call { errno: Some(libc::ENOLCK), ..ok(0, at, at, Trespass) }.into(),
            ok(0, at, at, Finish { job: 1, claim: 1 }).into(),
            ok(0, at, at, OnceRun { period: 1 }).into(),
            ok(0, at, at, Heartbeat { token: 1 }).into(),
            ok(0, at, at, FlockBeat { began: Time(0) }).into(),
            ok(0, at, at, Backup { stream: 1 }).into(),
        ]
    }

    /// The faults last from 100 to 2050.
    fn with(during: Vec<Record>, after: Vec<Record>) -> Vec<Anomaly> {
        let faults = (1..=20).map(|round| Record::from(fault(round * 100, round * 100 + 50)));
        anomalies(check, faults.chain(during).chain(after).chain([final_state().into()]))
    }

    #[test]
    fn a_workload_without_progress_is_found() {
        let without_backup = |at| {
            let mut records = successes(at);
            *records.last_mut().unwrap() = failed(ok(0, at, at, Backup { stream: 1 })).into();
            records
        };
        assert_eq!(with(successes(500), successes(3000)), []);
        assert_eq!(with(without_backup(500), successes(3000)), [Anomaly::NoProgress]);
        assert_eq!(with(successes(500), without_backup(3000)), [Anomaly::NoProgress]);
    }

    #[test]
    fn an_incident_and_a_missing_final_state_are_found() {
        let mut after = successes(3000);
        after.push(Incident::ClientHung { client: "Once on a".into() }.into());
        assert_eq!(with(successes(500), after), [Anomaly::Incident]);
        assert_eq!(anomalies(check, successes(1)), [Anomaly::NoProgress]);
    }
}
