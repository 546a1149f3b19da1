//! Runs backups, prunes, drills, verifications and restores, on a schedule or on request.
//!
//! Each backup node has one owner: the replica that its `host` file names. Every replica has a
//! scheduler thread that handles the nodes it owns. A change under `/backup` or a timer wakes the
//! scheduler, which starts the work that is due on threads of its own. A node has at most one run
//! or prune at a time, and at most one drill.
//!
//! If `host` names an observer, the owner is the replica to which its `agent` is connected.
//!
//! A run executes its tasks in sequence. Each task queues for its lock, confirms that this replica
//! still owns the node, runs its hooks, and backs up paths or a command's output within a time
//! limit. If the source has shrunk drastically or lost a mounted filesystem, the snapshot is
//! suspect until an operator accepts it.
//!
//! All shared state is in the tree, so that another replica can take over a node:
//!
//! * `.history` records the last run of each task, from which the next one is scheduled.
//! * A write to `run`, `prune` or `drill` on any host becomes a request file that the owner
//!   answers.
//! * `status`, `alarms` and `matrix` report to operators.
//!
//! Writes to `hold`, `verify` and `restore` do not involve the owner. They are handled on the host
//! where they are made.

mod after_hooks;
pub(crate) mod agent;
pub(crate) mod command;
mod deadline;
pub(crate) mod deletion;
pub(crate) mod guards;
mod job;
mod lock;
mod outcome;
mod paths;
mod preview;
mod progress;
pub(super) mod requests;
mod scheduler;
mod sources;
pub mod status;
pub(crate) mod subscriptions;
pub(super) mod tree_backup;
mod tree_watch;

use super::catalog::{Catalog, TreeCatalog};
use super::engine::Engine;
use super::gc::prune::Pruner;
use super::ingest::commit::Committer;
use super::ingest::stream::StreamIngest;
use super::passwords::Passwords;
use super::read::verify::Verifier;
use super::repair::overview::Overview;
use super::repair::wake_up::WakeUp;
use super::repository::write_lock::WriteLocks;
use super::restore::{Target, TargetOpener};
use super::strategy::task::Task;
use super::strategy::{RESTIC, StorageOptions, list_fault};
pub use super::transfer::peers::CLIENT;
use super::transfer::peers::Peers;
use crate::backup_api::streams::{StreamDone, wait};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::peers::rpc::bulk::Bulk;
use crate::util::threads::{Shutdown, ThreadGroup};
use after_hooks::{AfterHooks, DRAIN_TIMEOUT};
use agent::{Agents, StrategyEdit};
use std::path::{Path, PathBuf};

pub(super) use job::select_tasks;
pub(crate) use preview::{ExcludePreview, TaskPreview, next_runs};
pub(crate) use requests::forwarded::ALL_TASKS;
pub(super) use requests::forwarded::is_run_requested;
use requests::forwarded::{DRILL, PRUNE, RUN};
use requests::holds;
pub(crate) use requests::holds::RELEASE;
pub(crate) use requests::reply::{ReplyDone, RunReply, as_errno};
use requests::restore;
use requests::verify;
use scheduler::watch;
use scheduler::watch::{Concern, WatchSet};
use status::files::BackupDir;
use status::history::History;
use status::strategy_errors::WriteMode;
pub(crate) use status::summary::NodeStatus;
pub use status::summary::{faults, last};
use subscriptions::SharedSubscriptions;

use crossbeam_channel::{Sender, unbounded};
use scheduler::{Message, Scheduler};
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// The arguments of [`Runs::start`]. The scheduler and its jobs each keep their own share.
pub(crate) struct RunsConfig {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub peers: Arc<dyn Peers>,
    pub write_locks: Arc<WriteLocks>,
    pub committer: Arc<Committer>,
    pub ingest: Arc<StreamIngest>,
    pub opener: Arc<TargetOpener>,
    pub verifier: Arc<Verifier>,
    pub pruner: Arc<Pruner>,
    pub passwords: Arc<Passwords>,
    pub overview: Arc<Overview>,
    /// This replica's failure domain.
    pub location: String,
    /// The URL of this replica's bucket.
    pub bucket: Option<String>,
    /// What a new snapshot of any node wakes.
    pub on_snapshot: Option<WakeUp>,
    /// The cluster's key file, which is never backed up.
    pub key_file: PathBuf,
}

