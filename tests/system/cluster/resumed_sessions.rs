//! Tests of hosts that resume their session after a restart.

use crate::support::cluster::{Cluster, Settings};
use crate::support::zookeeper::{Client, Handshake, Mode, WAIT_TIMEOUT};
use crate::support::{can_mount, eventually, free_address};
use std::fs;
use std::time::Duration;

const PERSISTENT: (&str, &str) = ("KEEPFS_PERSISTENT_MOUNT", "true");
const SETTINGS: Settings = &[PERSISTENT, ("KEEPFS_SESSION_TIMEOUT", "30s")];
const REPLICA: usize = 0;
const OBSERVER: usize = 1;

fn start() -> Cluster {
    let mut cluster = Cluster::start_with(1, SETTINGS);
    cluster.add_observer(None, Vec::new());
    cluster
}

/// Restarts a host, and asserts that it has the same session, with the same timeout.
fn restart(cluster: &mut Cluster, host: usize) {
    let before = cluster.replicas[host].status().unwrap();
    assert_eq!(cluster.replicas[host].stop(), Some(0));
    cluster.run(&[host]);
    cluster.wait_ready();

    let after = cluster.replicas[host].status().unwrap();
    assert!(after["session"].is_string());
    assert_eq!(after["session"], before["session"]);
    assert_eq!(after["session_timeout_ms"], before["session_timeout_ms"]);
}

#[test]
fn a_restart_folds_a_long_log_and_keeps_the_sessions_timeout() {
    if !can_mount() {
        return;
    }
    let mut cluster = start();
    let snapshots = cluster.replicas[REPLICA].data.join("snapshots");
    let count = || fs::read_dir(&snapshots).unwrap().count();

    for host in [OBSERVER, REPLICA] {
        (0..9).for_each(|byte| fs::write(cluster.path(host, "f"), vec![byte; 1_000_000]).unwrap());
        let before = count();

        cluster.replicas[host].settings = &[PERSISTENT, ("KEEPFS_SESSION_TIMEOUT", "90s")];
        restart(&mut cluster, host);
        assert_eq!(count(), before + 1);
    }
}

#[test]
fn an_observers_zookeeper_clients_expire_with_or_without_a_new_listener() {
    if !can_mount() {
        return;
    }
    let mut cluster = start();
    let address = free_address();
    cluster.replicas[OBSERVER].zookeeper = Some(address.clone());
    restart(&mut cluster, OBSERVER);

    for listener in [Some(address.clone()), None] {
        let handshake = Handshake::with_timeout(Duration::from_secs(4));
        let mut client = Client::connect_with(&address, &handshake);
        client.create("/owned", b"", Mode::Ephemeral);
        let znode = cluster.path(REPLICA, "zk/owned");
        eventually("the znode appears", WAIT_TIMEOUT, || znode.exists());

        cluster.replicas[OBSERVER].zookeeper = listener;
        restart(&mut cluster, OBSERVER);
        eventually("the client's session expires", WAIT_TIMEOUT, || !znode.exists());
    }
}
