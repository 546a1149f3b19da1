//! Gathers all that bears on a node's health into one [`NodeRecord`].
//!
//! The sources are in the tree, so every replica gets the same record, also while the node's host
//! is down.

use super::copies::Copies;
use super::expected_tasks::{Emptied, successor};
use super::files::{BackupDir, Node};
use super::history::{History, OwnerReport, TaskRecord};
use super::matrix::{CopyReports, Row};
use super::pause;
use super::saved_sources::SavedSource;
use super::task_status::{TaskStatuses, with_streams};
use crate::backup::catalog::Catalog;
use crate::backup::model::credentials::{Credentials, KeyFileKind};
use crate::backup::model::stored_text::{OldStatus, report_failure};
use crate::backup::repair::overview::{NodeOverview, Overview};
use crate::backup::strategy::task::Task;
use crate::backup::strategy::{Fault, RESTIC, STREAM};
use crate::backup_api::backups::Space;
use crate::cluster::health::observers;
use crate::util::escape;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The state of one node.
#[derive(Default)]
pub(crate) struct NodeRecord {
    pub name: String,
    /// The name in its `host`.
    pub host: Option<String>,
    pub host_state: HostState,
    /// The valid tasks of its `strategy`.
    pub declared: Vec<Task>,
    /// When its `strategy` was last written.
    pub edited: Timestamp,
    pub faults: Vec<Fault>,
    pub emptied: Vec<Emptied>,
    pub dropped: Vec<SavedSource>,
    /// The tasks from before an observer's edit that nobody has reviewed.
    pub reviewed: Vec<ReviewedTask>,
    /// A note on settings that wait for a review.
    pub unreviewed: Option<String>,
    /// The tasks that keepfs runs, and those for which others have written a snapshot.
    pub tasks: Vec<TaskState>,
    /// The time of the last good snapshot that others have written, by [`Task::writers`]. `tasks`
    /// can be more recent, but lacks the writers that have stopped long ago.
    pub last_written: BTreeMap<&'static str, Timestamp>,
    /// Whether its `backup` was removed, and its `strategy` has no line for streams either.
    pub has_retired_streams: bool,
    pub space: Option<Space>,
    pub history: History,
    /// Has no activity and no due times while no host runs the node.
    pub report: OwnerReport,
    pub copies: Option<Copies>,
    pub key: KeyHolder,
    /// Whether other users can read a stream that has the cluster key.
    pub exposes_key: bool,
    /// The note in its `paused` file, if that exists.
    pub paused: Option<String>,
    pub is_deleted: bool,
    /// The lines of `/backup/alarms`, of all nodes.
    pub published_alarms: Arc<BTreeSet<String>>,
}

/// Whether the host that a node names is there.
#[derive(Default)]
pub(crate) enum HostState {
    #[default]
    Replica,
    /// An observer that runs backups, and the replica to which it is connected.
    Observer { scheduler: Option<String> },
    /// A connected observer that only writes streams.
    StreamsOnly,
    /// A replica that is down, or a writer of streams that has no session.
    Away,
    /// No such host can run the node's tasks.
    Invalid(Fault),
}

impl HostState {
    pub fn runs_backups(&self) -> bool {
        matches!(self, HostState::Replica | HostState::Observer { scheduler: Some(_) })
    }
}

/// A task and its last results. A failure stays until the next attempt has ended.
pub(crate) struct TaskState {
    pub task: Task,
    pub record: TaskRecord,
}

/// A task as it was last reviewed.
pub(crate) struct ReviewedTask {
    pub task: Task,
    /// The id of the current task that does its work, if there is one.
    pub successor: Option<String>,
}

/// Who can read a node's repository.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum KeyHolder {
    #[default]
    Cluster,
    HostAndRecoveryKey,
    HostAlone,
}

/// The facts that the records of all nodes share, as of one moment.
pub(crate) struct Survey {
    pub backup_dir: BackupDir,
    catalog: Arc<dyn Catalog>,
    pub overviews: BTreeMap<String, NodeOverview>,
    pub copy_reports: CopyReports,
    published_alarms: Arc<BTreeSet<String>>,
}

impl Survey {
    pub fn take(backup_dir: BackupDir, catalog: Arc<dyn Catalog>, overview: &Overview) -> Survey {
        Survey {
            overviews: overview.all(),
            copy_reports: CopyReports::read(&backup_dir),
            published_alarms: Arc::new(backup_dir.published_alarms()),
            backup_dir,
            catalog,
        }
    }