/// The handle to this replica's backup scheduler.
pub struct Runs {
    catalog: Arc<TreeCatalog>,
    peers: Arc<dyn Peers>,
    opener: Arc<TargetOpener>,
    verifier: Arc<Verifier>,
    backup_dir: BackupDir,
    agents: Arc<Agents>,
    sender: Sender<Message>,
    after_hooks: Arc<AfterHooks>,
    pub(super) subscriptions: SharedSubscriptions,
    threads: ThreadGroup,
    /// Fires when the scheduler has ended.
    drained: Shutdown,
    canceled_at: OnceLock<Instant>,
}

impl Runs {
    /// Starts the scheduler. `cluster` must be a dedicated client named [`CLIENT`].
    pub(crate) fn start(
        config: RunsConfig,
        catalog: Arc<TreeCatalog>,
        cluster: Arc<dyn Cluster>,
        root: &Path,
    ) -> Result<Runs, Error> {
        let after_hooks = Arc::new(AfterHooks::within(root)?);
        let (sender, inbox) = unbounded();
        let threads = ThreadGroup::default();
        let backup_dir = BackupDir::with_shutdown(cluster, threads.shutdown().receiver().clone());
        let watched = Arc::<WatchSet>::default();
        let wake = sender.clone();
        let on_snapshot = config.on_snapshot.clone();
        watch::start(&threads, &backup_dir, watched.clone(), on_snapshot, move |concern| {
            drop(wake.send(Message::Changed(concern)))
        })?;
        let wake = sender.clone();
        config.overview.on_change(move || drop(wake.send(Message::Changed(Concern::Copies))));
        let abort_sender = sender.clone();
        let _ = config.ingest.on_abort.set(Box::new(move |node, why| {
            let (node, text) = (node.to_owned(), format!("{} {why}\n", jiff::Timestamp::now()));
            drop(abort_sender.send(Message::Aborted { node, text }));
        }));
        let peers = config.peers.clone();
        let (opener, verifier) = (config.opener.clone(), config.verifier.clone());
        let wake = sender.clone();
        let wake = move || drop(wake.send(Message::Changed(Concern::Everything)));
        let agents = Arc::new(Agents::new(backup_dir.clone(), wake));
        let scheduler = Scheduler::new(
            config,
            threads.spawner(),
            backup_dir.clone(),
            agents.clone(),
            after_hooks.clone(),
            watched,
            sender.clone(),
        );

        let subscriptions = scheduler.subscriptions.clone();
        let stop = sender.clone();
        threads.on_stop(move || drop(stop.send(Message::Stop)));
        let (running, drained) = Shutdown::channel();
        threads.spawn_blocking("backup runs", move || {
            scheduler.run(&inbox);
            drop(running);
        })?;

        Ok(Runs {
            catalog,
            peers,
            opener,
            verifier,
            backup_dir,
            agents,
            sender,
            after_hooks,
            subscriptions,
            threads,
            drained,
            canceled_at: OnceLock::new(),
        })
    }

    /// Waits until the scheduler has seen all that is committed, and has visited each node.
    pub(super) fn tick(&self) -> Result<(), Error> {
        self.backup_dir.catch_up()?;

        let (done, ticked) = unbounded();
        let _ = self.sender.send(Message::Tick(done));
        let _ = ticked.recv();
        Ok(())
    }

    /// Starts the `after` hooks that an earlier process has left. Local runs wait for them.
    pub(super) fn start_abandoned_hooks(&self) -> Result<(), Error> {
        let hooks = self.after_hooks.clone();
        if hooks.has_abandoned() {
            self.threads.spawn_blocking("backup hooks", move || hooks.run_abandoned())?;
        }
        Ok(())
    }

