//! A backup job: one run of a node's due or requested tasks, in sequence.

use super::after_hooks::{AfterHook, AfterHooks, CLEANUP_GRACE};
use super::agent::{AgentHandle, Hook, run_hook};
use super::command::{self, CommandBackup};
use super::deadline::Deadline;
use super::lock::RunLocks;
use super::outcome::TaskOutcome;
use super::outcome::TaskResult;
use super::paths::{PathBackup, RemoteScan};
use super::progress::{COPYING, RunProgress};
use super::requests::forwarded::ALL_TASKS;
use super::status::files::{BackupDir, Node};
use super::status::history::History;
use crate::backup::error::error_text;
use crate::backup::read::verify::{Verifier, VerifyOptions};
use crate::backup::repository::write_lock::WriteLocks;
use crate::backup::restore::Target;
use crate::backup::strategy::Kind;
use crate::backup::strategy::task::Task;
use crate::backup::transfer::peers::Peers;
use crate::error::Error;
use crate::util::test_points::Point;
use crate::util::threads::{self, Shutdown};
use crossbeam_channel::{bounded, select_biased};
use jiff::Timestamp;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which a run checks whether the abandoned hooks have ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const SNAPSHOT_VARIABLE: &str = "KEEPFS_SNAPSHOT";

/// The result of storing one task.
type Stored = Result<TaskOutcome, Error>;

/// The parts with which every job stores and checks its snapshots.
pub struct TaskRunner {
    pub locks: Arc<RunLocks>,
    pub after_hooks: Arc<AfterHooks>,
    pub peers: Arc<dyn Peers>,
    pub write_locks: Arc<WriteLocks>,
    pub verifier: Arc<Verifier>,
    pub commands: CommandBackup,
    pub paths: PathBackup,
}

/// The inputs of one run, which executes on its own thread.
pub struct Job {
    pub runner: Arc<TaskRunner>,
    pub backup_dir: BackupDir,
    pub node: Node,
    /// The observer that runs the commands and has the files, or `None` for this host.
    pub agent: Option<AgentHandle>,
    pub tasks: Vec<Task>,
    pub history: History,
    pub progress: Arc<RunProgress>,
}

impl Job {
    /// Runs every task, even if an earlier one fails, and calls the `failed` hook of each that
    /// does.
    pub fn run(self) -> Vec<TaskResult> {
        let job = Arc::new(self);
        let run_one = |task: &Task| {
            let (began, node) = (Timestamp::now(), &job.node.name);
            let result = job.run_task(task);
            match &result {
                Ok(outcome) => log::info!("backup of {node}: {} stored", outcome.name),
                Err(error) => log::error!("backup of {node}, {}: {error}", task.name),
            }
            let problem =
                result.as_ref().map_or_else(|it| Some(error_text(it)), TaskOutcome::complaint);
            if let Some(why) = problem
                && let Err(error) = job.hook(task, &task.strategy.failed, &[("KEEPFS_ERROR", &why)])
            {
                log::error!("backup of {node}, {}: {error}", task.name);
            }
            TaskResult { task: task.clone(), began, ended: Timestamp::now(), result }
        };
        job.tasks.iter().map(run_one).collect()
    }

    /// Runs one task under its lock: the `before` hook, the backup, the `after` hook and the
    /// verification.
    fn run_task(self: &Arc<Self>, task: &Task) -> Result<TaskOutcome, Error> {
        let (node, progress, strategy) = (&self.node, &*self.progress, &task.strategy);
        progress.set_activity("beginning".into());
        progress.tally.reset();
        progress.tally.go_on()?;
        let ticket = strategy.lock.as_deref();
        let ticket = ticket.map(|lock| self.runner.locks.acquire(lock, node, progress));
        let _ticket = ticket.transpose()?;
        confirm_owner(&self.backup_dir, &*self.runner.peers, node)?;
        if self.backup_dir.observer(node) != self.agent.as_ref().map(|agent| agent.name.clone()) {
            return Err(Error::Backup("another host runs the backups of this node now".into()));
        }

        self.record_after_hook(task, &after_command(task))?;
        Point::RunBegun.reach();
        let deadline = Deadline::after(task.strategy.timeouts.run);
        let (stored, after) = match self.hook(task, &strategy.before, &[]) {
            Ok(()) if has_early_after(task) => self.store_beside_after(task, deadline),
            before => {
                let stored = before.and_then(|()| self.store_until(task, deadline));
                let name = stored.as_ref().map_or("", |outcome| &outcome.name);
                let after = self.run_after_hook(task, &after_command(task), name);
                (stored, after)
            }
        };

        let after = after.inspect_err(|error| log::error!("backup of {}: {error}", node.name));
        let mut outcome = stored.map_err(blame_shutdown)?;
        let verify_error =
            strategy.verifies.then(|| self.verify(&outcome.name, deadline)).flatten();
        outcome.post_error = verify_error.or(after.err().map(|error| error_text(&error)));
        Ok(outcome)
    }

