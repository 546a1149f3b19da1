//! Runs a mixed load through many compactions of the log, and checks that memory and disk space
//! level off.
//!
//! Three replicas serve an observer with the whole tree and one with a subtree, both with a cache.
//! The tree keeps its size, but names, inodes, locks and sessions are new all the time. So are
//! the snapshots of two backup nodes, and the sessions, znodes and watches of ZooKeeper clients.

use crate::support::KEEPFS;
use crate::support::cluster::Cluster;
use crate::support::zookeeper::{Client, Mode, Request, start_cluster_as};
use crate::{Observer, cpu, create_config, issue_token, memory_mib};
use clap::Parser;
use rustix::fs::{FlockOperation, XattrFlags, flock, setxattr};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// The parts of the run, each of which is a row of the table.
const PERIODS: u32 = 9;
/// The limit on a peak in the last third of the run, relative to that before.
const GROWTH_MAX: f64 = 1.1;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// One round in this many opens a session.
const SESSION_ROUND: usize = 16;
const BACKUP_INTERVAL: Duration = Duration::from_secs(2);
/// One backup in this many is followed by a prune.
const PRUNE_ROUND: usize = 8;

#[derive(Parser)]
#[command(name = "soak")]
struct Options {
    /// The length of the run.
    #[arg(long, default_value_t = 1800)]
    seconds: u64,
    /// The size of the large files. With 0, only the number of entries causes compactions.
    #[arg(long, default_value_t = 512)]
    large_kib: usize,
}

/// A daemon, and its peaks in each period so far, in MiB.
struct Host {
    name: &'static str,
    pid: u32,
    data: PathBuf,
    memory: Vec<f64>,
    disk: Vec<f64>,
}

