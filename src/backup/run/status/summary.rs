//! Backup status queries for clients that ask a daemon directly, without a mount.

use super::files::{BackupDir, Node};
use super::health::Verdict;
use super::history::parse_time;
use super::idle_settings::idle_settings;
use super::pause::DELETED;
use super::record::{NodeRecord, Survey};
use super::sheet::StatusSheet;
use crate::backup::model::stored_text::Rejection;
use crate::backup_api::backups::Space;
use crate::cluster::Cluster;
use crate::tree::Ino;
use crate::util::escape;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// One node in `keepfs backup status`.
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeStatus {
    pub node: String,
    /// The replica that runs its backups.
    pub host: Option<String>,
    /// Whether `host` is active. If not, `status` may be stale.
    pub is_here: bool,
    /// The text of `status`.
    pub status: String,
    pub assessment: Assessment,
}

/// What `keepfs backup status` needs to know of a node, besides the text that it prints.
#[derive(Serialize, Deserialize)]
pub(crate) struct Assessment {
    pub is_healthy: bool,
    /// Whether a first backup is all that it lacks.
    pub is_waiting: bool,
    /// The current step of the run or prune in progress.
    pub activity: Option<String>,
    /// The status as a JSON object.
    pub fields: serde_json::Value,
    pub brief: Brief,
}

/// A node's row in `keepfs backup status`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Brief {
    pub verdict: String,
    /// The age of the oldest among its tasks' last good backups; `None` if a task has none.
    pub age_seconds: Option<u64>,
    /// The same among the tasks that have one, or else the age of the newest whole snapshot.
    #[serde(default)]
    pub last_good_seconds: Option<u64>,
    /// Whether a task has no good backup.
    #[serde(default)]
    pub is_partial: bool,
    /// The state of each copy of the newest snapshot, by its holder.
    pub copies: BTreeMap<String, String>,
    pub next_due: Option<String>,
    pub space: Option<Space>,
    /// The reasons for the verdict, the worst first.
    pub reasons: Vec<String>,
}

impl Brief {
    fn new(record: &NodeRecord, verdict: &Verdict, now: Timestamp) -> Brief {
        let good = record.tasks.iter().map(|task| parse_time(&task.record.good.as_ref()?.at));
        let newest = || record.copies.as_ref()?.newest.as_ref()?.finished_at();
        let age = |at| now.duration_since(at).as_secs().try_into().unwrap_or(0);

        let stored = record.copies.iter().filter(|copies| copies.newest.is_some());
        let cells = stored.flat_map(|copies| copies.cells()).filter(|it| it.state != "elsewhere");

        // A failure is often an alarm too.
        let mut seen = BTreeSet::new();
        let reasons = verdict.problems().into_iter().filter_map(|problem| problem.detail);
        let reasons = reasons.chain(record.is_deleted.then(|| DELETED.to_owned()));

        Brief {
            verdict: verdict.health.name().to_owned(),
            age_seconds: good.clone().min().flatten().map(age),
            is_partial: good.clone().any(|at| at.is_none()),
            last_good_seconds: good.flatten().min().or_else(newest).map(age),
            copies: cells.map(|cell| (cell.holder, cell.state)).collect(),
            next_due: record.report.next_due.values().min().cloned(),
            space: record.space,
            reasons: reasons.filter(|reason| seen.insert(reason.clone())).collect(),
        }
    }
}

/// Computes the status of one node or of all, sorted by name.
pub(crate) fn assess(survey: &Survey, only: Option<&str>) -> Vec<NodeStatus> {
    let mut nodes = survey.backup_dir.nodes();
    nodes.retain(|node| only.is_none_or(|name| node.name == name));
    nodes.sort_by(|one, other| one.name.cmp(&other.name));

    let now = Timestamp::now();
    let assess_node = |node: Node| {
        let record = survey.record(&node);
        let verdict = record.verdict(now);
        let sheet = StatusSheet::new(&record, &verdict, now);
        let brief = Brief::new(&record, &verdict, now);

        NodeStatus {
            node: node.name,
            is_here: record.host_state.runs_backups(),
            host: record.host,
            status: sheet.to_text(),
            assessment: Assessment {
                is_healthy: verdict.is_healthy(),
                is_waiting: verdict.health.is_waiting(),
                activity: record.report.activity,
                fields: sheet.to_json(),
                brief,
            },
        }
    };
    nodes.into_iter().map(assess_node).collect()
}

/// Returns the errors in all strategies and `host` files, the settings without an effect, and the
/// rejected writes, as `PATH, line N: reason`.
pub fn faults(cluster: Arc<dyn Cluster>) -> BTreeSet<String> {
    let backup_dir = BackupDir::new(cluster);
    let mut faults = BTreeSet::from_iter(backup_dir.rejections().iter().map(describe_rejection));

    for (ino, name) in backup_dir.list(Ino::BACKUP_STRATEGY) {
        // Skip editors' swap and backup files, as the mount does.
        if !name.starts_with('.') && !name.ends_with('~') {
            let path = format!("/backup/strategy/{name}");
            let fault = backup_dir.content(ino).and_then(|text| backup_dir.fault(&path, &text));
            faults.extend(fault.map(|fault| format!("{path}, {fault}")));
        }
    }

    faults.extend(backup_dir.nodes().iter().flat_map(|node| errors_in(&backup_dir, node)));
    faults.extend(idle_settings(&backup_dir, None));
    faults.iter().map(escape::line).collect()
}

/// Returns those of the [`faults`] that concern one node.
pub(crate) fn faults_of(backup_dir: &BackupDir, node: &Node) -> BTreeSet<String> {
    let rejections = backup_dir.rejections_for(node);
    let all = rejections.iter().map(describe_rejection).chain(errors_in(backup_dir, node));
    all.chain(idle_settings(backup_dir, Some(node))).map(escape::line).collect()
}

fn errors_in(backup_dir: &BackupDir, node: &Node) -> Vec<String> {
    let in_file = |file, fault| format!("/backup/node/{}/{file}, {fault}", node.name);
    let of_strategy = backup_dir.tasks(node).1.into_iter().map(|it| in_file("strategy", it));
    of_strategy.chain(backup_dir.host_fault(node).map(|it| in_file("host", it))).collect()
}

fn describe_rejection(rejection: &Rejection) -> String {
    let outcome = " (that text was refused, so the file has its earlier lines: save it again)";
    rejection.encode() + if rejection.is_append { "" } else { outcome }
}

/// Returns the text of one of a node's files, such as `run`, or `None` if the node does not exist.
pub fn last(cluster: Arc<dyn Cluster>, node: &str, file: &str) -> Option<String> {
    let backup_dir = BackupDir::new(cluster);
    let node = backup_dir.node(node)?;
    Some(backup_dir.read_text(&node, file))
}
