//! keepfs clusters whose replicas serve ZooKeeper clients.

use super::super::cluster::{Cluster, Settings};
use super::super::{KEEPFS, eventually, free_address};
use super::{WAIT_TIMEOUT, server_mode};
use std::path::Path;

/// Long sessions, for clients that send no pings, and TTL znodes.
pub const LISTENER_SETTINGS: Settings =
    &[("KEEPFS_ZOOKEEPER_MAX_SESSION_TIMEOUT", "1h"), ("KEEPFS_ZOOKEEPER_TTL_NODES", "true")];

/// Starts `count` replicas with [`LISTENER_SETTINGS`], and waits until all serve clients.
pub fn start_cluster(count: usize) -> Cluster {
    start_cluster_as(Path::new(KEEPFS), count, LISTENER_SETTINGS)
}

/// Starts `count` replicas that run the binary `program`, and waits until all serve clients.
pub fn start_cluster_as(program: &Path, count: usize, settings: Settings) -> Cluster {
    let addresses = (0..count).map(|_| (free_address(), None)).collect();
    let mut cluster = Cluster::prepare(program, addresses, settings);
    for replica in &mut cluster.replicas {
        replica.zookeeper = Some(free_address());
    }
    cluster.run(&Vec::from_iter(0..count));
    cluster.wait_ready();
    eventually("all replicas serve ZooKeeper clients", WAIT_TIMEOUT, || {
        cluster.zookeepers().iter().all(|address| server_mode(address).is_some())
    });
    cluster
}

impl Cluster {
    /// Returns the address at which replica `index` serves ZooKeeper clients.
    pub fn zookeeper(&self, index: usize) -> &str {
        self.replicas[index].zookeeper.as_deref().expect("the replica has a listener")
    }

    /// Returns the addresses of all ZooKeeper listeners.
    pub fn zookeepers(&self) -> Vec<String> {
        self.replicas.iter().filter_map(|replica| replica.zookeeper.clone()).collect()
    }
}
