//! Previews strategies for `keepfs backup check`: their next runs and the matches of excludes.

use super::deadline::Deadline;
use super::paths::selection;
use super::sources::Sources;
use super::status::files::{BackupDir, Node};
use super::status::history::{History, TaskRecord};
use crate::backup::excludes;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::model::walk_notes::Notes;
use crate::backup::restic::write::disk_walk::DiskWalk;
use crate::backup::restic::write::filter;
use crate::backup::strategy::path_pattern::wildcard;
use crate::backup::strategy::task::Task;
use crate::error::Error;
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

const NEXT_RUNS: usize = 3;
const EXAMPLES: usize = 3;
/// How long the paths of one task are searched for matches.
const SEARCH_LIMIT: Duration = Duration::from_secs(10);

/// The upcoming runs and exclude matches of one task.
#[derive(Serialize, Deserialize)]
pub(crate) struct TaskPreview {
    pub node: String,
    /// The strategy's name, and its paths or command.
    pub task: String,
    /// In the time zone of the node's host. Empty if the task runs only on request.
    pub next_runs: Vec<String>,
    pub excludes: Vec<ExcludePreview>,
    /// Why the matches are incomplete or not current.
    pub note: Option<String>,
    pub warnings: Vec<String>,
}

/// The matches of one exclude pattern.
#[derive(Serialize, Deserialize)]
pub(crate) struct ExcludePreview {
    pub pattern: String,
    /// The number of entries, counting a directory as one. `None` if it is not known.
    pub matches: Option<u64>,
    pub examples: Vec<String>,
}

/// Previews a node's tasks. `is_local` says that this host runs them, and `may_search` that the
/// caller may see the names of its files. Otherwise the matches are those of the last run.
pub fn preview_node(
    backup_dir: &BackupDir,
    node: &Node,
    is_local: bool,
    may_search: bool,
) -> Vec<TaskPreview> {
    let history = History::load(backup_dir, node);
    let zone = if is_local { TimeZone::system() } else { history.zone() };
    let now = Timestamp::now().to_zoned(zone);
    let preview = |task: &Task| {
        let record = history.tasks.get(&task.id()).cloned().unwrap_or_default();
        let patterns = task.strategy.exclude.iter().filter(|_| task.strategy.command.is_none());
        let last_run = |pattern: &String| ExcludePreview {
            pattern: pattern.clone(),
            matches: record.excluded.get(pattern).copied(),
            examples: Vec::new(),
        };
        let mut preview = TaskPreview {
            node: node.name.clone(),
            task: task.id(),
            next_runs: next_runs(node, task, &record, backup_dir.strategy_mtime(node), &now)
                .iter()
                .map(|at| at.strftime("%a %Y-%m-%d %H:%M %Z").to_string())
                .collect(),
            excludes: patterns.map(last_run).collect(),
            note: None,
            warnings: Vec::new(),
        };
        let has_patterns = !preview.excludes.is_empty()
            || !task.strategy.walk.exclude_file.is_empty()
            || task.strategy.paths.iter().flatten().any(|part| wildcard(part).is_some());
        if has_patterns && is_local && may_search {
            preview.search(task);
        } else if !preview.excludes.is_empty() {
            let note = "matches are those of the last run; the node's host shows current ones";
            preview.note = Some(note.into());
        }
        preview.warnings.extend(task.password_warning().map(String::from));
        preview
    };
    backup_dir.tasks(node).0.iter().filter(|task| !task.is_of_streams()).map(preview).collect()
}

/// Returns the times of the next scheduled runs, assuming that each succeeds.
pub fn next_runs(
    node: &Node,
    task: &Task,
    record: &TaskRecord,
    strategy_mtime: Timestamp,
    now: &Zoned,
) -> Vec<Zoned> {
    let jitter_key = format!("{} {}", node.name, task.id());
    let due = |record: &TaskRecord, now: &Zoned| {
        record.due(&jitter_key, &task.strategy, strategy_mtime, now).map(|due| due.max(now.clone()))
    };
    let runs = std::iter::successors(due(record, now), |last| {
        due(
            &TaskRecord { began: Some(last.timestamp().to_string()), ..TaskRecord::default() },
            last,
        )
    });
    runs.take(NEXT_RUNS).collect()
}

impl TaskPreview {
    /// Walks the task's paths as a run would, without reading any file.
    fn search(&mut self, task: &Task) {
        let (strategy, tally) = (task.strategy.clone(), Arc::<ProgressTracker>::default());
        let shared = tally.clone();
        let walk = move || -> Result<Vec<String>, Error> {
            let sources = Sources::resolve(&strategy)?;
            let selection = selection(&sources.apply_to(&strategy));
            sources.add_matches_to(&mut shared.notes());
            shared.set_walk_rules(sources.rules);
            for root in &selection.roots {
                root.metadata().map_err(Error::file("read", root))?;
                if strategy.exclude.is_empty() && strategy.walk.exclude_file.is_empty() {
                    continue;
                }
                for _ in DiskWalk::new(root, filter::for_root(&selection, root, None, &shared)?) {
                    shared.go_on()?;
                }
            }
            Ok(sources.warnings)
        };
        let began = std::time::Instant::now();
        let searched = Deadline::after(Some(SEARCH_LIMIT)).run(&tally, walk);
        let notes: Notes = tally.notes().clone();
        for exclude in &mut self.excludes {
            let list = notes.matches.get(&exclude.pattern).cloned().unwrap_or_default();
            let examples = list.first.iter().take(EXAMPLES);
            exclude.examples = examples.map(|path| path.to_string_lossy().into_owned()).collect();
            exclude.matches = Some(list.count);
        }

        self.warnings.extend(excludes::anchor_warnings(&notes));
        match searched {
            Ok(warnings) => {
                self.warnings =
                    [excludes::warnings(&task.strategy.exclude, &notes), warnings].concat()
            }
            Err(_) if began.elapsed() >= SEARCH_LIMIT => {
                self.note = Some(format!("matches are incomplete after {SEARCH_LIMIT:?}"));
            }
            Err(error) => self.note = Some(format!("matches are incomplete: {error}")),
        }
    }
}
