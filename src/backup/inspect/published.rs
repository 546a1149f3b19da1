//! Reads the `status` that a node's host has published, which `keepfs backup status` prints.

use crate::backup::run::status::history::TaskRecord;
use crate::backup::strategy::Task;
use crate::util::escape;

/// The text of a node's `status`. It is empty until the host has written it.
pub struct Published(pub String);

impl Published {
    /// Returns the current step of the run or prune in progress.
    pub fn activity(&self) -> Option<&str> {
        self.0.lines().next()?.strip_prefix("state = running: ")
    }

    pub fn alarms(&self) -> impl Iterator<Item = String> {
        self.0.lines().filter_map(|line| line.strip_prefix("alarm = ")).map(str::to_owned)
    }

    /// Ends a run that has failed since its start. The history keeps an interrupted run as running.
    pub fn correct(&self, task: &Task, mut record: TaskRecord) -> TaskRecord {
        let heading = format!("[{}]", escape::line(task.id()));
        let rest = self.0.lines().skip_while(|line| *line != heading);
        let mut section = rest.take_while(|line| !line.is_empty());
        if record.is_running()
            && let Some(failure) = section.find_map(|line| line.strip_prefix("failed = "))
            && let Some((at, why)) = failure.split_once(": ")
            && Some(at) >= record.began.as_deref()
        {
            (record.ended, record.failed) = (Some(at.into()), Some(why.into()));
            record.failures = record.failures.saturating_add(1);
        }
        record
    }
}
