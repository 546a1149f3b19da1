//! A task: everything that one entry of a node's `strategy` says.

use super::{RESTIC, STREAM, Strategy};
use crate::util::escape;

/// One entry of a node's `strategy`: a named strategy with the node's overrides applied.
#[derive(Clone, Debug, PartialEq)]
pub struct Task {
    /// The line on which the entry starts, or 0 for [`Task::of_streams`].
    pub line: usize,
    /// The strategy's name, or the value of the `name` setting.
    pub name: String,
    pub strategy: Strategy,
}

impl Task {
    /// Returns a task with the default settings of the strategy called `name`.
    pub(super) fn defaults(name: &str) -> Task {
        Task { line: 0, name: name.to_owned(), strategy: Strategy::defaults(name) }
    }

    /// Returns the default task for streams, equivalent to a bare `stream` line.
    pub fn of_streams() -> Task {
        Task::defaults(STREAM)
    }

    /// Returns whether the task has no source of its own, and only configures snapshots that others
    /// write.
    pub fn is_of_streams(&self) -> bool {
        self.strategy.command.is_none() && self.strategy.paths.is_empty()
    }

    /// Returns whose snapshots a task without a source configures: [`RESTIC`] or [`STREAM`].
    pub(crate) fn writers(&self) -> &'static str {
        if self.name == RESTIC { RESTIC } else { STREAM }
    }

    /// Returns the task's identity within its node: the name, followed by the paths or command.
    pub fn id(&self) -> String {
        match self.is_of_streams() {
            true => self.name.clone(),
            false => format!("{} {}", self.name, self.strategy.subject()),
        }
    }

    /// Returns whether `word` is the task's name, or its id as a report shows it.
    pub(crate) fn is_called(&self, word: &str) -> bool {
        let paths = self.strategy.paths.iter().map(|path| escape::message(path.display()));
        let command = self.strategy.command.as_ref().map(escape::message);
        let source = command.unwrap_or_else(|| Vec::from_iter(paths).join(" "));

        word == self.name || word.trim() == format!("{} {source}", self.name).trim()
    }
}
