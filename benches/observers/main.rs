//! Measures how idle observers affect writers.
//!
//! Runs three replica processes and up to fifty `keepfs mount` observers, each of which reads one
//! file and then idles.
//!
//! `cargo bench --bench observers` takes four minutes and plots `target/tmp/observers.svg`. `-- 10
//! 50` selects the observer counts, and `--files N` the size of the tree.
//!
//! These words after `--` select another benchmark. Add `--help` for its options.
//!
//! * `fleet`: a thousand observers without mounts, beside ZooKeeper or through restarts.
//!   `--rolling 5` restarts all replicas five times.
//! * `tree-size`: a scoped host and `cat --cluster`, in a small and in a large tree.
//! * `soak`: memory and disk space under a mixed load, through many compactions of the log. It
//!   fails if a peak grows by a tenth in the last third.

#[path = "../speed/cpu.rs"]
#[allow(dead_code)]
mod cpu;
mod fleet;
mod plot;
mod soak;
#[path = "../../tests/support/mod.rs"]
mod support;
mod tree_size;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};
use support::cluster::{Cluster, quoted};
use support::{KEEPFS, detach, send};

/// The duration of each measurement, with one writer and with eight.
const SPAN: Duration = Duration::from_secs(4);
const WRITERS: usize = 8;
const FILLERS: usize = 100;
const FILES: usize = 20_000;
/// The target: write latency with fifty idle observers, relative to none.
const RATIO_MAX: f64 = 1.5;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| arg != "--bench").collect();
    match args.first().map(String::as_str) {
        Some("fleet") => return fleet::run(&args),
        Some("fleet-worker") => fleet::serve_as_worker(),
        Some("soak") => return soak::run(&args),
        Some("tree-size") => return tree_size::run(&args),
        _ => {}
    }

    let mut numbers: Vec<usize> = args.iter().flat_map(|arg| arg.parse()).collect();
    let files = args.iter().position(|arg| arg == "--files").and_then(|_| numbers.pop());
    if numbers.is_empty() {
        numbers = vec![10, 25, 50];
    }
    let cluster = Cluster::start_with(3, &[]);
    fill(&cluster, files.unwrap_or(FILES));
    println!("load {}; a tree of {} files", cpu::load(), files.unwrap_or(FILES));
    println!("observers          write p50      p99   8 writers   leader's CPU a write   attached");
    let mut lines = Vec::new();
    for mode in ["strict", "relaxed"] {
        let mut points = vec![measure(&cluster, mode, &[])];
        let mut observers = Vec::new();
        for number in &numbers {
            while observers.len() < *number {
                observers.push(Observer::start(&cluster, mode, observers.len()));
            }
            // Let the observers register their interest sets.
            sleep(Duration::from_secs(2));
            points.push(measure(&cluster, mode, &observers));
        }
        lines.push((mode, points));
    }
    fs::write(concat!(env!("CARGO_TARGET_TMPDIR"), "/observers.svg"), plot::svg(&lines)).unwrap();
    let strict = &lines[0].1;
    let worst =
        strict.iter().map(|point| point.values[0] / strict[0].values[0]).fold(0.0, f64::max);
    println!("with strict observers a write takes {worst:.2} times as long; load {}", cpu::load());
    if worst <= RATIO_MAX { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn fill(cluster: &Cluster, files: usize) {
    let root = cluster.path(0, "many");
    fs::create_dir(&root).unwrap();
    std::thread::scope(|scope| {
        for writer in 0..FILLERS {
            let directory = root.join(writer.to_string());
            scope.spawn(move || {
                fs::create_dir(&directory).unwrap();
                for file in 0..files / FILLERS {
                    File::create(directory.join(file.to_string())).unwrap();
                }
            });
        }
    });
    for writer in 0..WRITERS {
        fs::write(cluster.path(0, &format!("many/written-{writer}")), "").unwrap();
    }
    create_config(cluster);
}

/// Returns a mount token. `args` go to `keepfs token`.
fn issue_token(cluster: &Cluster, args: &str) -> String {
    let at = quoted(&cluster.replicas[0].data);
    cluster.sh(&format!("{KEEPFS} token --at {at} --role mount {args}")).trim().to_owned()
}

/// Creates the file that every observer reads.
fn create_config(cluster: &Cluster) {
    fs::create_dir(cluster.path(0, "config")).unwrap();
    fs::write(cluster.path(0, "config/all"), "read by all").unwrap();
}

/// Measures writes on the leader's mount and prints one table row.
fn measure(cluster: &Cluster, mode: &str, observers: &[Observer]) -> plot::Point {
    let leader = &cluster.replicas[cluster.leader(0)];
    let write = |number: usize| {
        let path = leader.mount.join(format!("many/written-{number}"));
        let file = File::options().write(true).open(path).unwrap();
        let (started, mut latencies) = (Instant::now(), Vec::new());
        while started.elapsed() < SPAN {
            let one = Instant::now();
            file.write_all_at(&[b'k'; 100], 0).unwrap();
            latencies.push(one.elapsed());
        }
        latencies
    };
    // The first round warms up.
    write(0);
    let mut alone = write(0);
    alone.sort();
    let before = cpu::used(leader.pid()).unwrap();
    let together: usize = std::thread::scope(|scope| {
        let write = &write;
        let all: Vec<_> = (0..WRITERS).map(|number| scope.spawn(move || write(number))).collect();
        all.into_iter().map(|one| one.join().unwrap().len()).sum()
    });
    let used = Duration::from_nanos(cpu::used(leader.pid()).unwrap() - before);
    let (p50, p99) = (alone[alone.len() / 2], alone[alone.len() * 99 / 100]);
    let (rate, cost) = (together as f64 / SPAN.as_secs_f64(), used / together.max(1) as u32);
    let mut attached: Vec<_> =
        observers.iter().rev().take(5).map(|observer| observer.attached).collect();
    attached.sort();
    let attached =
        attached.get(attached.len() / 2).map_or(f64::NAN, |median| median.as_millis() as f64);
    let observers = observers.len();
    let [p50, p99, cost] = [p50, p99, cost].map(|time| time.as_micros() as f64);
    let last = if observers == 0 { String::new() } else { format!("{attached:>7} ms") };
    println!(
        "{observers:>2} {mode:<13} {p50:>8} us {p99:>5} us {rate:>9.0}/s {cost:>19} us {last}"
    );
    plot::Point { observers, values: [p50, rate, cost, attached] }
}

/// A `keepfs mount` process.
struct Observer {
    process: Child,
    mount: PathBuf,
    /// The time from its start to its first reply.
    attached: Duration,
}

impl Observer {
    fn start(cluster: &Cluster, mode: &str, number: usize) -> Observer {
        let options: &[&str] = if mode == "relaxed" { &["-o", "relaxed"] } else { &[] };
        Observer::enroll(cluster, &format!("{mode}-{number}"), &issue_token(cluster, ""), options)
    }

    fn enroll(cluster: &Cluster, name: &str, token: &str, options: &[&str]) -> Observer {
        let (mount, state) = (cluster.dir.path().join(name), format!("{name}.state"));
        let log = File::create(cluster.dir.path().join(format!("{name}.log"))).unwrap();
        let mut command = Command::new(KEEPFS);
        command.args(["mount", "--name", name, "--state"]).arg(cluster.dir.path().join(state));
        command.args(options).arg(token).arg(&mount).stdin(Stdio::null());
        command.stdout(log.try_clone().unwrap()).stderr(log);
        let begun = Instant::now();
        let process = command.spawn().unwrap();
        while !mount.join("config/all").exists() {
            assert!(begun.elapsed() < Duration::from_secs(60), "{name} is not mounted");
            sleep(Duration::from_millis(1));
        }
        let attached = begun.elapsed();
        assert_eq!(fs::read(mount.join("config/all")).unwrap(), b"read by all");
        Observer { process, mount, attached }
    }
}

impl Drop for Observer {
    fn drop(&mut self) {
        send(self.process.id(), libc::SIGTERM);
        let _ = self.process.wait();
        detach(&self.mount);
    }
}

/// Returns a process's resident memory in MiB, without the pages of its program.
fn memory_mib(pid: u32) -> f64 {
    let status = keepfs::procfs::status(pid).expect("the process runs");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<f64>().unwrap() / 1024.0
}
