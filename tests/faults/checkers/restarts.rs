//! Checks that the orderly restart of a host with a persistent mount fails no call and takes no
//! lock, on any host.

use super::disks::{STALL_LIMIT, stalled_time};
use super::violation::{Anomaly, Violations};
use crate::faults::history::{Call, History, Span, Time};
use crate::faults::injection::Kind;
use std::fmt::Debug;

pub fn check(history: &History, found: &mut Violations) {
    let mut calm_since = Time(0);
    for (position, fault) in history.faults.iter().enumerate() {
        // A lost lock may show only after the recovery.
        let end = history.faults.get(position + 1).map_or(Time::NEVER, |next| next.span.start);
        let span = Span { start: fault.span.start, end };

        if fault.kind == Kind::Restart && stalled_time(history, span) < STALL_LIMIT {
            let trial = Trial { calm_since, span };
            let held = history.held_writes.iter().filter(|it| it.op.confirmed >= calm_since);
            trial.check(held, found);
            trial.check(&history.appends, found);
            trial.check(&history.bulk_writes, found);
            trial.check(&history.increments, found);
        }
        calm_since = fault.span.end;
    }
}

/// The time in which only a restart can have made a call fail.
struct Trial {
    /// The recovery from the previous fault.
    calm_since: Time,
    /// From the restart to the next fault.
    span: Span,
}

impl Trial {
    fn check<'a, T: Debug + 'a>(
        &self,
        calls: impl IntoIterator<Item = &'a Call<T>>,
        found: &mut Violations,
    ) {
        for call in calls {
            let ends_within = (self.span.start..self.span.end).contains(&call.span.end);
            if !call.is_ok() && call.span.start >= self.calm_since && ends_within {
                found.add(Anomaly::FailedByRestart, format!("{call:?} in {:?}", self.span));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{anomalies, failed, fault, ok};
    use super::*;
    use crate::faults::history::{Bulk, InjectedFault};

    #[test]
    fn a_failed_call_is_found_unless_another_fault_explains_it() {
        let with = |call: Call<Bulk>| {
            let restart = InjectedFault { kind: Kind::Restart, ..fault(30, 40) };
            anomalies(
                check,
                [fault(10, 20).into(), restart.into(), fault(50, 60).into(), call.into()],
            )
        };

        assert_eq!(with(ok(0, 25, 45, Bulk)), []);
        assert_eq!(with(failed(ok(0, 25, 45, Bulk))), [Anomaly::FailedByRestart]);
        assert_eq!(with(failed(ok(0, 15, 45, Bulk))), []);
        assert_eq!(with(failed(ok(0, 25, 55, Bulk))), []);
    }
}
