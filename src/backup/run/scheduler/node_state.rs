//! The scheduler's state for one node that this replica owns.

use super::drill::DrillResult;
use super::prune_state::PruneState;
use crate::backup::run::agent::AgentHandle;
use crate::backup::run::progress::RunProgress;
use crate::backup::run::requests::forwarded::{self, CANCEL, RunRequest};
use crate::backup::run::requests::reply::RunReply;
use crate::backup::run::status::files::{BackupDir, Node};
use crate::backup::run::status::history::{HISTORY, History, INTERRUPTED};
use crate::backup::run::status::render;
use crate::backup::run::subscriptions::Subscription;
use crate::backup::strategy::task::Task;
use crate::tree::Ino;
use jiff::{Timestamp, Zoned};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The minimum interval between progress updates in `status`. Each update is a Raft log entry.
const STATUS_INTERVAL: Duration = Duration::from_secs(5);

/// A node's history, its work in progress and its pending writes to the tree.
pub struct NodeState {
    /// The node's directory when the history was loaded.
    pub directory: Ino,
    pub history: History,
    pub running: Option<ActiveJob>,
    /// A drill only reads, so it can overlap with `running`.
    pub drilling: Option<ActiveJob>,
    /// The tasks still to be drilled for the requests of `drilling`.
    pub drill_queue: Vec<Task>,
    /// File contents to write to the node's directory, by file name. They are retried until they
    /// succeed.
    pub pending_writes: BTreeMap<&'static str, Vec<u8>>,
    /// When `status` was last written. `None` forces an update.
    pub status_written_at: Option<Instant>,
    pub prune: PruneState,
    /// The thread that runs the `failed` hooks of streams has a clone.
    pub stream_hooks: Arc<()>,
    host: Host,
    /// The reason why the connected observer may not run the node.
    pub refusal: Option<String>,
    /// The `notify` commands that the node's observer runs.
    pub subscriptions: Vec<Subscription>,
}

/// The place where a node's commands run and its files are.
pub enum Host {
    Local,
    Observer(AgentHandle),
    /// An observer that is not connected. No work starts.
    Absent,
}

/// A run, prune or drill in progress.
pub struct ActiveJob {
    /// Why it was started, as shown in its report.
    pub trigger: String,
    pub progress: Arc<RunProgress>,
    /// The requests that wait for it to finish.
    pub requests: Vec<Ino>,
    /// The requests to cancel it.
    cancels: Vec<Ino>,
}

impl ActiveJob {
    pub fn new(trigger: String, requests: Vec<Ino>, activity: &str) -> ActiveJob {
        let progress = Arc::<RunProgress>::default();
        progress.set_activity(activity.into());
        ActiveJob { trigger, progress, requests, cancels: Vec::new() }
    }

    pub fn stop(&self, why: &str) {
        self.progress.tally.stop(why);
    }

    pub fn cancel(&mut self, ino: Ino, request: &RunRequest) {
        self.stop(&format!("cancelled at {}", request.by));
        if !self.cancels.contains(&ino) {
            self.cancels.push(ino);
        }
    }

    /// Replies to its requests. Write the report first, because they read that next.
    pub fn finish(self, backup_dir: &BackupDir, reply: &RunReply) {
        reply_all(backup_dir, &self.requests, reply);
        // A cancel request succeeds however the job has ended.
        reply_all(backup_dir, &self.cancels, &RunReply::ended(0, String::new()));
    }
}

impl NodeState {
    /// Loads a node's state from the tree. A run that the history shows in progress is recorded as
    /// interrupted, because this process did not start it.
    pub fn load(backup_dir: &BackupDir, node: &Node) -> NodeState {
        let mut state = NodeState {
            directory: node.directory,
            history: History::load(backup_dir, node),
            running: None,
            drilling: None,

            drill_queue: Vec::new(),
            pending_writes: BTreeMap::new(),
            status_written_at: None,
            prune: PruneState::default(),
            stream_hooks: Arc::default(),
            host: Host::Absent,
            refusal: None,
            subscriptions: Vec::new(),
        };
        state.history.prunes.reclaimed.get_or_insert_with(|| Timestamp::now().to_string());
        state.record_interruption();
        state
    }

