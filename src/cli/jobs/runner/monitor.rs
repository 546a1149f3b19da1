//! The supervisor's main loop: reaps children, forwards signals and kills the job on time.
//!
//! Every sleep ends at the next deadline, and that deadline also interrupts a walk over the job's
//! processes. The time of SIGKILL therefore depends neither on their number nor on the host's load.

use super::descendants::{Descendants, Reaped};
use super::grant::{LockLoss, LockMonitor, now};
use super::ipc::{Order, Report, SignalScope};
use super::lock_file::Lockable;
use super::pausing::JobPause;
use super::signals::is_reload;
use super::task::{JobHooks, Leftovers, Task};
use crate::cli::print_error;
use crate::procfs::processes;
use crate::util::{pidfd, threads};
use nix::sys::signal::Signal;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Pid;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// The poll interval while the job runs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The poll interval while the job is being terminated.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The longest delay of the leftovers' SIGTERM while waiting for the watchdog, which may be paused.
const RELAY_TIMEOUT: Duration = Duration::from_secs(2);

/// A running command and its descendants.
pub struct StartedCommand {
    pub command: Pid,
    /// The caller's process group, which the command has joined.
    pub group: Option<Pid>,
    pub descendants: Descendants,
    pub pause: Option<JobPause>,
}

/// The supervisor's state while the job runs.
pub struct JobMonitor<'a> {
    task: &'a Task,
    watchdog: &'a UnixStream,
    lock_monitor: LockMonitor,
    descendants: Descendants,
    pause: Option<JobPause>,
    command: Pid,
    group: Option<Pid>,
    is_running: bool,
    /// The pidfd of the command, and later of a leftover. It becomes readable at the exit.
    pidfd: Option<OwnedFd>,
    /// The time of SIGKILL. `Some` once termination has begun.
    kill_at: Option<Duration>,
    /// The earliest time for another SIGKILL, which leaves time for reaping.
    next_kill: Duration,
    /// SIGTERM is delayed until this time, or until the watchdog answers [`Report::Ending`].
    term_delayed_until: Duration,
    /// Whether the command and the watchdog have exited normally, leaving only leftovers to
    /// supervise.
    is_detached: bool,
    watchdog_is_gone: bool,
}

