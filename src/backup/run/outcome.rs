//! The result of a task that stored a snapshot.

use super::guards::dropped_directories::DroppedDirectories;
use super::guards::expected_mounts::ExpectedMounts;
use super::guards::expected_sizes::ExpectedSizes;
use crate::backup::model::manifest::Manifest;
use crate::backup::model::walk_notes::Notes;
use crate::backup::strategy::task::Task;
use crate::error::Error;
use jiff::Timestamp;

/// The result of one task of a job.
pub struct TaskResult {
    pub task: Task,
    pub began: Timestamp,
    pub ended: Timestamp,
    pub result: Result<TaskOutcome, Error>,
}

/// A recorded snapshot and the problems found while making it.
pub struct TaskOutcome {
    /// The snapshot's name under `snapshots/`.
    pub name: String,
    pub manifest: Manifest,
    /// How many of the strategy's `copies` are missing.
    pub missing_copies: usize,
    /// The error of a step after the snapshot was recorded: `verify` or the `after` hook.
    pub post_error: Option<String>,
    /// `None` for a command.
    pub findings: Option<WalkFindings>,
}

/// The results of a run of paths that its manifest does not hold.
pub struct WalkFindings {
    pub notes: Notes,
    pub disks: ExpectedMounts,
    pub extents: ExpectedSizes,
    pub dropped: DroppedDirectories,
}

impl TaskOutcome {
    /// Returns why the task counts as failed, or `None` if it succeeded.
    pub fn complaint(&self) -> Option<String> {
        if !self.manifest.is_whole() {
            return self.manifest.reason.clone().or_else(|| self.manifest.complaint());
        }
        let copies = self.manifest.holders.len();
        let too_few = (self.missing_copies > 0)
            .then(|| format!("{copies} copies, {} too few", self.missing_copies));
        too_few.or_else(|| self.post_error.clone())
    }
}