    fn store_until(self: &Arc<Self>, task: &Task, deadline: Deadline) -> Stored {
        let job = self.clone();
        let task = task.clone();
        let stored = deadline.run(&self.progress.tally, move || job.store(&task));

        Point::RunStored.reach();
        stored
    }

    /// Stores the task on another thread, and runs `after` once the source is read or the run has
    /// failed. Neither the hook nor the copies wait for the other. Returns the results of both.
    fn store_beside_after(
        self: &Arc<Self>,
        task: &Task,
        deadline: Deadline,
    ) -> (Stored, Result<(), Error>) {
        let (listener, is_read) = bounded(1);
        let (sender, ended) = bounded(1);
        self.progress.set_read_listener(Some(listener));

        let job = self.clone();
        let own_task = task.clone();
        let store = move || drop(sender.send(job.store_until(&own_task, deadline)));
        let spawned = threads::spawn_child("backup store", store).map_err(Error::from);
        let died = |_| Err(Error::Backup("the worker thread died: see the log".into()));
        let run_after = || self.run_after_hook(task, &task.strategy.after, "");

        let results = select_biased! {
            recv(is_read) -> _ => {
                self.await_copies(task, run_after(), || ended.recv().unwrap_or_else(died))
            }
            recv(ended) -> stored => {
                (spawned.and_then(|()| stored.unwrap_or_else(died)), run_after())
            }
        };
        self.progress.set_read_listener(None);
        results
    }

    /// Waits for the snapshot of a task whose `after` has run. A crash must still run `failed`.
    fn await_copies(
        &self,
        task: &Task,
        after: Result<(), Error>,
        wait: impl FnOnce() -> Stored,
    ) -> (Stored, Result<(), Error>) {
        let no_op = no_op_command(task);
        let recorded = self.record_after_hook(task, &no_op);
        self.progress.set_activity(COPYING.into());

        let stored = wait();
        let released = recorded.and_then(|()| self.run_after_hook(task, &no_op, ""));
        (stored, after.and(released))
    }

    /// Has the node's host record `command` as the task's `after` hook, once those of earlier runs
    /// have ended.
    fn record_after_hook(&self, task: &Task, command: &Option<String>) -> Result<(), Error> {
        while self.agent.is_none() && self.runner.after_hooks.has_abandoned() {
            self.progress.set_activity("waiting for the hook of an interrupted run".into());
            self.progress.tally.go_on()?;
            std::thread::sleep(POLL_INTERVAL);
        }

        let Some(command) = command.clone() else { return Ok(()) };
        let node = &self.node.name;
        let hook = AfterHook {
            node: node.clone(),
            strategy: task.name.clone(),
            command,
            limit: task.strategy.timeouts.hook,
            failed: task.strategy.failed.clone(),
        };
        match &self.agent {
            Some(agent) => agent.hook(node, Hook::announcing(&hook), &self.progress.tally)?,
            None => self.runner.after_hooks.begin(hook),
        }
        Ok(())
    }

    /// Runs the hook that [`Job::record_after_hook`] has recorded.
    fn run_after_hook(
        &self,
        task: &Task,
        command: &Option<String>,
        snapshot: &str,
    ) -> Result<(), Error> {
        let snapshot = (SNAPSHOT_VARIABLE, snapshot);
        match (command, &self.agent) {
            (None, _) => Ok(()),
            (_, Some(_)) => self.hook(task, command, &[snapshot, Hook::ANNOUNCED]),
            (_, None) => {
                let run = || self.hook(task, command, &[snapshot]);
                self.runner.after_hooks.finish(&self.node.name, run)
            }
        }
    }

    /// Runs a hook if the strategy sets it. `results` are the environment variables that pass
    /// the result to `after` and `failed`; these hooks also get time to clean up after a
    /// cancellation.
    fn hook(
        &self,
        task: &Task,
        command: &Option<String>,
        results: &[(&str, &str)],
    ) -> Result<(), Error> {
        let Some(command) = command else { return Ok(()) };
        self.progress.set_activity(format!("running `{command}`"));
        let stop_grace = if results.is_empty() { Duration::ZERO } else { CLEANUP_GRACE };
        let variables: Vec<_> =
            results.iter().copied().chain([("KEEPFS_STRATEGY", &*task.name)]).collect();
        let tally = &self.progress.tally;
        let (node, limit) = (&self.node.name, task.strategy.timeouts.hook);
        run_hook(self.agent.as_ref(), node, command, &variables, tally, stop_grace, limit)
    }

    /// Reads a snapshot back. Returns the problem, or `None` if it is intact.
    fn verify(&self, snapshot: &str, deadline: Deadline) -> Option<String> {
        self.progress.set_activity("reading it back".into());
        let (target, tally) = (Target::whole(&self.node.name, snapshot), &self.progress.tally);
        tally.reset();
        let (verifier, shared) = (self.runner.verifier.clone(), tally.clone());
        match deadline
            .run(tally, move || verifier.verify(&target, &VerifyOptions::default(), &shared))
        {
            Ok(report) => report.problem(),
            Err(error) => Some(error_text(&error)),
        }
    }