/// Runs the benchmark. Fails if anything still grows at its end.
pub fn run(args: &[String]) -> ExitCode {
    let options = Options::parse_from(args);
    let cluster = start_cluster_as(
        Path::new(KEEPFS),
        3,
        &[("KEEPFS_HISTORY_SIZE", "32MiB"), ("KEEPFS_GRACE", "1m")],
    );
    create_config(&cluster);

    let replicas = cluster.replicas.iter();
    let mut hosts =
        Vec::from_iter(replicas.map(|it| Host::new(it.name, it.pid(), it.data.clone())));
    let mut observe = |name, scope| {
        let cache = cluster.dir.path().join(format!("{name}.cache"));
        let options = ["--cache", cache.to_str().unwrap()];
        let observer = Observer::enroll(&cluster, name, &issue_token(&cluster, scope), &options);
        hosts.push(Host::new(name, observer.process.id(), cache));
        observer
    };
    let whole = observe("whole", "");
    let scoped = observe("scoped", "--read /config --write /config");

    let span = Duration::from_secs(options.seconds);
    let mut large = vec![0; options.large_kib << 10];
    getrandom::fill(&mut large).unwrap();
    let load = Load {
        mounts: [&cluster.replicas[0].mount, &whole.mount, &scoped.mount],
        token: issue_token(&cluster, ""),
        state: cluster.dir.path().join("client.state"),
        large,
        until: Instant::now() + span,
    };
    thread::scope(|scope| {
        let load = &load;
        (0..load.mounts.len()).for_each(|worker| _ = scope.spawn(move || load.run(worker)));
        scope.spawn(|| load.back_up(cluster.dir.path()));
        scope.spawn(|| load.use_znodes(&cluster.zookeepers()));
        sample(&cluster, &mut hosts, span / PERIODS);
    });

    let series = hosts.iter().flat_map(|host| [&host.memory, &host.disk]);
    let growth = series.map(|peaks| growth(peaks)).fold(0.0, f64::max);
    println!("the largest growth in the last third: {growth:.2} times; load {}", cpu::load());
    if growth <= GROWTH_MAX { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Records the peaks of each period, and prints them.
fn sample(cluster: &Cluster, hosts: &mut [Host], period: Duration) {
    let names = String::from_iter(hosts.iter().map(|host| format!(" {} |", host.name)));
    println!("Peaks of memory / disk space, in MiB\n| Entries | Snapshots |{names}");

    let replica = &cluster.replicas[0];
    let mut snapshots = BTreeSet::new();
    for number in 0..PERIODS as usize {
        let began = Instant::now();
        while began.elapsed() < period {
            for host in hosts.iter_mut() {
                host.memory[number] = host.memory[number].max(memory_mib(host.pid));
                host.disk[number] = host.disk[number].max(disk_mib(&host.data));
            }
            let files = fs::read_dir(replica.data.join("snapshots")).unwrap().flatten();
            let paths = files.map(|file| file.path());
            snapshots
                .extend(paths.filter(|path| path.extension().is_some_and(|it| it == "snapshot")));
            sleep(SAMPLE_INTERVAL);
        }

        let cell =
            |host: &Host| format!(" {:.1} / {:.0} |", host.memory[number], host.disk[number]);
        let cells = String::from_iter(hosts.iter().map(cell));
        let status = replica.status().unwrap_or_default();
        println!("| {} | {} |{cells}", status["applied"], snapshots.len());
    }
}

fn growth(peaks: &[f64]) -> f64 {
    let highest = |peaks: &[f64]| peaks.iter().copied().fold(0.0, f64::max);
    let (earlier, last) = peaks.split_at(peaks.len() / 3 * 2);
    highest(last) / highest(earlier)
}

/// Returns the space of all files below `path`. They may vanish meanwhile.
fn disk_mib(path: &Path) -> f64 {
    let own = fs::symlink_metadata(path).map_or(0, |it| it.blocks()) as f64 / 2048.0;
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    own + entries.map(|entry| disk_mib(&entry.path())).sum::<f64>()
}

impl Host {
    fn new(name: &'static str, pid: u32, data: PathBuf) -> Host {
        let none = vec![0.0; PERIODS as usize];
        Host { name, pid, data, memory: none.clone(), disk: none }
    }
}

struct Load<'a> {
    mounts: [&'a Path; 3],
    token: String,
    state: PathBuf,
    large: Vec<u8>,
    until: Instant,
}

impl Load<'_> {
    /// Changes the tree through one mount, and reads it through the next.
    fn run(&self, worker: usize) {
        let own = self.mounts[worker].join("config");
        let other = self.mounts[(worker + 1) % self.mounts.len()].join("config");
        let saved = format!("saved-{worker}");

        for round in (0..).take_while(|_| Instant::now() < self.until) {
            let name = format!("{worker}-{round}");
            let draft = own.join(&name).join("draft");
            fs::create_dir(own.join(&name)).unwrap();
            fs::write(&draft, &name).unwrap();
            setxattr(&draft, "user.round", name.as_bytes(), XattrFlags::empty()).unwrap();
            flock(File::open(&draft).unwrap(), FlockOperation::LockExclusive).unwrap();
            fs::rename(&draft, own.join(&saved)).unwrap();
            assert_eq!(fs::read_to_string(other.join(&saved)).unwrap(), name);
            flock(File::open(own.join("all")).unwrap(), FlockOperation::LockExclusive).unwrap();
            fs::write(own.join(format!("large-{worker}")), &self.large).unwrap();

            if round % SESSION_ROUND == 0 {
                self.remove_without_mount(&format!("/config/{name}"));
            } else {
                fs::remove_dir(own.join(&name)).unwrap();
            }
        }
    }

    /// Backs up a directory and a stream that both change, and keeps the last three of each.
    fn back_up(&self, directory: &Path) {
        let source = directory.join("source");
        let nodes = self.mounts[0].join("backup/node");
        let write = |file: &str, data: &[u8]| fs::write(nodes.join(file), data).unwrap();

        fs::create_dir(&source).unwrap();
        ["files", "stream"].iter().for_each(|node| fs::create_dir(nodes.join(node)).unwrap());
        write(
            "files/strategy",
            format!("auto path={} keep='last 3'\n", source.display()).as_bytes(),
        );
        write("stream/strategy", b"full keep='last 3'\n");

        let mut data = vec![b' '; 256 << 10];
        for round in (1..).take_while(|_| Instant::now() < self.until) {
            // Its start must not look like a known format.
            getrandom::fill(&mut data[16..]).unwrap();
            fs::write(source.join("data"), &data).unwrap();
            write("files/run", b"auto\n");
            write("stream/backup", &data);

            if round % PRUNE_ROUND == 0 {
                write("files/prune", b"yes\n");
                write("stream/prune", b"yes\n");
            }
            sleep(BACKUP_INTERVAL);
        }
    }

    /// Opens sessions on each replica in turn, and leaves them to expire with their znodes.
    fn use_znodes(&self, addresses: &[String]) {
        Client::connect(&addresses[0]).create("/soak", &[], Mode::Persistent);

        for round in (0..).take_while(|_| Instant::now() < self.until) {
            let mut client = Client::connect(&addresses[round % addresses.len()]);
            let path = client.create(&format!("/soak/{round}"), &[], Mode::Ephemeral);

            for version in 0..10 {
                client.call(Request::get(&path).watched()).unwrap();
                client.set(&path, &[version; 1000]);
            }

            // A replica's buffer of recent events must be full early in the run.
            let changes = (0..200).map(|_| Request::set(&path, &[]));
            client.call(Request::Multi(changes.collect())).unwrap();
            sleep(SAMPLE_INTERVAL);
        }
    }

    fn remove_without_mount(&self, path: &str) {
        let mut command = Command::new(KEEPFS);
        command.args(["rm", "-r", path, "--name", "client", "--cluster", &self.token, "--state"]);
        assert!(command.arg(&self.state).status().unwrap().success());
    }
}
