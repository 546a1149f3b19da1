//! Bounds the work that three replicas do for one write on a follower, in counts and not in time.
//!
//! A busy machine adds timers' work and splits batches, so the lowest count of several rounds is
//! judged. Lower a bound when a change lowers its count.

use crate::support::cluster::{Cluster, Replica, Settings};
use crate::support::needs::announce;
use crate::support::probe::{Field, Probe};
use crate::support::zookeeper::{Client, Mode, Request, start_cluster_as};
use crate::support::{KEEPFS, can_mount, eventually, has_programs, shell};
use rustix::fs::{FlockOperation, flock};
use std::path::Path;
use std::time::Duration;

/// Heartbeats are rare, because each syncs the commit index. A busy machine reaches no timeout.
const SETTINGS: Settings = &[
    ("KEEPFS_HEARTBEAT", "2s"),
    ("KEEPFS_ELECTION_TIMEOUT", "8s"),
    ("KEEPFS_VISIBILITY_TIMEOUT", "5s"),
    ("KEEPFS_OP_TIMEOUT", "20s"),
    ("KEEPFS_SESSION_TIMEOUT", "40s"),
];
const ROUNDS: usize = 9;
/// The writes in one round of a lone writer. Few, so that some rounds fall between two timers.
const LONE_WRITES: usize = 10;
const SLOW_SYNC: Duration = Duration::from_millis(10);
const DATA: [u8; 100] = [b'k'; 100];

#[derive(Clone, Copy, Debug)]
enum Cost {
    Syncs,
    Sends,
    FuseRequests,
    Allocations,
}

use Cost::{Allocations, FuseRequests, Sends, Syncs};

struct CountedCluster {
    cluster: Cluster,
    follower: usize,
    probe: Probe,
}

impl CountedCluster {
    fn start() -> Option<CountedCluster> {
        if !can_mount() || !has_programs(&["cc", "ss"]) {
            return None;
        }

        let probe = Probe::counting();
        let cluster = start_cluster_as(Path::new(KEEPFS), 3, probe.added_to(SETTINGS));
        let follower = (cluster.leader(0) + 1) % 3;
        Some(CountedCluster { cluster, follower, probe })
    }

    fn pids(&self) -> Vec<u32> {
        self.cluster.replicas.iter().map(Replica::pid).collect()
    }

    /// Connects to the follower, and creates the znode that [`set_data`] writes.
    fn client(&self) -> Client {
        let mut client = Client::connect(self.cluster.zookeeper(self.follower));
        client.create("/znode", &DATA, Mode::Persistent);
        client
    }

    /// Returns the total of all replicas since they started.
    fn count(&self, cost: Cost) -> u64 {
        match cost {
            Syncs => self.probe.sum(&self.pids(), Field::Syncs),
            Sends => self.peer_segments(),
            FuseRequests => self.probe.sum(&self.pids(), Field::FuseRequests),
            Allocations => self.probe.sum(&self.pids(), Field::Allocations),
        }
    }

    /// Counts the TCP segments with data between the replicas. On loopback, a send of under 32 KiB
    /// is one segment. The probe cannot count sends, because they bypass libc.
    fn peer_segments(&self) -> u64 {
        let ends = |replica: &Replica| format!("src {0} or dst {0}", replica.address);
        let filter = Vec::from_iter(self.cluster.replicas.iter().map(ends)).join(" or ");
        sent_segments(&filter)
    }

    /// Prints the costs per write of `round`, which returns how many writes it made. Fails if one
    /// exceeds its bound, or was not counted at all.
    fn check(&self, label: &str, bounds: &[(Cost, f64)], mut round: impl FnMut() -> usize) {
        let mut lowest = vec![f64::INFINITY; bounds.len()];
        for _ in 0..ROUNDS {
            let before = Vec::from_iter(bounds.iter().map(|(cost, _)| self.count(*cost)));
            let writes = round();
            for (index, (cost, _)) in bounds.iter().enumerate() {
                let spent = self.count(*cost) as f64 - before[index] as f64;
                lowest[index] = lowest[index].min(spent / writes as f64);
            }
        }

        let results = || bounds.iter().zip(&lowest);
        let parts = results().map(|((cost, max), count)| format!("{cost:?} {count:.2} of {max}"));
        let report = format!("{label}: {}", Vec::from_iter(parts).join(", "));
        announce(&report);
        assert!(results().all(|((_, max), count)| 0.0 < *count && count <= max), "{report}");
    }
}

