//! Computes the status of each task for `status` and alarms.
//!
//! The history records runs, but streams are written outside of runs and snapshots can be damaged
//! later. The manifests therefore take precedence over the history.

use super::expected_tasks::RECENT_SNAPSHOTS;
use super::files::{BackupDir, Node};
use super::history::{History, LastGood, TaskRecord, parse_time};
use crate::backup::catalog::{Catalog, SNAPSHOTS, directories, newest_first};
use crate::backup::error::error_text;
use crate::backup::model::manifest::{Manifest, timestamp};
use crate::backup::model::whole_directory::WholeDirectory;
use crate::backup::strategy::task::Task;
use crate::backup::strategy::{RESTIC, STREAM};
use crate::backup_api::directory::LACKS_FLAG;
use crate::error::Error;
use crate::limits::DIRECTORY_SNAPSHOTS_READ_MAX;
use crate::tree::Ino;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};

/// After this many host names that a restic client has used only once, it seems to have none.
const PASSING_NAMES_MIN: usize = 3;

/// For how long a failed stream can be notified although a good one has followed, as in a loop over
/// several databases.
pub(super) const FAILURE_COUNTS_FOR: SignedDuration = SignedDuration::from_secs(15);

const UNREVIEWED_PARTS: &str = "since the upgrade, files stay in `backup`. A script that expects \
    an empty directory must now empty it first, or run under `keepfs backup store`: otherwise \
    removed files stay, `>>` grows, and dated names fill the disk. Once all jobs of this node have \
    run, check a restore, and then run `keepfs backup accept`. Until then, its snapshots from \
    before the upgrade stay";

/// The file in a node's directory that records the last aborted stream: the time, a space and the
/// reason.
pub const ABORTED: &str = ".aborted";
/// Returns `tasks`, plus a default stream task if none of them covers streams.
pub fn with_streams(tasks: &[Task]) -> Vec<Task> {
    let has_stream_task = tasks.iter().any(|task| task.is_of_streams() && task.name != RESTIC);
    tasks.iter().cloned().chain((!has_stream_task).then(Task::of_streams)).collect()
}

impl BackupDir {
    /// Returns the time and the reason in a node's [`ABORTED`].
    pub(crate) fn aborted_stream(&self, node: &Node) -> Option<(Timestamp, String)> {
        let text = String::from_utf8(self.read(node.directory, ABORTED)?).ok()?;
        let (at, why) = text.trim_end().split_once(' ')?;
        Some((parse_time(at)?, why.to_owned()))
    }
}

/// The sources from which the status of one node's tasks is computed.
pub struct TaskStatuses<'a> {
    pub backup_dir: &'a BackupDir,
    pub catalog: &'a dyn Catalog,
    pub node: &'a Node,
    pub history: &'a History,
}

