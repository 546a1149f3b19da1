//! Decides a node's health. [`NodeRecord::verdict`] is the only place that does, and it reads
//! nothing but the record.

use super::expected_tasks::Emptied;
use super::history::parse_time;
use super::matrix::NO_HOLDER;
use super::pause;
use super::record::{HostState, KeyHolder, NodeRecord, TaskState};
use super::remedy::Remedy;
use super::task_status::FAILURE_COUNTS_FOR;
use crate::backup::model::manifest::timestamp;
use crate::backup::strategy::task::Task;
use crate::backup::strategy::{NO_ALARM, RESTIC, STREAM, Strategy};
use crate::backup_api::backups::{Health, Problem, ProblemKind};
use crate::cluster::NO_INTACT_COPY;
use crate::tree::{UNREVIEWED, is_tree_node_name};
use crate::util::escape;
use jiff::{SignedDuration, Timestamp, Zoned};

/// The longest that a scheduled backup may be late before that is an alarm.
const LATE_MAX: SignedDuration = SignedDuration::from_hours(24);
/// The `alarm` of a source that has neither that setting nor a `period`.
const SILENCE_MAX: SignedDuration = SignedDuration::from_hours(48);

/// The decision on one node, with its reasons.
pub(crate) struct Verdict {
    pub health: Health,
    /// The findings that make the node `failed`.
    pub failures: Vec<Finding>,
    /// Those of them that say that a task's last backup has failed, and the failures that a good
    /// stream has followed.
    pub failed_runs: Vec<FailedRun>,
    /// The tasks that have a `notify` command.
    pub notifiers: Vec<Task>,
    /// The open alarms.
    pub alarms: Vec<Alarm>,
    /// The alarms that open later if nothing changes.
    pub pending: Vec<Alarm>,
    /// The findings with which the node is still healthy.
    pub notices: Vec<Finding>,
    /// How the node gets a first backup, if it is waiting or idle.
    pub first_backup: Remedy,
    /// What the first task without a backup saves: its paths, or its name.
    pub awaited: Option<String>,
    /// The name in the node's `host`.
    pub host: Option<String>,
    /// A replica that is away, if the node lacks no other copies than those of such replicas.
    pub absent_holder: Option<String>,
}

pub(crate) struct Finding {
    pub kind: ProblemKind,
    pub message: String,
    /// `None` for a notice that asks for no action.
    pub remedy: Option<Remedy>,
}

pub(crate) struct FailedRun {
    /// The task's id.
    pub task: String,
    pub message: String,
    pub remedy: Remedy,
    /// Whether a planned stop of keepfs has ended it, and the scheduler will run it again.
    pub is_postponed: bool,
    /// When it stops counting, if a good backup has followed it.
    pub until: Option<Timestamp>,
}

/// A finding for which an operator is called.
pub(crate) struct Alarm {
    /// It must not change while the alarm is open, or the alarm is notified again.
    pub message: String,
    pub remedy: Remedy,
    pub onset: Onset,
    /// Whether `/backup/alarms` lists it.
    pub is_published: bool,
    /// The id of the task that is late, unless it concerns the whole node.
    pub task: Option<String>,
    /// The task whose `notify` command reports it.
    pub notifier: Option<Task>,
}

/// When an alarm opens.
#[derive(Clone, Copy)]
pub(crate) enum Onset {
    At(Timestamp),
    /// When the coordinator has seen the condition last, and publishes it.
    AfterGrace(Condition),
}

/// A state that a restart causes too.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    HostAway,
    TooFewCopies,
    BucketIncomplete,
}

impl Verdict {
    /// Returns whether no operator is needed. This is the exit code of `keepfs backup status`.
    pub fn is_healthy(&self) -> bool {
        !self.health.is_failing() && self.alarms.is_empty()
    }

    /// Returns all reasons, the worst first.
    pub fn problems(&self) -> Vec<Problem> {
        let problem = |kind, text: &str| Problem { kind, detail: Some(escape::message(text)) };
        let of_finding = |finding: &Finding| problem(finding.kind, &finding.message);

        let failures = self.failures.iter().map(of_finding);
        let alarms = self.alarms.iter().map(|alarm| problem(ProblemKind::Alarm, &alarm.message));
        failures.chain(alarms).chain(self.notices.iter().map(of_finding)).collect()
    }
}

