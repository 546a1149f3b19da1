//! The status that a replica or observer reports to operators.

use super::activity::Activity;
use super::disk_stalls::DiskStall;
use super::health::{Health, HostFacts, TreeFacts};
use super::history::{HistoryStore, Reach};
use super::notifications::Route;
use super::{Cluster, backup_problems};
use crate::tree::Tree;
use std::path::PathBuf;

/// The status of one host and its view of the cluster, as shown by `.keepfs/status` and `keepfs
/// status`. The field names are the keys of the JSON output.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct Status {
    pub name: String,
    pub id: u64,
    /// The daemon's process id, by which operators and benchmarks find it from its mount.
    pub pid: u32,
    /// The absolute path of the data directory.
    pub data: PathBuf,
    /// The absolute path of the cluster key file; `None` on an observer.
    #[serde(default)]
    pub key: Option<PathBuf>,
    /// Whether the tree is mounted on this host. A replica without a mount still votes.
    pub mounted: bool,
    /// The cluster id in hexadecimal; `None` before bootstrap.
    pub cluster: Option<String>,
    /// The cluster's feature level. It rises once all members support a higher one.
    pub level: u8,
    pub role: String,
    pub term: u64,
    pub leader: Option<String>,
    /// The seconds since a leader became known or, without a leader, since it was lost.
    pub leader_since_secs: u64,
    pub quorum: bool,
    /// The reason why there is no quorum, for display.
    pub reason: Option<String>,
    /// The index of the last entry applied on this host.
    pub applied: u64,
    /// The highest index known to be committed.
    pub commit: u64,
    /// The index of the first entry in the local log.
    pub log_first: u64,
    /// The index of the latest Raft snapshot.
    pub snapshot: u64,
    /// The state hash of the tree at `applied`.
    pub digest: String,
    pub session: Option<String>,
    /// The milliseconds until the session lease expires unless it is renewed.
    pub session_left_ms: u64,
    /// The milliseconds after which the cluster expires a silent session.
    pub session_timeout_ms: u64,
    /// The limits that requests from this host have hit in the last hour.
    #[serde(default)]
    pub reached: Vec<ReachedLimit>,
    pub members: Vec<MemberStatus>,
    /// One message for each backup alarm and failed backup, and for each node with another problem.
    #[serde(default)]
    pub alarms: Vec<String>,

    // Only `Status::examine` fills in the rest. A new finding belongs in one of the three groups.
    #[serde(default)]
    pub(crate) history: Option<Reach>,
    #[serde(flatten)]
    pub(crate) host: HostFacts,
    #[serde(flatten)]
    pub(crate) tree: TreeFacts,
    #[serde(flatten)]
    pub(crate) health: Health,
}

impl Status {
    /// What a rehearsal's cluster says of itself.
    pub(crate) const REHEARSAL: &str =
        "this cluster is a rehearsal: its data is a copy, and no backup starts by itself";

    /// Returns the status for operators: [`Cluster::status`], with the findings about the hosts,
    /// the tree and the history. Serialize this one to get the fields of `.keepfs/status.json`.
    pub fn examine(cluster: &dyn Cluster) -> Status {
        let history = cluster.history().and_then(HistoryStore::reach);
        let Activity { disks, mut host, mut health, .. } = cluster.activity();
        host.newer_binary = crate::util::executable::replacement();

        // To operators, an outage is a lost quorum. Front ends act on the original: the leader
        // still renews sessions, so their clients must wait, and neither move nor give up locks.
        let mut status = cluster.status();
        if status.quorum && disks.outage.is_some() {
            status.quorum = false;
            status.reason = disks.outage;
        }

        status.mounted &= !host.is_own_mount_lost;
        health.stalled_disks = disks.stalls;

        Status { history, host, tree: TreeFacts::of(cluster), health, ..status }
    }

    /// Takes from a replica's status what a new process without the whole tree cannot know.
    pub(crate) fn take_tree_state(&mut self, other: Status) {
        let Status { applied, commit, digest, alarms, leader_since_secs, tree, .. } = other;
        let own = std::mem::take(self);

        *self = Status { applied, commit, digest, alarms, leader_since_secs, tree, ..own };
    }

    /// Returns whether this is the status of an observer, which is connected to one replica and
    /// knows nothing about the health of the others.
    pub fn is_of_observer(&self) -> bool {
        self.role.starts_with("observer")
    }

    /// Returns whether the members are listed as one of them sees them. An observer is connected
    /// to only one.
    pub(crate) fn knows_members(&self) -> bool {
        !self.is_of_observer() || self.members.iter().any(|member| member.is_self)
    }

    /// Returns the replica that sends for the cluster: the leader, which knows the members best, or
    /// else the first one that has a route.
    pub(crate) fn notifying_replica(&self) -> Option<(&String, Route)> {
        let runs = |name: &String| {
            self.members.iter().any(|it| it.name == *name && (it.is_self || it.reachable))
        };
        let able = self.health.notify_routes.iter().filter(|(name, _)| runs(name));

        let (name, route) = able.min_by_key(|(name, _)| self.leader.as_ref() != Some(name))?;
        Some((name, *route))
    }

    /// Returns the stall of this host's own disk.
    pub(crate) fn local_stall(&self) -> Option<&DiskStall> {
        let mut stalls = self.health.stalled_disks.iter();
        stalls.find(|stall| stall.member == self.name && !self.is_of_observer())
    }

    /// Returns the lines of `/backup/alarms`.
    pub fn alarms(tree: &Tree) -> Vec<String> {
        backup_problems::alarms(tree)
    }

    /// Returns the value of the field `alarms`.
    pub(crate) fn backup_problems(tree: &Tree) -> Vec<String> {
        backup_problems::messages(tree)
    }
}

/// A limit that caused a recent rejection.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct ReachedLimit {
    /// The limit's name in `.keepfs/limits`.
    pub limit: String,
    pub secs_ago: u64,
    /// A message that states the limit and how to raise it.
    pub says: String,
    /// Whether the request was invalid in itself, so that an operator has nothing to do.
    #[serde(default)]
    pub(crate) harmless: bool,
}

impl std::fmt::Display for ReachedLimit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "limit reached {} ago: {}", crate::util::units::age(self.secs_ago), self.says)
    }
}

/// The state of one member, as seen from this host.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct MemberStatus {
    pub id: u64,
    pub name: String,
    pub address: String,
    pub learner: bool,
    /// The version that the member last declared, if any.
    pub version: Option<String>,
    /// The highest feature level that this version supports.
    pub level: Option<u8>,
    pub is_self: bool,
    /// Whether the member is connected and has sent a message within the election timeout.
    pub reachable: bool,
    /// The seconds since its last message; `None` if none arrived since this daemon started.
    pub heard_secs_ago: Option<f64>,
    /// The number of entries by which it lags, if known. The leader's value is the most accurate.
    pub behind: Option<u64>,
    /// The seconds by which its clock is ahead of the members' median (negative if behind); `None`
    /// without a recent message. With two members, each treats its own clock as correct.
    pub clock_off_secs: Option<f64>,
}