/// Counts the TCP segments with data that the sockets matching `filter` have sent.
fn sent_segments(filter: &str) -> u64 {
    let sockets = shell::sh(&format!("ss --tcp --info --numeric '{filter}'"));

    let counts = sockets.split_whitespace().filter_map(|it| it.strip_prefix("data_segs_out:"));
    counts.map(|count| count.parse::<u64>().unwrap()).sum()
}

/// Makes `writes` writes, with `window` of them outstanding. Returns `writes`.
fn set_data(client: &mut Client, window: usize, writes: usize) -> usize {
    let request = Request::set("/znode", &DATA);
    for left in (1..=writes).rev() {
        while client.outstanding() < window.min(left) {
            client.send(&request);
        }
        client.receive().unwrap().outcome.unwrap();
    }
    writes
}

#[test]
fn replacing_a_file_has_bounded_costs() {
    let Some(counted) = CountedCluster::start() else { return };
    // The other mounts replay changes in the root for inotify, but have not seen this directory.
    let directory = counted.cluster.path(counted.follower, "directory");
    std::fs::create_dir(&directory).unwrap();
    let file = directory.join("file");

    let bounds = [(Syncs, 3.5), (Sends, 10.0), (FuseRequests, 7.5), (Allocations, 300.0)];
    counted.check("open, write and close", &bounds, || {
        (0..LONE_WRITES).for_each(|_| std::fs::write(&file, DATA).unwrap());
        LONE_WRITES
    });

    let bounds = [(Syncs, 3.5), (Sends, 10.0), (FuseRequests, 8.5), (Allocations, 300.0)];
    counted.check("echo x > f", &bounds, || {
        shell::sh(&format!("for _ in {{1..{LONE_WRITES}}}; do echo x > {}; done", file.display()));
        LONE_WRITES
    });
}

#[test]
fn writing_a_znode_has_bounded_costs() {
    let Some(counted) = CountedCluster::start() else { return };
    let mut client = counted.client();

    let bounds = [(Syncs, 3.5), (Sends, 10.0), (Allocations, 300.0)];
    counted.check("setData", &bounds, || set_data(&mut client, 1, LONE_WRITES));

    let bounds = [(Syncs, 0.06), (Sends, 0.2), (Allocations, 72.0)];
    counted.check("setData, 256 outstanding", &bounds, || set_data(&mut client, 256, 512));
}

#[test]
fn slow_disks_add_no_syncs() {
    let Some(counted) = CountedCluster::start() else { return };
    let mut client = counted.client();
    counted.pids().into_iter().for_each(|pid| counted.probe.delay_syncs(pid, SLOW_SYNC));

    counted.check("slow disks", &[(Syncs, 3.5)], || set_data(&mut client, 1, LONE_WRITES));
    counted.check("slow disks, 16 outstanding", &[(Syncs, 0.4)], || set_data(&mut client, 16, 96));
}

#[test]
fn a_contended_lock_passes_on_with_one_append() {
    const CONTENDERS: usize = 6;
    let Some(counted) = CountedCluster::start() else { return };
    let contend = |number: usize| {
        let file = std::fs::File::open(counted.cluster.path(number % 3, "file")).unwrap();
        for _ in 0..LONE_WRITES {
            flock(&file, FlockOperation::LockExclusive).unwrap();
            flock(&file, FlockOperation::Unlock).unwrap();
        }
    };
    counted.cluster.sh("touch $a/file");

    counted.check("flock", &[(Syncs, 4.0)], || {
        std::thread::scope(|scope| {
            (0..CONTENDERS).for_each(|number| _ = scope.spawn(move || contend(number)));
        });
        CONTENDERS * LONE_WRITES
    });
}

#[test]
fn an_idle_observer_gets_only_the_acks_of_its_keep_alives() {
    const FOUR_KEEP_ALIVES: Duration = Duration::from_secs(5);
    if !can_mount() || !has_programs(&["ss"]) {
        return;
    }
    let mut cluster = Cluster::start_with(1, &[]);
    cluster.add_observer(None, Vec::new());
    let sent = || sent_segments(&format!("src {}", cluster.replicas[0].address));

    // The answer to a probe can be one more.
    eventually("the replica sends no status of its own", Duration::from_secs(90), || {
        let before = sent();
        std::thread::sleep(FOUR_KEEP_ALIVES);
        (before + 4..=before + 6).contains(&sent())
    });
}
