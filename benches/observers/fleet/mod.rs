//! Measures three replicas with a thousand light observers, beside three ZooKeeper servers with as
//! many sessions and watches.
//!
//! A light observer has a certificate, a session, a tree and an interest set, but no FUSE mount.
//! All clients run in a few worker processes, watch one file, and have a session timeout of 10 s.

mod keepfs_client;
mod rolling;
mod system;
mod worker;
mod zookeeper_client;

use crate::cpu;
use crate::support::KEEPFS;
use crate::support::zookeeper::ZOOKEEPER_JAR;
use clap::Parser;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};
use system::{Keepfs, System, ZooKeeper};
use worker::{Census, Worker};

pub use keepfs_client::enroll;
pub use worker::serve as serve_as_worker;

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The file that all clients watch. It holds a version number.
const WATCHED: &str = "/config/all";
/// The file that no client reads.
const UNREAD: &str = "/other/unread";
/// The time for clients to become idle after a step.
const SETTLING: Duration = Duration::from_secs(3);

#[derive(Parser)]
#[command(name = "fleet")]
struct Options {
    /// The number of observers, and of ZooKeeper sessions.
    #[arg(long, default_value_t = 1000)]
    clients: usize,
    /// The number of processes that run them.
    #[arg(long, default_value_t = 4)]
    processes: usize,
    /// The number of observers that each process starts at the same time.
    #[arg(long, default_value_t = 4)]
    at_once: usize,
    /// The binary of the replicas. The observers are built into the benchmark.
    #[arg(long, default_value = KEEPFS)]
    keepfs: PathBuf,
    /// Further arguments of `keepfs token`. The observers read /config/all.
    #[arg(long, default_value = "--read /config", allow_hyphen_values = true)]
    token_args: String,
    /// The seconds of each measurement.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// The seconds of writes before ZooKeeper is measured, in which its JVM compiles.
    #[arg(long, default_value_t = 60)]
    warm_up: u64,
    /// The milliseconds between two unread writes. Without `--read`, every observer applies each
    /// write, and here they all share the replicas' cores.
    #[arg(long, default_value_t = 0)]
    write_pause: u64,
    /// Leaves ZooKeeper out.
    #[arg(long)]
    no_zookeeper: bool,
    /// Instead, restarts all replicas in turn this many times, while every core is kept busy.
    #[arg(long, value_name = "RUNS")]
    rolling: Option<usize>,
}

/// What is measured both without and with clients.
struct Costs {
    /// The share of one core that the three idle servers use together.
    idle_cpu: f64,
    unread_write: Duration,
}

struct Column {
    name: &'static str,
    alone: Costs,
    loaded: Costs,
    last_watcher: Duration,
    after_restart: Census,
}

