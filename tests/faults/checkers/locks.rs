//! Locks: mutual exclusion, fencing tokens, fences, and counters that lose no increment.
//!
//! A holder may lose its lock at any time without noticing, so only increments whose write
//! succeeded are compared: those held the lock from the grant until that write (L8, L10).

use super::violation::{Anomaly, Violations};
use crate::faults::history::{Call, Content, History, Increment, Lock, Span};
use std::collections::BTreeSet;

/// An increment that succeeded.
#[derive(Debug)]
struct Section<'a> {
    held: Span,
    read: u64,
    call: &'a Call<Increment>,
}

pub fn check(history: &History, found: &mut Violations) {
    for lock in Lock::ALL {
        check_lock(history, lock, found);
    }
    for trespass in history.trespasses.iter().filter(|trespass| trespass.is_ok()) {
        found.add(Anomaly::FenceBreached, format!("{trespass:?}"));
    }
}

fn check_lock(history: &History, lock: Lock, found: &mut Violations) {
    let calls = || history.increments.iter().filter(move |call| call.op.lock == lock);
    let tried_writes = calls().filter(|call| call.op.held.is_some());
    let mut written = BTreeSet::from([0]);
    written.extend(tried_writes.filter_map(|call| call.op.read.number()).map(|read| read + 1));
    let is_written = |content: &Content| content.number().is_some_and(|it| written.contains(&it));
    // A call that failed before its read leaves the content empty.
    for call in calls().filter(|call| call.op.read != Content::Empty && !is_written(&call.op.read))
    {
        found.add(Anomaly::UnwrittenValue, format!("{call:?}"));
    }

    let mut sections: Vec<Section> = calls()
        .filter(|call| call.is_ok())
        .filter_map(|call| {
            Some(Section { held: call.op.held?, read: call.op.read.number()?, call })
        })
        .collect();
    sections.sort_by_key(|section| section.held.start);
    for (first, second) in sections.iter().zip(sections.iter().skip(1)) {
        let anomaly = if second.held.start < first.held.end {
            Anomaly::TwoHolders
        } else if second.read <= first.read {
            Anomaly::LostUpdate
        } else if second.call.op.token <= first.call.op.token {
            Anomaly::TokenNotIncreasing
        } else {
            continue;
        };
        found.add(anomaly, format!("{:?}, then {:?}", first.call, second.call));
    }

    for state in &history.final_states {
        let counter = match lock {
            Lock::File => &state.file_counter,
            Lock::Ticket => &state.ticket_counter,
        };
        let evidence = format!("{lock:?} ends as {counter:?} on {:?}", state.host);
        if !is_written(counter) {
            found.add(Anomaly::UnwrittenValue, evidence);
        } else if let Some(last) = sections.last().filter(|it| counter.number() <= Some(it.read)) {
            found.add(Anomaly::LostUpdate, format!("{evidence}, after {:?}", last.call));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{anomalies, failed, final_state, ok, span};
    use super::*;
    use crate::faults::history::{FinalState, Record, Trespass};
    use Anomaly::*;

    fn increment(start: u64, token: u64, read: u64) -> Call<Increment> {
        let (read, held) = (Content::Number(read), Some(span(start, start + 10)));
        ok(0, 0, start + 11, Increment { lock: Lock::File, token, read, held })
    }

    fn after_first(record: impl Into<Record>) -> Vec<Anomaly> {
        anomalies(check, [increment(10, 5, 0).into(), record.into()])
    }

    #[test]
    fn a_second_holder_is_found_unless_its_write_was_refused() {
        assert_eq!(after_first(increment(30, 6, 1)), []);
        assert_eq!(after_first(increment(15, 6, 0)), [TwoHolders]);
        assert_eq!(after_first(failed(increment(15, 6, 0))), []);
    }

    #[test]
    fn lost_and_invented_increments_are_found() {
        assert_eq!(after_first(increment(30, 6, 0)), [LostUpdate]);
        assert_eq!(after_first(increment(30, 6, 2)), [UnwrittenValue]);
        let ending =
            |counter| FinalState { file_counter: Content::Number(counter), ..final_state() };
        assert_eq!(after_first(ending(1)), []);
        assert_eq!(after_first(ending(0)), [LostUpdate]);
        assert_eq!(after_first(ending(2)), [UnwrittenValue]);
    }

    #[test]
    fn a_failed_increment_may_have_taken_effect() {
        let calls = [increment(10, 5, 0), failed(increment(30, 6, 1)), increment(50, 7, 2)];
        assert_eq!(anomalies(check, calls.map(Record::from)), []);
    }

    #[test]
    fn a_repeated_token_and_a_breached_fence_are_found() {
        assert_eq!(after_first(increment(30, 5, 1)), [TokenNotIncreasing]);
        assert_eq!(after_first(ok(1, 30, 31, Trespass)), [FenceBreached]);
        assert_eq!(after_first(failed(ok(1, 30, 31, Trespass))), []);
    }
}
