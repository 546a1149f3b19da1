//! Clients of a replica. Each has its own session, which it keeps when it migrates to another
//! replica.

use crate::inprocess::eventually;
use crate::support::can_mount;
use crate::support::free_address;
use crate::support::node;
use keepfs::cluster::{Answer, CacheSubscriber, Cluster, Failure};
use keepfs::mount::{Mount, MountConfig};
use keepfs::node::{Node, NodeClient, NodeConfig};
use keepfs::tree::{Batch, Command, Create, Ino, NewNode, Refusal, Reply, SessionId};
use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(30);

struct Nodes {
    /// Declared first, so that the nodes stop before their directories are deleted.
    nodes: Vec<Node>,
    _directories: Vec<TempDir>,
}

/// Starts a cluster of `count` replicas on loopback.
fn start(count: usize) -> Nodes {
    start_with(count, node::defaults().visibility_timeout.0)
}

fn start_with(count: usize, visibility_timeout: Duration) -> Nodes {
    let _ = env_logger::try_init(); // Set RUST_LOG=info and pass --nocapture to see the logs.
    let names = &["a", "b", "c"][..count];
    let all: Vec<_> = names.iter().map(|name| (name.to_string(), free_address())).collect();
    let directories: Vec<TempDir> = names.iter().map(|_| tempfile::tempdir().unwrap()).collect();
    let start = |((name, _), data): (&(String, String), &TempDir)| {
        let config = NodeConfig {
            op_timeout: Duration::from_secs(20),
            session_timeout: Duration::from_secs(20),
            visibility_timeout,
            ..node::founder(name, data.path(), &all)
        };
        Node::start(config).unwrap()
    };
    Nodes { nodes: all.iter().zip(&directories).map(start).collect(), _directories: directories }
}

fn create(name: &str) -> Command {
    Command::Create(Create {
        parent: Ino::ROOT,
        name: name.as_bytes().into(),
        node: NewNode::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        ticket: None,
        wait: false,
    })
}

#[test]
fn the_status_reports_the_digest_at_its_applied_index() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let session = node.wait_for_session().unwrap();
    for number in 0..20 {
        node.submit_and_wait(session, create(&number.to_string())).unwrap();
        let (before, status) = (node.tree().clone(), node.status());
        assert!(before.zxid() <= status.applied && status.applied <= status.commit);
        let is_same_tree = status.digest == format!("{:016x}", before.digest());
        assert_eq!(is_same_tree, status.applied == before.zxid());
    }
}

#[test]
fn each_client_has_a_session_of_its_own() {
    let cluster = start(3);
    let node = &cluster.nodes[0];
    let clients: Vec<NodeClient> =
        (0..10).map(|n| node.attach(format!("client {n}").as_bytes())).collect();
    let sessions: BTreeSet<SessionId> =
        clients.iter().map(|client| client.wait_for_session().unwrap()).collect();
    assert_eq!(sessions.len(), 10);
    assert!(!sessions.contains(&node.wait_for_session().unwrap()));
    let named = node.tree().session(*sessions.first().unwrap()).unwrap();
    assert_eq!(&*named.host, b"a");
    assert!(named.client.starts_with(b"client "));
    // A client that attaches under the same name replaces the first.
    let first = clients[3].session().unwrap();
    let again = node.attach(b"client 3");
    assert_ne!(again.wait_for_session().unwrap(), first);
    eventually("the replaced session is closed", || node.tree().session(first).is_none());
    // Dropping a client closes its session and no other.
    let left = clients[4].session().unwrap();
    drop(clients);
    eventually("the dropped client's session is closed", || node.tree().session(left).is_none());
    assert!(node.tree().session(again.session().unwrap()).is_some());
}

/// A client without a mount has no open files, so it does not delay freeing an unlinked inode.
#[test]
fn clients_without_a_mount_pin_no_unlinked_inode() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let idle = node.attach(b"other");
    idle.wait_for_session().unwrap();
    let session = node.wait_for_session().unwrap();
    node.submit_and_wait(session, create("gone")).unwrap();
    let unlink = Command::Unlink { parent: Ino::ROOT, name: b"gone"[..].into() };
    node.submit_and_wait(session, unlink).unwrap();
    eventually("the inode is freed", || node.tree().usage().orphans == 0);
}