    fn check_fence(&self, host: &str) -> Result<(), Error> {
        let why = || format!("the node's `backup` has a fence, and {host} lacks its lock");
        let is_fenced = self.backup_dir.0.tree().is_stream_fenced(&self.node.name, Some(host));

        if is_fenced { Err(Error::Backup(why())) } else { Ok(()) }
    }

    fn store(&self, task: &Task) -> Result<TaskOutcome, Error> {
        let (node, progress, strategy) = (&self.node, &*self.progress, &task.strategy);
        let tally = &*progress.tally;
        let me = self.runner.peers.me().name;
        let host = self.agent.as_ref().map_or(&me, |agent| &agent.name);
        if let Some(command) = &strategy.command {
            return self.runner.commands.run(&node.name, task, host, progress, |sink| {
                self.check_fence(host)?;
                match &self.agent {
                    Some(agent) => agent.produce(&node.name, command, tally, sink),
                    None => command::produce(&node.name, command, tally, sink),
                }?;
                self.check_fence(host)
            });
        }
        let _claim = WriteGuard::acquire(&self.runner.write_locks, &node.name, progress)?;
        tally.set_cluster(self.backup_dir.0.clone());
        let base = self.history.baseline(task);
        let remote: Option<RemoteScan<'_>> = match &self.agent {
            Some(agent) => Some(&|earlier, to| agent.scan(&node.name, task, earlier, tally, to)),
            None => None,
        };
        self.runner.paths.run(&node.name, task, host, &base, progress, remote)
    }
}

/// Returns the task's `after` hook. With only `failed` it is a no-op, whose record carries that.
fn after_command(task: &Task) -> Option<String> {
    task.strategy.after.clone().or_else(|| no_op_command(task))
}

fn no_op_command(task: &Task) -> Option<String> {
    task.strategy.failed.as_ref().map(|_| ":".to_owned())
}

/// Returns whether `after` runs as soon as the source is read. There is no snapshot then, so a
/// command that asks for its name waits.
fn has_early_after(task: &Task) -> bool {
    task.strategy.after.as_ref().is_some_and(|command| !command.contains(SNAPSHOT_VARIABLE))
}

/// Names the daemon's stop as the cause of a failure. A stream that it aborts reports only EIO.
fn blame_shutdown(error: Error) -> Error {
    if Shutdown::current().is_stopping() {
        Error::Backup("keepfs is stopping".into())
    } else {
        error
    }
}

/// Checks against the up-to-date tree that this replica still runs the node's backups.
pub fn confirm_owner(backup_dir: &BackupDir, peers: &dyn Peers, node: &Node) -> Result<(), Error> {
    backup_dir.catch_up()?;
    match backup_dir.host(node) {
        _ if backup_dir.is_owner(node, &peers.me().name) => Ok(()),
        host => {
            let host = host.unwrap_or_else(|| "no host".into());
            Err(Error::Backup(format!("{host} runs the backups of this node now")))
        }
    }
}

/// A guard that excludes other local writers of a node's snapshots.
pub struct WriteGuard<'a>(&'a WriteLocks, &'a str);

impl<'a> WriteGuard<'a> {
    /// Waits until no stream of `node` is being written. Fails if the run is canceled meanwhile.
    pub fn acquire(
        write_locks: &'a WriteLocks,
        node: &'a str,
        progress: &RunProgress,
    ) -> Result<WriteGuard<'a>, Error> {
        while !write_locks.try_add_writer(node) {
            progress.wait_for_stream()?;
        }
        write_locks.wait(node);
        Ok(WriteGuard(write_locks, node))
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        self.0.remove_writer(self.1);
    }
}

/// Selects the tasks that a request names: those called `word`, or, if `word` is a kind, all tasks
/// with their kind overridden. [`ALL_TASKS`] selects all, each with its own kind.
pub fn select_tasks(tasks: Vec<Task>, word: &str) -> Result<Vec<Task>, String> {
    let by_name: Vec<Task> = tasks.iter().filter(|task| task.is_called(word)).cloned().collect();
    if !by_name.is_empty() {
        return Ok(by_name);
    }

    let kind = Kind::named(word);
    if kind.is_none() && word != ALL_TASKS {
        let names: Vec<_> = tasks.iter().map(|task| task.name.as_str()).collect();
        let word = word.escape_debug();
        return Err(format!(
            "this node has no strategy {word}; its strategies are: {}",
            names.join(", ")
        ));
    }
    if tasks.is_empty() {
        return Err("the node's `strategy` has no valid task; correct what `keepfs backup check` \
                    reports, or add a line such as `full path=/srv`"
            .into());
    }

    let of_kind = |mut task: Task| {
        task.strategy.kind = kind.unwrap_or(task.strategy.kind);
        task
    };
    Ok(tasks.into_iter().map(of_kind).collect())
}
