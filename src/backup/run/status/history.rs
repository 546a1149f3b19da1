//! A node's run history, stored as JSON in `/backup/node/NAME/.history`.
//!
//! It determines when each task is next due and whether that run is full or incremental. It also
//! has all that the node's owner contributes to the node's health. It lives in the tree, so it
//! survives restarts and a change of the node's host.

use super::expected_tasks::ExpectedTasks;
use super::files::{BackupDir, Node};
use super::saved_sources::SavedSources;
use crate::backup::error::error_text;
use crate::backup::file_id::FileId;
use crate::backup::ingest::acceptance::is_acceptable;
use crate::backup::model::manifest::{self, Manifest, timestamp};
use crate::backup::model::stored_text::Marker;
use crate::backup::run::guards::dropped_directories::DroppedDirectories;
use crate::backup::run::guards::expected_mounts::ExpectedMounts;
use crate::backup::run::guards::expected_sizes::ExpectedSizes;
use crate::backup::run::outcome::TaskOutcome;
use crate::backup::strategy::task::Task;
use crate::backup::strategy::{Kind, Strategy, jitter_delay};
use crate::error::Error;
use jiff::tz::{Offset, TimeZone};
use jiff::{SignedDuration, Timestamp, Zoned};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The file in a node's directory that holds its [`History`].
pub const HISTORY: &str = ".history";

/// The maximum age of the last full run under `auto`. Increments can be restored on their own, but
/// only a full run rereads unchanged files and can notice corruption.
const FULL_INTERVAL: SignedDuration = SignedDuration::from_hours(30 * 24);
/// The longest delay before a failed run is retried. The delay starts at one minute and doubles.
const RETRY_DELAY_MAX: SignedDuration = SignedDuration::from_hours(1);
/// The tolerated clock skew. Recorded times that are further in the future are ignored.
pub const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_mins(5);

/// The failure reason of a run whose daemon stopped before it finished.
pub const INTERRUPTED: &str = "keepfs stopped while it ran";

/// The run history of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    /// The last run of each task, by [`Task::id`].
    pub tasks: BTreeMap<String, TaskRecord>,
    /// The baseline for the next run, by [`Strategy::subject`].
    pub subjects: BTreeMap<String, Baseline>,
    /// The last drill of each task, by [`Task::id`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub drills: BTreeMap<String, DrillRecord>,
    /// The owner's offset from UTC at its last run, in seconds.
    #[serde(default)]
    pub utc_offset: Option<i32>,
    #[serde(default)]
    pub expected: ExpectedTasks,
    #[serde(default)]
    pub sources: SavedSources,
    #[serde(default)]
    pub prunes: PruneHistory,
    /// A history from before feature level 4 lacks it. These facts are then read from `status` and
    /// `prune`, as they are while the node's owner is not yet the replica that it names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<OwnerReport>,
    /// The host that last had the node. Releases up to 0.1.4 do not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostIdentity>,
    /// The hash of the failure for which a `failed` hook has last run, by [`Task::writers`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hooked: BTreeMap<String, FileId>,
}

/// What decides when a node is pruned.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PruneHistory {
    /// Whether a run has ended since the last prune began.
    pub follows_run: bool,
    /// When space was last reclaimed, or the node was first scheduled, in RFC 3339.
    pub reclaimed: Option<String>,
}

/// One installation of a host.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HostIdentity {
    pub name: String,
    /// The id of a replica's data directory, or the number of an observer's certificate.
    pub number: u64,
}

/// The part of a node's status that only its owner knows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnerReport {
    /// The replica that wrote it.
    pub owner: String,
    /// The current step of the run or prune in progress.
    pub activity: Option<String>,
    /// The next run of each task in the host's time zone, by [`Task::id`].
    pub next_due: BTreeMap<String, String>,
    /// A note on who holds the key, unless every replica does.
    pub key: Option<String>,
    /// The reason why the connected observer may not run the node.
    pub refusal: Option<String>,
    /// The reason why the last prune failed.
    pub prune_failure: Option<String>,
}

/// The last drill of a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DrillRecord {
    #[serde(flatten)]
    pub past: TaskRecord,
    /// The start time of the last successful drill that read a whole snapshot.
    pub whole: Option<String>,
    /// Whether the drill read a stream that no task covers. Such a record is kept although it has
    /// no task.
    #[serde(default)]
    pub without_line: bool,
}

