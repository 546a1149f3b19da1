//! The scheduler, which starts the due and requested work of the nodes that this replica owns.
//!
//! One thread makes all decisions. Each run has its own thread, and a node has one run at a time.
//! The history is committed to the tree before a run starts, so the node's next owner can continue
//! from it.

mod drain;
pub(super) mod drill;
mod drills;
mod node_state;
mod observers;
mod prune_state;
mod prunes;
mod publish;
pub(crate) mod watch;

use super::RunsConfig;
use super::after_hooks::AfterHooks;
use super::agent::Agents;
use super::job::{Job, TaskRunner, select_tasks};
use super::lock::RunLocks;
use super::requests::forwarded::{
    self, CANCEL, DRILL, PRUNE, PendingRequests, RUN, RunReply, RunRequest,
};
use super::status::files::{BackupDir, Node};
use super::status::history::HISTORY;
use super::status::record::Survey;
use super::status::task_status::{self, ABORTED};
use super::status::{alarms, pause, render};
use crate::backup::catalog::Catalog;
use crate::backup::gc::prune::Pruner;
use crate::backup::model::stored_text::Rejection;
use crate::backup::passwords::Passwords;
use crate::backup::repair::overview::Overview;
use crate::backup::run::command::CommandBackup;
use crate::backup::run::outcome::TaskResult;
use crate::backup::run::paths::PathBackup;
use crate::backup::strategy::task::Task;
use crate::cluster::streams::StreamDone;
use crate::error::Error;
use crate::tree::Ino;
use crate::util::escape;
use crate::util::threads::Spawner;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use drill::{DrillResult, Driller};
use jiff::{Timestamp, Zoned};
use node_state::{ActiveJob, NodeState, reply_all};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use watch::WatchSet;

/// The tick interval while a run or request is in progress.
const TICK_MIN: Duration = Duration::from_secs(1);
/// The longest tick interval, and so the precision of the ages in `status`.
const TICK_MAX: Duration = Duration::from_secs(60);

/// An event for the scheduler thread.
pub enum Message {
    /// A watched file, the session or the state of the local copies changed.
    Changed,
    /// The result of the startup barrier. `true` means that the local tree has everything committed
    /// before the daemon started.
    CaughtUp(bool),
    /// A process on this host wrote a request to one of a node's control files.
    Request {
        node: String,
        /// `run`, `prune` or `drill`.
        file: &'static str,
        argument: String,
        done: StreamDone<()>,
    },
    RunFinished {
        node: String,
        results: Vec<TaskResult>,
    },
    PruneFinished {
        node: String,
        result: Result<String, Error>,
    },
    DrillFinished(DrillResult),
    /// A stream written on this host left no snapshot. `text` is the new content of [`ABORTED`].
    Aborted {
        node: String,
        text: String,
    },
    /// A strategy file was written on this host. `rejection` is recorded, and `None` clears an
    /// earlier one.
    Checked {
        path: String,
        rejection: Option<Rejection>,
        done: StreamDone<()>,
    },
    /// A test waits for a tick.
    #[cfg(feature = "testing")]
    Tick(Sender<()>),
    Stop,
}

/// The state of the scheduler thread.
pub struct Scheduler {
    threads: Spawner,
    runner: Arc<TaskRunner>,
    pruner: Arc<Pruner>,
    driller: Arc<Driller>,
    catalog: Arc<dyn Catalog>,
    overview: Arc<Overview>,
    passwords: Arc<Passwords>,
    /// This replica's failure domain.
    location: String,
    backup_dir: BackupDir,
    agents: Arc<Agents>,
    me: String,
    sender: Sender<Message>,
    requests: PendingRequests,
    watched: Arc<WatchSet>,
    owned: BTreeMap<String, NodeState>,
    /// Whether the startup barrier has completed. No work starts before that, because the tree may
    /// be stale.
    has_caught_up: bool,
    /// When to retry a failed startup barrier.
    retry_barrier_at: Option<Instant>,
    /// The earliest time at which a task or alarm is due.
    next_due: Option<Zoned>,
    /// `Some` while this replica is the coordinator.
    alarms: Option<alarms::Publisher>,
    /// The state of the cluster as of the last tick.
    survey: Survey,
    /// The texts of [`Message::Aborted`] that are not yet written to the tree, by node.
    aborted: BTreeMap<String, String>,
}

