//! Runs a command without a lock, and passes signals on as for a job.
//!
//! The command stays in this process group, so it keeps its terminal. A signal to stop goes to the
//! descendants in that group too, as Ctrl-C does: a shell would not pass it on, and its subshells
//! would go on writing. A daemon that the command has started has left the group, and is left
//! alone.

use super::descendants::{Descendants, Reaped};
use super::ipc::SignalScope;
use super::signals::{Signals, is_reload};
use crate::error::Error;
use crate::procfs::processes;
use nix::sys::signal::{SigSet, Signal};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::Pid;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };
/// How long the processes of a killed command get to end.
const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Foreground {
    signals: Signals,
    descendants: Descendants,
    inherited_mask: SigSet,
    has_sent_sigterm: bool,
}

pub(crate) struct CommandEnd {
    pub status: ExitStatus,
    /// The processes that it has left, without their descendants.
    pub leftovers: Vec<u32>,
}

impl Foreground {
    /// Blocks the signals that are passed on, until the value is dropped.
    pub fn new() -> Result<Foreground, Error> {
        let setup_error = |error| Error::Other(format!("cannot supervise the command: {error}"));
        let inherited_mask = SigSet::thread_get_mask().map_err(|it| setup_error(it.into()))?;
        let mut signals = Signals::block().map_err(setup_error)?;
        signals.start_witness();

        let descendants = Descendants::adopt(None)?;
        Ok(Foreground { signals, descendants, inherited_mask, has_sent_sigterm: false })
    }

    /// Returns once the command has ended. Fails only if it cannot be started.
    pub fn run(mut self, command: &mut Command) -> io::Result<CommandEnd> {
        let mask = self.inherited_mask;
        // SAFETY: the closure runs between fork and exec, and makes one system call.
        let child = unsafe { command.pre_exec(move || Ok(mask.thread_set_mask()?)) }.spawn()?;
        let pid = Pid::from_child(&child);

        let status = loop {
            match self.descendants.reap() {
                Reaped::Child { pid: ended, code, killed } if ended == pid => {
                    let code = i32::from(code);
                    break ExitStatus::from_raw(if killed { code - 128 } else { code << 8 });
                }
                Reaped::Child { .. } => {}
                Reaped::StillRunning | Reaped::NoChildren => self.forward_signals(child.id()),
            }
        };

        if status.signal().is_some() {
            self.end_leftovers(child.id());
        }
        // A signal that is still pending was meant for the command.
        self.signals.stop_witness();
        self.signals.receive(true, std::process::id());

        let is_job = |pid| is_child(pid) && processes::is_alive(pid);
        Ok(CommandEnd { status, leftovers: self.descendants.find(is_job) })
    }

    /// Waits for a moment, and passes on the signals that have not reached the command directly.
    fn forward_signals(&mut self, command: u32) {
        for (signal, scope) in self.receive() {
            let is_for_group = scope == SignalScope::Watchdog && !is_reload(signal);
            if is_for_group {
                self.descendants.signal_if(signal, |pid| pid != command && is_in_group(pid));
            }
            if scope == SignalScope::Watchdog || !is_in_group(command) {
                crate::daemon::signals::send(command, signal as i32);
            }
        }
    }

    fn receive(&mut self) -> Vec<(Signal, SignalScope)> {
        let ready = poll(&mut [PollFd::new(&self.signals, PollFlags::IN)], Some(&POLL_INTERVAL));
        let received = self.signals.receive(ready == Ok(1), std::process::id());

        self.has_sent_sigterm |= received.iter().any(|(signal, _)| *signal == Signal::SIGTERM);
        received
    }

    /// A killed command can no longer manage the processes that it started.
    fn end_leftovers(&mut self, command: u32) {
        self.receive();
        self.signals.stop_witness();
        if !self.has_sent_sigterm {
            self.descendants.signal_if(Signal::SIGTERM, |pid| pid != command && is_in_group(pid));
        }

        let deadline = Instant::now() + LEFTOVER_TIMEOUT;
        while !self.descendants.find(is_in_group).is_empty() && Instant::now() < deadline {
            if !matches!(self.descendants.reap(), Reaped::Child { .. }) {
                self.receive();
            }
        }
    }
}

fn is_in_group(process: u32) -> bool {
    processes::group(process) == processes::group(std::process::id())
}

fn is_child(process: u32) -> bool {
    processes::with_ancestors(process).nth(1) == Some(std::process::id())
}
