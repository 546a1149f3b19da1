//! The status that a replica or observer reports to operators.

use super::backup_problems;
use crate::tree::Tree;
use std::path::PathBuf;

/// The status of one host and its view of the cluster, as shown by `.keepfs/status` and `keepfs
/// status`. The field names are the keys of the JSON output.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct Status {
    pub name: String,
    pub id: u64,
    /// The daemon's process id, by which operators and `keepfs bench` find it from its mount.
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
    /// One message for each backup alarm, and for each node with another problem.
    #[serde(default)]
    pub alarms: Vec<String>,
}

impl Status {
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
pub struct ReachedLimit {
    /// The limit's name in `.keepfs/limits`.
    pub limit: String,
    pub secs_ago: u64,
    /// A message that states the limit and how to raise it.
    pub says: String,
}

/// The state of one member, as seen from this host.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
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

impl Status {
    /// Fails below a feature level, and names the replicas that hold it back.
    pub(crate) fn check_level(&self, needed: u8) -> Result<(), String> {
        let older = self.members.iter().filter(|it| it.level < Some(needed));
        let names = Vec::from_iter(older.map(|it| it.name.as_str())).join(", ");

        match &*names {
            _ if self.level >= needed => Ok(()),
            "" => Err(format!("the cluster is about to reach feature level {needed}: try again")),
            _ => Err(format!("this needs feature level {needed}: upgrade keepfs on {names}")),
        }
    }

    /// Returns whether this is the status of an observer, which is connected to one replica and
    /// knows nothing about the health of the others.
    pub fn is_of_observer(&self) -> bool {
        self.role.starts_with("observer")
    }
}
