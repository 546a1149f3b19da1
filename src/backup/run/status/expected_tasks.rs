//! Notices that a node's tasks have disappeared. Their `period` and `alarm` disappear with them, so
//! nothing else would ever report that the backups have stopped.

use super::files::{BackupDir, Node};
use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::strategy;
use crate::backup::strategy::task::Task;
use crate::tree::Ino;
use crate::util::input;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How many of the newest snapshots are watched for changes, and searched for streams that no task
/// covers.
pub(super) const RECENT_SNAPSHOTS: usize = 16;

/// What the node's owners have seen of its strategies.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExpectedTasks {
    /// Whether its `strategy` has ever had a task.
    had_tasks: bool,
    /// The shared strategies that it names, and that have had a setting since.
    shared: BTreeSet<String>,
}

/// A strategy that is gone or has nothing left in it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Emptied {
    Own,
    /// A file in `/backup/strategy`.
    Shared(String),
}

impl ExpectedTasks {
    /// Remembers the node's current strategies. `tasks` are its valid tasks.
    pub fn update(&mut self, backup_dir: &BackupDir, node: &Node, tasks: &[Task]) {
        self.had_tasks |= !tasks.is_empty();

        let mut named = named_strategies(backup_dir, node);
        named.retain(|name| self.shared.contains(name) || has_settings(backup_dir, name));
        self.shared = named;
    }

    /// Returns the node's emptied strategies. `tasks` are those of a `strategy` without errors.
    pub(crate) fn emptied(
        &self,
        backup_dir: &BackupDir,
        catalog: &dyn Catalog,
        node: &Node,
        tasks: &[Task],
    ) -> Vec<Emptied> {
        if tasks.is_empty() {
            // Snapshots outlast the history, and older releases remember nothing.
            let snapshots = newest_first(catalog, &node.name).into_iter().flatten();
            let mut recent = snapshots.take(RECENT_SNAPSHOTS);
            let had_tasks = self.had_tasks || recent.any(|(_, it)| !it.is_written());
            return Vec::from_iter(had_tasks.then_some(Emptied::Own));
        }

        let blank = self.shared.iter().filter(|name| !has_settings(backup_dir, name));
        let named = blank.filter(|name| named_strategies(backup_dir, node).contains(*name));
        named.cloned().map(Emptied::Shared).collect()
    }
}

/// Returns the task among `current` that does all the work of the task `former`, on a schedule if
/// that had one.
pub(super) fn successor<'a>(former: &Task, current: &'a [Task]) -> Option<&'a Task> {
    let covers = |task: &&Task| {
        let (old, new) = (&former.strategy, &task.strategy);
        let is_saved = |path: &std::path::PathBuf| new.paths.iter().any(|it| path.starts_with(it));
        let has_source = match old.paths.is_empty() {
            true => task.name == former.name && new.command.is_some() == old.command.is_some(),
            false => old.paths.iter().all(is_saved),
        };
        has_source && (old.period.is_none() || new.period.is_some())
    };

    let mut candidates = current.iter().filter(covers);
    candidates.clone().find(|task| task.id() == former.id()).or_else(|| candidates.next())
}

fn named_strategies(backup_dir: &BackupDir, node: &Node) -> BTreeSet<String> {
    let text = backup_dir.read(node.directory, "strategy").unwrap_or_default();
    let find = |name: &str| backup_dir.read(Ino::BACKUP_STRATEGY, name);
    strategy::referenced_files(&text, &find).into_keys().collect()
}

/// Returns whether a shared strategy exists and has more than comments.
fn has_settings(backup_dir: &BackupDir, name: &str) -> bool {
    let text = backup_dir.read(Ino::BACKUP_STRATEGY, name).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let mut lines = input::without_bom(&text).split(['\n', '\r']).map(str::trim);
    lines.any(|line| !line.is_empty() && !line.starts_with('#'))
}
