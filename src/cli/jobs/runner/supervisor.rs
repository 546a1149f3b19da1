//! The supervisor: acquires the lock, starts the command, and is the subreaper of its descendants.

use super::cgroup::Cgroup;
use super::descendants::Descendants;
use super::exit_code::{NOT_FOUND, NOT_RUN, UNAVAILABLE};
use super::grant::{Grant, LockLoss};
use super::ipc::{Order, Report};
use super::lock_file::Lockable;
use super::lock_request::{AcquireError, LockRequest};
use super::monitor::{JobMonitor, StartedCommand};
use super::pausing::JobPause;
use super::succession;
use super::task::{JobHooks, Task};
use crate::cli::print_error;
use crate::daemon::signals;
use crate::error::Error;
use nix::sys::signal::{SigSet, Signal::SIGTTOU};
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::net::{SendFlags, send};
use rustix::process::{Pid, Signal, getpid, set_parent_process_death_signal, setpgid};
use std::io::ErrorKind;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The state of the supervisor process, inherited from the watchdog across `fork`.
pub struct Supervisor<'a> {
    pub request: &'a LockRequest,
    pub files: &'a [Lockable],
    pub task: &'a Task,
    pub watchdog: &'a UnixStream,
    pub watchdog_pid: Pid,
    pub cgroup: Option<Cgroup>,
}

impl Supervisor<'_> {
    /// Runs the job and removes its cgroup. Returns the final report for the watchdog.
    pub fn supervise(&self, hooks: &mut dyn JobHooks) -> Report {
        let report = self.run(hooks);
        self.cgroup.iter().for_each(Cgroup::remove);
        report.unwrap_or_else(|error| {
            print_error(error);
            Report::Failed(UNAVAILABLE)
        })
    }

    fn run(&self, hooks: &mut dyn JobHooks) -> Result<Report, Error> {
        let setup_error = |error| Error::Other(format!("cannot supervise the command: {error}"));
        // While blocked on the lock, this process cannot notice the watchdog's exit by itself.
        signals::signal_on_parent_exit(self.watchdog_pid, Signal::KILL).map_err(setup_error)?;
        // Outside the terminal's foreground group, a message would stop it under `stty tostop`.
        SigSet::from(SIGTTOU).thread_block().map_err(|error| setup_error(error.into()))?;
        // A group in another pid namespace has no id here, so the command can only inherit it.
        let group = Pid::from_raw(nix::unistd::getpgrp().as_raw());
        if group.is_some() {
            setpgid(None, None).map_err(|error| setup_error(error.into()))?;
        }
        let grant =
            match Grant::acquire(self.request, self.files, &|| Report::Queued.send(self.watchdog))?
            {
                Ok(Some(grant)) => grant,
                // A projection lacks a file that was removed just before it was locked.
                Ok(None) if self.files.iter().any(|file| file.is_at_path() == Some(false)) => {
                    return Ok(Report::Moved);
                }
                Ok(None) => return Ok(Report::LostBeforeStart(LockLoss::Session)),
                Err(AcquireError::Busy) => return Ok(Report::Busy),
                Err(AcquireError::Failed(errno)) => return Err(lock_error(errno, self.files)),
            };
        let locked = &self.files[grant.index];
        let mut lock_monitor =
            grant.monitor(locked, self.task.needs_name, self.task.pauses).map_err(setup_error)?;
        let must_wait = || hooks.must_wait(grant.token);
        let final_report =
            succession::wait(self.request, locked, self.watchdog, &mut lock_monitor, &must_wait)?;
        if let Some(report) = final_report {
            return Ok(report);
        }
        Report::Granted(grant.index as u8).send(self.watchdog);
        if Order::receive(self.watchdog).is_err() {
            return Ok(Report::Busy);
        }
        // From here on, the watchdog's death shows as end-of-file on the socket.
        set_parent_process_death_signal(None).map_err(|error| setup_error(error.into()))?;
        // This process may have been paused since the grant.
        if let Some(loss) = lock_monitor.loss() {
            return Ok(Report::LostBeforeStart(loss));
        }
        if let Some(code) = hooks.before(locked, grant.token)? {
            return Ok(Report::Skipped(code));
        }
        // The hook may have taken a long time.
        if let Some(loss) = lock_monitor.loss() {
            return Ok(Report::LostBeforeStart(loss));
        }
        let descendants = Descendants::adopt(self.cgroup.clone())?;
        let command = match self.spawn(&grant, locked, group) {
            Ok(command) => command,
            Err(code) => {
                hooks.after(locked, code)?;
                return Ok(Report::Failed(code));
            }
        };
        let _ = setpgid(None, None);
        let pause = self.task.pauses.then(|| JobPause::new(grant.token));
        lock_monitor.set_outlasts_lease(pause.is_some());
        let started = StartedCommand { command, group, descendants, pause };
        Ok(JobMonitor::new(self.task, self.watchdog, lock_monitor, started).run(locked, hooks))
    }

    /// Starts the command in the caller's process group. On failure, prints the error and returns
    /// the exit code that a shell would.
    fn spawn(&self, grant: &Grant, locked: &Lockable, group: Option<Pid>) -> Result<Pid, u8> {
        let program = &self.task.command[0];
        let mut command = Command::new(program);
        command.args(&self.task.command[1..]).env("KEEPFS_LOCK", locked.path());
        command.env("KEEPFS_TOKEN", grant.token.to_string());
        let (supervisor, mask, watchdog) =
            (getpid(), self.task.signals.mask, self.watchdog.as_raw_fd());
        let inherited = self.task.inherits_lock.then(|| locked.descriptor().as_raw_fd());
        let cgroup = self.cgroup.as_ref().and_then(Cgroup::create);
        let prepare_child = move || {
            signals::signal_on_parent_exit(supervisor, Signal::KILL)?;
            if let Some(cgroup) = &cgroup {
                let _ = rustix::io::write(cgroup, b"0");
            }
            if let Some(file) = inherited {
                // SAFETY: the supervisor has the descriptor open, and so has its child before
                // `exec`.
                fcntl_setfd(unsafe { BorrowedFd::borrow_raw(file) }, FdFlags::empty())?;
            }
            // SAFETY: as above.
            let watchdog = unsafe { BorrowedFd::borrow_raw(watchdog) };
            let _ = send(watchdog, &Report::Started.encode(), SendFlags::NOSIGNAL);
            Ok(mask.thread_set_mask()?)
        };
        if let Some(group) = group {
            command.process_group(group.as_raw_nonzero().get());
        }
        // SAFETY: `prepare_child` runs between fork and exec. It makes a few system calls,
        // allocates nothing and takes no lock.
        let started = unsafe { command.pre_exec(prepare_child) }.spawn();
        started.map(|child| Pid::from_child(&child)).map_err(|error| {
            let code = if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_RUN };
            print_error(Error::file("start", program)(error));
            code
        })
    }
}

fn lock_error(errno: Errno, files: &[Lockable]) -> Error {
    let path = files[0].path().display();
    Error::Other(match errno {
        Errno::ROFS => {
            format!(
                "cannot lock {path}: the cluster has no quorum; {} says why",
                files[0].status_hint()
            )
        }
        Errno::DEADLK => {
            format!(
                "cannot lock {path}: deadlock: its holder waits for a lock that this process \
                 holds"
            )
        }
        errno => format!("cannot lock {path}: {errno}"),
    })
}