    /// Accepts the agents of observers until this handle is dropped.
    pub(super) fn serve_agents(self: &Arc<Self>, bulk: &Bulk) {
        let runs = Arc::downgrade(self);
        let serve = move |call| {
            let Some(runs) = runs.upgrade() else { return Ok(()) };
            runs.agents.serve(call, |StrategyEdit { node, text, is_appended }| {
                let mode = if *is_appended { WriteMode::Appended } else { WriteMode::Whole };
                let path = format!("/backup/node/{node}/strategy");
                wait(|done| runs.check_saved(&path, text, mode, done))
            })
        };
        bulk.offer_to_all(agent::SERVICE.name, Arc::new(serve));
    }

    /// Sends the request `argument`, written to a node's `run`, `prune` or `drill`, to the node's
    /// owner. Calls `done` with the reply when the work has finished, or with EINVAL for any
    /// other `file`.
    pub(super) fn forward(&self, node: &str, file: &str, argument: &str, done: ReplyDone) {
        let Some(file) = [RUN, PRUNE, DRILL].into_iter().find(|known| *known == file) else {
            return done(RunReply::refused(libc::EINVAL, format!("{file} takes no request")));
        };
        self.send(Message::Request {
            node: node.to_owned(),
            file,
            argument: argument.to_owned(),
            done,
        });
    }

    pub(super) fn backup_dir(&self) -> BackupDir {
        self.backup_dir.clone()
    }

    /// Returns the valid tasks of a node's `strategy`.
    pub(crate) fn tasks_of(&self, node: &str) -> Vec<Task> {
        self.backup_dir.node(node).map(|node| self.backup_dir.tasks(&node).0).unwrap_or_default()
    }

    /// Confirms the end of the sources that no task saves any more, if `target` selects their last
    /// snapshots. Returns the names of those.
    pub(super) fn confirm_dropped_sources(
        &self,
        target: &Target,
    ) -> Result<BTreeSet<String>, Error> {
        let backup_dir = &self.backup_dir;
        let Some(node) = backup_dir.node(&target.node) else { return Ok(BTreeSet::new()) };
        let (tasks, faults) = backup_dir.tasks(&node);

        let sources = History::load(backup_dir, &node).sources;
        let mut dropped = sources.dropped(backup_dir, &node, &tasks);
        dropped.retain(|source| faults.is_empty() && target.names(&source.snapshot));
        if !dropped.is_empty() {
            sources.confirm(backup_dir, &node, &dropped)?;
        }
        Ok(dropped.into_iter().map(|source| source.snapshot).collect())
    }

    /// Returns the storage options that the node's `strategy` sets for streams written to its
    /// `backup`.
    pub(super) fn form(&self, node: &str) -> StorageOptions {
        let tasks = self.tasks_of(node);
        let tasks = tasks.iter().filter(|task| task.is_of_streams());
        tasks.map(|task| task.strategy.form).fold(StorageOptions::default(), |all, one| {
            StorageOptions {
                expands: all.expands || one.expands,
                compression: all.compression.or(one.compression),
                skips_size_check: all.skips_size_check || one.skips_size_check,
            }
        })
    }

    /// Returns whether a `keep` rule applies to the streams that others write for `node`.
    pub(super) fn expires_streams(&self, node: &str) -> bool {
        let tasks = self.tasks_of(node);
        let mut tasks = tasks.iter().filter(|task| task.is_of_streams());
        tasks.any(|task| task.name != RESTIC && task.strategy.keep.is_some())
    }

    /// Previews the tasks of one node or of all. With `may_search`, the paths of this host's nodes
    /// are searched for the matches of excludes.
    pub(super) fn preview(&self, node: Option<&str>, may_search: bool) -> Vec<TaskPreview> {
        let (backup_dir, me) = (&self.backup_dir, Some(self.peers.me().name));
        let mut nodes = backup_dir.nodes();
        nodes.retain(|it| node.is_none_or(|name| it.name == name));
        nodes.sort_by(|one, other| one.name.cmp(&other.name));
        nodes
            .iter()
            .flat_map(|it| {
                preview::preview_node(backup_dir, it, backup_dir.host(it) == me, may_search)
            })
            .collect()
    }

