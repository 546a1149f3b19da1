//! Reports on nodes.
//!
//! Health is computed from the sources of `status`, because that file's writer may be down. It is
//! never better than the file says: a node that [`is_failing`] has failed, whatever the cause.

use super::copies::{self, Copies};
use super::published::Published;
use super::snapshots::{Reporter, run_of};
use crate::backup::gc::retention::policy_for;
use crate::backup::model::credentials::{Credentials, KeyFileKind};
use crate::backup::model::manifest::timestamp;
use crate::backup::repair::overview::Overview;
use crate::backup::run::next_runs;
use crate::backup::run::status::failing::is_failing;
use crate::backup::run::status::files::Node;
use crate::backup::run::status::history::{History, TaskRecord, parse_time};
use crate::backup::run::status::summary::read_text;
use crate::backup::run::status::task_status::{TaskStatuses, with_streams};
use crate::backup::run::status::{alarms, pause};
use crate::backup::strategy::{Fault, RESTIC, Task};
use crate::cluster::backups::{
    Health, NodeList, NodeReport, Outcome, Problem, ProblemKind, Progress, RunSummary, Source,
    TaskReport,
};
use crate::util::escape;
use jiff::Timestamp;

const NODES_MAX: usize = 2000;
/// The nodes share this many runs evenly, within the following bounds for each.
const RUNS_IN_ALL: usize = 2000;
const RUNS_MIN: usize = 5;
const RUNS_MAX: usize = 200;

pub fn list(reporter: &Reporter, overview: &Overview) -> NodeList {
    let all = reporter.backup_dir.nodes();
    let copies = copies::of(reporter, overview, &all);
    let runs = (RUNS_IN_ALL / all.len().max(1)).clamp(RUNS_MIN, RUNS_MAX);
    let report = |node: &Node| NodeFacts::read(reporter, node, copies.get(&node.name)).report(runs);
    let mut nodes: Vec<_> = all.iter().map(report).collect();
    nodes.sort_by(|one, other| (one.health, &one.name).cmp(&(other.health, &other.name)));
    nodes.truncate(NODES_MAX);
    NodeList { omitted: all.len() - nodes.len(), nodes }
}

/// The inputs of one node's report.
struct NodeFacts<'a> {
    reporter: &'a Reporter,
    node: &'a Node,
    copies: Option<&'a Copies>,
    history: History,
    status: Published,
    tasks: Vec<TaskFacts>,
    faults: Vec<Fault>,
    unreviewed: Option<String>,
    /// The credentials, if only the node's host has the key.
    host_key: Option<Credentials>,
    host: Option<String>,
    is_host_active: bool,
    is_paused: bool,
}

struct TaskFacts {
    task: Task,
    record: TaskRecord,
}

