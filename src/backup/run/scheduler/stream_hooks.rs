//! Runs the `failed` hook of a line without a source, when a snapshot that others write has failed.
//!
//! Such a failure can arise on any host, and also after the snapshot is stored. So the hook follows
//! the node's record, and the history notes the failure for which it has run.

use super::Scheduler;
use crate::backup::file_id::FileId;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::run::agent::{AgentHandle, run_hook};
use crate::backup::run::status::files::Node;
use crate::backup::run::status::history::HISTORY;
use crate::backup::run::status::record::{NodeRecord, TaskState};
use crate::backup::strategy::task::Task;
use crate::util::{escape, threads};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

impl Scheduler {
    /// Starts the hooks for the new failures of a node that this replica owns, on the node's host.
    pub(super) fn run_stream_hooks(&mut self, node: &Node, record: &NodeRecord) {
        let Some(owned) = self.owned.get_mut(&node.name).filter(|it| !it.is_absent()) else {
            return;
        };

        let mut due = Vec::new();
        let mut failures = BTreeMap::new();
        for TaskState { task, record } in record.tasks.iter().filter(|it| has_hook(&it.task)) {
            let Some(why) = &record.failed else { continue };
            let failure = FileId::of(format!("{:?} {why}", record.ended).as_bytes());
            if owned.history.hooked.get(task.writers()) != Some(&failure) {
                due.push((task.clone(), why.clone()));
            }
            failures.insert(task.writers().to_owned(), failure);
        }
        if due.is_empty() || self.backup_dir.0.tree().is_rehearsal() {
            return;
        }

        // A writer that fails again and again must not pile up hooks that hang.
        if Arc::strong_count(&owned.stream_hooks) > 1 {
            return self.agenda.visit_soon(&node.name);
        }

        owned.history.hooked = failures;
        owned.pending_writes.insert(HISTORY, owned.history.to_json());
        owned.flush(&self.backup_dir, node);

        let running = owned.stream_hooks.clone();
        let agent = owned.agent();
        let name = node.name.clone();
        let run = move || {
            due.iter().for_each(|(task, why)| run_failed_hook(&name, task, why, agent.as_ref()));
            drop(running);
        };
        if let Err(error) = threads::spawn_child("backup hook", run) {
            log::error!("backup of {}: {error}", escape::line(&node.name));
        }
    }
}

fn has_hook(task: &Task) -> bool {
    task.is_of_streams() && task.strategy.failed.is_some()
}

fn run_failed_hook(node: &str, task: &Task, why: &str, agent: Option<&AgentHandle>) {
    let Some(command) = &task.strategy.failed else { return };
    let variables = [("KEEPFS_ERROR", why), ("KEEPFS_STRATEGY", &task.name)];
    let limit = task.strategy.timeouts.hook;
    let tally = ProgressTracker::default();

    if let Err(error) = run_hook(agent, node, command, &variables, &tally, Duration::ZERO, limit) {
        log::error!("backup of {}, {}: {error}", escape::line(node), task.name);
    }
}