    /// Holds a snapshot, or releases it if `request` starts with `release`. Returns the snapshot's
    /// full name.
    pub fn hold(&self, node: &str, request: &str) -> Result<String, Error> {
        holds::hold(&self.catalog, &*self.peers, &self.backup_dir, node, request)
    }

    /// Verifies the snapshots of `node` that `selector` selects, or the newest complete ones if it
    /// is empty. Runs on this host. The node's `verify` holds the report when `done` is called.
    pub(super) fn verify(&self, node: &str, selector: &str, done: StreamDone<()>) {
        let target = Target {
            node: node.to_owned(),
            snapshot: (!selector.is_empty()).then(|| selector.to_owned()),
            path: None,
        };
        let (verifier, peers, backup_dir) =
            (self.verifier.clone(), self.peers.clone(), self.backup_dir.clone());
        let verify = move || done(verify::run(&verifier, &*peers, &backup_dir, &target));
        if let Err(error) = self.threads.spawn_blocking("backup verify", verify) {
            log::error!("backup of {node}: {error}");
        }
    }

    /// Restores files of `node` on this host. `request` has the form `[SNAPSHOT][:PATH] DEST`.
    pub(super) fn restore(&self, node: &str, request: &str, done: ReplyDone) {
        let (opener, peers, backup_dir) =
            (self.opener.clone(), self.peers.clone(), self.backup_dir.clone());
        let (node_name, request) = (node.to_owned(), request.to_owned());
        let restore =
            move || done(restore::run(&opener, &*peers, &backup_dir, &node_name, &request));
        if let Err(error) = self.threads.spawn_blocking("backup restore", restore) {
            log::error!("backup of {node}: {error}");
        }
    }

    /// Validates `text` as the new content of the strategy file `path`. See
    /// [`crate::backup_api::streams::StreamStore::check`].
    pub fn check(&self, path: &str, text: &[u8], done: StreamDone<()>) {
        self.check_saved(path, text, WriteMode::Whole, done);
    }

    pub(super) fn check_appended(&self, path: &str, text: &[u8], done: StreamDone<()>) {
        self.check_saved(path, text, WriteMode::Appended, done);
    }

    fn check_saved(&self, path: &str, text: &[u8], save: WriteMode, done: StreamDone<()>) {
        let fault = self
            .backup_dir
            .fault(path, text)
            .filter(|_| !self.backup_dir.is_unfinished(path, text));
        let rejection = list_fault(text).or(fault).map(|fault| save.rejection(path, fault));
        let path = path.to_owned();
        match rejection {
            None if !self.backup_dir.clears_rejection(&path, save) => done(Ok(())),
            rejection => self.send(Message::Checked { path, rejection, done }),
        }
    }

    pub(super) fn client(&self) -> Arc<dyn Cluster> {
        self.backup_dir.0.clone()
    }

    fn send(&self, message: Message) {
        match self.sender.send(message).map_err(|unsent| unsent.into_inner()) {
            Err(Message::Request { done, .. }) => done(RunReply::stopping()),
            Err(Message::Checked { done, .. }) => {
                done(Err(io::Error::from_raw_os_error(libc::ESHUTDOWN)))
            }
            _ => {}
        }
    }

    /// Cancels the running jobs without waiting. Returns the time of the first such call.
    pub(super) fn cancel(&self) -> Instant {
        self.threads.signal();
        *self.canceled_at.get_or_init(Instant::now)
    }

    /// Cancels the running jobs, and waits a limited time for their hooks and their reports.
    pub fn stop(&self) {
        self.drained.sleep(DRAIN_TIMEOUT.saturating_sub(self.cancel().elapsed()));
        self.threads.stop();
    }
}
