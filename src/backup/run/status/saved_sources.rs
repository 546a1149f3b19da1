//! Notices that no task saves a path or a dump any more, as after an edit that replaced a line.
//!
//! The node's owner remembers each source in the history. Any replica can confirm its end, by
//! naming it in [`CONFIRMED`].

use super::files::{BackupDir, Node};
use crate::backup::excludes::Excludes;
use crate::backup::model::origin::{Root, Scope};
use crate::backup::strategy::task::Task;
use crate::backup::strategy::{Kind, path_pattern};
use crate::error::Error;
use crate::util::escape;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The file in a node's directory that has the [`SavedSource`]s whose end is confirmed, as JSON.
const CONFIRMED: &str = ".retired";

/// The sources of which a node's tasks have made a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SavedSources(Vec<SavedSource>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedSource {
    source: Source,
    is_scheduled: bool,
    /// The name of its last snapshot.
    pub snapshot: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Source {
    Path(PathBuf),
    /// A task with a `name` of its own stays the same dump if its command is edited.
    Dump {
        command: String,
        name: Option<String>,
    },
}

impl SavedSources {
    /// Forgets the confirmed sources.
    pub fn forget_confirmed(&mut self, backup_dir: &BackupDir, node: &Node) {
        let confirmed = confirmed(backup_dir, node);
        self.0.retain(|saved| !confirmed.contains(saved));
    }

    /// Remembers that `snapshot` has the sources of `task`, which is one of `tasks`.
    pub fn add(&mut self, task: &Task, tasks: &[Task], snapshot: &str) {
        self.0.retain(|saved| !saved.is_saved_by(task));

        let is_unique = tasks.iter().filter(|other| other.name == task.name).count() == 1;
        let name = (is_unique && Kind::named(&task.name).is_none()).then(|| task.name.clone());
        let dump = task.strategy.command.clone().map(|command| Source::Dump { command, name });

        let is_scheduled = task.strategy.period.is_some();
        let sources = task.strategy.paths.iter().cloned().map(Source::Path).chain(dump);
        let saved = |source| SavedSource { source, is_scheduled, snapshot: snapshot.to_owned() };
        self.0.extend(sources.map(saved));
    }

    /// Returns the unconfirmed sources that none of `tasks` saves.
    pub(crate) fn dropped(
        &self,
        backup_dir: &BackupDir,
        node: &Node,
        tasks: &[Task],
    ) -> Vec<SavedSource> {
        let mut left = self.clone();
        left.forget_confirmed(backup_dir, node);
        left.0.retain(|saved| !tasks.iter().any(|task| saved.is_saved_by(task)));
        left.0
    }

    /// Confirms the end of `sources`.
    pub(crate) fn confirm(
        &self,
        backup_dir: &BackupDir,
        node: &Node,
        sources: &[SavedSource],
    ) -> Result<(), Error> {
        let mut all = confirmed(backup_dir, node);
        all.retain(|earlier| self.0.contains(earlier));
        all.extend_from_slice(sources);

        let json = serde_json::to_vec(&all).expect("the paths of a strategy are UTF-8");
        backup_dir.replace_inode(node.directory, CONFIRMED, &json)
    }
}

fn confirmed(backup_dir: &BackupDir, node: &Node) -> Vec<SavedSource> {
    serde_json::from_str(&backup_dir.read_text(node, CONFIRMED)).unwrap_or_default()
}

impl SavedSource {
    /// Describes the problem of a dropped source, with its remedy.
    pub fn problem(&self, node: &str) -> String {
        let source = match &self.source {
            Source::Path(path) => path.display().to_string(),
            Source::Dump { command, .. } => format!("the output of `{command}`"),
        };
        let how = if self.is_scheduled { " on a schedule" } else { "" };
        let remedy = format!("keepfs backup accept {}", escape::argument(node));
        format!("no task saves {source}{how} any more: add it to `strategy`, or run `{remedy}`")
    }

    fn is_saved_by(&self, task: &Task) -> bool {
        let has_source = match (&self.source, &task.strategy.command) {
            (Source::Path(path), _) => task.strategy.paths.iter().any(|it| walks(task, it, path)),
            (Source::Dump { command, name }, Some(current)) => {
                command == current || name.as_ref() == Some(&task.name)
            }
            (Source::Dump { .. }, None) => false,
        };
        has_source && (task.strategy.period.is_some() || !self.is_scheduled)
    }
}

/// Returns whether the walk of `task` gets from its `root` to `path`, as far as its text shows.
fn walks(task: &Task, root: &Path, path: &Path) -> bool {
    let is_excluded = || {
        let scope = Scope { patterns: task.strategy.exclude.clone(), ..Scope::default() };
        let root = Root { path: path.iter().take(root.iter().count()).collect(), real: None };
        let mut steps = path.ancestors().take_while(|step| *step != root.path);

        Excludes::of_scope(&scope, &root)
            .is_ok_and(|excludes| steps.any(|step| excludes.excludes(step, true, |_| ())))
    };
    root == path || path_pattern::covers(root, path) && !is_excluded()
}
