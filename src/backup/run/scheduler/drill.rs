//! Restore tests ("drills"), which read a task's newest snapshot back on a schedule.
//!
//! A drill reads a sample of the data, and all of it once a month. If the strategy has a `check`
//! command, every drill reads everything and runs that command on the snapshot.

use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::engine::FILES;
use crate::backup::error::error_text;
use crate::backup::model::manifest::{Manifest, State, timestamp};
use crate::backup::model::progress::ProgressTracker;
use crate::backup::read::verify::{Report, Verifier, VerifyOptions};
use crate::backup::restore::Target;
use crate::backup::run::agent::{AgentHandle, Hook};
use crate::backup::run::status::history::{DrillRecord, History, parse_time};
use crate::backup::strategy::Strategy;
use crate::backup::strategy::task::Task;
use crate::error::Error;
use jiff::{SignedDuration, Timestamp, Zoned};
use std::sync::Arc;

/// The interval between drills that read a whole snapshot. The drills in between read a sample.
const FULL_READ_INTERVAL: SignedDuration = SignedDuration::from_hours(30 * 24);

/// The result of a finished drill.
pub struct DrillResult {
    pub node: String,
    /// The task's [`Task::id`].
    pub task: String,
    /// Whether there was a snapshot to read. If not, the drill is not recorded in the history.
    pub has_snapshot: bool,
    pub began: Timestamp,
    pub options: VerifyOptions,
    pub result: Result<Report, Error>,
}

/// Chooses the snapshots for drills and reads them back.
pub struct Driller {
    pub catalog: Arc<dyn Catalog>,
    pub verifier: Arc<Verifier>,
}

impl Driller {
    /// Returns the first task whose drill is due and that has a snapshot to read.
    pub fn due<'a>(
        &self,
        node: &str,
        tasks: &'a [Task],
        history: &History,
        strategy_mtime: Timestamp,
        now: &Zoned,
    ) -> Option<&'a Task> {
        let is_due = |task: &&Task| {
            let drill = history.drills.get(&task.id()).cloned().unwrap_or_default();
            let schedule =
                Strategy { period: task.strategy.drill.clone(), ..task.strategy.clone() };
            let due = drill.past.due(
                &format!("{node} drill {}", task.id()),
                &schedule,
                strategy_mtime,
                now,
            );
            due.is_some_and(|due| due <= *now)
        };
        tasks.iter().filter(is_due).find(|task| self.newest(node, task).is_some())
    }

    /// Verifies the snapshot that [`Self::newest`] selects. With an `agent`, the `check` command
    /// runs on that observer and reads the snapshot through its mount.
    pub fn run(
        &self,
        node: &str,
        task: &Task,
        options: &VerifyOptions,
        tally: &ProgressTracker,
        agent: Option<AgentHandle>,
    ) -> Result<Report, Error> {
        let no_snapshot =
            || Error::Backup(format!("{node} has no complete snapshot of {}", task.id()));
        let snapshot = self.newest(node, task).ok_or_else(no_snapshot)?;
        let target = Target::whole(node, &snapshot);
        let Some((agent, check)) = agent.zip(options.check.as_ref()) else {
            return self.verifier.verify(&target, options, tally);
        };
        let report = self.verifier.verify(&target, &VerifyOptions::default(), tally)?;
        if report.lost.is_empty() {
            let manifest = Manifest::from_json(&self.catalog.manifest(node, &snapshot)?)?;
            let directory = format!("backup/node/{node}/snapshots/{}", manifest.directory_name());
            let files = format!("{directory}/{FILES}");
            let hook =
                Hook::new(check, &[("KEEPFS_FILES", &files), ("KEEPFS_SNAPSHOT", &snapshot)]);
            let input = if manifest.is_one_file() { format!("{directory}/stream") } else { files };
            agent.hook(node, Hook { input: Some(input), ..hook }, tally)?;
        }
        Ok(report)
    }

    /// Returns the name of the task's newest whole or partial snapshot. Falls back to the newest
    /// bad one, which may have been repaired.
    pub fn newest(&self, node: &str, task: &Task) -> Option<String> {
        let find = |predicate: fn(&Manifest) -> bool| {
            let mut all = newest_first(&*self.catalog, node).ok()?;
            all.find(|(_, manifest)| predicate(manifest) && manifest.is_made_by(task))
                .map(|(name, _)| name)
        };
        find(Manifest::is_usable).or_else(|| find(|it| it.state == State::Bad))
    }
}

/// Chooses between a sample and a full read for the task's next drill.
pub fn verify_options(task: &Task, history: &History, now: Timestamp) -> VerifyOptions {
    let whole =
        history.drills.get(&task.id()).and_then(|drill| parse_time(drill.whole.as_deref()?));
    let is_sample = whole.is_some_and(|whole| now.duration_since(whole) < FULL_READ_INTERVAL);
    let check = task.strategy.check.clone();
    VerifyOptions { sample: (is_sample && check.is_none()).then(|| now.as_second() as u8), check }
}

impl DrillRecord {
    /// Records the result of a drill that started at `began`.
    pub fn record_end(
        &mut self,
        began: Timestamp,
        options: &VerifyOptions,
        result: &Result<Report, Error>,
    ) {
        let past = &mut self.past;
        past.ended = Some(timestamp(Timestamp::now()));
        past.failed = match result {
            Ok(report) => report.problem(),
            Err(error) => Some(error_text(error)),
        };
        if past.failed.is_some() {
            past.failures = past.failures.saturating_add(1);
            return;
        }
        past.failures = 0;
        if options.sample.is_none() {
            self.whole = Some(timestamp(began));
        }
    }
}
