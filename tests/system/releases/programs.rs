//! The binary of the last release, which `tests/set-up` builds.

use crate::support::cluster::{Cluster, Settings};
use crate::support::needs::needs;
use crate::support::{KEEPFS, eventually, free_address};
use keepfs::tree::Level;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A release that can share a cluster with this build.
#[derive(Clone, Copy)]
pub struct Release {
    commit: &'static str,
    reported_version: &'static str,
    level: Level,
}

impl Release {
    pub const V0_1_9: Release = Release { commit: "148f23d", reported_version: "0.1.9", level: 6 };

    pub fn program(self) -> PathBuf {
        let releases = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("releases");
        releases.join(format!("keepfs-{}", self.commit))
    }

    /// Returns whether the binary exists, and skips the test if it does not.
    pub fn is_built(self) -> bool {
        let program = self.program();
        needs(&format!("{}, which `tests/run --setup` builds", program.display()), program.exists())
    }

    /// Starts three replicas, and waits until they have proved to be this release.
    pub fn start(self, settings: Settings) -> Cluster {
        let cluster = Cluster::start_as(&self.program(), 3, settings);

        let goal = format!("the members have the version and level of {}", self.commit);
        for replica in &cluster.replicas {
            eventually(&goal, Duration::from_secs(60), || {
                let status = replica.status().unwrap_or_default();
                let mut members = status["members"].as_array().into_iter().flatten();
                status["level"] == self.level
                    && members.all(|member| member["version"] == self.reported_version)
            });
        }
        cluster
    }

    /// Starts replica a as this build, and b and c as the release, with HTTP and ZooKeeper ports.
    pub fn start_mixed(self, settings: Settings) -> Cluster {
        let addresses = (0..3).map(|_| (free_address(), None)).collect();
        let mut cluster = Cluster::prepare(&self.program(), addresses, settings);
        cluster.replicas[0].program = KEEPFS.into();
        for replica in &mut cluster.replicas {
            replica.http = Some(free_address());
            replica.zookeeper = Some(free_address());
        }

        cluster.run(&[0, 1, 2]);
        cluster.wait_ready();
        cluster
    }
}
