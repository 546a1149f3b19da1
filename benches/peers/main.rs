//! Compares keepfs with ZooKeeper and etcd: writers, creators, a contended lock and the loss of the
//! leader. Each system runs three servers on loopback with its own defaults.
//!
//! With `--protocol`, keepfs is used through its ZooKeeper listener instead of its mounts, by the
//! same client as ZooKeeper. That adds pipelined requests, watches and memory. `--all` does both.
//!
//! Every system is warmed up until its throughput stops rising. The systems then take turns in
//! short rounds, so that noise disturbs all alike. A peer that is not installed is left out.
//! `KEEPFS_TEST_ZOOKEEPER` is the class path of another ZooKeeper than the installed one.
//!
//! `cargo bench --bench peers -- --help` lists the options. The result is Markdown on standard
//! output; progress goes to standard error.

#[path = "../speed/cpu.rs"]
#[allow(dead_code)]
mod cpu;
mod etcd;
mod grpc;
mod measure;
mod memory;
mod mounted;
mod protocol;
mod servers;
mod shell;
mod slow_disks;
mod subject;
#[path = "../../tests/support/mod.rs"]
mod support;
mod system;
mod table;
mod warm_up;
mod workload;
mod zookeeper;

use clap::{Parser, ValueEnum};
use memory::Load;
use servers::{Build, Product};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use subject::Subject;
use system::System;
use table::{Column, Table};
use workload::Workload;
use zookeeper::ZooKeeper;

#[derive(Parser)]
struct Options {
    /// How many turns each system has at each workload; 0 measures only memory
    #[arg(default_value_t = 5, value_parser = clap::value_parser!(u32).range(0..=1000))]
    rounds: u32,
    /// How many times each system's leader is killed
    #[arg(default_value_t = 5, value_parser = clap::value_parser!(u32).range(0..=1000))]
    kills: u32,
    /// Length of one turn, in milliseconds
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(10..=10_000))]
    turn_ms: u64,
    /// Measure this binary instead of the one Cargo built; repeat to compare builds
    #[arg(long, value_name = "PATH")]
    keepfs: Vec<PathBuf>,
    /// Run only these workloads
    #[arg(long, value_delimiter = ',')]
    only: Vec<Workload>,
    /// Leave these peers out
    #[arg(long, value_delimiter = ',')]
    without: Vec<Peer>,
    /// Use keepfs through ZooKeeper's protocol, and compare it with ZooKeeper only
    #[arg(long, group = "listeners")]
    protocol: bool,
    /// Use keepfs both through its mounts and through ZooKeeper's protocol
    #[arg(long, group = "listeners")]
    all: bool,
    /// Add this round trip between the servers, in microseconds; leaves etcd out
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    round_trip_us: Option<u64>,
    /// Only compare builds: no peers, warm-up, kills or memory
    #[arg(long)]
    quick: bool,
    /// Measure memory with this many znodes; 0 leaves the row out
    #[arg(long, default_value_t = 1_000_000, requires = "listeners")]
    #[arg(value_parser = clap::value_parser!(u32).range(..=1_500_000))]
    znodes: u32,
    /// Measure memory with this many sessions of ten watches each; 0 leaves the row out
    #[arg(long, default_value_t = 10_000, requires = "listeners")]
    #[arg(value_parser = clap::value_parser!(u32).range(..=30_000))]
    sessions: u32,
    /// End a system's warm-up after this many seconds [default: 600, or 150 with --protocol]
    #[arg(long, value_name = "SECONDS", default_value_t = 600, hide_default_value = true)]
    #[arg(default_value_if("protocol", "true", "150"))]
    warm_up_limit: u64,
    /// Cargo passes this to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Peer {
    Zookeeper,
    Etcd,
}

fn main() -> io::Result<()> {
    let options = Options::parse().with_implied();
    assert!(support::can_mount(), "the benchmark needs a mount");
    if let Some(micros) = options.round_trip_us {
        support::delay::SERVERS_ROUND_TRIP.get_or_init(|| Duration::from_micros(micros));
    }

    let workloads = &options.workloads();
    let data = tempfile::Builder::new().prefix("keepfs-peers-").tempdir()?;
    let mut products = Vec::from_iter(builds(&options.keepfs)?.into_iter().map(Product::Keepfs));
    let builds = products.len();
    products.extend(options.includes(Peer::Zookeeper).then_some(Product::ZooKeeper));

    let load = cpu::load();
    let mut columns = match options.rounds {
        0 => products.iter().map(|product| Column::new(product.name())).collect(),
        _ => take_turns(&options, workloads, start_subjects(&options, &products, data.path())?)?,
    };

    let loads = [Load::Znodes(options.znodes as usize), Load::Sessions(options.sessions as usize)];
    for load in loads.into_iter().filter(|load| !load.is_empty()) {
        for (product, column) in products.iter().zip(&mut columns) {
            column.footprints.push(load.measure(product)?);
        }
    }

    // The baseline is the first peer, or the first build if there are no peers.
    let baseline = if columns.len() > builds { builds } else { 0 };
    let Options { rounds, kills, turn_ms, .. } = options;
    println!(
        "{rounds} rounds of {turn_ms} ms, {kills} kills; load {load} before, {} after",
        cpu::load()
    );
    print!("{}", Table { workloads, columns, baseline }.markdown());
    Ok(())
}

