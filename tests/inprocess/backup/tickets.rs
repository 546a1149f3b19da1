//! The ticket of a backup run, when requests fail while the session survives.

use super::harness::cluster::{eventually, wait};
use super::real_replicas::{free_addresses, register};
use crate::support::node;
use keepfs::backup::transfer::peers::{Peer, Replicas};
use keepfs::backup::{Backup, BackupConfig, run};
use keepfs::backup_api::streams::StreamStore;
use keepfs::client::{Files, Owner};
use keepfs::cluster::feed::Reader;
use keepfs::cluster::{CacheSubscriber, Cluster, Done, Failure, SessionCallback, Status};
use keepfs::node::{Node, NodeConfig};
use keepfs::tree::{Command, Reply, SessionId, Tree, Zxid};
use parking_lot::RwLockReadGuard;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

/// The scheduler's client. It watches the replies about tickets, and can lose one.
struct TappedClient {
    client: Box<dyn Cluster>,
    tap: Arc<Tap>,
}

#[derive(Default)]
struct Tap {
    loses_next_grant: AtomicBool,
    /// The number of tickets that had to wait behind another.
    queued: AtomicUsize,
    failed_releases: AtomicUsize,
}

impl Cluster for TappedClient {
    fn submit(&self, session: SessionId, command: Command, done: Done) {
        let is_release = matches!(command, Command::DropTicket { .. });
        let tap = self.tap.clone();
        let tapped = move |answer| {
            match answer {
                Ok(Reply::Granted { .. }) if tap.loses_next_grant.swap(false, SeqCst) => {
                    return done(Err(Failure::Unknown));
                }
                Ok(Reply::Queued { .. }) => tap.queued.fetch_add(1, SeqCst),
                Err(_) if is_release => tap.failed_releases.fetch_add(1, SeqCst),
                _ => 0,
            };
            done(answer);
        };
        self.client.submit(session, command, Box::new(tapped));
    }

    fn tree(&self) -> RwLockReadGuard<'_, Tree> {
        self.client.tree()
    }

    fn session(&self) -> Option<SessionId> {
        self.client.session()
    }

    fn await_session(&self, callback: SessionCallback) {
        self.client.await_session(callback);
    }

    fn barrier(&self, done: Done) {
        self.client.barrier(done);
    }

    fn subscribe(&self, subscriber: Option<Arc<dyn CacheSubscriber>>) -> Reader {
        self.client.subscribe(subscriber)
    }

    fn made_visible(&self, zxid: Zxid) {
        self.client.made_visible(zxid);
    }

    fn status(&self) -> Status {
        self.client.status()
    }

    fn metrics(&self) -> String {
        self.client.metrics()
    }

    fn set_mounted(&self, mounted: bool) {
        self.client.set_mounted(mounted);
    }
}

fn start_node(root: &Path, members: &[(String, String)], number: usize) -> Node {
    let (name, _) = &members[number];
    let config = NodeConfig {
        op_timeout: Duration::from_secs(3),
        session_timeout: Duration::from_secs(300),
        ..node::founder(name, &root.join(name), members)
    };
    Node::start(config).unwrap()
}

/// Starts the backup service, with a backup node `a` that runs `strategy`.
fn start_backup(node: &Node, strategy: &str) -> (Arc<Backup>, Arc<TappedClient>) {
    eventually("the replica has a session", || node.session().is_some());
    register(node, "a");
    let files = Files::new(Arc::new(node.clone()), Owner { uid: 0, gid: 0, umask: 0o022 });
    files.put(Path::new("/backup/node/a/strategy"), strategy.as_bytes(), false).unwrap();

    let client = Box::new(node.attach(run::CLIENT));
    let runs = Arc::new(TappedClient { client, tap: Arc::default() });
    let replicas = Replicas {
        me: Peer { id: node.id(), name: node.name().to_owned() },
        cluster: Arc::new(node.clone()),
        runs: runs.clone(),
        bulk: node.bulk().clone(),
    };
    (Backup::start(replicas, node.data(), BackupConfig::default()).unwrap(), runs)
}

#[test]
fn a_ticket_is_released_after_an_outage_longer_than_op_timeout() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let members = &free_addresses()[..2];
    let [node, other] = [0, 1].map(|number| start_node(root, members, number));
    // The request runs again if its reply is lost in the outage, so `end` stays in place.
    let strategy = format!(
        "command = true\nbefore = cd {}; touch began; until ls end; do sleep 0.1; done; false\n",
        root.display()
    );
    let (backup, runs) = start_backup(&node, &strategy);
    backup.order("a", "run", b"full", Box::new(drop));
    eventually("the run holds its ticket", || root.join("began").exists());
    let session = runs.session().unwrap();

    other.stop();
    eventually("there is no leader", || node.status().leader.is_none());
    std::fs::write(root.join("end"), "").unwrap();
    eventually("the release fails", || runs.tap.failed_releases.load(SeqCst) > 0);
    assert_eq!(node.tree().lock_count(), 1);

    // The stopped node's handle still exists, and must not hold its directory or its port.
    let _restarted = start_node(root, members, 1);
    eventually("the ticket is released", || node.tree().lock_count() == 0);
    assert_eq!(runs.session(), Some(session));
}

#[test]
fn a_ticket_is_not_queued_twice_after_an_unknown_outcome() {
    let root = tempfile::tempdir().unwrap();
    let node = start_node(root.path(), &free_addresses()[..1], 0);
    let (backup, runs) = start_backup(&node, "command = echo data\n");
    let run = || wait(|done| backup.order("a", "run", b"full", done));

    runs.tap.loses_next_grant.store(true, SeqCst);
    run().unwrap_err();
    assert!(!runs.tap.loses_next_grant.load(SeqCst), "the run asked for no ticket");

    run().unwrap();
    assert_eq!(runs.tap.queued.load(SeqCst), 0);
    eventually("no ticket is left", || node.tree().lock_count() == 0);
}
