//! Chooses a node's next job from its history, its requests and the time. It reads no clock and
//! starts nothing, so a test can play a year.
//!
//! The `keep` rules are applied after each run, before anything else, so that no task can keep its
//! node too busy to be pruned. Space is reclaimed once a day with the default grace period.

use crate::backup::run::status::history::{CLOCK_SKEW_MAX, History, PruneHistory, parse_time};
use crate::backup::strategy::task::Task;
use jiff::{Timestamp, Zoned};
use std::time::Duration;

/// How many times per grace period space is reclaimed.
const RECLAIMS_PER_GRACE: u32 = 7;

/// How much of a prune is carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PruneMode {
    /// Only reports how much space would be freed.
    DryRun,
    /// Applies the `keep` rules.
    Forget,
    /// Applies the rules and reclaims space.
    Reclaim,
    /// Like `Reclaim`, and leaves no unused data in a pack that stays.
    Purge,
}

impl PruneMode {
    pub fn reclaims(self) -> bool {
        matches!(self, PruneMode::Reclaim | PruneMode::Purge)
    }
}

/// The settings that decide when a node's jobs are due.
pub struct Schedule<'a> {
    pub node: &'a str,
    /// The tasks that keepfs runs.
    pub tasks: &'a [Task],
    /// When the strategy was last written.
    pub edited: Timestamp,
    pub is_paused: bool,
    pub grace: Duration,
}

#[derive(Debug, PartialEq)]
pub enum NextJob<'a, Request> {
    Prune(PruneMode),
    Requested(&'a Request),
    Run(Vec<Task>),
}

impl Schedule<'_> {
    /// Returns what a node does next if it is idle. `requests` has the oldest first.
    pub fn next<'a, Request>(
        &self,
        history: &History,
        requests: &'a [Request],
        now: &Zoned,
    ) -> Option<NextJob<'a, Request>> {
        let requested = requests.first().map(NextJob::Requested);
        if self.is_paused {
            return requested;
        }

        let reclaim = self.is_reclaim_due(history, now.timestamp()).then_some(PruneMode::Reclaim);
        if history.prunes.follows_run {
            return Some(NextJob::Prune(reclaim.unwrap_or(PruneMode::Forget)));
        }

        let is_due = |task: &&Task| self.due(history, task, now).is_some_and(|due| due <= *now);
        let due = Vec::from_iter(self.tasks.iter().filter(is_due).cloned());
        let run = (!due.is_empty()).then_some(NextJob::Run(due));
        requested.or(run).or(reclaim.map(NextJob::Prune))
    }

    /// Returns when the next run of `task` is due, or `None` if it runs only on request.
    pub fn due(&self, history: &History, task: &Task, now: &Zoned) -> Option<Zoned> {
        let id = task.id();
        let record = history.tasks.get(&id).cloned().unwrap_or_default();

        let due = record.due(&format!("{} {id}", self.node), &task.strategy, self.edited, now);
        due.filter(|_| !self.is_paused)
    }

    fn is_reclaim_due(&self, history: &History, now: Timestamp) -> bool {
        let Some(last) = history.prunes.reclaimed.as_deref().and_then(parse_time) else {
            return true;
        };

        let age = now.duration_since(last);
        let interval = self.grace / RECLAIMS_PER_GRACE;
        age < -CLOCK_SKEW_MAX || Duration::try_from(age).is_ok_and(|age| age > interval)
    }
}

impl PruneHistory {
    /// A prune that is interrupted from here on lets a due run go first.
    pub fn record_start(&mut self, mode: PruneMode) {
        self.follows_run &= mode == PruneMode::DryRun;
    }

    /// A prune that has failed counts too, so that it is not repeated at once.
    pub fn record_end(&mut self, mode: PruneMode, now: Timestamp) {
        if mode.reclaims() {
            self.reclaimed = Some(now.to_string());
        }
    }
}
