//! Backup on real replicas, with the tree, the Raft log and the transport, but no mount.

use super::harness::cluster::{bytes, eventually, put, wait};
use crate::support::free_address;
use crate::support::node;
use keepfs::backup::catalog::{Catalog, TreeCatalog};
use keepfs::backup::model::manifest::{Manifest, Verified};
use keepfs::backup::transfer::peers::{Peer, Replicas};
use keepfs::backup::transfer::s3::Bucket;
use keepfs::backup::{Backup, BackupConfig};
use keepfs::backup_api::streams::StreamStore;
use keepfs::cluster::Cluster as _;
use keepfs::node::{Node, NodeConfig};
use keepfs::tree::{Command, Create, Ino, NewNode};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub struct Replica {
    pub node: Node,
    pub backup: Arc<Backup>,
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.backup.stop();
        self.node.stop();
    }
}

/// Returns the names of three members, each with an unused address.
pub fn free_addresses() -> Vec<(String, String)> {
    ["a", "b", "c"].map(|name| (name.to_owned(), free_address())).to_vec()
}

pub fn start(root: &Path, members: &[(String, String)], number: usize) -> Replica {
    start_with(root, members, number, Duration::from_secs(30))
}

/// Starts a replica that waits up to `timeout` for a quorum.
fn start_with(
    root: &Path,
    members: &[(String, String)],
    number: usize,
    timeout: Duration,
) -> Replica {
    let backups = BackupConfig { catch_up: Duration::from_millis(100), ..BackupConfig::default() };
    start_configured(root, members, number, timeout, backups)
}

fn start_configured(
    root: &Path,
    members: &[(String, String)],
    number: usize,
    timeout: Duration,
    backups: BackupConfig,
) -> Replica {
    let (name, _) = &members[number];
    let data = root.join(name);
    std::fs::create_dir_all(&data).unwrap();
    let config = NodeConfig {
        op_timeout: timeout,
        session_timeout: timeout,
        ..node::founder(name, &data, members)
    };
    let node = Node::start(config).unwrap();
    let replicas = Replicas {
        me: Peer { id: node.id(), name: node.name().to_owned() },
        cluster: Arc::new(node.clone()),
        runs: Arc::new(node.attach(keepfs::backup::run::CLIENT)),
        bulk: node.bulk().clone(),
    };
    let backup = Backup::start(replicas, node.data(), backups);
    Replica { node, backup: backup.unwrap() }
}

impl Replica {
    pub fn catalog(&self) -> TreeCatalog {
        TreeCatalog::new(Arc::new(self.node.clone()), self.node.bulk().clone())
    }
}

pub fn register(node: &Node, host: &str) {
    let create = Create {
        parent: Ino::BACKUP_NODE,
        name: host.as_bytes().into(),
        node: NewNode::Directory,
        mode: 0o755,
        uid: 0,
        gid: 0,
        ticket: None,
        wait: false,
    };
    let session = node.wait_for_session().unwrap();
    node.submit_and_wait(session, Command::Create(create)).unwrap();
}

pub fn write(replica: &Replica, content: &[u8]) {
    eventually("the host is registered", || replica.catalog().is_registered("web1"));
    let mut sink = replica.backup.begin("web1").unwrap();
    put(&mut *sink, 0, content).unwrap();
    wait(|done| sink.finish(done)).unwrap();
}

pub fn read(replica: &Replica) -> Vec<u8> {
    let source = replica.backup.open("web1").unwrap();
    let mut content = Vec::new();
    while (content.len() as u64) < source.size() {
        content.extend(wait(|done| source.read(content.len() as u64, 1 << 20, done)).unwrap());
    }
    content
}

fn snapshot_count(replica: &Replica) -> usize {
    replica.catalog().snapshots("web1").map_or(0, |names| names.len())
}

#[test]
fn three_replicas_store_a_stream_and_a_restarted_one_catches_up() {
    let directory = tempfile::tempdir().unwrap();
    let members = free_addresses();
    let mut replicas: Vec<_> = (0..3).map(|n| start(directory.path(), &members, n)).collect();
    register(&replicas[0].node, "web1");

    let content = bytes(30, 20 << 20);
    write(&replicas[0], &content);
    for replica in &replicas {
        eventually("the snapshot is recorded", || snapshot_count(replica) == 1);
        assert!(read(replica) == content, "wrong content at {}", replica.node.name());
    }
    let name = &replicas[1].catalog().snapshots("web1").unwrap()[0];
    let manifest =
        Manifest::from_json(&replicas[1].catalog().manifest("web1", name).unwrap()).unwrap();
    assert_eq!(manifest.holders.len(), 3);
    assert_eq!(manifest.bytes, content.len() as u64);

    drop(replicas.pop());
    let second = bytes(31, 18 << 20);
    write(&replicas[1], &second);
    replicas.push(start(directory.path(), &members, 2));
    eventually("c has the second manifest", || snapshot_count(&replicas[2]) == 2);
    let snapshots = directory.path().join("c/backup/node/web1/snapshots");
    eventually("c has the second snapshot", || std::fs::read_dir(&snapshots).unwrap().count() == 2);
    replicas.drain(..2);
    assert!(read(&replicas[0]) == second);
}

