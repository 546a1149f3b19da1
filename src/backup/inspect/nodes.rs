//! Reports on nodes, from their records and the verdicts on them.

use super::snapshots::{Reporter, run_of};
use crate::backup::gc::retention::policy_for;
use crate::backup::model::manifest::timestamp;
use crate::backup::repair::overview::Overview;
use crate::backup::run::next_runs;
use crate::backup::run::status::copies::Copies;
use crate::backup::run::status::files::Node;
use crate::backup::run::status::history::{TaskRecord, parse_time};
use crate::backup::run::status::record::{KeyHolder, NodeRecord, Survey, TaskState};
use crate::backup::strategy::task::Task;
use crate::backup_api::backups::{
    Annotation, NodeList, NodeReport, Outcome, Progress, RunSummary, SentSeparately, Source,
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
    let survey = Survey::take(reporter.backup_dir.clone(), reporter.catalog.clone(), overview)
        .seen_from_here();
    let runs = (RUNS_IN_ALL / all.len().max(1)).clamp(RUNS_MIN, RUNS_MAX);
    let report =
        |node: &Node| NodeFacts { reporter, node, record: survey.record(node) }.report(runs);
    let mut nodes: Vec<_> = all.iter().map(report).collect();
    nodes.sort_by(|one, other| (one.health, &one.name).cmp(&(other.health, &other.name)));
    nodes.truncate(NODES_MAX);
    NodeList { omitted: all.len() - nodes.len(), nodes }
}

/// The inputs of one node's report.
struct NodeFacts<'a> {
    reporter: &'a Reporter,
    node: &'a Node,
    record: NodeRecord,
}

impl NodeFacts<'_> {
    fn report(&self, runs_max: usize) -> NodeReport {
        let (reporter, name) = (self.reporter, &self.node.name);
        let snapshots = reporter.catalog.snapshots(name).unwrap_or_default();
        let recent = snapshots.iter().rev().take(runs_max);
        let stored = recent.filter_map(|it| reporter.manifest(name, it).ok()).map(|it| run_of(&it));
        let mut runs: Vec<_> = stored.collect();
        let failed =
            Vec::from_iter(self.record.tasks.iter().filter_map(|it| failed_run(it, &runs)));
        runs.splice(..0, failed);
        runs.sort_by(|one, other| other.finished.cmp(&one.finished));

        let verdict = self.record.verdict(Timestamp::now());
        let copies = self.record.copies.as_ref();
        let rules = reporter.backup_dir.retention_rules(self.node);
        NodeReport {
            name: name.clone(),
            host: self.record.host.as_ref().map(escape::message),
            health: verdict.health,
            problems: verdict.problems(),
            paused: self.record.paused.is_some(),
            host_key: self.record.key != KeyHolder::Cluster,
            running: self.progress(),
            tasks: self.record.tasks.iter().map(|task| self.task_report(task, &rules)).collect(),
            snapshots: snapshots.len(),
            newest: copies.and_then(|copies| copies.newest.as_ref()).map(run_of),
            wanted_copies: copies.map_or(0, |copies| copies.row.wanted),
            copies: copies.map(Copies::cells).unwrap_or_default(),
            runs,
            runs_truncated: snapshots.len() > runs_max,
            space: SentSeparately(Annotation { space: self.record.space, ..Annotation::default() }),
        }
    }

    /// Returns the progress that the node's host has last reported.
    fn progress(&self) -> Option<Progress> {
        let activity = self.record.report.activity.as_ref()?;
        let running = || self.record.tasks.iter().map(|it| &it.record).filter(|it| it.is_running());
        let took = |record: &TaskRecord| {
            let last = self.reporter.manifest(&self.node.name, &record.good.as_ref()?.snapshot);
            let last = last.ok()?;
            Some(last.finished_at()?.duration_since(parse_time(&last.started)?).as_secs())
        };
        Some(Progress {
            activity: escape::message(activity),
            started: running().find_map(|record| record.began.clone()),
            previous_seconds: running().next().and(running().map(took).sum()),
        })
    }

    fn task_report(&self, facts: &TaskState, rules: &[Task]) -> TaskReport {
        let (TaskState { task, record }, strategy) = (facts, &facts.task.strategy);
        let now = Timestamp::now().to_zoned(self.reporter.zone(self.node, &self.record.history));
        let edited = self.reporter.backup_dir.strategy_mtime(self.node);
        let is_scheduled = self.record.host_state.runs_backups()
            && self.record.paused.is_none()
            && !task.is_of_streams();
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

/// Returns the last run if it failed, unless a flawed snapshot in `stored` stands for it.
fn failed_run(TaskState { task, record }: &TaskState, stored: &[RunSummary]) -> Option<RunSummary> {
    // A retry overwrites the times of the failed run, so its start stands in for them.
    let retried = record.began.as_ref().filter(|_| record.failures > 0);
    let finished = record.failed.as_ref().and(record.ended.as_ref().or(retried))?;
    let started = record.began.as_ref().unwrap_or(finished);
    let is_same = |run: &RunSummary| {
        run.outcome != Outcome::Complete
            && run.strategy == task.name
            && (started..=finished).contains(&&run.finished)
    };
    (!stored.iter().any(is_same)).then(|| RunSummary {
        strategy: escape::message(&task.name),
        started: started.clone(),
        finished: finished.clone(),
        outcome: Outcome::Failed,
        snapshot: None,
        bytes: 0,
        annotation: SentSeparately::default(),
    })
}