impl TaskStatuses<'_> {
    /// Returns the task's last good snapshot, and the failure after it, if any.
    pub fn get(&self, task: &Task) -> TaskRecord {
        let record = if task.is_of_streams() {
            self.external_status(task)
        } else {
            self.scheduled_status(task)
        };
        record.unwrap_or_else(|error| TaskRecord {
            failed: Some(error_text(&error)),
            ..TaskRecord::default()
        })
    }

    /// Like [`TaskStatuses::get`], but a failure stays until the next attempt has ended.
    pub fn finished(&self, task: &Task) -> TaskRecord {
        let mut record = self.get(task);
        if record.is_running() && record.failed.is_none() {
            let all = newest_first(self.catalog, &self.node.name).into_iter().flatten();
            record.failed = match record.failures {
                0 => from_manifests(task, all.take(RECENT_SNAPSHOTS)).failed,
                _ => Some(format!(
                    "{}; another attempt has started",
                    record.previous_failure.as_deref().unwrap_or("no snapshot was stored")
                )),
            };
        }
        record
    }

    /// Returns the status of a task that the scheduler runs, corrected for snapshots that were
    /// accepted or damaged since.
    fn scheduled_status(&self, task: &Task) -> Result<TaskRecord, Error> {
        let mut record = self.history.tasks.get(&task.id()).cloned().unwrap_or_default();
        if record.began.is_none() {
            // The history is lost with the tree, and forgets a task that was absent for a while.
            let recent = newest_first(self.catalog, &self.node.name)?.take(RECENT_SNAPSHOTS);
            return Ok(from_manifests(task, recent));
        }
        if let Some(name) = record.acceptable.take()
            && let Some(accepted) = self.manifest(&name).ok().filter(Manifest::is_whole)
        {
            record.good = Some(LastGood::of(name, &accepted, accepted.started.clone()));
            record.failed.take_if(|_| record.is_source_loss == Some(true));
        }
        let is_whole =
            |good: &LastGood| self.manifest(&good.snapshot).is_ok_and(|it| it.is_whole());
        if record.good.as_ref().is_none_or(is_whole) {
            return Ok(record);
        }
        let found = from_manifests(task, newest_first(self.catalog, &self.node.name)?);
        Ok(TaskRecord { good: found.good, failed: record.failed.or(found.failed), ..record })
    }

    /// Returns the status of a task whose snapshots come from streams or from restic clients.
    fn external_status(&self, task: &Task) -> Result<TaskRecord, Error> {
        let all = newest_first(self.catalog, &self.node.name)?;
        if task.name == RESTIC {
            return Ok(restic_status(task, all.filter(|(_, it)| it.is_made_by(task)).collect()));
        }
        let is_directory = self.has_directory(task);
        let mut record = match self.catalog.latest(&self.node.name)? {
            None if is_directory => from_manifests(task, all),
            None => TaskRecord::default(),
            Some(latest) if self.manifest(&latest)?.series() == STREAM => from_manifests(task, all),
            Some(_) if *task == Task::of_streams() => {
                from_manifests(task, all.take(RECENT_SNAPSHOTS))
            }
            Some(_) => from_manifests(task, all),
        };
        let good = record.good.as_ref().map(|good| self.manifest(&good.snapshot)).transpose()?;
        let good = good.as_ref().and_then(Manifest::finished_at);
        let last = good.max(record.ended.as_deref().and_then(parse_time));
        let aborted = self.backup_dir.aborted_stream(self.node);
        let aborted = aborted.map(|(at, why)| (at, format!("no snapshot was stored: {why}")));
        if let Some((at, why)) = &aborted
            && Some(*at) > last
        {
            record.ended = Some(timestamp(*at));
            record.failed = Some(why.clone());
        }

        if let Some(good) = good.filter(|_| record.failed.is_none()) {
            record.passed_failure = aborted.max(self.failure_just_before(task, good)?);
        }

        if is_directory {
            self.add_facts_of_directory(&mut record)?;
        }
        Ok(record)
    }

    /// Returns the task's newest bad snapshot within [`FAILURE_COUNTS_FOR`] before `time`.
    fn failure_just_before(
        &self,
        task: &Task,
        time: Timestamp,
    ) -> Result<Option<(Timestamp, String)>, Error> {
        let recent = newest_first(self.catalog, &self.node.name)?.take(RECENT_SNAPSHOTS);
        let dated = recent.filter_map(|(name, it)| Some((it.finished_at()?, name, it)));

        Ok(dated
            .take_while(|(at, ..)| time.duration_since(*at) < FAILURE_COUNTS_FOR)
            .filter(|(.., it)| it.is_made_by(task) && !it.is_forgotten())
            .find_map(|(at, name, it)| Some((at, format!("{name} is {}", it.complaint()?)))))
    }

    /// Returns whether the node's newest written stream came from a `backup` directory that is in
    /// use. It is not if it is gone, and a strategy without a line for streams has taken over.
    fn has_directory(&self, task: &Task) -> bool {
        let is_expected = self.has_backup_entry() || *task != Task::of_streams();
        let count = if is_expected { RECENT_SNAPSHOTS } else { 1 };

        let all = newest_first(self.catalog, &self.node.name).into_iter().flatten();
        all.take(count).find(|(_, it)| it.series() == STREAM).is_some_and(|(_, it)| it.directory)
    }

    fn has_backup_entry(&self) -> bool {
        self.backup_dir.0.tree().lookup(self.node.directory, b"backup").is_ok()
    }

    /// Adds what only the snapshots of a `backup` directory know.
    fn add_facts_of_directory(&self, record: &mut TaskRecord) -> Result<(), Error> {
        let (catalog, node) = (self.catalog, &self.node.name);
        let Some(newest) = directories::newest(catalog, node, |_| true)? else { return Ok(()) };

        if !self.has_backup_entry() {
            record.failed = Some("its `backup` directory is missing: make it again".into());
        }
        if record.failed.is_none()
            && let Some(failure) = directories::open_failures(catalog, &newest).pop()
        {
            record.failed = Some(format!("since {}, {}", failure.snapshot, failure.describe()));
            record.ended = Timestamp::from_second(failure.at).ok().map(timestamp);
        }

        let ahead_of_tree = directories::ahead_of_tree(catalog, node)?;
        if ahead_of_tree.is_some_and(|it| !it.has_emptied()) {
            let complaint = directories::BEHIND_SNAPSHOTS;
            record.failed = match record.failed.take() {
                Some(other) if other.contains(complaint) => Some(other),
                Some(other) => Some(format!("{complaint}. Also, {other}")),
                None => Some(complaint.into()),
            };
        }

        if let Some(good) = &mut record.good {
            good.at = self.manifest(&good.snapshot)?.last_written().to_owned();
        }
        let size = |facts: &WholeDirectory| (newest.bytes, facts.files);
        record.directory = newest.whole_directory.as_ref().map(size);

        let recent = newest_first(catalog, node)?.take(DIRECTORY_SNAPSHOTS_READ_MAX);
        let last_run =
            recent.filter_map(|(_, it)| it.whole_directory).find(|it| it.command.is_some());
        let lacks_flag = last_run.is_some_and(|it| it.lacks_flag);
        let awaits_review = directories::unreviewed_parts(catalog, node)?.next().is_some();

        let advice = [awaits_review.then_some(UNREVIEWED_PARTS), lacks_flag.then_some(LACKS_FLAG)];
        let all = [record.warning.as_deref()].into_iter().chain(advice).flatten();
        record.warning = Some(Vec::from_iter(all).join("; ")).filter(|it| !it.is_empty());
        Ok(())
    }

    fn manifest(&self, snapshot: &str) -> Result<Manifest, Error> {
        Manifest::from_json(&self.catalog.manifest(&self.node.name, snapshot)?)
    }
}