impl FailedRun {
    fn of(TaskState { task, record }: &TaskState) -> Option<FailedRun> {
        let passed = record.passed_failure.as_ref().filter(|_| record.failed.is_none());
        let why = record.failed.as_ref().or(passed.map(|(_, why)| why))?;
        let is_scheduled = task.strategy.period.is_some() && !task.is_of_streams();

        Some(FailedRun {
            task: task.id(),
            message: format!("{}: {why}", task.name),
            remedy: if task.is_of_streams() { Remedy::Store } else { Remedy::RunAgain },
            is_postponed: is_scheduled && why.contains("keepfs is stopping"),
            until: passed.and_then(|(at, _)| at.checked_add(FAILURE_COUNTS_FOR).ok()),
        })
    }
}

impl Alarm {
    /// Returns its line in `/backup/alarms`.
    pub fn line(&self, node: &str) -> String {
        escape::line(format!("{node}: {}", self.message))
    }
}

impl NodeRecord {
    pub fn verdict(&self, now: Timestamp) -> Verdict {
        let mut review =
            Review { record: self, failures: Vec::new(), alarms: Vec::new(), notices: Vec::new() };
        // The streams of a deleted node stay readable for the grace period.
        if self.exposes_key {
            let message = "other users can read the cluster key in one of its streams".into();
            review.fail_with_alarm(ProblemKind::Snapshot, message, Remedy::ProtectKey);
        }
        if !self.is_deleted {
            review.host();
            review.strategy();
            review.tasks();
            review.writers(STREAM);
            review.writers(RESTIC);
            review.copies();
            review.upkeep();
        }

        let Review { failures, alarms, notices, .. } = review;
        let is_open = |alarm: &Alarm| match alarm.onset {
            Onset::At(begins) => begins <= now,
            Onset::AfterGrace(_) => alarm.is_published,
        };
        let (alarms, pending): (Vec<_>, Vec<_>) = alarms.into_iter().partition(is_open);

        let has_backup = self.copies.as_ref().is_some_and(|copies| copies.newest.is_some());
        let has_all_backups =
            !self.tasks.is_empty() && self.tasks.iter().all(|it| it.record.good.is_some());
        let health = if self.is_deleted {
            Health::Paused
        } else if !failures.is_empty() {
            Health::Failed
        } else if !alarms.is_empty() {
            Health::Warning
        } else if !has_backup && self.declared.is_empty() {
            Health::Idle
        } else if !has_backup || !has_all_backups && self.paused.is_none() {
            Health::Waiting
        } else if !notices.is_empty() {
            Health::Warning
        } else if self.paused.is_some() {
            Health::Paused
        } else {
            Health::Ok
        };
        Verdict {
            health,
            failures,
            failed_runs: self.failed_runs(),
            notifiers: self.notifiers().cloned().collect(),
            alarms,
            pending,
            notices,
            first_backup: self.first_backup(),
            awaited: self.waiting_tasks().find_map(source_of),
            host: self.host.clone(),
            absent_holder: self.absent_holder(),
        }
    }

    fn failed_runs(&self) -> Vec<FailedRun> {
        self.tasks.iter().filter(|_| !self.is_deleted).filter_map(FailedRun::of).collect()
    }

    fn notifiers(&self) -> impl Iterator<Item = &Task> {
        let all = self.reviewed.iter().map(|it| &it.task).chain(&self.declared);
        all.filter(|task| task.strategy.notify.is_some())
    }

    fn absent_holder(&self) -> Option<String> {
        let row = &self.copies.as_ref()?.row;
        let away = Vec::from_iter(row.copies.iter().filter(|(_, copy)| copy.state == "away"));

        let (name, _) = away.first().filter(|_| row.there() + away.len() >= row.wanted)?;
        Some(name.to_string())
    }

    fn first_backup(&self) -> Remedy {
        self.waiting_tasks().chain(&self.declared).next().map_or(Remedy::Schedule, next_backup)
    }

    fn waiting_tasks(&self) -> impl Iterator<Item = &Task> {
        self.tasks.iter().filter(|it| it.record.good.is_none()).map(|it| &it.task)
    }
}