impl Options {
    /// Sets the options that others imply.
    fn with_implied(mut self) -> Options {
        if self.quick {
            self.without = Peer::value_variants().to_vec();
            self.warm_up_limit = 0;
        }
        if self.round_trip_us.is_some() {
            self.without.push(Peer::Etcd);
        }
        if self.quick || self.rounds == 0 {
            self.kills = 0;
        }
        if self.quick || !(self.protocol || self.all) {
            self.znodes = 0;
            self.sessions = 0;
        }
        self
    }

    fn workloads(&self) -> Vec<Workload> {
        if self.rounds == 0 {
            return Vec::new();
        }
        if !self.only.is_empty() {
            return self.only.clone();
        }
        let all = Workload::value_variants().iter().copied();
        all.filter(|workload| self.all || workload.needs_protocol() == self.protocol).collect()
    }

    /// Returns whether a peer is wanted and installed.
    fn includes(&self, peer: Peer) -> bool {
        let (is_installed, package) = match peer {
            _ if self.without.contains(&peer) => return false,
            Peer::Zookeeper => (zookeeper::is_installed(), "libzookeeper-java"),
            Peer::Etcd => (etcd::is_installed(), "etcd-server"),
        };
        if !is_installed {
            eprintln!("SKIPPED: a peer needs Debian's package {package}");
        }
        is_installed
    }
}

/// Returns the named binaries, or the one that Cargo built if there is none.
fn builds(binaries: &[PathBuf]) -> io::Result<Vec<Build>> {
    let built = [PathBuf::from(support::KEEPFS)];
    let binaries = if binaries.is_empty() { &built } else { binaries };
    let build = |path: &PathBuf| {
        let binary = path.canonicalize().map_err(|error| {
            io::Error::new(error.kind(), format!("cannot use {}: {error}", path.display()))
        })?;
        let name = match binaries.len() {
            1 => "keepfs".to_owned(),
            _ => path.display().to_string(),
        };
        Ok(Build { name, binary })
    };
    binaries.iter().map(build).collect()
}

/// Starts each product, and then etcd with its data below `data`.
fn start_subjects(
    options: &Options,
    products: &[Product],
    data: &Path,
) -> io::Result<Vec<Subject>> {
    let workloads = options.workloads();
    let uses_protocol = workloads.iter().any(|it| it.needs_protocol());
    let uses_mounts = !options.protocol && workloads.iter().any(|it| !it.needs_protocol());

    let mut subjects = Vec::new();
    for product in products {
        let mut systems: Vec<Box<dyn System>> = Vec::new();
        if uses_mounts && let Product::Keepfs(Build { name, binary }) = product {
            systems.push(Box::new(mounted::Mounted::start(name.clone(), binary)?));
        }
        if uses_protocol || systems.is_empty() {
            systems.push(Box::new(ZooKeeper::start(product)?));
        }
        subjects.push(Subject { systems });
    }

    if uses_mounts && options.includes(Peer::Etcd) {
        subjects.push(Subject { systems: vec![Box::new(etcd::Etcd::start(data)?)] });
    }
    Ok(subjects)
}

/// Warms the systems up, runs the rounds and the kills, and stops the systems.
fn take_turns(
    options: &Options,
    workloads: &[Workload],
    mut subjects: Vec<Subject>,
) -> io::Result<Vec<Column>> {
    for subject in &subjects {
        subject.warm_up(workloads, Duration::from_secs(options.warm_up_limit))?;
    }

    let mut columns = Vec::from_iter(subjects.iter().map(|it| Column::new(it.systems[0].name())));
    let turn = Duration::from_millis(options.turn_ms);
    for round in 0..options.rounds as usize {
        eprintln!("round {} of {}", round + 1, options.rounds);
        for workload in workloads {
            // Each round starts with another system, so that none always follows the same one.
            for index in (0..subjects.len()).map(|at| (at + round) % subjects.len()) {
                if let Some(system) = subjects[index].system_for(*workload) {
                    columns[index].add(*workload, workload.run(system, turn)?);
                }
            }
        }
    }

    // Last, because a restarted server is cold.
    for _ in 0..options.kills {
        for (subject, column) in subjects.iter_mut().zip(&mut columns) {
            column.failovers.push(measure::failover(&mut *subject.systems[0]));
        }
    }
    Ok(columns)
}