/// Derives the status of restic clients from their `snapshots`, which are ordered newest first.
fn restic_status(task: &Task, snapshots: Vec<(String, Manifest)>) -> TaskRecord {
    let mut uses = BTreeMap::new();
    snapshots.iter().for_each(|(_, it)| *uses.entry(it.group()).or_insert(0) += 1);

    // One good source must not hide the failure of another, so failures come first. The host names
    // that were used once, as by a container, count as one source.
    let mut sources = BTreeSet::new();
    let (failed, others): (Vec<_>, Vec<_>) = snapshots.into_iter().partition(|(_, it)| {
        let mut source = it.group();
        source.writer.take_if(|_| uses[&it.group()] == 1);
        let is_newest = !it.is_forgotten() && sources.insert(source);
        is_newest && !it.is_whole()
    });

    let series = others.first().map(|(_, it)| it.series());
    let newest =
        others.iter().map(|(_, it)| it.group()).filter(|it| Some(&it.series) == series.as_ref());
    let passing = newest.take_while(|group| uses[group] == 1).count();

    let mut record = from_manifests(task, failed.into_iter().chain(others));
    if passing >= PASSING_NAMES_MIN && task.strategy.keep.is_some() {
        let own = record.warning.take().map(|it| it + "; ").unwrap_or_default();
        record.warning = Some(format!(
            "{own}`keep` applies to each host name, and the last {passing} snapshots all have \
             different ones: if they are of one source, give restic a fixed --host"
        ));
    }
    record
}

/// Derives a task's status from `snapshots`, which are ordered newest first.
fn from_manifests(task: &Task, snapshots: impl Iterator<Item = (String, Manifest)>) -> TaskRecord {
    let mut record = TaskRecord::default();
    for (name, manifest) in snapshots.filter(|(_, manifest)| manifest.is_made_by(task)) {
        match complaint(&manifest) {
            Some(_) if manifest.whole_directory.is_some() && manifest.is_forgotten() => {}
            Some(why) => {
                record.failed.get_or_insert(format!("{name} is {why}"));
                record.ended.get_or_insert(manifest.finished);
            }
            None => {
                let good = LastGood::of(name, &manifest, manifest.finished.clone());
                return TaskRecord { good: Some(good), warning: manifest.warning, ..record };
            }
        }
    }
    record
}

/// Returns why a snapshot is no good backup.
fn complaint(manifest: &Manifest) -> Option<String> {
    let shrunk = manifest.unaccepted_shrinkage().and(manifest.warning.as_ref());
    manifest.complaint().or(shrunk.map(|why| format!("much smaller: {why}")))
}

/// Returns the inodes whose changes can affect [`TaskStatuses::get`].
pub fn inodes_to_watch(backup_dir: &BackupDir, catalog: &dyn Catalog, node: &Node) -> Vec<Ino> {
    let Ok(snapshots) = backup_dir.0.tree().lookup(node.directory, SNAPSHOTS.as_bytes()) else {
        return Vec::new();
    };
    let names = catalog.shared_snapshots(&node.name).unwrap_or_default();

    let tree = backup_dir.0.tree();
    let backup = tree.lookup(node.directory, b"backup").ok().and_then(|it| tree.attributes(it));
    let is_directory = backup.is_some_and(|it| it.is_directory());
    let count = if is_directory { DIRECTORY_SNAPSHOTS_READ_MAX } else { RECENT_SNAPSHOTS };

    let newest = names.iter().rev().take(count);
    newest.flat_map(|name| tree.lookup(snapshots, name.as_bytes())).chain([snapshots]).collect()
}
