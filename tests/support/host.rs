//! The kind of host that a test's mounts run on, as a parameter of the test.

use super::KEEPFS;
use super::cluster::{Cluster, Settings, default_settings};
use super::mounted::Mounted;
use super::plan::SCOPED_VARIABLE;
use std::fs;
use std::path::Path;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HostKind {
    Replica,
    /// Each mount is on an observer, and the cluster has as many replicas as mounts.
    Observer,
}

impl HostKind {
    /// Starts `count` mounts, each in a process of its own.
    pub fn cluster(self, count: usize) -> Cluster {
        self.cluster_with(count, default_settings())
    }

    pub fn cluster_with(self, count: usize, settings: Settings) -> Cluster {
        self.cluster_as(Path::new(KEEPFS), count, settings)
    }

    pub fn cluster_as(self, program: &Path, count: usize, settings: Settings) -> Cluster {
        let mut cluster = Cluster::start_as(program, count, settings);
        if self == HostKind::Observer {
            cluster.switch_to_observers();
        }
        cluster.replicas.iter().for_each(|host| self.assert_serves(&host.mount));
        cluster
    }

    /// Starts `count` mounts (at most three) in this process.
    pub fn mounted(self, count: usize) -> Mounted {
        Mounted::start_on(self, count)
    }

    /// Fails unless the daemon behind `mount` reports that it is of this kind.
    pub fn assert_serves(self, mount: &Path) {
        let status = fs::read(mount.join(".keepfs/status.json")).unwrap();
        let status: serde_json::Value = serde_json::from_slice(&status).unwrap();
        let role = status["role"].as_str().expect("the status has a role");
        let actual = match role.starts_with("observer") {
            true => HostKind::Observer,
            false => HostKind::Replica,
        };
        assert_eq!(actual, self, "{} has the role {role}", mount.display());

        // Only a host that applies the log has a state hash.
        if self == HostKind::Observer && std::env::var_os(SCOPED_VARIABLE).is_some() {
            assert_eq!(status["digest"], "0".repeat(16), "{} has no scope", mount.display());
        }
    }
}
