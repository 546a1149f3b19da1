//! What ends without a request: sessions whose server has failed, large sessions, and containers.

use crate::support::cluster::{Cluster, Settings};
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, can_mount, eventually, free_address};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// No keepfs session expires during a test, so only a client's own timeout can end its session.
const ENDLESS_LEASE: Settings =
    &[("KEEPFS_SESSION_TIMEOUT", "1h"), ("KEEPFS_ZOOKEEPER_MAX_SESSION_TIMEOUT", "1h")];
const TIMEOUT: Duration = Duration::from_secs(4);

fn start(count: usize) -> Cluster {
    start_cluster_as(Path::new(KEEPFS), count, ENDLESS_LEASE)
}

/// A client with the ephemeral znode `/lock`.
struct Holder {
    client: Client,
    last_request: Instant,
}

impl Holder {
    fn at(address: &str) -> Holder {
        let mut client = Client::connect_with(address, &Handshake::with_timeout(TIMEOUT));
        let last_request = Instant::now();
        client.create("/lock", b"", Mode::Ephemeral);
        Holder { client, last_request }
    }

    /// Waits until the znode is gone from the server at `address`, while `disturb` runs again and
    /// again. That must not happen before the timeout.
    fn wait_for_expiry(&self, address: &str, mut disturb: impl FnMut()) {
        eventually("the session expires", WAIT_TIMEOUT, || {
            disturb();
            sleep(Duration::from_millis(200));
            let listing = Client::try_connect(address, &Handshake::default())
                .and_then(|mut client| client.try_call(&Request::children("/")));
            listing.is_ok_and(|listing| !listing.names.contains(&"lock".to_owned()))
        });

        let took = self.last_request.elapsed();
        assert!(took >= TIMEOUT, "expired after {took:?}");
    }
}

#[test]
fn a_session_expires_while_its_server_is_a_frozen_leader() {
    if !can_mount() {
        return;
    }
    let cluster = start(3);
    let leader = cluster.leader(0);
    let mut patient = Client::connect(cluster.zookeeper(leader));
    patient.create("/patient", b"", Mode::Ephemeral);
    let mut holder = Holder::at(cluster.zookeeper(leader));

    cluster.replicas[leader].signal(libc::SIGSTOP);
    holder.wait_for_expiry(cluster.zookeeper((leader + 1) % 3), || ());

    // The server wakes up with its lease, and with a tree that still has the lock.
    holder.client.send(&Request::get("/lock"));
    holder.client.flush().unwrap();
    cluster.replicas[leader].signal(libc::SIGCONT);
    assert!(holder.client.receive().is_err(), "the server answered for an expired session");
    assert!(patient.resume_at(cluster.zookeeper(leader)).stat("/patient").is_some());
}

#[test]
fn a_dead_observers_session_expires_in_spite_of_elections() {
    if !can_mount() {
        return;
    }
    let mut cluster = start(3);
    let address = free_address();
    cluster.add_observer(None, vec!["--zookeeper".into(), address.clone()]);
    let holder = Holder::at(&address);

    let mut observer = cluster.replicas.pop().unwrap();
    observer.kill();
    let mut leaders = (0..3).cycle();
    holder.wait_for_expiry(cluster.zookeeper(0), || {
        cluster.transfer_leadership(leaders.next().unwrap());
    });
}

#[test]
fn a_session_expires_although_the_only_replica_keeps_restarting() {
    if !can_mount() {
        return;
    }
    let mut cluster = start(1);
    let address = cluster.zookeeper(0).to_owned();
    let holder = Holder::at(&address);

    holder.wait_for_expiry(&address, || {
        cluster.replicas[0].kill();
        cluster.run(&[0]);
        Client::connect(&address);
        sleep(TIMEOUT / 3);
    });
}

#[test]
fn the_end_of_a_large_session_disconnects_nobody() {
    const COUNT: usize = 3000;
    if !can_mount() {
        return;
    }
    let cluster = start(1);
    let mut owner = Client::connect(cluster.zookeeper(0));
    let prefix = format!("/{}", "x".repeat(5000));
    let creation = Request::create(&prefix, b"", Mode::EphemeralSequential);
    for _ in 0..COUNT / 100 {
        owner.call(Request::Multi(vec![creation.clone(); 100])).unwrap();
    }
    let mut watchers = [(); 2].map(|()| Client::connect(cluster.zookeeper(0)));
    for watcher in &mut watchers {
        watcher.call(Request::AddWatch { path: "/".into(), recursive: true }).unwrap();
    }

    owner.call(Request::CloseSession).unwrap();
    for watcher in &mut watchers {
        watcher.call(Request::Ping).unwrap();
        let paths = (0..COUNT).map(|number| format!("{prefix}{number:010}"));
        assert!(watcher.take_events().into_iter().eq(paths.map(|it| EventKind::Deleted.at(&it))));
    }
}

#[test]
fn containers_are_swept_at_the_configured_interval() {
    if !can_mount() {
        return;
    }
    let often: Settings = &[("KEEPFS_ZOOKEEPER_SWEEP_INTERVAL", "200ms")];
    let cluster = start_cluster_as(Path::new(KEEPFS), 1, often);
    let mut client = Client::connect(cluster.zookeeper(0));

    // At the default interval, these sweeps would take twice the time allowed.
    let mut sweeps = 0;
    eventually("twelve containers are swept", Duration::from_secs(60), || {
        if client.stat("/container").is_none() {
            client.create("/container", b"", Mode::Container);
            client.create("/container/child", b"", Mode::Persistent);
            client.delete("/container/child");
            sweeps += 1;
        }
        sweeps > 12
    });
}
