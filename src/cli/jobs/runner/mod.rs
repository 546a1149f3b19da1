//! Runs a command only while a cluster-wide lock is held. Shared by `lock`, `once` and `elect`.
//!
//! Two processes supervise the command and monitor each other:
//!
//! ```text
//! watchdog       started by the user: receives signals, returns the exit code
//!   supervisor   acquires the lock, monitors the session, reaps all descendants
//!     command
//!   cat          detects signals sent to the whole process group
//! ```
//!
//! Both have the lock file open, so the death of one does not release the lock. If the watchdog
//! dies, the supervisor terminates the job. If the supervisor dies, the watchdog inherits its
//! descendants and kills them. The supervisor has its own process group, so signals for the
//! terminal's job (Ctrl-C, Ctrl-Z, `kill -9` of the group) do not reach it.
//!
//! When the lock is lost, the job gets SIGTERM and then SIGKILL. If the cause is an expired session
//! lease, SIGKILL comes before the cluster can grant the lock to another host. With `--pause` the
//! job is paused then, until the session resumes or ends.
//!
//! The lock must not pass on while any part of a job runs. The supervisor is a subreaper, so it has
//! no children exactly when the whole job has exited. Descendants are found by each process's
//! parent in `/proc`, not by lists of children: a dying process that waits for a mount keeps its
//! children until it is answered.
//!
//! A mount knows its jobs (`mount/locks/status_ioctl.rs`), and stops them before it ends. Letting
//! the session expire instead would be unsafe, because the next start ends it at once.

mod cgroup;
mod descendants;
pub(crate) mod exit_code;
mod foreground;
mod grant;
mod ipc;
mod lock_file;
mod lock_request;
mod monitor;
mod pausing;
mod signals;
mod succession;
mod supervisor;
mod task;
mod watchdog;

pub(crate) use foreground::{CommandEnd, Foreground};
pub use grant::{LockLoss, now};
pub use lock_file::{Lockable, Ownership};
pub use lock_request::{LockRequest, report_no_answer};
pub use signals::InheritedSignals;
pub use task::{JobHooks, LeaseArgs, Leftovers, Task};
pub use watchdog::JobOutcome;

use crate::error::Error;

/// Runs the task under its lock.
///
/// If the job did not complete and the cluster permanently refuses this host, returns that refusal
/// as the error.
pub fn run(
    request: &LockRequest,
    task: &Task,
    hooks: &mut dyn JobHooks,
) -> Result<JobOutcome, Error> {
    let outcome = watchdog::run(request, task, hooks);
    if !matches!(outcome, Ok(JobOutcome::Exited(_) | JobOutcome::Busy)) {
        request.access.check_admission()?;
    }
    outcome
}
