//! The binaries of earlier releases, which `tests/set-up` builds.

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
    pub const V0_1_2: Release = Release { commit: "2c98fab", reported_version: "0.1.0", level: 2 };
    pub const V0_1_3: Release = Release { commit: "22364b9", reported_version: "0.1.0", level: 3 };
    pub const V0_1_4: Release = Release { commit: "1101a77", reported_version: "0.1.4", level: 4 };
    pub const V0_1_5: Release = Release { commit: "e9dd430", reported_version: "0.1.5", level: 5 };
    pub const V0_1_6: Release = Release { commit: "dc5da5c", reported_version: "0.1.6", level: 6 };
    pub const V0_1_7: Release = Release { commit: "eccd11f", reported_version: "0.1.7", level: 6 };
    pub const V0_1_8: Release = Release { commit: "0a10c42", reported_version: "0.1.8", level: 6 };

    pub fn program(self) -> PathBuf {
        let releases = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("releases");
        releases.join(format!("keepfs-{}", self.commit))
    }

    /// Returns whether the binary exists, and skips the test if it does not.
    pub fn is_built(self) -> bool {
        let program = self.program();
        needs(&format!("{}, which `tests/run --long` builds", program.display()), program.exists())
    }

    /// Starts three replicas, and waits until they have proved to be this release.
    pub fn start(self, settings: Settings) -> Cluster {
        let cluster = Cluster::start_as(&self.program(), 3, without_leases(settings));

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
        let mut cluster = Cluster::prepare(&self.program(), addresses, without_leases(settings));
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

/// Releases before 0.1.5 have no read leases. Their mounts miss a write if a busy machine stalls
/// them for longer than this timeout.
fn without_leases(settings: Settings) -> Settings {
    [settings, &[("KEEPFS_VISIBILITY_TIMEOUT", "1500ms")]].concat().leak()
}