impl Scheduler {
    pub fn new(
        config: RunsConfig,
        threads: Spawner,
        backup_dir: BackupDir,
        agents: Arc<Agents>,
        after_hooks: Arc<AfterHooks>,
        watched: Arc<WatchSet>,
        sender: Sender<Message>,
    ) -> Scheduler {
        let RunsConfig { catalog, peers, verifier, .. } = config;
        let me = peers.me().name;
        let runner = TaskRunner {
            locks: Arc::new(RunLocks::new(backup_dir.clone())),
            after_hooks,
            peers,
            write_locks: config.write_locks,
            verifier: verifier.clone(),
            commands: CommandBackup { catalog: catalog.clone(), ingest: config.ingest },
            paths: PathBackup {
                catalog: catalog.clone(),
                engine: config.engine,
                committer: config.committer,
                key_file: config.key_file,
            },
        };
        let requests = PendingRequests::new(backup_dir.clone(), me.clone());
        let survey = Survey::take(backup_dir.clone(), catalog.clone(), &config.overview);
        Scheduler {
            threads,
            runner: Arc::new(runner),
            pruner: config.pruner,
            driller: Arc::new(Driller { catalog: catalog.clone(), verifier }),
            catalog,
            overview: config.overview,
            passwords: config.passwords,
            location: config.location,
            backup_dir,
            agents,
            me,
            sender,
            requests,
            watched,
            owned: BTreeMap::new(),
            has_caught_up: false,
            retry_barrier_at: None,
            next_due: None,
            alarms: None,
            survey,
            aborted: BTreeMap::new(),
        }
    }

    /// Handles messages and timers until [`Message::Stop`], then cancels the work in progress.
    pub fn run(mut self, inbox: &Receiver<Message>) {
        self.catch_up();
        loop {
            match inbox.recv_timeout(self.tick_delay()) {
                Ok(Message::Stop) | Err(RecvTimeoutError::Disconnected) => break,
                Ok(message) => self.handle(message),
                Err(RecvTimeoutError::Timeout) => {}
            }
            let mut stops = false;
            while let Ok(message) = inbox.try_recv() {
                match message {
                    Message::Stop => stops = true,
                    message => self.handle(message),
                }
            }
            if stops {
                break;
            }
            self.tick();
        }
        self.drain(inbox);
    }

    fn catch_up(&self) {
        let sender = self.sender.clone();
        let on_done =
            move |answer: Result<_, _>| drop(sender.send(Message::CaughtUp(answer.is_ok())));
        self.backup_dir.0.barrier(Box::new(on_done));
    }

    /// Returns how long to wait for a message before the next tick.
    fn tick_delay(&self) -> Duration {
        let runs = self.owned.values().any(|owned| owned.running.is_some());
        if runs || !self.requests.is_empty() || self.retry_barrier_at.is_some() {
            return TICK_MIN;
        }
        let due =
            self.next_due.as_ref().map(|due| due.timestamp().duration_since(Timestamp::now()));
        let due = due.map(|due| Duration::try_from(due).unwrap_or_default());
        due.map_or(TICK_MAX, |due| due.clamp(TICK_MIN, TICK_MAX))
    }

    fn handle(&mut self, message: Message) {
        match message {
            Message::Changed | Message::Stop => {}
            #[cfg(feature = "testing")]
            Message::Tick(done) => {
                self.tick();
                let _ = done.send(());
            }
            Message::CaughtUp(true) => self.has_caught_up = true,
            Message::CaughtUp(false) => self.retry_barrier_at = Some(Instant::now() + TICK_MIN),
            Message::Request { node, file, argument, done } => {
                self.requests.submit(&node, file, &argument, done);
            }
            Message::RunFinished { node, results: done } => self.finish_run(&node, &done),
            Message::PruneFinished { node, result } => self.finish_prune(&node, result),
            Message::DrillFinished(drilled) => self.finish_drill(&drilled),
            Message::Aborted { node, text } => drop(self.aborted.insert(node, text)),
            Message::Checked { path, rejection, done } => {
                if let Some(rejection) = &rejection {
                    log::warn!("{}", rejection.encode());
                }
                let result = self.backup_dir.record_rejection(&path, rejection.clone());
                done(match (rejection, result) {
                    (None, _) => Ok(()),
                    (Some(_), Ok(())) => Err(io::Error::from_raw_os_error(libc::EINVAL)),
                    (Some(_), Err(error)) => Err(io::Error::from_raw_os_error(error.errno())),
                });
            }
        }
    }

