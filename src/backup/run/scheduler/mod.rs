//! The scheduler, which starts the due and requested work of the nodes that this replica owns.
//!
//! One thread makes all decisions. Each run has its own thread, and a node has one run at a time.
//! The history is committed to the tree before a run starts, so the node's next owner can continue
//! from it.

mod agenda;
mod drain;
pub(super) mod drill;
mod drills;
mod node_state;
mod observers;
mod prune_state;
mod prunes;
mod publish;
mod schedule;
mod stream_hooks;
mod tick;
pub(crate) mod watch;
#[cfg(test)]
mod year_tests;

use super::RunsConfig;
use super::after_hooks::AfterHooks;
use super::agent::Agents;
use super::job::{Job, TaskRunner, select_tasks};
use super::lock::RunLocks;
use super::requests::forwarded::{CANCEL, DRILL, PRUNE, PendingRequests, RUN, RunRequest};
use super::requests::reply::{ReplyDone, RunReply};
use super::status::files::{BackupDir, Node};
use super::status::health::Verdict;
use super::status::history::HISTORY;
use super::status::record::Survey;
use super::status::{alarms, pause, render};
use super::subscriptions::{SharedSubscriptions, Subscription};
use crate::backup::catalog::Catalog;
use crate::backup::gc::prune::Pruner;
use crate::backup::model::stored_text::Rejection;
use crate::backup::passwords::Passwords;
use crate::backup::repair::overview::Overview;
use crate::backup::run::command::CommandBackup;
use crate::backup::run::outcome::TaskResult;
use crate::backup::run::paths::PathBackup;
use crate::backup::strategy::task::Task;
use crate::backup_api::streams::StreamDone;
use crate::error::Error;
use crate::tree::Ino;
use crate::util::escape;
use crate::util::threads::Spawner;
use agenda::Agenda;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use drill::{DrillResult, Driller};
use jiff::Zoned;
use node_state::{ActiveJob, NodeState, reply_all};
use schedule::{NextJob, PruneMode, Schedule};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use watch::{Concern, WatchSet};

/// The tick interval while a run or request is in progress.
const TICK_MIN: Duration = Duration::from_secs(1);