impl<'a> JobMonitor<'a> {
    pub fn new(
        task: &'a Task,
        watchdog: &'a UnixStream,
        lock_monitor: LockMonitor,
        started: StartedCommand,
    ) -> JobMonitor<'a> {
        let StartedCommand { command, group, descendants, pause } = started;
        JobMonitor {
            task,
            watchdog,
            lock_monitor,
            descendants,
            pause,
            command,
            group,
            is_running: true,
            pidfd: processes::pidfd(raw_pid(command)).ok(),
            kill_at: None,
            next_kill: Duration::ZERO,
            term_delayed_until: Duration::ZERO,
            is_detached: false,
            watchdog_is_gone: false,
        }
    }

    /// Runs until the job is finished, and returns the final report for the watchdog.
    pub fn run(mut self, locked: &Lockable, hooks: &mut dyn JobHooks) -> Report {
        let mut hooks = Some(hooks);
        // The `after` hook gets its own thread: it can block on a paused daemon, and must not delay
        // SIGKILL.
        let report = std::thread::scope(|scope| {
            self.supervise(&mut |code| {
                let Some(hooks) = hooks.take() else { return };
                let end = move || hooks.after(locked, code).unwrap_or_else(print_error);
                if let Err(error) = threads::spawn_scoped(scope, "errand", end) {
                    print_error(format_args!("cannot record the command's exit code: {error}"));
                }
            })
        });

        self.pause.iter_mut().for_each(JobPause::finish);
        self.lock_monitor.loss().map_or(report, Report::Lost)
    }

    /// Runs the loop. Calls `on_exit` with the command's exit code, unless the lock was lost first.
    fn supervise(&mut self, on_exit: &mut dyn FnMut(u8)) -> Report {
        let mut outcome = None;
        loop {
            match self.descendants.reap() {
                Reaped::Child { pid, code, killed } if pid == self.command && self.is_running => {
                    (self.is_running, self.pidfd) = (false, None);
                    if self.lock_monitor.loss().is_none() {
                        on_exit(code);
                    }
                    outcome =
                        Some(if killed { Report::Killed(code) } else { Report::Exited(code) });
                    continue;
                }
                // A job can produce orphans as fast as they are reaped.
                Reaped::Child { .. } => {
                    self.pidfd.take_if(|_| !self.is_running);
                    self.enforce_deadlines();
                    continue;
                }
                Reaped::NoChildren => return outcome.unwrap_or(Report::Lost(LockLoss::Session)),
                Reaped::StillRunning => {}
            }
            match outcome {
                Some(Report::Exited(code)) if !self.is_detached && self.kill_at.is_none() => {
                    match (self.task.leftovers)(code) {
                        Leftovers::KeepLock => self.detach(code),
                        Leftovers::ReleaseLock => return Report::Exited(code),
                        Leftovers::Terminate => self.terminate_leftovers(),
                    }
                }
                // A killed command can no longer manage the processes that it started.
                Some(Report::Killed(_)) if self.kill_at.is_none() => self.terminate_leftovers(),
                _ => {}
            }
            self.enforce_deadlines();
            if self.kill_at.is_some() && now() >= self.term_delayed_until && !self.is_paused() {
                let (lock_monitor, kill_at) = (&mut self.lock_monitor, self.kill_at);
                self.descendants.terminate(&mut || is_overdue(lock_monitor, kill_at));
                self.enforce_deadlines();
            }
            self.wait_for_event();
        }
    }

    /// Begins to terminate the leftovers. The signal that ended the command may have reached them
    /// too, so SIGTERM waits until the watchdog has reported its signals.
    fn terminate_leftovers(&mut self) {
        self.begin_termination();
        self.term_delayed_until = now() + RELAY_TIMEOUT.min(self.task.grace / 2);
        Report::Ending.send(self.watchdog);
    }

    /// Starts the grace period, unless it has already started.
    fn begin_termination(&mut self) {
        if self.kill_at.is_none() {
            self.descendants.forget_older_than(self.task.grace);
            self.kill_at = Some(now() + self.task.grace);
        }
    }

    fn is_paused(&self) -> bool {
        self.pause.as_ref().is_some_and(JobPause::is_paused)
    }

    /// With `--pause`, lets the job run only under a lease. A paused job that has lost its lock is
    /// killed at once, because the next one may run already.
    fn follow_lease(&mut self) {
        let Some(pause) = &mut self.pause else { return };
        let was_paused = pause.is_paused();

        if self.lock_monitor.loss().is_some() {
            self.kill_at = was_paused.then(now).or(self.kill_at);
        } else if now() < self.lock_monitor.expires() {
            pause.resume();
        } else if pause.hold().is_err() {
            pause.finish();
            self.pause = None;
            return self.lock_monitor.set_outlasts_lease(false);
        }

        if pause.is_paused() != was_paused {
            if was_paused { Report::Resumed } else { Report::Paused }.send(self.watchdog);
        }
    }

    /// Begins termination if the lock is lost, and sends SIGKILL once the deadline has passed.
    fn enforce_deadlines(&mut self) {
        self.follow_lease();
        if self.lock_monitor.loss().is_some() {
            self.begin_termination();
            self.term_delayed_until = Duration::ZERO;
            self.kill_at = self.kill_at.map(|at| at.min(self.lock_monitor.kill_deadline()));
        }
        if self.kill_at.is_some_and(|at| now() >= at.max(self.next_kill)) {
            self.signal_command(Signal::SIGKILL);
            self.descendants.kill();
            self.next_kill = now() + SHUTDOWN_POLL_INTERVAL;
        }
    }

    /// Lets the watchdog exit, and closes the standard streams so that readers of the job's output
    /// do not wait for this process.
    fn detach(&mut self, code: u8) {
        if let Ok(null) = File::options().read(true).write(true).open("/dev/null") {
            let _ = rustix::stdio::dup2_stdin(&null);
            let _ = rustix::stdio::dup2_stdout(&null);
            let _ = rustix::stdio::dup2_stderr(&null);
        }
        Report::Detached(code).send(self.watchdog);
        self.is_detached = true;
    }

    /// Waits for one poll interval or the next event, and forwards any signal that the watchdog
    /// reports. Begins termination if the watchdog has died.
    fn wait_for_event(&mut self) {
        if !self.is_running && self.pidfd.is_none() {
            self.pidfd = self.descendants.any_child();
        }

        let timeout = sleep_time(now(), self.kill_at, self.lock_monitor.expires());
        if self.is_detached || self.watchdog_is_gone {
            pidfd::wait_for_exit(self.pidfd.as_ref(), timeout);
            return;
        }
        let mut fds = vec![PollFd::new(self.watchdog, PollFlags::IN)];
        fds.extend(self.pidfd.as_ref().map(|pidfd| PollFd::new(pidfd, PollFlags::IN)));
        let _ = poll(&mut fds, Timespec::try_from(timeout).ok().as_ref());
        match Order::try_receive(self.watchdog) {
            Ok(Some(Order::Signal(signal, scope))) => self.forward_signal(signal, scope),
            Ok(Some(Order::Continue)) => self.term_delayed_until = Duration::ZERO,
            Ok(None) => {}
            Err(_) => {
                (self.watchdog_is_gone, self.term_delayed_until) = (true, Duration::ZERO);
                self.begin_termination();
            }
        }
    }

    /// Forwards a signal to the processes that should get it and have not received it directly.
    fn forward_signal(&mut self, signal: Signal, scope: SignalScope) {
        // A paused command cannot handle the signal, and the outage may last.
        if self.is_paused() && !is_reload(signal) && self.task.signals.stops(signal) {
            self.begin_termination();
        }

        let (command, group) = (raw_pid(self.command), self.group.map(raw_pid));
        let has_left_group = |process| group.is_some() && processes::group(process) != group;
        let is_for_command = match scope {
            SignalScope::Watchdog => is_reload(signal),
            SignalScope::Group => has_left_group(command),
            SignalScope::All => false,
        };
        if is_for_command {
            self.signal_command(signal);
        }
        let (lock_monitor, kill_at) = (&mut self.lock_monitor, self.kill_at);
        let stop = &mut || is_overdue(lock_monitor, kill_at);
        match scope {
            SignalScope::Watchdog if !is_reload(signal) => self.descendants.signal(signal, stop),
            SignalScope::Group | SignalScope::All if signal == Signal::SIGTERM => {
                let has_received =
                    |pid| scope == SignalScope::All || pid == command || !has_left_group(pid);
                self.descendants.note_terminated(has_received, stop);
            }
            _ => {}
        }
    }

    /// Signals the command. This is safe without `/proc`, because a child keeps its pid until it is
    /// reaped.
    fn signal_command(&self, signal: Signal) {
        if self.is_running {
            crate::daemon::signals::send(raw_pid(self.command), signal as i32);
        }
    }
}