/// The last run and the last success of one task. Times are RFC 3339 in UTC.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskRecord {
    /// The start of the last run. If `ended` is `None`, the run is in progress or its daemon died.
    pub began: Option<String>,
    pub ended: Option<String>,
    /// The reason why the last run failed.
    pub failed: Option<String>,
    /// Whether accepting a snapshot ends that failure. Older releases do not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_source_loss: Option<bool>,
    /// During a retry: the reason why the run before it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous_failure: Option<String>,
    /// The number of consecutive runs that left no snapshot.
    pub failures: u32,
    /// The last successful run.
    pub good: Option<LastGood>,
    /// The end and the reason of a stream's failure that `good` has followed.
    #[serde(skip)]
    pub passed_failure: Option<(Timestamp, String)>,
    /// The warning of the last snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The newest snapshot since `good` that an operator can accept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acceptable: Option<String>,
    /// The number of entries that each exclude matched in the last run.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub excluded: BTreeMap<String, u64>,
    /// The bytes and the number of the files in the node's `backup` directory.
    #[serde(skip)]
    pub directory: Option<(u64, u64)>,
}

/// The baseline for the next run of a set of paths, shared by all strategies that back them up.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Baseline {
    /// The start time of the last successful full run.
    pub full: Option<String>,
    /// The newest snapshot. Files whose metadata has not changed since are not read again.
    pub parent: Option<FileId>,
    /// The total bytes of the last run. `read` is how many of them it read, or 0 after a full run.
    pub size: u64,
    pub read: u64,
    #[serde(default)]
    pub disks: ExpectedMounts,
    /// By the strategy's name, because each has its own excludes.
    #[serde(default)]
    pub extents: BTreeMap<String, ExpectedSizes>,
    #[serde(default, skip_serializing_if = "DroppedDirectories::is_empty")]
    pub dropped: DroppedDirectories,
}

/// A successful run and its snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LastGood {
    pub at: String,
    /// The name under `snapshots/`.
    pub snapshot: String,
    pub kind: manifest::Kind,
    /// The replicas that held the snapshot when it was recorded.
    pub copies: Vec<String>,
}

impl LastGood {
    pub fn of(snapshot: String, manifest: &Manifest, at: String) -> LastGood {
        let copies = manifest.holders.iter().map(|holder| holder.replica.clone()).collect();
        LastGood { at, snapshot, kind: manifest.kind, copies }
    }
}

/// The kind and parent snapshot chosen for a run, with the reason.
#[derive(Clone, Debug, PartialEq)]
pub struct RunPlan {
    pub kind: manifest::Kind,
    pub reason: String,
    pub parent: Option<FileId>,
}

impl Baseline {
    /// Chooses between a full and an incremental run. Without a parent snapshot the run is always
    /// full.
    pub fn choose(&self, requested: Kind, now: Timestamp) -> RunPlan {
        let full = |reason: &str| RunPlan {
            kind: manifest::Kind::Full,
            reason: reason.to_owned(),
            parent: None,
        };
        let Some(parent) = self.parent else { return full("there is no snapshot before it") };
        let increment = |reason: &str| RunPlan {
            kind: manifest::Kind::Increment,
            reason: reason.to_owned(),
            parent: Some(parent),
        };
        let full_age =
            self.full.as_deref().and_then(parse_time).map(|full| now.duration_since(full));
        match requested {
            Kind::Full => full("asked for"),
            Kind::Increment => increment("asked for"),
            Kind::Auto if full_age.is_none_or(|age| age > FULL_INTERVAL) => {
                full("the last full one is more than 30 days old")
            }
            Kind::Auto if self.read > self.size / 2 => {
                full("the last increment had to read more than half")
            }
            Kind::Auto => increment("less than half changes, and the last full one is fresh"),
        }
    }
}

