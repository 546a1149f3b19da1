//! A job's command, and the hooks that a subcommand runs around it.

use super::lock_file::Lockable;
use super::signals::InheritedSignals;
use crate::error::Error;
use std::ffi::OsString;
use std::time::Duration;

/// A command and the options for running it.
pub struct Task {
    pub command: Vec<OsString>,
    /// The time between SIGTERM and SIGKILL. After a lost lock it is cut short if the session
    /// expires sooner.
    pub grace: Duration,
    /// Chooses, from the command's exit code, what happens to the processes that it leaves running.
    pub leftovers: fn(u8) -> Leftovers,
    /// Whether the command inherits the lock's descriptor. If so, the lock stays held even if the
    /// watchdog and the supervisor are killed together.
    pub inherits_lock: bool,
    /// Whether the command is terminated when the lock's path no longer resolves to the locked
    /// file.
    pub needs_name: bool,
    /// Whether an expired lease only pauses the job.
    pub pauses: bool,
    pub signals: InheritedSignals,
}

#[derive(clap::Args, Clone)]
pub struct LeaseArgs {
    /// Pause the command while this host has no lease, instead of terminating it. It continues if
    /// the session resumes, and is killed without SIGTERM if the session has ended.
    #[arg(long)]
    pub pause: bool,
}

/// The policy for processes that are still running when the command exits.
pub enum Leftovers {
    /// Keep the lock until they exit.
    KeepLock,
    /// Release the lock and let them run.
    ReleaseLock,
    /// Terminate them before releasing the lock.
    Terminate,
}

/// Hooks that a subcommand runs around the command. All but `on_stop_signal` run in the supervisor,
/// under the lock.
pub trait JobHooks: Send {
    /// Returns whether the command must wait although the lock is held with this fencing token.
    /// Called repeatedly.
    fn must_wait(&self, token: u64) -> bool {
        let _ = token;
        false
    }

    /// Runs before the command. Returning `Some(code)` skips the command and exits with that code.
    fn before(&mut self, file: &Lockable, token: u64) -> Result<Option<u8>, Error> {
        let _ = (file, token);
        Ok(None)
    }

    /// Runs after the command has exited with `code`, if the lock is still held.
    fn after(&mut self, file: &Lockable, code: u8) -> Result<(), Error> {
        let _ = (file, code);
        Ok(())
    }

    /// Runs in the watchdog when it receives a stop signal, whether or not the command obeys it.
    fn on_stop_signal(&mut self) {}
}

/// No hooks.
impl JobHooks for () {}