fn raw_pid(pid: Pid) -> u32 {
    pid.as_raw_nonzero().get().unsigned_abs()
}

/// Returns whether it is time for SIGKILL.
fn is_overdue(lock_monitor: &mut LockMonitor, kill_at: Option<Duration>) -> bool {
    let lost = lock_monitor.loss().map(|_| lock_monitor.kill_deadline());
    kill_at.into_iter().chain(lost).any(|at| now() >= at)
}

/// Returns how long to sleep: never past `kill_at`, nor past the expiry of the session lease.
fn sleep_time(now: Duration, kill_at: Option<Duration>, expires: Duration) -> Duration {
    let longest = if kill_at.is_some() { SHUTDOWN_POLL_INTERVAL } else { POLL_INTERVAL };
    let ahead = kill_at.into_iter().chain([expires]).filter(|at| *at > now);
    ahead.map(|at| at - now).fold(longest, Duration::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_sleep_passes_a_deadline() {
        let ms = Duration::from_millis;
        assert_eq!(sleep_time(ms(1000), None, ms(9000)), POLL_INTERVAL);
        assert_eq!(sleep_time(ms(1000), None, ms(1030)), ms(30));
        assert_eq!(sleep_time(ms(1000), Some(ms(1005)), ms(900)), ms(5));
        assert_eq!(
            sleep_time(ms(1000), Some(ms(990)), ms(900)),
            SHUTDOWN_POLL_INTERVAL,
            "no busy loop"
        );
    }
}
