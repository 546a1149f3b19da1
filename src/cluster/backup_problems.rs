//! The problems of the backup nodes, as the coordinator records them in the tree.
//!
//! It writes the same records twice: all of them into `/backup/.advice`, and each node's own into
//! that node, for the hosts whose subtrees lack `/backup`. The lists `alarms` and `.unhealthy` have
//! only the messages.
//!
//! `node/NAME/.problems` is JSON: the node's lines of `.advice` as `problems`, the `replica` and
//! `version` that wrote them, and what the node's `status` said then: `failing`, `lost` or `null`.
//! It exists while the node has a snapshot and a problem. It counts only if root owns it, and while
//! that version and that `status` are unchanged.

use super::notifications::Urgency;
use crate::tree::{Ino, Kind, Tree};
use crate::util::escape;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum number of bytes read from each list of backup problems.
pub(crate) const ALARMS_MAX: usize = 64 << 10;
/// The file in `/backup` with the problems of nodes that are not alarms, one per line.
pub(crate) const UNHEALTHY: &str = ".unhealthy";
/// The start of the message of a node whose backups are lost. Stored `status` files have it.
pub(crate) const NO_INTACT_COPY: &str = "no copy is intact";

/// The record of one problem of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BackupAdvice {
    pub message: String,
    pub remedy: String,
    /// Whether no intact copy is left.
    pub lost: bool,
    /// Whether other users can read the cluster key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exposes_key: bool,
    /// The replica or observer whose return ends the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent_host: Option<String>,
    /// The node's host, unless the node is private.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Stays the same while the problem lasts, even if its message changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    #[serde(default)]
    pub urgency: Urgency,
    /// When it stops counting, in seconds since 1970, if it has ended already.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<i64>,
}

impl BackupAdvice {
    /// The file in `/backup`, with one JSON object per line.
    pub const FILE: &str = ".advice";
    /// The same for problems that only notifications need: those that a worse one hides, and
    /// failures that a good backup has followed at once.
    pub const UNLISTED: &str = ".unlisted";

    /// Returns the records that this host may read.
    pub fn read(tree: &Tree) -> Vec<BackupAdvice> {
        if !tree.has_all_of(b"/backup") {
            return of_visible_nodes(tree);
        }

        BackupAdvice::read_file(tree, BackupAdvice::FILE)
    }

    pub fn read_file(tree: &Tree, name: &str) -> Vec<BackupAdvice> {
        let lines = file_lines(tree, Ino::BACKUP, name);
        lines.iter().flat_map(|line| serde_json::from_str(line)).collect()
    }

    pub fn counts_now(&self) -> bool {
        self.until.is_none_or(|until| jiff::Timestamp::now().as_second() < until)
    }

    /// Returns the open problems. One of the `messages` that has no record, because the records are
    /// too many, is a plain warning.
    pub fn current(records: &[BackupAdvice], messages: &[String]) -> Vec<BackupAdvice> {
        let mut current = records.to_vec();

        let recorded = BTreeSet::from_iter(records.iter().map(|record| &record.message));
        let others = messages.iter().filter(|message| !recorded.contains(message));
        current.extend(others.cloned().map(BackupAdvice::plain));
        current
    }

    fn plain(message: String) -> BackupAdvice {
        let remedy = "read `keepfs backup status NODE`".to_owned();
        BackupAdvice {
            message,
            remedy,
            lost: false,
            exposes_key: false,
            absent_host: None,
            host: None,
            topic: None,
            urgency: Urgency::default(),
            until: None,
        }
    }
}

/// The records of one node, which are a file of JSON in its directory.
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeProblems {
    /// The coordinator that has written them.
    pub replica: String,
    version: Option<String>,
    /// What the node's `status` said then.
    status: Option<Trouble>,
    problems: Vec<BackupAdvice>,
}

/// The worst that a node's `status` says, in any release.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Trouble {
    /// A failure or an alarm.
    Failing,
    Lost,
}

impl Trouble {
    fn of(tree: &Tree, node: Ino) -> Option<Trouble> {
        let lines = file_lines(tree, node, "status");
        let has = |start: &str| lines.iter().any(|line| line.starts_with(start));

        if has(&format!("problem = {NO_INTACT_COPY}")) {
            Some(Trouble::Lost)
        } else {
            (has("health = failed") || has("alarm = ")).then_some(Trouble::Failing)
        }
    }
}