impl TaskRecord {
    /// Returns when the next run is due, or `None` if the task runs only on request. A failed run
    /// is retried earlier, with exponential backoff.
    ///
    /// `jitter_key` identifies the task, so that different tasks get different jitter.
    pub fn due(
        &self,
        jitter_key: &str,
        strategy: &Strategy,
        strategy_mtime: Timestamp,
        now: &Zoned,
    ) -> Option<Zoned> {
        let period = strategy.period.as_ref()?;
        let zoned = |at: Timestamp| at.to_zoned(now.time_zone().clone());
        let is_plausible = |at: &Timestamp| at.duration_since(now.timestamp()) < CLOCK_SKEW_MAX;
        let began = self.began.as_deref().and_then(parse_time).filter(is_plausible);
        let due = match began {
            Some(began) => period.after(&zoned(began)).ok()?,
            // A period with a time of day waits for that time even before the first run.
            None if period.has_hour() && is_plausible(&strategy_mtime) => {
                period.after(&zoned(strategy_mtime)).ok()?
            }
            None => return Some(now.clone()),
        };
        assert!(Some(due.timestamp()) > began, "a run is due after the last one's start");

        let due = due.saturating_add(
            SignedDuration::try_from(jitter_delay(jitter_key, &due, strategy.jitter)).ok()?,
        );
        let ended = self.ended.as_deref().and_then(parse_time).filter(is_plausible);
        let retry = ended.filter(|_| self.failures > 0).map(|ended| {
            let delay =
                SignedDuration::from_mins(1 << (self.failures - 1).min(10)).min(RETRY_DELAY_MAX);
            zoned(ended).saturating_add(delay)
        });
        Some(retry.map_or_else(|| due.clone(), |again| again.min(due.clone())))
    }

    /// Records that the run failed because its daemon stopped.
    pub fn record_interruption(&mut self, now: Timestamp) {
        self.ended = Some(timestamp(now));
        self.failed = Some(INTERRUPTED.into());
        self.is_source_loss = Some(false);
        self.failures = self.failures.saturating_add(1);
    }

    pub fn is_running(&self) -> bool {
        self.began.is_some() && self.ended.is_none()
    }
}

impl History {
    /// Returns the time zone of the owner's schedule, as far as another host can know it.
    pub fn zone(&self) -> TimeZone {
        let offset = self.utc_offset.and_then(|seconds| Offset::from_seconds(seconds).ok());
        offset.map_or_else(TimeZone::system, TimeZone::fixed)
    }

    /// Records the start of a run of `tasks`.
    pub fn record_start(&mut self, tasks: &[Task], now: &Zoned) {
        self.utc_offset = Some(now.offset().seconds());
        let now = timestamp(now.timestamp());
        for task in tasks {
            let record = self.tasks.entry(task.id()).or_default();
            record.previous_failure = record.failed.take();
            (record.began, record.ended) = (Some(now.clone()), None);
        }
    }

