//! Builds small histories for the checkers' tests. Times are in milliseconds.

use super::violation::{Anomaly, Violations};
use crate::faults::history::{
    Call, Content, FinalState, History, Host, InjectedFault, Record, Span, Time,
};
use crate::faults::injection::Kind;

pub fn span(start: u64, end: u64) -> Span {
    Span { start: Time(start * 1_000_000), end: Time(end * 1_000_000) }
}

pub fn ok<T>(host: usize, start: u64, end: u64, op: T) -> Call<T> {
    Call { host: Host(host), span: span(start, end), errno: None, op }
}

pub fn failed<T>(call: Call<T>) -> Call<T> {
    Call { errno: Some(libc::ETIMEDOUT), ..call }
}

pub fn fault(start: u64, end: u64) -> InjectedFault {
    let span = span(start, end);
    InjectedFault { kind: Kind::Kill, victim: Host(0), span, healed: span.end, at: String::new() }
}

/// Returns the state after a run in which nothing took effect.
pub fn final_state() -> FinalState {
    FinalState {
        host: Host(1),
        file_counter: Content::Number(0),
        ticket_counter: Content::Number(0),
        appended: Vec::new(),
        queued: Vec::new(),
        claimed: Vec::new(),
        node: Host(0),
        snapshots: Vec::new(),
    }
}

/// Returns the anomalies that `checker` finds in these records.
pub fn anomalies(
    checker: fn(&History, &mut Violations),
    records: impl IntoIterator<Item = Record>,
) -> Vec<Anomaly> {
    let (mut history, mut found) = (History::default(), Violations::default());
    records.into_iter().for_each(|record| history.add(record));
    checker(&history, &mut found);
    found.0.iter().map(|violation| violation.anomaly).collect()
}
