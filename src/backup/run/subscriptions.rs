//! Pairs the `notify` command of each task with its failure and its alarms. The daemon's notifier
//! decides when a command runs.

use super::agent::{AgentHandle, run_hook};
use super::status::alarms::{alarm_advice, failure_advice};
use super::status::files::{BackupDir, Node};
use super::status::health::{Alarm, Verdict};
use crate::backup::model::progress::ProgressTracker;
use crate::backup::strategy::task::Task;
use crate::cluster::BackupAdvice;
use crate::error::Error;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// A task with a `notify` command.
#[derive(Clone)]
pub(crate) struct Subscription {
    pub node: String,
    /// The task's id.
    pub task: String,
    /// Each has a key that stays the same while it lasts. Only root may see the keys.
    pub problems: Vec<(String, BackupAdvice)>,
    command: String,
    limit: Option<Duration>,
    /// The observer that runs the command, if no replica may.
    agent: Option<AgentHandle>,
}

/// The subscriptions that this replica serves, as of the scheduler's last tick.
#[derive(Default)]
pub(crate) struct Subscriptions {
    /// Those whose commands run on a replica. `None` unless this one is the coordinator.
    pub of_coordinator: Option<Arc<[Subscription]>>,
    /// Those whose commands run on the observers that this replica schedules.
    pub of_observers: Arc<[Subscription]>,
}

pub(crate) type SharedSubscriptions = Arc<Mutex<Subscriptions>>;

impl Subscription {
    /// Returns a node's subscriptions whose commands run on `agent`, or else on a replica. Call it
    /// right after reading the node's tasks, because their author decides where that is.
    pub fn all(
        backup_dir: &BackupDir,
        node: &Node,
        verdict: &Verdict,
        agent: Option<&AgentHandle>,
    ) -> Vec<Subscription> {
        let runs_here = |it: &&Task| backup_dir.notifies_from_replica(node, it) == agent.is_none();
        let subscribe = |task: &Task| {
            Some(Subscription {
                node: node.name.clone(),
                task: task.id(),
                problems: problems_of(backup_dir, node, verdict, task),
                command: task.strategy.notify.clone()?,
                limit: task.strategy.timeouts.hook,
                agent: agent.cloned(),
            })
        };

        verdict.notifiers.iter().filter(runs_here).filter_map(subscribe).collect()
    }

    /// Runs the command, and waits for it.
    pub fn run(&self, variables: &[(&str, &str)], stop: &ProgressTracker) -> Result<(), Error> {
        let Subscription { node, command, limit, agent, .. } = self;
        run_hook(agent.as_ref(), node, command, variables, stop, Duration::ZERO, *limit)
    }
}

fn problems_of(
    backup_dir: &BackupDir,
    node: &Node,
    verdict: &Verdict,
    task: &Task,
) -> Vec<(String, BackupAdvice)> {
    let id = task.id();
    let failures = verdict.failed_runs.iter().filter(|run| run.task == id).map(|run| {
        (format!("{}/failed {id}", node.name), failure_advice(backup_dir, node, verdict, run))
    });

    let is_own = |alarm: &&Alarm| alarm.notifier.as_ref() == Some(task);
    let alarms = verdict.alarms.iter().filter(is_own).map(|alarm| {
        // The message of a late task has a time, which would make each of its alarms a new one.
        let subject = alarm.task.as_ref().unwrap_or(&alarm.message);
        (format!("{}/alarm {subject}", node.name), alarm_advice(backup_dir, node, verdict, alarm))
    });
    failures.chain(alarms).collect()
}
