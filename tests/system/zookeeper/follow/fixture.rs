//! A keepfs cluster that follows Debian's ZooKeeper.

use crate::support::cluster::{Cluster, quoted};
use crate::support::shell::{ScriptResult, try_sh};
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, eventually, free_address};
use serde_json::Value;
use std::path::Path;

pub fn try_import(config: &Path, data: &Path) -> ScriptResult {
    let script =
        format!("{KEEPFS} zookeeper import {} --follow --data {}", quoted(config), quoted(data));
    try_sh(&script, WAIT_TIMEOUT)
}

/// Imports the ensemble into one replica, and has `count - 1` others join it. Each has the client
/// address of one member, and an HTTP port.
pub fn start_following(zookeeper: &Ensemble, count: usize) -> Cluster {
    let addresses = (0..count).map(|_| (free_address(), None)).collect();
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), addresses, LISTENER_SETTINGS);
    for (replica, address) in cluster.replicas.iter_mut().zip(&zookeeper.addresses) {
        replica.zookeeper = Some(address.clone());
        replica.http = Some(free_address());
    }

    let imported = try_import(&zookeeper.config(0), &cluster.replicas[0].data);
    assert_eq!(imported.code, Some(0), "{}", imported.err);
    assert!(imported.out.contains("listen = \"127.0.0.1:7411\""), "{}", imported.out);

    let others = cluster.replicas.split_off(1);
    cluster.run(&[0]);
    cluster.wait_ready();
    cluster.replicas.extend(others);
    (1..count).for_each(|index| cluster.rejoin(index, 0));
    cluster
}

/// Waits until the `following` object in the status of host `index` is as `expected`.
pub fn wait_for(cluster: &Cluster, index: usize, what: &str, expected: impl Fn(&Value) -> bool) {
    eventually(what, WAIT_TIMEOUT, || {
        cluster.replicas[index].status().is_some_and(|status| expected(&status["following"]))
    });
}

/// Writes to a serving member, and waits until host `index` has that and ZooKeeper's digest.
pub fn wait_until_current(cluster: &Cluster, index: usize, zookeeper: &Ensemble) {
    let write = |address: &String| {
        let mut client = Client::try_connect(address, &Handshake::default()).ok()?;
        client.try_call(&Request::set("/zookeeper", b"mark")).ok()?.stat
    };

    // A write that arrives in a snapshot brings no digest, so it takes another.
    eventually("the digests agree", WAIT_TIMEOUT, || {
        let Some(written) = zookeeper.addresses.iter().find_map(write) else { return false };
        wait_for(cluster, index, "keepfs has the write", |it| {
            it["phase"] == "live" && it["zxid"].as_i64() >= Some(written.mzxid)
        });
        cluster.replicas[index].status().is_some_and(|it| it["following"]["digests"] == "agree")
    });
}