/// Each change is applied exactly once, although many are in flight at each migration and the
/// leader changes halfway.
#[test]
fn a_migrating_client_loses_and_repeats_no_change() {
    const MOVES: usize = 30;
    const CHANGES: usize = 40;
    let cluster = start(3);
    let mut client = Some(cluster.nodes[0].attach(b"traveller"));
    let session = client.as_ref().unwrap().wait_for_session().unwrap();
    let (created, failed) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let count =
        |answer: Answer, created_count: &AtomicUsize, failed_count: &AtomicUsize| match answer {
            Ok(Reply::Created { .. }) => drop(created_count.fetch_add(1, Ordering::Relaxed)),
            other => {
                eprintln!("{other:?}");
                failed_count.fetch_add(1, Ordering::Relaxed);
            }
        };
    for at in 0..MOVES {
        let current = client.take().unwrap();
        for change in 0..CHANGES {
            let (created, failed) = (Arc::clone(&created), Arc::clone(&failed));
            let command = create(&format!("{at}-{change}"));
            let done = move |answer| count(answer, &created, &failed);
            current.submit(session, command, Box::new(done));
        }
        if at == MOVES / 2 {
            let leader = cluster.nodes.iter().find(|node| node.status().role == "leader");
            let next = (at + 1) % 3;
            let to = cluster.nodes[next].id();
            if leader.is_some_and(|leader| leader.id() != to) {
                cluster.nodes[next].transfer_leadership(to).unwrap();
            }
        }
        let departed = current.depart().expect("the replica should be running");
        client = Some(cluster.nodes[(at + 1) % 3].arrive(departed));
    }
    eventually("all changes are answered", || {
        created.load(Ordering::Relaxed) + failed.load(Ordering::Relaxed) == MOVES * CHANGES
    });
    assert_eq!(failed.load(Ordering::Relaxed), 0);
    let client = client.unwrap();
    assert_eq!(client.wait_for_session(), Ok(session), "the session should survive the migrations");
    for (at, change) in [(0, 0), (MOVES / 2, 0), (MOVES - 1, CHANGES - 1)] {
        let again = client.submit_and_wait(session, create(&format!("{at}-{change}")));
        assert_eq!(again, Err(Failure::Refused(Refusal::AlreadyExists)));
    }
}

/// C1: a mount that never reads the change feed delays only the changes that affect its cache.
#[test]
fn a_change_to_uncached_data_waits_for_no_mount() {
    struct FakeCache(AtomicBool);
    impl CacheSubscriber for FakeCache {
        fn is_untouched_by(&self, _: &Batch) -> bool {
            self.0.load(Ordering::Acquire)
        }
    }
    // The test observes the wait itself.
    let cluster = start_with(1, Duration::from_secs(10));
    let (node, mount) = (&cluster.nodes[0], cluster.nodes[0].attach(b"mount"));
    let session = node.wait_for_session().unwrap();
    let own_session = mount.wait_for_session().unwrap();
    let cache = Arc::new(FakeCache(true.into()));
    let _unread = mount.subscribe(Some(cache.clone()));
    node.submit_and_wait(session, create("unseen")).unwrap();
    // Had that change waited for the timeout, the mount would now be lagging, and the next change
    // would not wait for it.
    cache.0.store(false, Ordering::Release);
    let (sender, receiver) = std::sync::mpsc::channel();
    node.submit(session, create("seen"), Box::new(move |answer| sender.send(answer).unwrap()));
    // The mount's own change does not wait for the mount, so its later reply overtakes.
    mount.submit_and_wait(own_session, create("own")).unwrap();
    assert!(node.tree().lookup(Ino::ROOT, b"seen").is_ok());
    receiver.try_recv().unwrap_err();
    mount.made_visible(u64::MAX);
    receiver.recv_timeout(TIMEOUT).unwrap().unwrap();
}

/// C1: two mounts of one replica see each other's changes at once, whether or not the data is
/// cached.
#[test]
fn two_mounts_of_one_node_show_each_change_at_once() {
    if !can_mount() {
        return;
    }
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let mountpoints = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let second = node.attach(b"second");
    node.wait_for_session().unwrap();
    second.wait_for_session().unwrap();
    let mounts = [
        Mount::start(Arc::new(node.clone()), MountConfig::new(mountpoints[0].path())).unwrap(),
        Mount::start(Arc::new(second), MountConfig::new(mountpoints[1].path())).unwrap(),
    ];
    let known = |at: usize| mountpoints[at].path().join("known");
    fs::write(known(0), "").unwrap();
    for n in 0..200 {
        let (writer, reader) = (n % 2, (n + 1) % 2);
        // The reader's kernel has cached the file's entry, size and data.
        let text = format!("{n}").repeat(1 + n % 5);
        fs::write(known(writer), &text).unwrap();
        assert_eq!(fs::metadata(known(reader)).unwrap().len(), text.len() as u64, "{n}");
        assert_eq!(fs::read_to_string(known(reader)).unwrap(), text);
        // For this file the kernel has cached only a negative entry.
        let name = format!("new {n}");
        assert!(!mountpoints[reader].path().join(&name).exists());
        fs::write(mountpoints[writer].path().join(&name), "").unwrap();
        assert!(mountpoints[reader].path().join(&name).exists(), "{name}");
        fs::remove_file(mountpoints[reader].path().join(&name)).unwrap();
        assert!(!mountpoints[writer].path().join(&name).exists(), "{name}");
    }
    mounts.into_iter().for_each(|mount| mount.unmount());
}