    /// Adds what only this replica knows. That suits an answer, but not the files in the tree,
    /// which would change with every lost connection.
    pub fn seen_from_here(mut self) -> Survey {
        self.copy_reports.mark_unreachable(&self.backup_dir);
        self
    }

    /// Returns the nodes whose copies are in another state than `before`.
    pub fn changed_since(&self, before: &Survey) -> Vec<String> {
        let is_same = |node: &str, now: &NodeOverview| {
            before.overviews.get(node).is_some_and(|it| it.has_state_of(now))
                && self.copy_reports.of(node).eq(before.copy_reports.of(node))
        };
        let changed = self.overviews.iter().filter(|(node, now)| !is_same(node, now));
        changed.map(|(node, _)| node.clone()).collect()
    }

    /// Returns the row of each node that has a repository, sorted by name.
    pub fn matrix(&self) -> Vec<Row> {
        let names = BTreeSet::from_iter(self.backup_dir.nodes().into_iter().map(|node| node.name));
        let copies_of = |name: &String| {
            Copies::of(name, self.overviews.get(name), &*self.catalog, &self.copy_reports)
        };
        names.iter().filter_map(copies_of).map(|copies| copies.row).collect()
    }

    pub fn record(&self, node: &Node) -> NodeRecord {
        let (declared, faults) = self.backup_dir.tasks(node);
        self.record_with(node, History::load(&self.backup_dir, node), &declared, &faults)
    }

    /// Like [`Survey::record`], for a caller that has the node's history and strategy at hand.
    pub fn record_with(
        &self,
        node: &Node,
        mut history: History,
        declared: &[Task],
        faults: &[Fault],
    ) -> NodeRecord {
        let backup_dir = &self.backup_dir;
        let catalog = &*self.catalog;
        let host = backup_dir.host(node);
        let mut owner = OwnerView::read(backup_dir, node, &history);
        let host_state = match &owner.report.refusal {
            Some(why) => HostState::Invalid(Fault::new(1, why)),
            None => self.host_state(node, host.as_deref()),
        };
        let known = self.overviews.get(&node.name);
        let copies = Copies::of(&node.name, known, catalog, &self.copy_reports);

        let mut tasks = self.task_states(node, &history, declared, copies.as_ref());
        tasks.iter_mut().for_each(|state| owner.complete(state));
        if !host_state.runs_backups() {
            owner.report.activity = None;
            owner.report.next_due.clear();
        }

        // While the strategy has an error, it is not known which tasks it is meant to have.
        let mut emptied = Vec::new();
        let mut dropped = Vec::new();
        let mut reviewed = Vec::new();
        if faults.is_empty() {
            emptied = history.expected.emptied(backup_dir, catalog, node, declared);
            dropped = history.sources.dropped(backup_dir, node, declared);
            reviewed = self.reviewed_tasks(node, declared);
            let is_declared = |id: &String| declared.iter().any(|task| task.id() == *id);
            history.drills.retain(|id, drill| drill.without_line || is_declared(id));
        }

        let is_deleted = pause::is_deleted(backup_dir, node);
        NodeRecord {
            name: node.name.clone(),
            host,
            host_state,
            declared: declared.to_vec(),
            edited: backup_dir.strategy_mtime(node),
            faults: faults.to_vec(),
            emptied,
            dropped,
            reviewed,
            unreviewed: backup_dir.review_warning(node, declared),
            tasks,
            last_written: known.map(NodeOverview::last_written).unwrap_or_default(),
            has_retired_streams: self.has_retired_streams(node, declared),
            space: self.copy_reports.space(&node.name, is_deleted),
            history,
            report: owner.report,
            copies,
            key: self.key_holder(node),
            exposes_key: backup_dir.exposes_key(node),
            paused: pause::note(backup_dir, node),
            is_deleted,
            published_alarms: self.published_alarms.clone(),
        }
    }

