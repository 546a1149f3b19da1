//! An idle replica with the default settings seldom wakes, and stays healthy.

use crate::support::cluster::Cluster;
use crate::support::{KEEPFS, can_mount, eventually};
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

/// The threads that have timers while they are busy. Those would wake them 54 times a second.
const THREADS: [&str; 3] = ["driver", "mount-leases", "disk-watch"];
const WAKE_UPS_PER_SECOND_MAX: f64 = 40.0;

fn wake_ups(pid: u32) -> u64 {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let statuses = tasks.flat_map(|task| fs::read_to_string(task.path().join("status")));

    let count = |status: String| {
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        field("Name:").filter(|name| THREADS.contains(name))?;
        field("voluntary_ctxt_switches:")?.parse::<u64>().ok()
    };
    let counts = Vec::from_iter(statuses.filter_map(count));

    assert_eq!(counts.len(), THREADS.len());
    counts.iter().sum()
}

#[test]
fn idle_replicas_wake_only_for_heartbeats() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start_as(Path::new(KEEPFS), 3, &[]);
    let mean = || cluster.replicas.iter().map(|it| wake_ups(it.pid())).sum::<u64>() as f64 / 3.0;

    eventually("the replicas rest", Duration::from_secs(30), || {
        let began = Instant::now();
        let before = mean();
        std::thread::sleep(Duration::from_secs(3));

        (mean() - before) / began.elapsed().as_secs_f64() < WAKE_UPS_PER_SECOND_MAX
    });

    cluster.sh(&format!("{KEEPFS} status --check --at $a; echo 1 > $a/f; grep 1 $b/f"));
}
