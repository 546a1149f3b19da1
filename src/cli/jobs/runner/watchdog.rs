//! The watchdog: the process that the user started.
//!
//! It forks the supervisor, receives signals, enforces the timeout for acquiring the lock, and
//! reports the job's outcome. If the supervisor is killed, the watchdog kills the rest of the job.

use super::cgroup::Cgroup;
use super::descendants::{Descendants, Reaped};
use super::exit_code::LOST;
use super::grant::LockLoss;
use super::ipc::{Order, Report, SignalScope};
use super::lock_file::Lockable;
use super::lock_request::{LockRequest, report_no_answer};
use super::signals::{InheritedSignals, Signals};
use super::supervisor::Supervisor;
use super::task::{JobHooks, Task};
use crate::cli::print_error;
use crate::cli::time_limit::{TimeLimit, Timer};
use crate::error::Error;
use crate::procfs::{self, processes};
use nix::sys::signal::{Signal, raise};
use nix::unistd::{ForkResult, fork};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, WaitOptions, getpid, kill_process, waitpid};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

/// The interval between two rounds of SIGKILL.
const KILL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval between two checks of the supervisor. A killed supervisor may never close its
/// socket, because closing the lock file can block on a paused daemon.
const SUPERVISOR_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time allowed for a killed supervisor to leave the lock's queue. It cannot do so while the
/// daemon is paused.
const SUPERVISOR_EXIT_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSED: &str = "the command is paused until the cluster confirms its lock";
const RESUMED: &str = "the command continues: its lock is confirmed";

/// The outcome of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// The command's exit code, or the code from the `before` hook if that skipped the command.
    Exited(u8),
    /// Every candidate lock is held by another process.
    Busy,
    /// The lock was lost. `started` is whether the command had been started.
    Lost { path: PathBuf, loss: LockLoss, started: bool },
    /// The lock or the command was unavailable, or the supervisor was killed. The error has been
    /// printed.
    Failed(u8),
}

/// Runs `task` while holding one of the requested locks.
///
/// Signals are forwarded to the command. Before it starts, a stop signal ends this process. The
/// caller must be single-threaded, because this function forks.
pub fn run(
    request: &LockRequest,
    task: &Task,
    hooks: &mut dyn JobHooks,
) -> Result<JobOutcome, Error> {
    let limit = request.limit;
    let give_up = || report_no_answer(&request.paths[0], None);
    loop {
        let files = limit.enforce(&give_up, || request.open())?;
        let signals = Signals::block().map_err(setup_error)?;
        let cgroup = Cgroup::choose();
        let descendants = Descendants::adopt(cgroup.clone())?;
        let (watchdog_end, supervisor_end) = UnixStream::pair().map_err(setup_error)?;
        let watchdog_pid = getpid();
        // SAFETY: this process has one thread.
        let supervisor = match unsafe { fork() }.map_err(|error| setup_error(error.into()))? {
            ForkResult::Child => {
                drop(watchdog_end);
                let watchdog = &supervisor_end;
                let supervisor =
                    Supervisor { request, files: &files, task, watchdog, watchdog_pid, cgroup };
                exit_supervisor(supervisor.supervise(hooks), &files, watchdog)
            }
            ForkResult::Parent { child } => child,
        };
        drop(supervisor_end);
        let supervisor = Pid::from_raw(supervisor.as_raw())
            .ok_or_else(|| setup_error(io::Error::other("fork")))?;
        let (inherited, last_signal) = (task.signals, None);
        let state = Watchdog {
            supervisor,
            socket: watchdog_end,
            signals,
            inherited,
            files,
            limit,
            descendants,
            last_signal,
        };
        if let Some(outcome) = state.run(hooks) {
            return Ok(outcome);
        }
    }
}

fn setup_error(error: io::Error) -> Error {
    Error::Other(format!("cannot supervise the command: {error}"))
}

/// Exits the supervisor. Unlocks before reporting, so that the lock is free when the watchdog
/// exits.
fn exit_supervisor(report: Report, files: &[Lockable], watchdog: &UnixStream) -> ! {
    if !matches!(report, Report::Lost(_) | Report::LostBeforeStart(_)) {
        files.iter().for_each(|file| file.unlock());
    }
    report.send(watchdog);
    std::process::exit(0)
}

/// The watchdog's state during one attempt to lock and run.
struct Watchdog {
    supervisor: Pid,
    /// The connection to the supervisor.
    socket: UnixStream,
    signals: Signals,
    inherited: InheritedSignals,
    files: Vec<Lockable>,
    /// The limit on acquiring the lock.
    limit: TimeLimit,
    descendants: Descendants,
    /// The last signal forwarded to the command.
    last_signal: Option<Signal>,
}