    fn host_state(&self, node: &Node, host: Option<&str>) -> HostState {
        let backup_dir = &self.backup_dir;
        if let Some(fault) = backup_dir.host_fault(node) {
            return HostState::Invalid(fault);
        }
        let Some(host) = host else { return HostState::Away };
        if self.copy_reports.is_active(host) {
            return HostState::Replica;
        }
        if let Some(binding) = backup_dir.binding(host) {
            // The connection of a frozen agent outlasts its session.
            let is_here = observers::has_session(&backup_dir.0.tree(), binding.key);
            return HostState::Observer {
                scheduler: backup_dir.scheduler_of(host).filter(|_| is_here),
            };
        }

        let tree = backup_dir.0.tree();
        let has_session = || tree.sessions().iter().any(|it| *it.host == *host.as_bytes());
        match !tree.is_replica_name(host) && has_session() {
            true => HostState::StreamsOnly,
            false => HostState::Away,
        }
    }

    fn task_states(
        &self,
        node: &Node,
        history: &History,
        declared: &[Task],
        copies: Option<&Copies>,
    ) -> Vec<TaskState> {
        let mut tasks = with_streams(declared);
        // Like streams, the snapshots of restic clients need no line in `strategy`.
        let restic = Task { name: RESTIC.into(), ..Task::of_streams() };
        let newest = copies.and_then(|copies| copies.newest.as_ref());
        if newest.is_some_and(|it| it.is_made_by(&restic))
            && tasks.iter().all(|it| it.name != RESTIC)
        {
            tasks.push(restic);
        }

        let backup_dir = &self.backup_dir;
        let statuses = TaskStatuses { backup_dir, catalog: &*self.catalog, node, history };
        tasks
            .into_iter()
            .map(|task| TaskState { record: statuses.finished(&task), task })
            .filter(|it| !it.task.is_of_streams() || it.record != TaskRecord::default())
            .collect()
    }

    fn has_retired_streams(&self, node: &Node, declared: &[Task]) -> bool {
        let has_line = declared.iter().any(|it| it.is_of_streams() && it.writers() == STREAM);
        !has_line && self.backup_dir.0.tree().lookup(node.directory, b"backup").is_err()
    }

    fn reviewed_tasks(&self, node: &Node, declared: &[Task]) -> Vec<ReviewedTask> {
        if self.backup_dir.0.tree().unreviewed(node.directory).is_none() {
            return Vec::new();
        }
        let follow =
            |task| ReviewedTask { successor: successor(&task, declared).map(Task::id), task };
        self.backup_dir.reviewed_tasks(node).into_iter().map(follow).collect()
    }

    fn key_holder(&self, node: &Node) -> KeyHolder {
        let json = self.catalog.credentials(&node.name).ok().flatten();
        let credentials = json.and_then(|json| Credentials::from_json(&json).ok());
        match credentials.filter(Credentials::are_hosts) {
            None => KeyHolder::Cluster,
            Some(it) if it.others.iter().any(|key| key.of == KeyFileKind::Recovery) => {
                KeyHolder::HostAndRecoveryKey
            }
            Some(_) => KeyHolder::HostAlone,
        }
    }
}

/// What a node's owner has reported.
pub(crate) struct OwnerView {
    pub report: OwnerReport,
    /// The stored `status`, if the owner has written no [`OwnerReport`] yet.
    old: OldStatus,
}

impl OwnerView {
    pub fn read(backup_dir: &BackupDir, node: &Node, history: &History) -> OwnerView {
        // A replica that has just taken the node over has not written its own report yet.
        let is_current =
            |it: &&OwnerReport| backup_dir.is_owner(node, &it.owner) || backup_dir.is_orphan(node);
        if let Some(report) = history.report.as_ref().filter(is_current) {
            return OwnerView { report: report.clone(), old: OldStatus::default() };
        }

        let mut old = OldStatus::decode(&backup_dir.read_text(node, "status"));
        let prune = backup_dir.read_text(node, "prune");
        let report = OwnerReport {
            activity: old.activity.take(),
            key: old.key.take(),
            prune_failure: report_failure(&prune).map(str::to_owned),
            ..OwnerReport::default()
        };
        OwnerView { report, old }
    }

    /// Adds what is stored only in `status`: the next run, and the end of an interrupted
    /// one.
    fn complete(&mut self, TaskState { task, record }: &mut TaskState) {
        let Some(old) = self.old.tasks.remove(&escape::line(task.id())) else { return };
        self.report.next_due.extend(old.next_due.map(|due| (task.id(), due)));

        if record.is_running()
            && let Some(failure) = old.failure.filter(|it| Some(&it.at) >= record.began.as_ref())
        {
            record.ended = Some(failure.at);
            record.failed = Some(failure.why);
            record.failures = record.failures.saturating_add(1);
        }
    }
}