    /// Records the tasks that the history shows in progress as failed.
    pub fn record_interruption(&mut self) {
        if self.history.record_interruption(Timestamp::now()) {
            let text = render::failure_report("by its period, or on request", INTERRUPTED);
            self.pending_writes.insert("run", text.into_bytes());
            self.pending_writes.insert(HISTORY, self.history.to_json());
        }
    }

    /// Returns whether a run is in progress, as opposed to a prune or nothing.
    pub fn is_backing_up(&self) -> bool {
        self.running.is_some() && self.history.tasks.values().any(|record| record.is_running())
    }

    /// Sets the node's host. Drops the drills that were queued for another one.
    pub fn set_host(&mut self, host: Host) {
        let is_same = match (&self.host, &host) {
            (Host::Local, Host::Local) => true,
            (Host::Observer(old), Host::Observer(new)) => old.name == new.name,
            _ => false,
        };
        if !is_same {
            // The requests stay unanswered, so they are queued again for the new host.
            self.drill_queue.clear();
            self.drilling.iter_mut().for_each(|job| job.requests.clear());
        }
        self.host = host;
    }

    pub fn is_absent(&self) -> bool {
        matches!(self.host, Host::Absent)
    }

    /// Returns the agent if the node's host is a connected observer.
    pub fn agent(&self) -> Option<AgentHandle> {
        if let Host::Observer(agent) = &self.host { Some(agent.clone()) } else { None }
    }

    /// Returns the current time in the time zone of the node's host.
    pub fn now(&self) -> Zoned {
        self.agent().map_or_else(Zoned::now, |agent| Timestamp::now().to_zoned(agent.zone))
    }

    /// Writes the pending files, and keeps those that fail for the next attempt.
    pub fn flush(&mut self, backup_dir: &BackupDir, node: &Node) {
        self.pending_writes.retain(|name, text| match backup_dir.put(node.directory, name, text) {
            Ok(()) => false,
            Err(error) => {
                log::warn!("backup of {}: {error}; will retry", node.name);
                true
            }
        });
    }

    /// Stops the run if one of `requests` cancels it or its lock ticket has been removed.
    pub fn check_cancellation(&mut self, backup_dir: &BackupDir, requests: &[(Ino, RunRequest)]) {
        let Some(running) = &mut self.running else { return };
        for (ino, request) in requests.iter().filter(|(_, order)| order.what == CANCEL) {
            running.cancel(*ino, request);
        }

        let ticket = running.progress.ticket();
        if ticket.is_some_and(|ticket| backup_dir.0.tree().ticket(ticket).is_none())
            && running.progress.ticket() == ticket
        {
            running.stop("its lock is lost: the ticket was removed, or the session ended");
        }
    }

    /// Records a finished drill in the history.
    pub fn record_drill(&mut self, drilled: &DrillResult) {
        let DrillResult { node, task, has_snapshot, began, options, result } = drilled;
        if !has_snapshot {
            return;
        }
        let drill = self.history.drills.entry(task.clone()).or_default();
        drill.record_end(*began, options, result);
        match &drill.past.failed {
            Some(why) => log::error!("backup of {node}: a drill failed: {why}"),
            None => log::info!("backup of {node}: a drill succeeded"),
        }
        self.pending_writes.insert(HISTORY, self.history.to_json());
        self.status_written_at = None;
    }

    /// Returns whether `status` may be written now: at most every `STATUS_INTERVAL` during a run.
    pub fn take_status_turn(&mut self) -> bool {
        let is_fresh = self.status_written_at.is_some_and(|at| at.elapsed() < STATUS_INTERVAL);
        if self.running.is_some() && is_fresh {
            return false;
        }

        self.status_written_at = Some(Instant::now());
        true
    }
}

/// Sends the same reply to each of `requests`, and logs failures.
pub fn reply_all(backup_dir: &BackupDir, requests: &[Ino], answer: &RunReply) {
    for ino in requests {
        if let Err(error) = forwarded::reply(backup_dir, *ino, answer.clone()) {
            log::warn!("backup: cannot reply to a request: {error}");
        }
    }
}
