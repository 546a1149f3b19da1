//! Measures how long writes stall when the leader is killed, paused or stopped.
//!
//! Runs three replica processes with default settings, and writes through the followers' mounts.
//!
//! `cargo bench --bench failover -- [KILLS [FREEZES [STOPS]]]` sets the repetitions. `-- --calm
//! [SECONDS [BURNERS]]` instead checks that CPU overload causes no elections.
//! `KEEPFS_TEST_PROGRAM=PATH` measures another binary.

#[path = "../speed/cpu.rs"]
#[allow(dead_code)]
mod cpu;
#[path = "../../tests/support/mod.rs"]
mod support;
mod writer;

use std::process::{Child, Command, ExitCode, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};
use support::cluster::Cluster;
use support::eventually;
use writer::Writer;

/// Targets for the median and 99th percentile of the write stall. A kill costs a read lease.
const KILL_MEDIAN: Duration = Duration::from_millis(450);
const KILL_LONGEST: Duration = Duration::from_millis(700);
const FREEZE_MEDIAN: Duration = Duration::from_secs(1);
const STOP_LONGEST: Duration = Duration::from_millis(100);
/// The default number of busy-loop processes for `--calm`.
const BURNERS: u64 = 10;
/// How long writers are measured around a graceful stop.
const STOP_WINDOW: Duration = Duration::from_millis(1500);

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let numbers: Vec<u64> = args.iter().flat_map(|arg| arg.parse()).collect();
    let count = |position: usize, default: u64| numbers.get(position).copied().unwrap_or(default);
    let mut cluster = Cluster::start_chosen(3, &[]);
    cluster.sh("for i in 0 1 2; do echo 0 > $a/$i; done");
    println!("load {}", cpu::load());
    let targets_met = if args.iter().any(|arg| arg == "--calm") {
        survives_overload(&cluster, Duration::from_secs(count(0, 600)), count(1, BURNERS))
    } else {
        let kills = lose_leaders(&mut cluster, count(0, 100), libc::SIGKILL);
        let freezes = lose_leaders(&mut cluster, count(1, 20), libc::SIGSTOP);
        let stops = stop_leaders(&mut cluster, count(2, 20));
        let killed = is_within("killed", &kills, KILL_MEDIAN, KILL_LONGEST);
        let frozen = is_within("frozen", &freezes, FREEZE_MEDIAN, Duration::MAX);
        killed && frozen && stops
    };
    println!("load {}", cpu::load());
    if targets_met { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Waits until all replicas are ready and agree on a leader, then one more second. Returns the
/// leader.
fn settle(cluster: &mut Cluster) -> usize {
    cluster.wait_ready();
    let mut leader = None;
    eventually("all replicas agree on a leader", Duration::from_secs(60), || {
        let status: Vec<_> = cluster.replicas.iter().flat_map(|replica| replica.status()).collect();
        let leads = |index: usize| status.get(index).and_then(|status| status["leader"].as_str());
        let all = |name: &str| (0..3).all(|index| leads(index) == Some(name));
        let named = leads(0).filter(|name| all(name));
        leader = named.and_then(|name| cluster.replicas.iter().position(|one| one.name == name));
        leader.is_some()
    });
    sleep(Duration::from_secs(1));
    leader.expect("a leader was found")
}

fn take_read_lease(cluster: &Cluster, host: usize) {
    std::fs::read(cluster.path(host, "0")).expect("a file on the mount");
}

/// Signals the leader `times` times. Returns each delay until a write begun after the signal
/// completes.
fn lose_leaders(cluster: &mut Cluster, times: u64, signal: i32) -> Vec<Duration> {
    let mut waits = Vec::new();
    for _ in 0..times {
        let leader = settle(cluster);
        let writer = Writer::start(&cluster.path((leader + 1) % 3, "1"));
        sleep(Duration::from_millis(50));
        take_read_lease(cluster, leader);
        let lost = Instant::now();
        cluster.replicas[leader].signal(signal);
        waits.push(writer.first_after(lost));
        if signal == libc::SIGSTOP {
            cluster.replicas[leader].signal(libc::SIGCONT);
        } else {
            cluster.replicas[leader].kill();
            cluster.run(&[leader]);
        }
    }
    waits
}

/// Measures the longest write during a graceful stop of the leader, and in a control run. Returns
/// whether the target is met.
fn stop_leaders(cluster: &mut Cluster, times: u64) -> bool {
    let (mut stops, mut control) = (Vec::new(), Vec::new());
    for _ in 0..times {
        let leader = settle(cluster);
        control.push(longest_write_during(cluster, leader, |_| {}));
        stops.push(longest_write_during(cluster, leader, |cluster| {
            take_read_lease(cluster, leader);
            cluster.replicas[leader].stop();
        }));
        cluster.run(&[leader]);
    }
    is_within("control", &control, Duration::MAX, Duration::MAX);
    is_within("stopped", &stops, STOP_LONGEST, STOP_LONGEST)
}

/// Returns the longest write on the two followers while `action` runs.
fn longest_write_during(
    cluster: &mut Cluster,
    leader: usize,
    action: impl FnOnce(&mut Cluster),
) -> Duration {
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let writers = others.map(|index| Writer::start(&cluster.path(index, &index.to_string())));
    let end = Instant::now() + STOP_WINDOW;
    action(cluster);
    sleep(end.saturating_duration_since(Instant::now()));
    writers.into_iter().map(Writer::longest).max().expect("two writers")
}

/// Prints percentiles. Returns whether p50 is within `median` and p99 within `longest`.
fn is_within(label: &str, waits: &[Duration], median: Duration, longest: Duration) -> bool {
    let mut sorted = waits.to_vec();
    sorted.sort();
    let Some(last) = sorted.last().copied() else { return true };
    let percentile = |percent: usize| sorted[(sorted.len() * percent / 100).min(sorted.len() - 1)];
    println!(
        "{label}: {} times, median {:.1?}, p90 {:.1?}, p99 {:.1?}, longest {last:.1?}",
        sorted.len(),
        percentile(50),
        percentile(90),
        percentile(99)
    );
    percentile(50) <= median && percentile(99) <= longest
}

/// Overloads the CPU for `length` and returns whether the term stayed the same.
fn survives_overload(cluster: &Cluster, length: Duration, burners: u64) -> bool {
    let burn =
        |_| Command::new("sh").args(["-c", "while :; do :; done"]).stdin(Stdio::null()).spawn();
    let mut burners: Vec<Child> = (0..burners).flat_map(burn).collect();
    let term = || cluster.replicas[0].status().map(|status| status["term"].as_u64());
    let before = term();
    let writer = Writer::start(&cluster.path(1, "1"));
    sleep(length);
    let longest = writer.longest();
    println!("load {}", cpu::load());
    for burner in &mut burners {
        let _ = burner.kill();
        let _ = burner.wait();
    }
    let after = term();
    println!("{length:?}: term {before:?}, then {after:?}; the longest write took {longest:.1?}");
    before == after
}
