//! Ages a [`Cluster`], so that a test reaches the code that a young cluster never runs.
//!
//! No replica is killed, so this also works for older builds. It writes about 200 MiB.

use super::cluster::{Cluster, Replica, Settings};
use super::dice::Rng;
use super::eventually;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// Settings under which a slow disk fails no write, and a restart still elects a leader soon.
pub const AGING: Settings = &[
    ("KEEPFS_OP_TIMEOUT", "20s"),
    ("KEEPFS_SESSION_TIMEOUT", "40s"),
    ("KEEPFS_ELECTION_TIMEOUT", "1s"),
];

/// The length of a log file without records.
const LOG_HEADER_BYTES: u64 = 69;
/// One more than a replica keeps, so the oldest has been deleted.
const SNAPSHOTS: usize = 3;
/// Each round writes a little over 1 MiB, and a snapshot is due after 64 MiB.
const ROUNDS_MAX: u64 = 600;

/// The files that [`age`] left in the directory `aged` of the tree.
pub struct Aged {
    files: BTreeMap<String, Vec<u8>>,
    rng: Rng,
    /// Random bytes that file contents are cut from.
    pool: Vec<u8>,
    rounds: u64,
}

/// Writes large and small entries until every replica has deleted or recycled log files and the
/// first has rotated its snapshots. Panics if that does not happen.
///
/// Of three or more replicas, the last is stopped until the log it needs is gone. It then catches
/// up from a snapshot, and must go on to use the log's rewrite queue.
pub fn age(cluster: &mut Cluster) -> Aged {
    let mut rng = Rng(1);
    let pool = (0..1 << 18).flat_map(|_| rng.below(u64::MAX).to_le_bytes()).collect();
    let mut aged = Aged { files: BTreeMap::new(), rng, pool, rounds: 0 };
    fs::create_dir(cluster.path(0, "aged")).unwrap();
    let lagging = (cluster.replicas.len() >= 3).then(|| cluster.replicas.len() - 1);
    let mut snapshots = BTreeSet::new();
    if let Some(index) = lagging {
        assert_eq!(cluster.replicas[index].stop(), Some(0));
        cluster.wait_ready();
        aged.write_until(cluster, "the log is compacted", || {
            cluster.replicas[..index].iter().all(has_purged)
        });
        snapshots.extend(names(&cluster.replicas[0].data.join("snapshots"), ".snapshot"));
        cluster.run(&[index]);
        cluster.wait_ready();
    }
    aged.write_until(cluster, "snapshots are rotated, log files purged and rewritten", || {
        snapshots.extend(names(&cluster.replicas[0].data.join("snapshots"), ".snapshot"));
        snapshots.len() >= SNAPSHOTS
            && cluster.replicas.iter().all(has_purged)
            && lagging.is_none_or(|index| has_rewritten(&cluster.replicas[index]))
    });
    aged.check(cluster);
    aged
}

impl Aged {
    /// Asserts that every mount shows every file with its last content. All replicas must run.
    pub fn check(&self, cluster: &Cluster) {
        for replica in &cluster.replicas {
            for (name, content) in &self.files {
                let path = replica.mount.join("aged").join(name);
                // A mount that has just started may still be applying its log.
                eventually(
                    &format!("{} has the expected content", path.display()),
                    Duration::from_secs(30),
                    || fs::read(&path).is_ok_and(|actual| actual == *content),
                );
            }
        }
    }

    fn write_until(&mut self, cluster: &Cluster, goal: &str, mut reached: impl FnMut() -> bool) {
        while !reached() {
            self.rounds += 1;
            assert!(self.rounds <= ROUNDS_MAX, "not within {ROUNDS_MAX} rounds: {goal}");
            let small = 1 + self.rng.below(3000) as usize;
            self.write(cluster, format!("small{}", self.rounds % 50), small);
            self.write(cluster, format!("large{}", self.rounds % 3), 1 << 20);
        }
    }

    fn write(&mut self, cluster: &Cluster, name: String, length: usize) {
        let start = self.rng.below(1 << 20) as usize;
        let content = &self.pool[start..start + length];
        let file = File::create(cluster.path(0, "aged").join(&name)).unwrap();
        file.write_all_at(content, 0).unwrap();
        self.files.insert(name, content.to_vec());
    }
}

/// Returns whether the replica's first log file has been deleted or recycled.
fn has_purged(replica: &Replica) -> bool {
    let files = names(&replica.data.join("log"), ".raftlog");
    !files.is_empty() && !files.contains("0000000000000001.raftlog")
}

fn has_rewritten(replica: &Replica) -> bool {
    let log = replica.data.join("log");
    let length = |name: &String| fs::metadata(log.join(name)).map_or(0, |file| file.len());
    names(&log, ".rewrite").iter().any(|name| length(name) > LOG_HEADER_BYTES)
}

fn names(directory: &Path, suffix: &str) -> BTreeSet<String> {
    let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
    names.map(|name| name.into_string().unwrap()).filter(|name| name.ends_with(suffix)).collect()
}
