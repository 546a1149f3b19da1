//! The figures of a run: faults, operations, recovery times and memory.

use crate::faults::checkers::disks;
use crate::faults::checkers::progress::Workload;
use crate::faults::history::{History, Host, MemorySample};
use crate::support::node;
use std::collections::BTreeMap;
use std::time::Duration;

pub fn text(history: &History) -> String {
    let mut lines =
        vec![faults(history), operations(history), recovery(history), sick_disks(history)];
    let probes = history.probes.iter().filter(|probe| probe.is_ok());
    let stale = probes.filter(|probe| !probe.op.saw_write).count();
    let longest = history.stalls.iter().map(|stall| stall.0.length()).max().unwrap_or_default();
    lines.push(format!("reads without a barrier that missed a write: {stale}"));
    lines.push(format!("ZooKeeper sessions that expired: {}", history.session_expiries.len()));
    lines.push(format!("stalls of the machine: {}, longest {longest:.1?}", history.stalls.len()));
    lines.extend(Host::all().filter_map(|host| memory(history, host)));
    lines.join("\n") + "\n"
}

fn faults(history: &History) -> String {
    let mut counts = BTreeMap::new();
    for fault in &history.faults {
        *counts.entry(fault.kind).or_insert(0) += 1;
    }

    let timeout = node::defaults().session_timeout.0;
    let long = history.faults.iter().filter(|it| it.healed.since(it.span.start) > timeout).count();
    format!("faults: {counts:?}; {long} outlasted the session timeout")
}

fn sick_disks(history: &History) -> String {
    let mut trials = disks::trials(history);
    trials.retain(|trial| trial.fault.kind.hits_one_disk());
    let writes = || trials.iter().flat_map(|trial| &trial.writes);
    let [replica, observer] = [true, false].map(|is_replica| {
        let writes = writes().filter(|write| write.host.is_replica() == is_replica);
        writes.map(|write| write.span.length()).max().unwrap_or_default()
    });

    format!(
        "writes beside one sick disk: {} in {} faults; longest {replica:.1?} on a replica, \
         {observer:.1?} on an observer",
        writes().count(),
        trials.len()
    )
}

fn operations(history: &History) -> String {
    let count = |workload: Workload| format!("{workload:?}: {}", workload.successes(history).len());
    format!("successful operations: {}", Workload::ALL.map(count).join(", "))
}

fn recovery(history: &History) -> String {
    let mut times: Vec<Duration> =
        history.faults.iter().map(|fault| fault.span.end.since(fault.healed)).collect();
    times.sort();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    let longest = times.last().copied().unwrap_or_default();
    format!("from healing until all hosts had written: median {median:.1?}, longest {longest:.1?}")
}

/// Describes the host's peak, and the course of its longest-lived process: a restart hides growth.
fn memory(history: &History, host: Host) -> Option<String> {
    let samples: Vec<&MemorySample> = history.memory.iter().filter(|it| it.host == host).collect();
    let mib = |sample: &MemorySample| format!("{:.1}", sample.kib as f64 / 1024.0);
    let peak = mib(samples.iter().max_by_key(|sample| sample.kib)?);
    let age = |life: &[&MemorySample]| life[life.len() - 1].at.since(life[0].at).as_secs();
    let life = samples.chunk_by(|a, b| a.pid == b.pid).max_by_key(|life| age(life))?;
    let course = [0, 1, 2, 3, 4].map(|quarter| mib(life[(life.len() - 1) * quarter / 4]));
    let role = if host.is_replica() { "replica" } else { "observer" };
    Some(format!(
        "memory of {role} {host:?}: peak {peak} MiB; over its longest life of {} s: {} MiB",
        age(life),
        course.join(", ")
    ))
}