impl Watchdog {
    /// Runs until the supervisor's final report. Returns `None` if the lock file was replaced and
    /// the caller must try again.
    fn run(mut self, hooks: &mut dyn JobHooks) -> Option<JobOutcome> {
        let (mut granted, mut is_queued, mut is_started) = (None, false, false);
        let supervisor = self.supervisor.as_raw_nonzero().get().unsigned_abs();
        let mut timer = Timer::new(self.limit, supervisor);
        loop {
            let remaining = if granted.is_none() { timer.next_check() } else { None };
            // Check before waiting, so that a final report sent before the supervisor died is still
            // read.
            let is_dying = self.is_supervisor_dying();
            let (has_signal, has_report) =
                self.wait(remaining.or(granted.map(|_| SUPERVISOR_POLL_INTERVAL)));
            let report = has_report.then(|| Report::receive(&self.socket));
            for (signal, scope) in self.signals.receive(has_signal, supervisor) {
                let stops = self.inherited.stops(signal);
                if stops {
                    hooks.on_stop_signal();
                }
                if stops && granted.is_none() {
                    self.kill_supervisor();
                    return Some(self.die_of(signal));
                }
                if stops || is_started || report == Some(Some(Report::Started)) {
                    self.last_signal = Some(signal);
                    // A signal for the group misses a command that is not in it yet.
                    let scope = if is_started { scope } else { SignalScope::Watchdog };
                    Order::Signal(signal, scope).send(&self.socket);
                }
            }
            if let Some(report) = report {
                match report {
                    Some(Report::Granted(index)) => {
                        granted = Some(usize::from(index));
                        self.signals.start_witness();
                        Order::Continue.send(&self.socket);
                    }
                    Some(Report::Started) => is_started = true,
                    Some(Report::Ending) => Order::Continue.send(&self.socket),
                    Some(Report::Paused) => print_error(PAUSED),
                    Some(Report::Resumed) => print_error(RESUMED),
                    Some(Report::Queued) if is_queued => {}
                    Some(Report::Queued) => {
                        is_queued = true;
                        timer.drop_allowance();
                    }
                    Some(report) => return self.finish(report, granted),
                    None => return Some(self.kill_job()),
                }
            } else if is_dying && granted.is_some() {
                return Some(self.kill_job());
            }
            if granted.is_none() && remaining.is_some_and(|left| left.is_zero()) {
                self.kill_supervisor();
                return Some(self.timed_out(is_queued));
            }
        }
    }

    /// Returns whether the supervisor is exiting. Always false if `/proc` belongs to another pid
    /// namespace, where the pid names a different process.
    fn is_supervisor_dying(&self) -> bool {
        processes::is_dying(self.supervisor.as_raw_nonzero().get() as u32)
            && procfs::is_of_this_namespace()
    }

    /// Returns the outcome after the deadline has passed. It is `Busy` only if the cluster has said
    /// so. A ticket queues without trying first, so for a ticket that requires a quorum.
    fn timed_out(&self, is_queued: bool) -> JobOutcome {
        let file = &self.files[0];
        let has_quorum = || file.status().ok().flatten().is_some_and(|it| it.quorum);
        let give_up = || report_no_answer(file.path(), Some(file.status_hint()));

        if is_queued && (!file.is_ticket() || self.limit.enforce(&give_up, has_quorum)) {
            return JobOutcome::Busy;
        }
        JobOutcome::Failed(give_up())
    }

    /// Waits up to `timeout`, and returns whether a signal and whether a report is ready.
    fn wait(&self, timeout: Option<Duration>) -> (bool, bool) {
        let timeout = timeout.and_then(|within| Timespec::try_from(within).ok());
        let mut fds =
            [PollFd::new(&self.signals, PollFlags::IN), PollFd::new(&self.socket, PollFlags::IN)];
        let _ = poll(&mut fds, timeout.as_ref());
        (!fds[0].revents().is_empty(), !fds[1].revents().is_empty())
    }

    /// Reaps the supervisor, unless it stays with the leftovers, and converts its final report.
    fn finish(self, report: Report, granted: Option<usize>) -> Option<JobOutcome> {
        if !matches!(report, Report::Detached(_)) {
            let _ = waitpid(Some(self.supervisor), WaitOptions::empty());
        }
        let path = || self.files[granted.unwrap_or(0)].path().to_owned();
        Some(match report {
            Report::Moved => return None,
            Report::Busy
            | Report::Queued
            | Report::Granted(_)
            | Report::Started
            | Report::Paused
            | Report::Resumed
            | Report::Ending => JobOutcome::Busy,
            Report::Skipped(code) | Report::Exited(code) => JobOutcome::Exited(code),
            Report::Detached(code) => {
                print_error(format_args!(
                    "{} stays locked until the processes that the command left running have \
                     exited; with -o, the lock ends with the command",
                    path().display()
                ));
                JobOutcome::Exited(code)
            }
            Report::Failed(code) => JobOutcome::Failed(code),
            Report::Lost(loss) => JobOutcome::Lost { path: path(), loss, started: true },
            Report::LostBeforeStart(loss) => {
                JobOutcome::Lost { path: path(), loss, started: false }
            }
            // Die of the same signal, or a calling shell would continue its loop after Ctrl-C.
            Report::Killed(code) => match self.last_signal {
                Some(signal) if code == 128 + signal as u8 => self.die_of(signal),
                _ => JobOutcome::Exited(code),
            },
        })
    }

    /// Kills a supervisor that has not started the command, which cancels its lock request.
    fn kill_supervisor(&self) {
        let _ = kill_process(self.supervisor, rustix::process::Signal::KILL);
        if let Ok(pidfd) = processes::pidfd(self.supervisor.as_raw_nonzero().get() as u32) {
            let timeout = Timespec::try_from(SUPERVISOR_EXIT_TIMEOUT).ok();
            let _ = poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], timeout.as_ref());
        }
    }

    /// Unblocks `signal` and raises it, so that its default action applies.
    fn die_of(self, signal: Signal) -> JobOutcome {
        drop(self.signals);
        let _ = raise(signal);
        JobOutcome::Exited(128 + signal as u8)
    }

    /// Kills the job and releases the lock after the supervisor was killed. Its descendants have
    /// been reparented to this process.
    fn kill_job(mut self) -> JobOutcome {
        self.signals.stop_witness();
        loop {
            match self.descendants.reap() {
                Reaped::NoChildren => break,
                Reaped::Child { .. } => {}
                Reaped::StillRunning => {
                    self.descendants.kill();
                    std::thread::sleep(KILL_INTERVAL);
                }
            }
        }
        self.files.iter().for_each(|file| file.unlock());
        print_error("the process that held the lock was killed, and the command with it");
        JobOutcome::Failed(LOST)
    }
}
