//! The two kinds of server that speak ZooKeeper's protocol: Debian's ZooKeeper and keepfs.

use super::support::cluster::{Cluster, Replica, Settings};
use super::support::server::Server;
use super::support::zookeeper::{Ensemble, UPSTREAM_HEAP, start_cluster_as};
use super::system::SERVERS;
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The defaults, except for the limits that the memory rows exceed.
const KEEPFS_SETTINGS: Settings = &[
    ("KEEPFS_ZOOKEEPER_CONNECTIONS_PER_ADDRESS", "0"),
    ("KEEPFS_ZOOKEEPER_MAX_SESSION_TIMEOUT", "1h"),
];
/// The JVM compiles in bursts, with plateaus between them, for about this long on two cores.
const JVM_WARM_UP_MIN: Duration = Duration::from_secs(60);

/// A keepfs binary, and the name of its column.
pub struct Build {
    pub name: String,
    pub binary: PathBuf,
}

pub enum Product {
    Keepfs(Build),
    ZooKeeper,
}

impl Product {
    pub fn name(&self) -> &str {
        match self {
            Product::Keepfs(build) => &build.name,
            Product::ZooKeeper => "ZooKeeper",
        }
    }

    /// Starts three empty servers, and waits until they serve.
    pub fn start(&self, environment: Settings) -> Servers {
        match self {
            Product::Keepfs(build) => {
                let settings = [KEEPFS_SETTINGS, environment].concat().leak();
                Servers::Keepfs(start_cluster_as(&build.binary, SERVERS, settings))
            }
            Product::ZooKeeper => {
                Servers::ZooKeeper(Ensemble::start_in(environment, SERVERS, "", &UPSTREAM_HEAP))
            }
        }
    }
}

/// The running servers of a [`Product`].
pub enum Servers {
    Keepfs(Cluster),
    ZooKeeper(Ensemble),
}

impl Servers {
    pub fn addresses(&self) -> Vec<String> {
        match self {
            Servers::Keepfs(cluster) => cluster.zookeepers(),
            Servers::ZooKeeper(ensemble) => ensemble.addresses.clone(),
        }
    }

    pub fn pids(&self) -> Vec<u32> {
        match self {
            Servers::Keepfs(cluster) => cluster.replicas.iter().map(Replica::pid).collect(),
            Servers::ZooKeeper(ensemble) => ensemble.servers.iter().map(Server::pid).collect(),
        }
    }

    pub fn warm_up_min(&self) -> Duration {
        match self {
            Servers::Keepfs(_) => Duration::ZERO,
            Servers::ZooKeeper(_) => JVM_WARM_UP_MIN,
        }
    }

    pub fn kill(&mut self, server: usize) {
        match self {
            Servers::Keepfs(cluster) => cluster.replicas[server].kill(),
            Servers::ZooKeeper(ensemble) => ensemble.servers[server].kill(),
        }
    }

    pub fn restart(&mut self, server: usize) {
        match self {
            Servers::Keepfs(cluster) => cluster.run(&[server]),
            Servers::ZooKeeper(ensemble) => ensemble.servers[server].restart(),
        }
    }

    /// Runs a full garbage collection in each JVM, which then shrinks its heap.
    pub fn collect_garbage(&self) -> io::Result<()> {
        let Servers::ZooKeeper(_) = self else { return Ok(()) };
        for pid in self.pids() {
            let output = Command::new("jcmd").args([&pid.to_string(), "GC.run"]).output()?;
            if !output.status.success() {
                return Err(io::Error::other(format!("jcmd failed: {output:?}")));
            }
        }
        Ok(())
    }
}