    /// Publishes this replica's state, advances the nodes it owns, and stops the runs of nodes it
    /// no longer owns.
    fn tick(&mut self) {
        self.requests.poll();
        if self.retry_barrier_at.take_if(|at| *at <= Instant::now()).is_some() {
            self.catch_up();
        }
        if !self.has_caught_up || self.backup_dir.0.session().is_none() {
            return;
        }
        self.next_due = None;
        let nodes = self.backup_dir.nodes();
        self.watch(&nodes);
        self.announce_agents(&nodes);
        self.survey = Survey::take(self.backup_dir.clone(), self.catalog.clone(), &self.overview);
        self.publish(&nodes);
        // Read the requests only after watching them: a request file is created empty and filled
        // later.
        let unanswered = forwarded::unanswered(&self.backup_dir);
        let mine = nodes.iter().filter(|node| self.is_mine(node));
        let mine: BTreeSet<_> = mine.map(|node| &*node.name).collect();
        for node in &nodes {
            let is_mine = mine.contains(&*node.name);
            if is_mine {
                let node_requests = unanswered.iter().filter(|(_, order)| order.node == node.name);
                self.tick_node(node, &node_requests.cloned().collect::<Vec<_>>());
            }
            let owned = self.owned.get_mut(&node.name).filter(|_| !is_mine);
            if let Some(running) = owned.and_then(|owned| owned.running.as_ref()) {
                running.stop("another host runs the backups of this node now");
            }
        }
        let exists = |name: &String| nodes.iter().any(|node| node.name == *name);
        for (_, owned) in self.owned.iter().filter(|(name, _)| !exists(name)) {
            let running = owned.running.iter();
            running.for_each(|running| running.stop("the node was removed"));
        }
        self.owned.retain(|name, owned| owned.running.is_some() || mine.contains(&**name));
    }

    fn is_mine(&self, node: &Node) -> bool {
        self.backup_dir.is_owner(node, &self.me)
    }

    /// Registers every inode that a tick reads, so that a change to one wakes the scheduler.
    fn watch(&self, nodes: &[Node]) {
        let agents = self.agents.names();
        let tree = self.backup_dir.0.tree();
        let directories = [Ino::BACKUP, Ino::BACKUP_NODE, Ino::BACKUP_STRATEGY, Ino::BACKUP_ORDERS];
        let mut inodes = BTreeSet::from(directories);
        for node in nodes {
            let files = ["host", "strategy", ABORTED, pause::PAUSED]
                .map(|name| tree.lookup(node.directory, name.as_bytes()));
            inodes.extend(files.into_iter().flatten());
        }
        let schedulers = tree.sessions().into_iter().filter(|it| {
            *it.client == *super::CLIENT || agents.iter().any(|name| *it.host == *name.as_bytes())
        });
        let schedulers = schedulers.map(|it| it.session).collect();
        drop(tree);

        // Another replica may overwrite `status` after the owner has written it. To the
        // coordinator, a change of it signals that the node's health may have changed.
        let is_coordinator = self.backup_dir.is_coordinator(&self.me);
        for node in nodes.iter().filter(|node| is_coordinator || self.is_mine(node)) {
            inodes.extend(self.backup_dir.0.tree().lookup(node.directory, b"status"));
        }
        let mine = nodes.iter().filter(|node| self.is_mine(node));
        inodes.extend(mine.flat_map(|node| task_status::inodes_to_watch(&self.backup_dir, node)));
        for directory in directories {
            inodes.extend(self.backup_dir.list(directory).into_iter().map(|(ino, _)| ino));
        }
        self.watched.set(inodes, schedulers);
    }

    /// Starts or supervises the work of one owned node, and updates its files. Requests come first,
    /// then due tasks, then a due prune.
    fn tick_node(&mut self, node: &Node, requests: &[(Ino, RunRequest)]) {
        let (drills, requests): (Vec<_>, Vec<_>) =
            requests.iter().cloned().partition(|(_, order)| order.file == DRILL);
        let Some((named_tasks, faults)) = self.load_tasks(node) else { return };
        let tasks: Vec<_> =
            named_tasks.iter().filter(|task| !task.is_of_streams()).cloned().collect();
        let backup_dir = self.backup_dir.clone();
        let Some(owned) = self.owned.get_mut(&node.name) else { return };
        if faults.is_empty() && owned.running.is_none() {
            owned.history.retain_tasks(&named_tasks);
        }
        owned.flush(&backup_dir, node);
        if owned.is_absent() {
            let runs = owned.running.iter().map(|running| &running.progress.tally);
            runs.for_each(|tally| tally.stop("lost the connection to the node's host"));
            return self.publish_status(node, &named_tasks, &faults, &|_, _| None);
        }
        let now = owned.now();
        let strategy_mtime = backup_dir.strategy_mtime(node);
        let is_paused = pause::note(&backup_dir, node).is_some();
        let due = |owned: &NodeState, task: &Task| {
            let record = owned.history.tasks.get(&task.id()).cloned().unwrap_or_default();
            let jitter_key = format!("{} {}", node.name, task.id());
            record.due(&jitter_key, &task.strategy, strategy_mtime, &now).filter(|_| !is_paused)
        };
        if self.threads.shutdown().is_stopping() {
            return self.publish_status(node, &named_tasks, &faults, &due);
        }
        if owned.running.is_some() {
            owned.check_cancellation(&backup_dir, &requests);
        } else if let Some((ino, order)) = requests.first() {
            self.handle_request(node, &tasks, *ino, order);
        } else if !is_paused {
            let is_due = |task: &&Task| due(owned, task).is_some_and(|due| due <= now);
            let tasks: Vec<Task> = tasks.iter().filter(is_due).cloned().collect();
            match tasks.is_empty() {
                true => self.prune_if_due(node),
                false => self.start_run(node, tasks, "by its period".to_owned(), Vec::new()),
            }
        }
        self.publish_plan(node);
        self.handle_drill_requests(node, &named_tasks, &drills);
        if !is_paused {
            self.drill_if_due(node, &named_tasks, strategy_mtime, &now);
        }
        self.publish_status(node, &named_tasks, &faults, &due);
    }