/// B15, B17: `backup` reads as the newest complete stream, in whichever order bad ones are
/// repaired.
#[test]
fn backup_reads_as_the_newest_complete_stream_after_repairs() {
    let directory = tempfile::tempdir().unwrap();
    let members = free_addresses();
    let replicas: Vec<_> = (0..3).map(|n| start(directory.path(), &members, n)).collect();
    register(&replicas[0].node, "web1");
    (0..3).for_each(|number| write(&replicas[0], &vec![number; 1 + number as usize]));
    let catalog = replicas[0].catalog();
    let names = catalog.snapshots("web1").unwrap();
    let record_verification = |number: usize, lost: u64| {
        let verified = Verified { at: String::new(), replica: "a".into(), lost, before: None };
        catalog
            .amend("web1", &names[number], &|manifest| manifest.note(verified.clone(), "x"))
            .unwrap();
    };
    for (order, expected_reads) in [([2, 1, 0], [2, 2, 2]), ([1, 0, 2], [1, 1, 2])] {
        (0..3).rev().for_each(|number| record_verification(number, 1));
        for (repaired, expected) in order.into_iter().zip(expected_reads) {
            record_verification(repaired, 0);
            assert_eq!(
                read(&replicas[0]),
                vec![expected; 1 + expected as usize],
                "after {repaired}"
            );
        }
    }
}

#[test]
fn the_log_decides_which_first_writer_makes_the_repository() {
    let directory = tempfile::tempdir().unwrap();
    let members = free_addresses();
    let replicas: Vec<_> = (0..3).map(|n| start(directory.path(), &members, n)).collect();
    register(&replicas[0].node, "web1");
    std::thread::scope(|scope| {
        for replica in &replicas {
            scope.spawn(move || write(replica, replica.node.name().as_bytes()));
        }
    });
    for replica in &replicas {
        eventually("all three snapshots are recorded", || snapshot_count(replica) == 3);
        let names = replica.catalog().snapshots("web1").unwrap();
        let manifest = |name: &String| {
            Manifest::from_json(&replica.catalog().manifest("web1", name).unwrap()).unwrap()
        };
        let mut repositories: Vec<_> = names.iter().map(|n| manifest(n).repository).collect();
        repositories.dedup();
        assert_eq!(repositories.len(), 1);
        let latest = replica.catalog().latest("web1").unwrap().unwrap();
        assert_eq!(read(replica), manifest(&latest).writer.as_bytes());
    }
    // The credentials must not appear as a file in the tree.
    let mut entries = Vec::new();
    let tree = replicas[0].node.tree();
    let host = tree.lookup(Ino::BACKUP_NODE, b"web1").unwrap();
    tree.list(host, 0, &mut |entry| {
        entries.push(String::from_utf8_lossy(entry.name).into_owned());
        true
    })
    .unwrap();
    let known = [".history", "backup", "host", "prune", "snapshots", "status"];
    assert!(entries.iter().all(|name| known.contains(&name.as_str())), "{entries:?}");
}

#[test]
fn the_last_replica_stops_without_waiting_for_a_quorum() {
    let directory = tempfile::tempdir().unwrap();
    let (members, hour) = (free_addresses(), Duration::from_secs(3600));
    let mut replicas =
        Vec::from_iter((0..3).map(|n| start_with(directory.path(), &members, n, hour)));
    register(&replicas[0].node, "web1");
    replicas.truncate(1);
    let last = replicas.remove(0);
    // The backup service tries to write the reason for this rejection to the tree.
    last.backup.check("/backup/strategy/nightly", b"nonsense", Box::new(drop));
    let stopping = std::thread::spawn(move || drop(last));
    eventually("the replica has stopped", || stopping.is_finished());
}

/// No timer fires during this test. `b` stores the snapshot, and `a` uploads it.
#[test]
fn a_new_snapshot_starts_its_copy_to_the_bucket() {
    let directory = tempfile::tempdir().unwrap();
    let members = free_addresses();
    let bucket = directory.path().join("bucket");
    std::fs::create_dir_all(bucket.join("repository")).unwrap();

    let start = |number| {
        let bucket = Some(Arc::new(Bucket::new(bucket.to_str().unwrap(), None).unwrap()));
        let catch_up = Duration::from_secs(3600);
        let backups = BackupConfig { catch_up, bucket, ..BackupConfig::default() };
        start_configured(directory.path(), &members, number, Duration::from_secs(30), backups)
    };
    let replicas = [0, 1, 2].map(start);
    register(&replicas[0].node, "web1");

    write(&replicas[1], b"content");
    let name = &replicas[1].catalog().snapshots("web1").unwrap()[0];
    let manifest = Manifest::from_json(&replicas[1].catalog().manifest("web1", name).unwrap());
    let Manifest { repository, snapshot, .. } = manifest.unwrap();
    let uploaded = bucket.join(format!("repository/{repository}/snapshots/{snapshot}"));
    eventually("the bucket has the snapshot", || uploaded.exists());
}