/// Names what a task saves, unless that is what others write. A command can be long or private.
fn source_of(task: &Task) -> Option<String> {
    match task.strategy.command {
        Some(_) => Some(format!("the task {}", task.name)),
        None => (!task.is_of_streams()).then(|| task.strategy.subject()),
    }
}

/// The findings on a record so far.
struct Review<'a> {
    record: &'a NodeRecord,
    failures: Vec<Finding>,
    alarms: Vec<Alarm>,
    notices: Vec<Finding>,
}

impl Review<'_> {
    fn host(&mut self) {
        if let Some(message) = pause::hold_message(&self.record.name, self.record.paused.as_deref())
        {
            self.fail_with_alarm(ProblemKind::Host, message, Remedy::Resume);
        }

        match &self.record.host_state {
            HostState::Replica | HostState::Observer { scheduler: Some(_) } => {}
            HostState::Invalid(fault) => {
                self.fail_with_alarm(
                    ProblemKind::Host,
                    format!("host, {fault}"),
                    Remedy::StartHost,
                );
            }
            HostState::Away | HostState::Observer { scheduler: None } => {
                let message = missing_host(self.record.host.as_deref());
                self.fail(ProblemKind::Host, message.clone(), Remedy::StartHost);
                self.alarm(
                    message,
                    Remedy::StartHost,
                    Onset::AfterGrace(Condition::HostAway),
                    None,
                );
            }
            HostState::StreamsOnly => {
                let message = "no host prunes it: write a replica's name into its `host` file";
                self.notice(ProblemKind::Prune, message.into());
            }
        }
    }

    /// A task that is invalid or gone has no `alarm` setting, so it raises an alarm at once.
    fn strategy(&mut self) {
        let record = self.record;
        for fault in &record.faults {
            let message = format!("strategy, {fault}");
            self.fail_with_alarm(ProblemKind::Strategy, message, Remedy::EditStrategy);
        }

        for task in &record.declared {
            if let Some(warning) = task.password_warning() {
                self.notice(ProblemKind::Snapshot, format!("{}: {warning}", task.name));
            }
        }

        for stopped in record.reviewed.iter().filter(|it| it.successor.is_none()) {
            let message = format!(
                "an observer's unreviewed edit has stopped the task {}: review `strategy`, and \
                 remove {UNREVIEWED} on a replica",
                stopped.task.id()
            );
            self.fail_with_alarm(ProblemKind::Strategy, message, Remedy::Review);
        }

        // Pausing is the way to keep the snapshots of a node that is no longer backed up.
        for emptied in record.emptied.iter().filter(|_| record.paused.is_none()) {
            let message = match emptied {
                Emptied::Own => "its `strategy` was emptied or removed: write it again, or pause \
                                 the node"
                    .to_owned(),
                Emptied::Shared(name) => format!(
                    "/backup/strategy/{name} was emptied or removed: write its settings again"
                ),
            };
            self.fail_with_alarm(ProblemKind::Strategy, message, Remedy::EditStrategy);
        }

        let is_explained = record.paused.is_some() || !record.emptied.is_empty();
        for dropped in record.dropped.iter().filter(|_| !is_explained) {
            let message = dropped.problem(&record.name);
            self.fail_with_alarm(ProblemKind::Strategy, message, Remedy::Accept);
        }
    }

    fn tasks(&mut self) {
        let record = self.record;
        for state @ TaskState { task, record } in &record.tasks {
            if let Some(FailedRun { message, remedy, until: None, .. }) = FailedRun::of(state) {
                self.fail(ProblemKind::Run, message, remedy);
            }
            if let Some(warning) = &record.warning {
                self.notice(ProblemKind::Snapshot, format!("{}: {warning}", task.name));
            }
        }
        for why in record.history.drills.values().filter_map(|drill| drill.past.failed.clone()) {
            self.fail(ProblemKind::Drill, why, Remedy::Drill);
        }

        // An observer cannot put off an alarm: the reviewed limits hold as well.
        for task in &record.declared {
            let id = task.id();
            let reviewed = record.reviewed.iter().filter(|it| it.successor.as_ref() == Some(&id));
            let limits = reviewed.map(|it| &it.task).chain([task]);
            let deadlines = limits.filter_map(|it| Some((self.deadline(&id, &it.strategy)?, it)));
            if let Some((deadline, task)) = deadlines.min_by_key(|(deadline, _)| deadline.at) {
                self.alarm(deadline.message, next_backup(task), Onset::At(deadline.at), Some(task));
            }
        }
    }

    /// Gives the default alarm to the streams or restic clients that the node has, unless a line
    /// sets theirs. A line without a snapshot may be there only for its `keep` rule.
    fn writers(&mut self, writers: &str) {
        let record = self.record;
        let is_theirs = |task: &Task| task.is_of_streams() && task.writers() == writers;
        let sets_alarm = |task: &Task| is_theirs(task) && task.strategy.alarm.is_some();
        let is_reviewed =
            record.reviewed.is_empty() || record.reviewed.iter().any(|it| sets_alarm(&it.task));
        let is_retired = writers == STREAM && record.has_retired_streams;
        if is_retired || is_reviewed && record.declared.iter().any(sets_alarm) {
            return;
        }

        let states = record.tasks.iter().filter(|it| is_theirs(&it.task));
        let times = states.filter_map(|it| parse_time(&it.record.good.as_ref()?.at));
        let Some(last) = times.chain(record.last_written.get(writers).copied()).max() else {
            return;
        };

        let message = format!("no good backup since {}", timestamp(last));
        if let Some(Deadline { at, message }) = self.default_deadline(writers, &message, last) {
            let task =
                record.declared.iter().find(|it| is_theirs(it) && it.strategy.notify.is_some());
            self.alarm(message, Remedy::Store, Onset::At(at), task);
        }
    }

    /// A pause retires a node, and the tree is saved only when it changes.
    fn default_deadline(&self, id: &str, message: &str, since: Timestamp) -> Option<Deadline> {
        if self.record.paused.is_some() || is_tree_node_name(self.record.name.as_bytes()) {
            return None;
        }

        let hint =
            "if more than two days are normal, set `alarm`, as in `alarm=8d` or `alarm=none`";
        let at = since.saturating_add(SILENCE_MAX).ok()?;
        Some(Deadline { at, message: format!("{id}: {message}; {hint}") })
    }

    /// Returns when the task `id` is late by the settings of `strategy`, if that sets a limit.
    fn deadline(&self, id: &str, strategy: &Strategy) -> Option<Deadline> {
        let state = self.record.tasks.iter().find(|state| state.task.id() == id);
        let good = state.and_then(|state| parse_time(&state.record.good.as_ref()?.at));
        let since = good.unwrap_or(self.record.edited);
        let what =
            if good.is_some() { "no good backup since" } else { "never a good backup, since" };
        let message = format!("{what} {}", timestamp(since));

        Some(match strategy.alarm {
            Some(NO_ALARM) => return None,
            None if strategy.paths.is_empty() && strategy.command.is_none() => return None,
            None if strategy.period.is_none() => self.default_deadline(id, &message, since)?,
            Some(max_age) => Deadline {
                at: since.saturating_add(max_age).ok()?,
                message: format!("{id}: {message}"),
            },
            None => Deadline {
                at: overdue_at(
                    strategy,
                    &since.to_zoned(self.record.history.zone()),
                    good.is_some(),
                )?,
                message: format!("{id}: overdue: {message}"),
            },
        })
    }

    fn copies(&mut self) {
        let Some(copies) = &self.record.copies else { return };
        let row = &copies.row;

        // A damaged copy may still have all of the newest snapshot.
        let has_damage = row.copies.values().any(|copy| copy.state == "damaged");
        let damage = format!("repository files are damaged or missing: {}", row.states());
        let too_few = row.replica_complaint();
        if row.is_damaged() {
            self.fail(
                ProblemKind::Damaged,
                format!("{NO_INTACT_COPY}: {damage}"),
                Remedy::ReplaceData,
            );
        } else if let Some(message) = has_damage.then_some(damage).or(too_few.clone()) {
            self.notice(ProblemKind::Copies, message);
        }
        if let Some(message) = too_few {
            let onset = Onset::AfterGrace(Condition::TooFewCopies);
            self.alarm(message, Remedy::CompleteCopies, onset, None);
        }

        let lacks_holder = copies.bucket_errors.values().any(|error| error == NO_HOLDER);
        let remedy = if lacks_holder { Remedy::HoldAtBucket } else { Remedy::ReachBucket };
        for (url, error) in &copies.bucket_errors {
            let attempt = format!("cannot copy to {url}: ");
            self.fail(
                ProblemKind::Copies,
                format!("{attempt}{}", error.trim_start_matches(&attempt)),
                remedy,
            );
        }
        if let Some(message) = row.bucket_complaint() {
            if copies.bucket_errors.is_empty() {
                self.notice(ProblemKind::Copies, message.clone());
            }
            let onset = Onset::AfterGrace(Condition::BucketIncomplete);
            self.alarm(message, remedy, onset, None);
        }
    }

    fn upkeep(&mut self) {
        let record = self.record;
        if let Some(why) = &record.report.prune_failure {
            self.advise(ProblemKind::Prune, format!("the last prune failed: {why}"), Remedy::Prune);
        }
        for (url, snapshot) in record.copies.iter().flat_map(|it| &it.unknown_snapshots) {
            let id = snapshot.short();
            let message = format!("{url} is not pruned: its snapshot {id} is not in the catalog");
            self.advise(ProblemKind::Prune, message, Remedy::ForgetInBucket);
        }
        for (replica, snapshot) in record.copies.iter().flat_map(|it| &it.unknown_on_replicas) {
            let id = snapshot.short();
            let message = format!("{replica} has the snapshot {id}, which is not in the catalog");
            self.advise(ProblemKind::Prune, message, Remedy::RebuildCatalog);
        }
        if let Some(note) = &record.unreviewed {
            self.advise(ProblemKind::Unreviewed, note.clone(), Remedy::Review);
        }
        if record.key == KeyHolder::HostAlone {
            let node = escape::argument(&record.name);
            let remedy = format!("run `keepfs backup key recovery-key {node}` there");
            let message = format!("only its host has the key: {remedy}");
            self.advise(ProblemKind::RecoveryKey, message, Remedy::MakeRecoveryKey);
        }
    }

    fn fail(&mut self, kind: ProblemKind, message: String, remedy: Remedy) {
        self.failures.push(Finding { kind, message, remedy: Some(remedy) });
    }

    fn notice(&mut self, kind: ProblemKind, message: String) {
        self.notices.push(Finding { kind, message, remedy: None });
    }

    /// Adds a notice that lasts until an operator acts.
    fn advise(&mut self, kind: ProblemKind, message: String, remedy: Remedy) {
        self.notices.push(Finding { kind, message, remedy: Some(remedy) });
    }

    fn fail_with_alarm(&mut self, kind: ProblemKind, message: String, remedy: Remedy) {
        self.fail(kind, message.clone(), remedy);
        self.alarm(message, remedy, Onset::At(Timestamp::MIN), None);
    }

    /// Adds an alarm of `task`. One of the whole node is notified by the first task that can.
    fn alarm(&mut self, message: String, remedy: Remedy, onset: Onset, task: Option<&Task>) {
        let record = self.record;
        let notifier = task.or_else(|| record.notifiers().next()).cloned();
        let task = task.map(Task::id);

        let mut alarm = Alarm { message, remedy, onset, is_published: false, task, notifier };
        alarm.is_published = record.published_alarms.contains(&alarm.line(&record.name));
        self.alarms.push(alarm);
    }
}

fn next_backup(task: &Task) -> Remedy {
    if task.is_of_streams() { Remedy::Store } else { Remedy::Run }
}

/// The time by which a task needs its next good backup, and the alarm after it.
struct Deadline {
    at: Timestamp,
    message: String,
}

/// Describes a node whose `host` is down, or which names none.
pub(crate) fn missing_host(host: Option<&str>) -> String {
    match host {
        Some(host) => format!("its host {host} is unavailable: no backups are running"),
        None => "no host runs its backups: write a replica's name into its `host` file".into(),
    }
}

/// Returns when a task without `alarm` is overdue: one period, and at most [`LATE_MAX`], after its
/// next run is due. `since` is the start of its last good run if it `has_run`, else when its
/// strategy was written.
pub(super) fn overdue_at(strategy: &Strategy, since: &Zoned, has_run: bool) -> Option<Timestamp> {
    let period = strategy.period.as_ref()?;
    let due = if has_run || period.has_hour() { period.after(since).ok()? } else { since.clone() };
    let late = period.after(&due).ok()?.duration_since(&due).min(LATE_MAX);
    due.timestamp().saturating_add(late).ok()?.saturating_add(strategy.jitter).ok()
}