impl NodeProblems {
    pub const FILE: &str = ".problems";

    pub fn new(tree: &Tree, node: Ino, replica: &str, problems: Vec<BackupAdvice>) -> NodeProblems {
        let version = version_of(tree, replica);
        let status = Trouble::of(tree, node);
        NodeProblems { replica: replica.to_owned(), version, status, problems }
    }

    /// Keeps only the severity, for a node that has no room for more.
    pub fn shortened(self, node: &str) -> NodeProblems {
        let lost = self.problems.iter().any(|it| it.lost);
        let cause = if lost { NO_INTACT_COPY } else { "it has a problem" };

        let summary = BackupAdvice {
            lost,
            exposes_key: self.problems.iter().any(|it| it.exposes_key),
            ..BackupAdvice::plain(escape::line(format!("{node}: {cause}")))
        };
        NodeProblems { problems: vec![summary], ..self }
    }

    /// Returns a node's file, unless the user who owns the node has put something in its place.
    pub fn file(tree: &Tree, node: Ino) -> Option<Ino> {
        let file = tree.attributes(tree.lookup(node, NodeProblems::FILE.as_bytes()).ok()?)?;
        (file.kind == Kind::File && file.uid == 0 && file.links == 1).then_some(file.ino)
    }

    /// Returns `None` if the node has no such records, or if they are out of date.
    ///
    /// A scoped host cannot see who coordinates, and so whether they are still kept up. They count
    /// only while their writer has the same version, and the node's `status` says the same.
    pub fn read(tree: &Tree, node: Ino) -> Option<NodeProblems> {
        let text = tree.read(NodeProblems::file(tree, node)?, 0, ALARMS_MAX).ok()?;
        let found: NodeProblems = serde_json::from_slice(&text).ok()?;

        let is_current = found.version == version_of(tree, &found.replica)
            && found.status == Trouble::of(tree, node);
        is_current.then_some(found)
    }
}

fn version_of(tree: &Tree, replica: &str) -> Option<String> {
    let member = tree.members().iter().find(|member| member.name == replica)?;
    Some(tree.program(member.id)?.version.clone())
}

/// Returns the lines of `/backup/alarms`.
pub(super) fn alarms(tree: &Tree) -> Vec<String> {
    file_lines(tree, Ino::BACKUP, "alarms")
}

/// Returns the message of each problem that this host may read.
pub(super) fn messages(tree: &Tree) -> Vec<String> {
    let listed = [alarms(tree), file_lines(tree, Ino::BACKUP, UNHEALTHY)].concat();
    if !listed.is_empty() || tree.has_all_of(b"/backup") {
        return listed;
    }

    of_visible_nodes(tree).into_iter().map(|record| record.message).collect()
}

fn of_visible_nodes(tree: &Tree) -> Vec<BackupAdvice> {
    let mut records = Vec::new();

    // The directory is absent if no node is in the host's subtrees.
    let _ = tree.list(Ino::BACKUP_NODE, 0, &mut |node| {
        match NodeProblems::read(tree, node.ino) {
            Some(found) => records.extend(found.problems),
            None => records.extend(from_status(tree, node.ino, node.name)),
        }
        true
    });
    records
}

/// Judges a node by its `status`. It has no records of its own before its first snapshot. The
/// cause is left out, because a node can be private.
fn from_status(tree: &Tree, node: Ino, name: &[u8]) -> Option<BackupAdvice> {
    let lost = Trouble::of(tree, node)? == Trouble::Lost;

    let name = escape::line(String::from_utf8_lossy(name));
    let cause = if lost { NO_INTACT_COPY } else { "the node's `status` has a failure or an alarm" };
    Some(BackupAdvice { lost, ..BackupAdvice::plain(format!("{name}: {cause}")) })
}

fn file_lines(tree: &Tree, directory: Ino, name: &str) -> Vec<String> {
    let file = tree.lookup(directory, name.as_bytes());
    let text = file.and_then(|ino| tree.read(ino, 0, ALARMS_MAX)).unwrap_or_default();
    String::from_utf8_lossy(&text).lines().map(str::to_owned).collect()
}