/// An event for the scheduler thread.
pub enum Message {
    /// A watched file, the session or the state of the local copies changed.
    Changed(Concern),
    /// The result of the startup barrier. `true` means that the local tree has everything committed
    /// before the daemon started.
    CaughtUp(bool),
    /// A process on this host wrote a request to one of a node's control files.
    Request {
        node: String,
        /// `run`, `prune` or `drill`.
        file: &'static str,
        argument: String,
        done: ReplyDone,
    },
    RunFinished {
        node: String,
        results: Vec<TaskResult>,
    },
    PruneFinished {
        node: String,
        mode: PruneMode,
        result: Result<String, Error>,
    },
    DrillFinished(DrillResult),
    /// A stream written on this host left no snapshot. `text` is the new content of `.aborted`.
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
    /// A caller that has passed a barrier waits for a visit of all nodes.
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
    /// The URL of this replica's bucket.
    bucket: Option<String>,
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
    /// What has changed since the last tick.
    touched: BTreeSet<Concern>,
    agenda: Agenda,
    /// The coordinator's verdict on each node, as of its last visit.
    verdicts: BTreeMap<String, (Node, Verdict)>,
    /// The `notify` commands that the coordinator runs, by node, as of those visits.
    subscribed: BTreeMap<String, Vec<Subscription>>,
    pub(super) subscriptions: SharedSubscriptions,
    /// `Some` while this replica is the coordinator.
    alarms: Option<alarms::Publisher>,
    /// The state of the cluster as of the last change of a copy.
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
            bucket: config.bucket,
            backup_dir,
            agents,
            me,
            sender,
            requests,
            watched,
            owned: BTreeMap::new(),
            has_caught_up: false,
            retry_barrier_at: None,
            touched: BTreeSet::new(),
            agenda: Agenda::default(),
            verdicts: BTreeMap::new(),
            subscribed: BTreeMap::new(),
            subscriptions: SharedSubscriptions::default(),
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
        match self.requests.is_empty() && self.retry_barrier_at.is_none() {
            true => self.agenda.delay().max(TICK_MIN),
            false => TICK_MIN,
        }
    }

    fn handle(&mut self, message: Message) {
        if let Message::RunFinished { node, .. }
        | Message::PruneFinished { node, .. }
        | Message::DrillFinished(DrillResult { node, .. }) = &message
        {
            // The announcement of a lost observer lasts until its jobs have ended.
            let is_absent = self.owned.get(node).is_some_and(NodeState::is_absent);
            self.touched.extend(is_absent.then_some(Concern::Everything));
            self.agenda.visit_soon(node);
        }

        match message {
            Message::Stop => {}
            Message::Changed(concern) => drop(self.touched.insert(concern)),
            Message::Tick(done) => {
                self.has_caught_up = true;
                self.touched.insert(Concern::Everything);
                self.tick();
                let _ = done.send(());
            }
            Message::CaughtUp(true) => self.has_caught_up = true,
            Message::CaughtUp(false) => self.retry_barrier_at = Some(Instant::now() + TICK_MIN),
            Message::Request { node, file, argument, done } => {
                self.requests.submit(&node, file, &argument, done);
            }
            Message::RunFinished { node, results: done } => self.finish_run(&node, &done),
            Message::PruneFinished { node, mode, result } => self.finish_prune(&node, mode, result),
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

    fn is_mine(&self, node: &Node) -> bool {
        self.backup_dir.is_owner(node, &self.me)
    }

    /// Starts or supervises the work of one owned node, and updates its files. Without its
    /// `requests`, it starts nothing.
    fn tick_node(&mut self, node: &Node, requests: Option<&[(Ino, RunRequest)]>) {
        let Some((named_tasks, faults)) = self.load_tasks(node) else {
            return self.agenda.visit_soon(&node.name);
        };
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
        let schedule = Schedule {
            node: &node.name,
            tasks: &tasks,
            edited: backup_dir.strategy_mtime(node),
            is_paused: pause::note(&backup_dir, node).is_some(),
            grace: self.pruner.grace,
        };

        if let Some(requests) = requests.filter(|_| !self.threads.shutdown().is_stopping()) {
            let (drills, requests): (Vec<_>, Vec<_>) =
                requests.iter().cloned().partition(|(_, order)| order.file == DRILL);
            owned.check_cancellation(&backup_dir, &requests);
            self.start_next_job(node, &schedule, &requests, &now);
            self.handle_drill_requests(node, &named_tasks, &drills);
            if !schedule.is_paused {
                self.drill_if_due(node, &named_tasks, schedule.edited, &now);
            }
        }

        self.publish_plan(node);
        let due = |owned: &NodeState, task: &Task| schedule.due(&owned.history, task, &now);
        self.publish_status(node, &named_tasks, &faults, &due);
    }

    fn start_next_job(
        &mut self,
        node: &Node,
        schedule: &Schedule<'_>,
        requests: &[(Ino, RunRequest)],
        now: &Zoned,
    ) {
        let next = |scheduler: &Scheduler| {
            let idle = scheduler.owned.get(&node.name).filter(|owned| owned.running.is_none())?;
            schedule.next(&idle.history, requests, now)
        };

        // A prune with nothing to do leaves the node idle.
        if let Some(NextJob::Prune(mode)) = next(self) {
            self.start_due_prune(node, mode);
        }
        match next(self) {
            Some(NextJob::Requested((ino, request))) => {
                self.handle_request(node, schedule.tasks, *ino, request)
            }
            Some(NextJob::Run(tasks)) => {
                self.start_run(node, tasks, "by its period".to_owned(), Vec::new())
            }
            Some(NextJob::Prune(_)) | None => {}
        }
    }

    /// Starts a requested run or prune of an idle node, or refuses it.
    fn handle_request(&mut self, node: &Node, tasks: &[Task], ino: Ino, order: &RunRequest) {
        let selected = match pause::refusal(&self.backup_dir, node) {
            _ if order.what == CANCEL => Err("there is no run to cancel".to_owned()),
            Some(why) => Err(why),
            None if order.file == PRUNE => return self.handle_prune_request(node, ino, order),
            None => select_tasks(tasks.to_vec(), order.selector()),
        };

        match selected {
            Ok(tasks) => self.start_run(node, tasks, order.trigger(), vec![ino]),
            Err(why) => self.refuse(node, ino, order, why),
        }
    }

    /// Answers a request that starts nothing. Its writer gets only the errno, so the control file
    /// gets the reason. A cancel leaves the last report there.
    fn refuse(&mut self, node: &Node, ino: Ino, request: &RunRequest, why: String) {
        let mut reply = RunReply::refused(libc::EINVAL, why);
        if let Some(owned) = self.owned.get_mut(&node.name).filter(|_| request.what != CANCEL) {
            let file = [PRUNE, DRILL].into_iter().find(|it| *it == request.file).unwrap_or(RUN);
            let report = render::failure_report(&request.trigger(), &reply.why);
            owned.pending_writes.insert(file, report.clone().into_bytes());
            owned.flush(&self.backup_dir, node);
            reply = reply.with_report(report);
        }

        reply_all(&self.backup_dir, &[ino], &reply);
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
        owned.pending_writes.insert(HISTORY, owned.history.to_json());
        let report = render::run_report(&running.trigger, done);
        owned.pending_writes.insert("run", report.clone().into_bytes());
        owned.status_written_at = None;
        let problem = done.iter().find_map(|done| match &done.result {
            Ok(outcome) => outcome.complaint().map(|why| (libc::EIO, why)),
            Err(error) => Some((error.errno(), error.to_string())),
        });
        let canceled = running.progress.tally.reason().is_some();
        let reply = match problem {
            Some((_, why)) if canceled => RunReply::ended(libc::ECANCELED, why).with_report(report),
            Some((errno, why)) => RunReply::ended(errno, why).with_report(report),
            None if done.is_empty() => {
                RunReply::refused(libc::EAGAIN, "no thread could be started")
            }
            None => RunReply::ended(0, String::new()).with_report(report),
        };

        // An observer's data passes through this replica's disk, and another may have room.
        if reply.errno == libc::ENOSPC && self.backup_dir.0.tree().members().len() > 1 {
            owned.agent().inspect(|agent| agent.dismiss());
        }

        if let Some(node) = self.backup_dir.node(name) {
            owned.flush(&self.backup_dir, &node);
            if self.is_mine(&node) {
                self.tick_node(&node, None);
            }
        }
        running.finish(&self.backup_dir, &reply);
    }
}