impl<'a> NodeFacts<'a> {
    fn read(reporter: &'a Reporter, node: &'a Node, copies: Option<&'a Copies>) -> NodeFacts<'a> {
        let (backup_dir, catalog) = (&reporter.backup_dir, &*reporter.catalog);
        let (named, faults) = backup_dir.tasks(node);
        let history = History::load(backup_dir, node);
        let statuses = TaskStatuses { backup_dir, catalog, node, history: &history };
        let status = Published(read_text(backup_dir, node, "status"));
        let mut tasks = with_streams(&named);
        // Like streams, the snapshots of restic clients need no line in `strategy`.
        let restic = Task { name: RESTIC.into(), ..Task::of_streams() };
        let newest = copies.and_then(|copies| copies.newest.as_ref());
        if newest.is_some_and(|it| it.is_of(&restic)) && named.iter().all(|it| it.name != RESTIC) {
            tasks.push(restic);
        }
        let tasks = tasks
            .into_iter()
            .map(|task| TaskFacts { record: status.correct(&task, statuses.finished(&task)), task })
            .filter(|it| !it.task.is_of_streams() || it.record != TaskRecord::default())
            .collect();
        let credentials = catalog.credentials(&node.name).ok().flatten();
        let credentials = credentials.and_then(|json| Credentials::from_json(&json).ok());
        let host = backup_dir.host(node);
        NodeFacts {
            reporter,
            node,
            copies,
            history,
            status,
            tasks,
            faults,
            unreviewed: backup_dir.review_warning(node, &named),
            host_key: credentials.filter(Credentials::are_hosts),
            is_host_active: host.as_ref().is_some_and(|host| backup_dir.is_active(host)),
            host,
            is_paused: pause::note(backup_dir, node).is_some(),
        }
    }

    fn report(&self, runs_max: usize) -> NodeReport {
        let (reporter, name) = (self.reporter, &self.node.name);
        let snapshots = reporter.catalog.snapshots(name).unwrap_or_default();
        let recent = snapshots.iter().rev().take(runs_max);
        let stored = recent.filter_map(|it| reporter.manifest(name, it).ok()).map(|it| run_of(&it));
        let mut runs: Vec<_> = stored.collect();
        let failed = Vec::from_iter(self.tasks.iter().filter_map(|it| it.failed_run(&runs)));
        runs.splice(..0, failed);
        runs.sort_by(|one, other| other.finished.cmp(&one.finished));
        let problems = self.problems();
        let rules = reporter.backup_dir.retention_rules(self.node);
        NodeReport {
            name: name.clone(),
            host: self.host.as_ref().map(escape::message),
            health: self.health(&problems),
            problems,
            paused: self.is_paused,
            host_key: self.host_key.is_some(),
            running: self.progress(),
            tasks: self.tasks.iter().map(|task| self.task_report(task, &rules)).collect(),
            snapshots: snapshots.len(),
            newest: self.copies.and_then(|copies| copies.newest.as_ref()).map(run_of),
            wanted_copies: self.copies.map_or(0, |copies| copies.row.wanted),
            copies: self.copies.map(Copies::cells).unwrap_or_default(),
            runs,
            runs_truncated: snapshots.len() > runs_max,
        }
    }

    fn health(&self, problems: &[Problem]) -> Health {
        let has_copies = self.copies.is_some_and(|copies| copies.newest.is_some());
        match problems.iter().map(|problem| problem.kind.health()).min() {
            Some(health) => health,
            None if self.is_paused => Health::Paused,
            None if self.tasks.is_empty() => Health::Idle,
            None if self.status.0.is_empty() => Health::Waiting,
            None if has_copies && self.tasks.iter().all(|it| it.record.good.is_some()) => {
                Health::Ok
            }
            None => Health::Waiting,
        }
    }

    /// Returns the problems, the worst first.
    fn problems(&self) -> Vec<Problem> {
        let (backup_dir, node) = (&self.reporter.backup_dir, self.node);
        let mut all = Vec::from_iter(self.host_problem());
        let mut add = |kind, detail: Option<String>| all.extend(detail.map(|it| problem(kind, it)));
        for fault in &self.faults {
            add(ProblemKind::Strategy, Some(fault.to_string()));
        }
        for facts in &self.tasks {
            let named = |text: &str| format!("{}: {text}", facts.task.name);
            add(ProblemKind::Run, facts.record.failed.as_deref().map(named));
            add(ProblemKind::Snapshot, facts.record.warning.as_deref().map(named));
        }
        for drill in self.history.drills.values() {
            add(ProblemKind::Drill, drill.past.failed.clone());
        }
        if let Some(Copies { row, .. }) = self.copies {
            // A damaged copy may still have all of the newest snapshot.
            let has_damage = row.copies.values().any(|copy| copy.state == "damaged");
            let kind = if row.is_damaged() { ProblemKind::Damaged } else { ProblemKind::Copies };
            let damage = || format!("repository files are damaged or missing: {}", row.states());
            add(kind, has_damage.then(damage).or_else(|| row.complaint()));
        }
        let mut open = alarms::active_messages(backup_dir, &node.name);
        if open.is_empty() {
            open.extend(self.status.alarms());
        }
        for alarm in open {
            add(ProblemKind::Alarm, Some(alarm));
        }
        let prune = read_text(backup_dir, node, "prune");
        let failure = prune.lines().next_back().and_then(|line| line.strip_prefix("failed: "));
        add(ProblemKind::Prune, failure.map(str::to_owned));
        add(ProblemKind::Unreviewed, self.unreviewed.clone());
        let mut keys = self.host_key.iter().flat_map(|credentials| &credentials.others);
        if self.host_key.is_some() && !keys.any(|key| key.of == KeyFileKind::Recovery) {
            let remedy = format!("run `keepfs backup recovery-key {}` there", node.name);
            add(ProblemKind::RecoveryKey, Some(format!("only its host has the key: {remedy}")));
        }
        let is_explained = all.iter().any(|problem| problem.kind.health() == Health::Failed);
        if !is_explained && is_failing(backup_dir, &*self.reporter.catalog, node) {
            all.push(problem(ProblemKind::Status, "`keepfs backup status` has the cause".into()));
        }
        all.sort_by_key(|problem| problem.kind.health());
        all
    }

    fn host_problem(&self) -> Option<Problem> {
        if let Some(fault) = self.reporter.backup_dir.host_fault(self.node) {
            return Some(problem(ProblemKind::Host, fault.why));
        }
        // Streams are stored without the node's host.
        let needs_host = self.tasks.iter().any(|it| !it.task.is_of_streams());
        let kind = if needs_host { ProblemKind::Host } else { ProblemKind::Prune };
        let why = match &self.host {
            Some(host) => format!("its host {host} is unavailable or runs no backups"),
            None => "write a replica's name into its `host` file".to_owned(),
        };
        (!self.is_host_active).then(|| problem(kind, why))
    }

    /// Returns the progress that the node's host has last written to `status`.
    fn progress(&self) -> Option<Progress> {
        let activity = self.status.activity()?;
        let running = || self.tasks.iter().map(|it| &it.record).filter(|it| it.is_running());
        let took = |record: &TaskRecord| {
            let last = self.reporter.manifest(&self.node.name, &record.good.as_ref()?.snapshot);
            let last = last.ok()?;
            Some(last.finished_at()?.duration_since(parse_time(&last.started)?).as_secs())
        };
        self.is_host_active.then(|| Progress {
            activity: escape::message(activity),
            started: running().find_map(|record| record.began.clone()),
            previous_seconds: running().next().and(running().map(took).sum()),
        })
    }

    fn task_report(&self, facts: &TaskFacts, rules: &[Task]) -> TaskReport {
        let (TaskFacts { task, record }, strategy) = (facts, &facts.task.strategy);
        let now = Timestamp::now().to_zoned(self.reporter.zone(self.node, &self.history));
        let edited = self.reporter.backup_dir.strategy_mtime(self.node);
        let is_scheduled = self.is_host_active && !self.is_paused && !task.is_of_streams();
        let next = is_scheduled.then(|| next_runs(self.node, task, record, edited, &now));
        TaskReport {
            source: Source {
                strategy: escape::message(&task.name),
                paths: strategy.paths.iter().map(|path| escape::message(path.display())).collect(),
                command: strategy.command.as_ref().map(escape::message),
            },
            runnable: !task.is_of_streams(),
            last_good: record.good.as_ref().map(|good| good.at.clone()),
            failed: record.failed.is_some(),
            period: strategy.period.as_ref().map(escape::message),
            keep: policy_for(rules, &task.id()).map(escape::message),
            next_runs: next.iter().flatten().map(|at| timestamp(at.timestamp())).collect(),
        }
    }
}

impl TaskFacts {
    /// Returns the last run if it failed, unless a flawed snapshot in `stored` stands for it.
    fn failed_run(&self, stored: &[RunSummary]) -> Option<RunSummary> {
        // A retry overwrites the times of the failed run, so its start stands in for them.
        let retried = self.record.began.as_ref().filter(|_| self.record.failures > 0);
        let finished = self.record.failed.as_ref().and(self.record.ended.as_ref().or(retried))?;
        let started = self.record.began.as_ref().unwrap_or(finished);
        let is_same = |run: &RunSummary| {
            run.outcome != Outcome::Complete
                && run.strategy == self.task.name
                && (started..=finished).contains(&&run.finished)
        };
        (!stored.iter().any(is_same)).then(|| RunSummary {
            strategy: escape::message(&self.task.name),
            started: started.clone(),
            finished: finished.clone(),
            outcome: Outcome::Failed,
            snapshot: None,
            bytes: 0,
        })
    }
}

fn problem(kind: ProblemKind, detail: String) -> Problem {
    Problem { kind, detail: Some(escape::message(detail)) }
}