    /// Starts a requested run or prune of an idle node, or refuses it.
    fn handle_request(&mut self, node: &Node, tasks: &[Task], ino: Ino, order: &RunRequest) {
        let selected = match pause::refusal(&self.backup_dir, node) {
            _ if order.what == CANCEL => Err("nothing runs".to_owned()),
            Some(why) => Err(why),
            None if order.file == PRUNE => return self.handle_prune_request(node, ino, order),
            None => select_tasks(tasks.to_vec(), &order.what),
        };

        let trigger = format!("{}, at {}", order.what, order.by);
        let why = match selected {
            Ok(tasks) => return self.start_run(node, tasks, trigger, vec![ino]),
            Err(why) => why,
        };

        if let Some(owned) = self.owned.get_mut(&node.name).filter(|_| order.what != CANCEL) {
            let file = if order.file == PRUNE { PRUNE } else { RUN };
            owned.pending_writes.insert(file, render::failure_report(&trigger, &why).into_bytes());
            owned.flush(&self.backup_dir, node);
        }
        reply_all(&self.backup_dir, &[ino], &RunReply { errno: libc::EINVAL, why });
    }

    /// Records the start of a run in the history and spawns its thread.
    fn start_run(&mut self, node: &Node, tasks: Vec<Task>, trigger: String, requests: Vec<Ino>) {
        let Some(owned) = self.owned.get_mut(&node.name) else { return };
        let before = owned.history.clone();
        owned.history.record_start(&tasks, &owned.now());
        let history = owned.history.to_json();
        // Commit the history first, or a later owner would not know of the run.
        if let Err(error) = self.backup_dir.put(node.directory, HISTORY, &history) {
            log::warn!("backup of {}: cannot start the run: {error}", node.name);
            owned.history = before;
            return;
        }
        let text = format!("asked = {}\n\nrunning\n", escape::line(&trigger));
        owned.pending_writes.insert("run", text.into_bytes());
        owned.flush(&self.backup_dir, node);
        let active = ActiveJob::new(trigger, requests, "beginning");
        let job = Job {
            runner: self.runner.clone(),
            backup_dir: self.backup_dir.clone(),
            node: node.clone(),
            agent: owned.agent(),
            tasks,
            history: owned.history.clone(),
            progress: active.progress.clone(),
        };
        owned.running = Some(active);
        owned.status_written_at = None;
        let (sender, name) = (self.sender.clone(), node.name.clone());
        let run =
            move || drop(sender.send(Message::RunFinished { results: job.run(), node: name }));
        if let Err(error) = self.threads.spawn_blocking("backup run", run) {
            log::error!("backup of {}: {error}", node.name);
            let _ = self
                .sender
                .send(Message::RunFinished { node: node.name.clone(), results: Vec::new() });
        }
    }

    /// Records the results of a run and replies to the requests that wait for it.
    fn finish_run(&mut self, name: &str, done: &[TaskResult]) {
        let Some(owned) = self.owned.get_mut(name) else { return };
        let Some(running) = owned.running.take() else { return };
        for TaskResult { task, began, ended, result } in done {
            owned.history.record_end(task, *began, *ended, result);
        }
        owned.prune.is_due = true;
        owned.pending_writes.insert(HISTORY, owned.history.to_json());
        owned.pending_writes.insert("run", render::run_report(&running.trigger, done).into_bytes());
        owned.status_written_at = None;
        let problem = done.iter().find_map(|done| match &done.result {
            Ok(outcome) => outcome.complaint().map(|why| (libc::EIO, why)),
            Err(error) => Some((error.errno(), error.to_string())),
        });
        let canceled = running.progress.tally.reason().is_some();
        let (errno, why) = match problem {
            Some((_, why)) if canceled => (libc::ECANCELED, why),
            Some(problem) => problem,
            None if done.is_empty() => (libc::EAGAIN, "no thread could be started".to_owned()),
            None => (0, String::new()),
        };
        if let Some(node) = self.backup_dir.node(name) {
            owned.flush(&self.backup_dir, &node);
            if self.is_mine(&node) {
                self.tick_node(&node, &[]);
            }
        }
        running.finish(&self.backup_dir, &RunReply { errno, why });
    }
}