    /// Records the result of one task, and updates the baseline for its next run.
    pub fn record_end(
        &mut self,
        task: &Task,
        began: Timestamp,
        ended: Timestamp,
        result: &Result<TaskOutcome, Error>,
    ) {
        self.prunes.follows_run = true;
        let read = result.as_ref().ok().and_then(|it| parse_time(&it.manifest.started));
        let began = read.and_then(|read| self.skip_waited_periods(task, read)).unwrap_or(began);

        let record = self.tasks.entry(task.id()).or_default();
        (record.ended, record.previous_failure) = (Some(timestamp(ended)), None);
        record.is_source_loss = Some(result.as_ref().is_ok_and(|it| is_acceptable(&it.manifest)));
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => {
                record.failed = Some(error_text(error));
                record.failures = record.failures.saturating_add(1);
                return;
            }
        };
        record.failures = 0;
        record.failed = outcome.complaint();
        let manifest = &outcome.manifest;
        let is_good = record.failed.is_none();
        record.warning = manifest.warning.clone();
        if is_good {
            record.good = Some(LastGood::of(outcome.name.clone(), manifest, timestamp(began)));
        }
        if is_good || is_acceptable(manifest) {
            record.acceptable = (!is_good).then(|| outcome.name.clone());
        }
        let (Some(run), Some(findings)) = (&manifest.run, &outcome.findings) else { return };
        let count = |pattern| findings.notes.matches.get(pattern).map_or(0, |list| list.count);
        record.excluded =
            task.strategy.exclude.iter().map(|exclude| (exclude.clone(), count(exclude))).collect();
        let base = self.subjects.entry(task.strategy.subject()).or_default();
        base.disks = findings.disks.clone();
        base.dropped = findings.dropped.clone();
        base.extents.insert(task.name.clone(), findings.extents.clone());
        if is_good && manifest.kind == manifest::Kind::Full {
            base.full = Some(timestamp(began));
        }
        let read = if manifest.kind == manifest::Kind::Full { 0 } else { run.read };
        (base.parent, base.size, base.read) = (Some(manifest.snapshot), manifest.bytes, read);
    }

    /// Lets a run that has waited into a later period count for that one. `read` is when it began
    /// to read its source. Returns that time if it now counts as the start.
    fn skip_waited_periods(&mut self, task: &Task, read: Timestamp) -> Option<Timestamp> {
        let zone = self.zone();
        let record = self.tasks.get_mut(&task.id())?;
        let began = parse_time(record.began.as_deref()?)?.to_zoned(zone);
        let next = task.strategy.period.as_ref()?.after(&began).ok()?;
        if read < next.timestamp() {
            return None;
        }

        record.began = Some(timestamp(read));
        Some(read)
    }

    /// Records the tasks in progress as failed, because their daemon has stopped. Returns whether
    /// there are any.
    pub fn record_interruption(&mut self, now: Timestamp) -> bool {
        let was_running = self.tasks.values().any(TaskRecord::is_running);
        let running = self.tasks.values_mut().filter(|record| record.is_running());
        running.for_each(|record| record.record_interruption(now));

        self.prunes.follows_run |= was_running;
        was_running
    }

    /// Remembers the node's strategies, and the sources of its `tasks` that have a snapshot.
    pub fn remember_tasks(&mut self, backup_dir: &BackupDir, node: &Node, tasks: &[Task]) {
        self.expected.update(backup_dir, node, tasks);
        self.sources.forget_confirmed(backup_dir, node);

        for task in tasks {
            if let Some(good) = self.tasks.get(&task.id()).and_then(|it| it.good.as_ref()) {
                self.sources.add(task, tasks, &good.snapshot);
            }
        }
    }

    /// Drops the records of tasks that are not in `tasks`.
    pub fn retain_tasks(&mut self, tasks: &[Task]) {
        self.drills
            .retain(|id, drill| drill.without_line || tasks.iter().any(|task| task.id() == *id));
        self.tasks.retain(|id, _| tasks.iter().any(|task| task.id() == *id));
        for task in tasks.iter().filter(|task| !task.strategy.paths.is_empty()) {
            let base = self.baseline(task);
            if base != Baseline::default() {
                self.subjects.insert(task.strategy.subject(), base);
            }
        }
        self.subjects
            .retain(|subject, _| tasks.iter().any(|task| task.strategy.subject() == *subject));
    }

    /// Returns what a task's next run builds on. A new list of paths inherits the expectations of
    /// the other lists, so that adding a path does not hide the loss of another.
    pub fn baseline(&self, task: &Task) -> Baseline {
        if let Some(base) = self.subjects.get(&task.strategy.subject()) {
            return base.clone();
        }
        let mut base = Baseline::default();
        for former in self.subjects.values() {
            base.disks.inherit(&former.disks, &task.strategy.paths);
            if let Some(extents) = former.extents.get(&task.name) {
                base.extents.entry(task.name.clone()).or_default().inherit(extents);
            }
        }
        base
    }

    /// Reads a node's history from the tree. Returns an empty one if there is none.
    pub fn load(backup_dir: &BackupDir, node: &Node) -> History {
        // The file is empty between its creation and its first write.
        let json = backup_dir.read(node.directory, HISTORY).filter(|json| !json.is_empty());
        json.map(|json| History::from_json(&json)).unwrap_or_default()
    }

    /// Parses a history. Logs a warning and returns an empty one if the JSON is invalid.
    pub fn from_json(json: &[u8]) -> History {
        let mut history = serde_json::from_slice(json).unwrap_or_else(|error| {
            log::warn!("backup: cannot parse a node's .history, starting an empty one: {error}");
            History::default()
        });

        for record in history.tasks.values_mut().filter(|it| it.is_source_loss.is_none()) {
            record.is_source_loss = record.failed.as_ref().map(|it| Marker::SOURCE_LOSS.is_set(it));
        }
        history
    }

    pub fn to_json(&self) -> Vec<u8> {
        let mut json = serde_json::to_vec_pretty(self).expect("a history is plain data");
        json.push(b'\n');
        json
    }
}