/// Runs the benchmark. Fails if keepfs loses a session.
pub fn run(args: &[String]) -> ExitCode {
    let options = Options::parse_from(args);
    let keepfs = Keepfs::start(&options.keepfs, &options.token_args, options.at_once);
    if let Some(runs) = options.rolling {
        let mut workers = start_workers(&keepfs, &options);
        return rolling::run(keepfs, &mut workers, runs);
    }

    let mut columns = vec![measure("keepfs", keepfs, &options, Duration::from_secs(1))];

    if !options.no_zookeeper && Path::new(ZOOKEEPER_JAR).exists() {
        let warm_up = Duration::from_secs(options.warm_up);
        columns.push(measure("ZooKeeper", ZooKeeper::start(), &options, warm_up));
    }

    print_table(&columns, options.clients);
    if columns[0].after_restart.lost == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn measure(
    name: &'static str,
    mut system: impl System,
    options: &Options,
    warm_up: Duration,
) -> Column {
    let span = Duration::from_secs(options.seconds);
    let pause = Duration::from_millis(options.write_pause);
    eprintln!("{name}: without clients; load {}", cpu::load());
    time_unread_writes(&system, warm_up, pause);
    let alone = measure_costs(&system, span, pause);

    eprintln!("{name}: starting {} clients", options.clients);
    let mut workers = start_workers(&system, options);
    let loaded = measure_costs(&system, span, pause);
    eprintln!("{name}: writing the watched file");
    let last_watcher = time_watched_writes(&system, &mut workers, span);

    eprintln!("{name}: restarting the leader of {:?}", census(&mut workers));
    system.restart_leader();
    sleep(2 * SESSION_TIMEOUT);
    Column { name, alone, loaded, last_watcher, after_restart: census(&mut workers) }
}

fn start_workers(system: &impl System, options: &Options) -> Vec<Worker> {
    let share = |index: usize| (options.clients + index) / options.processes;
    let setups = (0..options.processes).map(|index| system.setup(index, share(index)));
    let setups = Vec::from_iter(setups);

    let began = Instant::now();
    let mut workers = Vec::from_iter(setups.iter().map(Worker::start));
    workers.iter_mut().for_each(|worker| _ = worker.await_version(0));
    eprintln!("all clients have started in {:.1?}; load {}", began.elapsed(), cpu::load());

    // Observers first spread evenly over the replicas.
    sleep(SESSION_TIMEOUT);
    workers
}

fn measure_costs(system: &impl System, span: Duration, pause: Duration) -> Costs {
    let pids = system.pids();
    let used = || pids.iter().map(|pid| cpu::used(*pid).expect("the server runs")).sum::<u64>();

    sleep(SETTLING);
    let before = used();
    sleep(span);
    let idle_cpu = (used() - before) as f64 / span.as_nanos() as f64;

    Costs { idle_cpu, unread_write: time_unread_writes(system, span, pause) }
}

fn time_unread_writes(system: &impl System, span: Duration, pause: Duration) -> Duration {
    let mut write = system.writer(UNREAD);
    median_within(span, || {
        sleep(pause);
        let began = Instant::now();
        write(&[b'k'; 100]);
        began.elapsed()
    })
}

/// Returns the median time from the start of a write until the last client has its data.
fn time_watched_writes(system: &impl System, workers: &mut [Worker], span: Duration) -> Duration {
    let mut write = system.writer(WATCHED);
    let mut version = 0;

    sleep(SETTLING);
    median_within(span, || {
        sleep(Duration::from_millis(100));
        version += 1;
        let began = worker::now();
        write(&worker::content(version));

        let seen = workers.iter_mut().map(|worker| worker.await_version(version));
        seen.max().expect("there is a worker") - began
    })
}

/// Takes at least one sample, and more until `span` has passed.
fn median_within(span: Duration, mut sample: impl FnMut() -> Duration) -> Duration {
    let began = Instant::now();
    let mut samples = vec![sample()];
    while began.elapsed() < span {
        samples.push(sample());
    }

    samples.sort();
    samples[samples.len() / 2]
}

fn census(workers: &mut [Worker]) -> Census {
    workers.iter_mut().map(Worker::census).fold(Census::default(), Census::merge)
}

fn print_table(columns: &[Column], clients: usize) {
    let row = |label: &str, cell: &dyn Fn(&Column) -> String| {
        println!("| {label} | {} |", Vec::from_iter(columns.iter().map(cell)).join(" | "));
    };
    let percent = |costs: &Costs| format!("{:.2} % of a core", costs.idle_cpu * 100.0);
    let millis = |time: Duration| format!("{:.2} ms", time.as_secs_f64() * 1000.0);

    row(&format!("{clients} clients; load {}", cpu::load()), &|it| it.name.to_owned());
    row("---", &|_| "---".to_owned());
    row("Idle CPU time of three servers, without clients", &|it| percent(&it.alone));
    row("The same with clients", &|it| percent(&it.loaded));
    row("A file that all watch, until the last has it: p50", &|it| millis(it.last_watcher));
    row("A write that no client reads, without clients: p50", &|it| millis(it.alone.unread_write));
    row("The same with clients", &|it| {
        let ratio = it.loaded.unread_write.div_duration_f64(it.alone.unread_write);
        format!("{} ({ratio:.2} times)", millis(it.loaded.unread_write))
    });
    row("Sessions lost in a restart of the leader", &|it| it.after_restart.lost.to_string());
    row("Clients per server, 20 s later", &|it| {
        format!("{:?}", Vec::from_iter(it.after_restart.per_server.values()))
    });
}
