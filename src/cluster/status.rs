//! The status that a replica or observer reports to operators.

use crate::tree::{Ino, Tree};
use crate::util::escape;
use std::path::PathBuf;

/// The maximum number of bytes read from each list of backup problems.
pub(crate) const ALARMS_MAX: usize = 64 << 10;
/// The file in `/backup` with the problems of nodes that are not alarms, one per line.
pub(crate) const UNHEALTHY: &str = ".unhealthy";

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
        backup_file_lines(tree, "alarms")
    }

    /// Returns the value of the field `alarms`.
    pub(crate) fn backup_problems(tree: &Tree) -> Vec<String> {
        let listed = [Status::alarms(tree), backup_file_lines(tree, UNHEALTHY)].concat();
        if listed.is_empty() && !tree.has_all_of(b"/backup") { failing_nodes(tree) } else { listed }
    }
}

/// Names the nodes whose `status` has a failure or an alarm, for a host that may not read the lists
/// in `/backup`. The cause is left out, because a node can be private.
fn failing_nodes(tree: &Tree) -> Vec<String> {
    let is_bad = |line: &String| line == "health = failed" || line.starts_with("alarm = ");
    let mut messages = Vec::new();

    // The directory is absent if no node is in the host's subtrees.
    let _ = tree.list(Ino::BACKUP_NODE, 0, &mut |node| {
        if file_lines(tree, node.ino, "status").iter().any(is_bad) {
            let name = escape::line(String::from_utf8_lossy(node.name));
            messages.push(format!("{name}: the node's `status` has a failure or an alarm"));
        }
        true
    });
    messages
}

fn backup_file_lines(tree: &Tree, name: &str) -> Vec<String> {
    file_lines(tree, Ino::BACKUP, name)
}

fn file_lines(tree: &Tree, directory: Ino, name: &str) -> Vec<String> {
    let file = tree.lookup(directory, name.as_bytes());
    let text = file.and_then(|ino| tree.read(ino, 0, ALARMS_MAX)).unwrap_or_default();
    String::from_utf8_lossy(&text).lines().map(str::to_owned).collect()
}

/// What the coordinator adds to one of [`Status::alarms`]. One of an earlier release adds nothing,
/// and leaves old advice in place, so advice counts only together with its message.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct BackupAdvice {
    pub message: String,
    pub remedy: String,
    /// Whether no intact copy is left.
    pub lost: bool,
    /// Whether other users can read the cluster key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exposes_key: bool,
}

impl BackupAdvice {
    /// The file in `/backup`, with one JSON object per line.
    pub const FILE: &str = ".advice";

    pub fn read(tree: &Tree) -> Vec<BackupAdvice> {
        let lines = backup_file_lines(tree, BackupAdvice::FILE);
        lines.iter().flat_map(|line| serde_json::from_str(line)).collect()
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