pub fn parse_time(text: &str) -> Option<Timestamp> {
    text.parse().ok()
}

/// Formats the time since `at` coarsely, such as `3 h`.
pub fn age(at: Timestamp, now: Timestamp) -> String {
    let minutes = now.duration_since(at).as_mins().max(0);
    match minutes {
        0..10 => "some minutes".to_owned(),
        10..60 => format!("{} min", minutes / 10 * 10),
        60..2880 => format!("{} h", minutes / 60),
        _ => format!("{} days", minutes / 1440),
    }
}

/// Formats a time for display in its own zone, which is that of the node's host.
pub fn format_local(at: &Zoned) -> String {
    at.strftime("%Y-%m-%d %H:%M %Z").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record_at(began: &str) -> TaskRecord {
        TaskRecord { began: Some(began.into()), ended: Some(began.into()), ..TaskRecord::default() }
    }

    fn strategy(period: &str) -> Strategy {
        let text = format!("x path=/a period='{period}'");
        let mut tasks =
            crate::backup::strategy::parse_tasks(text.as_bytes(), &|_| Some(Vec::new()));
        tasks.remove(0).unwrap().strategy
    }

    fn due(record: &TaskRecord, period: &str, now: &str) -> String {
        let now: Zoned = now.parse().unwrap();
        let strategy_mtime = "2024-01-01T12:00:00Z".parse().unwrap();
        record.due("web1", &strategy(period), strategy_mtime, &now).unwrap().timestamp().to_string()
    }

    #[test]
    fn missed_runs_are_due_at_once_and_new_ones_wait_for_their_hour() {
        let now = "2024-01-10T12:00[UTC]";
        assert_eq!(
            due(&record_at("2024-01-08T02:00:00Z"), "1d at 02:00", now),
            "2024-01-09T02:00:00Z"
        );
        assert_eq!(due(&TaskRecord::default(), "1d at 02:00", now), "2024-01-02T02:00:00Z");
        assert_eq!(due(&TaskRecord::default(), "1h", now), "2024-01-10T12:00:00Z");
        // A run recorded by a clock that was a year ahead must not delay the next one.
        assert_eq!(due(&record_at("2025-01-08T02:00:00Z"), "1h", now), "2024-01-10T12:00:00Z");
    }

    #[test]
    fn failed_runs_are_retried_with_backoff() {
        let mut record = record_at("2024-01-10T02:00:00Z");
        let now = "2024-01-10T02:00[UTC]";
        for (failures, minutes) in [(1, "02:01"), (2, "02:02"), (5, "02:16"), (40, "03:00")] {
            record.failures = failures;
            assert_eq!(due(&record, "1d at 02:00", now), format!("2024-01-10T{minutes}:00Z"));
        }
        assert_eq!(due(&record, "30m", now), "2024-01-10T02:30:00Z");
    }

    #[test]
    fn auto_is_full_after_30_days_or_a_large_increment() {
        let now = "2024-03-01T00:00:00Z".parse().unwrap();
        let mut baseline = Baseline::default();
        let kind = |baseline: &Baseline, requested| baseline.choose(requested, now).kind;
        assert_eq!(kind(&baseline, Kind::Increment), manifest::Kind::Full);
        baseline.parent = Some(FileId::of(b"p"));
        assert_eq!(kind(&baseline, Kind::Auto), manifest::Kind::Full);
        baseline.full = Some("2024-02-20T00:00:00Z".into());
        (baseline.size, baseline.read) = (100, 10);
        assert_eq!(kind(&baseline, Kind::Auto), manifest::Kind::Increment);
        assert_eq!(kind(&baseline, Kind::Full), manifest::Kind::Full);
        baseline.read = 60;
        assert_eq!(kind(&baseline, Kind::Auto), manifest::Kind::Full);
        (baseline.read, baseline.full) = (10, Some("2024-01-20T00:00:00Z".into()));
        assert_eq!(kind(&baseline, Kind::Auto), manifest::Kind::Full);
    }
}
