//! Checks reads through a descriptor that is already open, which no lease covers (C1).
//!
//! A mount may miss a write if it is disconnected, or lags by `visibility_timeout`. A probe
//! therefore counts only if it overlaps no fault, begins with the mount caught up, and neither it
//! nor anything just before it was slow. One such miss is still possible, before the leader learns
//! that the mount has caught up. Repeated misses are not.

use super::violation::{Anomaly, Violations};
use crate::faults::history::{Call, History, Host, Probe, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// Half of the default `visibility_timeout`.
const SLOW: Duration = Duration::from_millis(100);
/// Probes do not count for this long after a slow one, or after a stall.
const AFTERMATH: Duration = Duration::from_secs(1);
/// This many misses on one mount between two faults are a violation.
const MISSES: usize = 3;

pub fn check(history: &History, found: &mut Violations) {
    let mut misses: BTreeMap<(Host, usize), Vec<&Call<Probe>>> = BTreeMap::new();
    let mut last_slow: Option<Time> = None;
    // One process makes the probes, so they are in order.
    for probe in &history.probes {
        if !probe.is_ok() || probe.span.length() >= SLOW {
            last_slow = Some(probe.span.end);
            continue;
        }
        let recently = probe.span.with_lead(AFTERMATH);
        let is_excused = probe.op.saw_write
            || last_slow.is_some_and(|end| end >= recently.start)
            || history.has_stall_in(recently)
            || history.faults.iter().any(|fault| fault.span.overlaps(probe.span));
        if !is_excused {
            let earlier = history.faults.iter().filter(|fault| fault.span.end < probe.span.start);
            misses.entry((probe.host, earlier.count())).or_default().push(probe);
        }
    }
    for probes in misses.values().filter(|probes| probes.len() >= MISSES) {
        found.add(Anomaly::StaleMount, format!("{} misses: {:?}", probes.len(), &probes[..MISSES]));
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{anomalies, fault, ok, span};
    use super::*;
    use crate::faults::history::{Record, Stall};

    fn probe(start: u64, end: u64, saw_write: bool) -> Record {
        ok(3, start, end, Probe { writer: Host(0), saw_write }).into()
    }

    #[test]
    fn a_stale_mount_is_found_unless_it_may_have_been_behind() {
        let after = |first: Record| {
            let misses = [5000, 5100, 5200].map(|start| probe(start, start + 5, false));
            anomalies(check, [first].into_iter().chain(misses))
        };
        assert_eq!(after(probe(4500, 4505, true)), [Anomaly::StaleMount]);
        assert_eq!(after(fault(1000, 4900).into()), [Anomaly::StaleMount]);
        assert_eq!(after(probe(4500, 4800, true)), []);
        assert_eq!(after(Stall(span(4000, 4500)).into()), []);
        assert_eq!(after(fault(1000, 5050).into()), []);
    }
}
