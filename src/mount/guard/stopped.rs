//! The processes that a guard has stopped, until their session resumes or ends.

use crate::cluster::clock;
use crate::cluster::health::{SignalEffect, SignaledProcess};
use crate::mount::holdings::HoldingsFile;
use crate::procfs::{self, fd_scan, processes, shells};
use crate::tree::SessionId;
use crate::util::escape;
use rustix::io::Errno;
use rustix::process::{Signal, pidfd_send_signal};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::os::fd::OwnedFd;
use std::path::Path;

/// What the holders of a session's locks may do.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Verdict {
    Run,
    Stop,
    Kill,
}

pub(super) struct StoppedProcesses {
    /// The mount point, escaped for a terminal.
    point: String,
    by_pid: BTreeMap<u32, Holder>,
}

struct Holder {
    name: String,
    session: SessionId,
    control: Control,
    /// The last verdict that was reported.
    verdict: Verdict,
}

enum Control {
    /// A process that somebody else has stopped is not continued.
    Signals { pidfd: OwnedFd, was_running: bool },
    /// An interactive shell is only told. Its other jobs have nothing to do with the lock.
    Terminal(File),
}

impl StoppedProcesses {
    pub fn new(point: &Path) -> StoppedProcesses {
        StoppedProcesses { point: escape::line(point.display()), by_pid: BTreeMap::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.by_pid.is_empty()
    }

    /// Stops `holders` and their descendants. Returns whether one of them is new.
    ///
    /// A process with a pending stop cannot fork, so its children are listed after the signal.
    pub fn stop(&mut self, mut holders: Vec<u32>, session: SessionId, file: &HoldingsFile) -> bool {
        let header = file.header();
        let signals = file.signals();
        let known = self.by_pid.len();
        // A holder may have started the daemon, which must run for the session to resume.
        let mut seen = BTreeSet::from([1, std::process::id(), header.daemon, header.successor]);
        seen.extend(header.keeper);

        while let Some(pid) = holders.pop() {
            if !seen.insert(pid) {
                continue;
            }

            let holder = self.by_pid.remove(&pid).or_else(|| Holder::of(pid, session, &signals));
            let Some(mut holder) = holder else { continue };
            holder.notice_continuation(pid);
            if let Control::Signals { pidfd, .. } = &holder.control
                && pidfd_send_signal(pidfd, Signal::STOP) != Err(Errno::SRCH)
            {
                holders.extend(procfs::children(pid));
            }
            self.by_pid.insert(pid, holder);
        }
        self.by_pid.len() > known
    }

    /// Carries out the verdict on each process, and returns what has changed.
    pub fn settle(&mut self, verdict_on: impl Fn(SessionId) -> Verdict) -> Vec<SignaledProcess> {
        let mut changes = Vec::new();

        self.by_pid.retain(|&pid, holder| {
            holder.notice_continuation(pid);
            let verdict = verdict_on(holder.session);
            let is_new = std::mem::replace(&mut holder.verdict, verdict) != verdict;
            let effect = match &mut holder.control {
                Control::Signals { pidfd, was_running } => signal(pidfd, *was_running, verdict),
                Control::Terminal(terminal) => is_new.then(|| warn(terminal, &self.point, verdict)),
            };

            if let Some(effect) = effect.filter(|_| is_new) {
                let name = holder.name.clone();
                changes.push(SignaledProcess { pid, name, effect, at: clock::now() });
            }
            verdict == Verdict::Stop
        });
        changes
    }
}

impl Holder {
    /// `earlier` has the signals of all guards of this mount.
    fn of(pid: u32, session: SessionId, earlier: &[SignaledProcess]) -> Option<Holder> {
        let pidfd = processes::pidfd(pid).ok()?;
        let name = procfs::name(pid)?;

        let terminal = fd_scan::all(Box::new([pid].into_iter()), shells::terminal_may_wait).pop();
        let was_running =
            earlier.iter().any(|it| it.pid == pid && it.effect == SignalEffect::Stopped);
        let signals = Control::Signals { pidfd, was_running };
        let control = terminal.map_or(signals, Control::Terminal);
        Some(Holder { name, session, control, verdict: Verdict::Run })
    }

    /// Whoever has stopped a process may continue it. The guard then takes over.
    fn notice_continuation(&mut self, pid: u32) {
        if let Control::Signals { was_running, .. } = &mut self.control {
            *was_running = *was_running || !processes::is_stopped(pid);
        }
    }
}

/// A stop is repeated, because `fg` would undo it.
fn signal(pidfd: &OwnedFd, was_running: bool, verdict: Verdict) -> Option<SignalEffect> {
    let (signal, effect) = match verdict {
        Verdict::Kill => (Signal::KILL, SignalEffect::Killed),
        _ if !was_running => return None,
        Verdict::Stop => (Signal::STOP, SignalEffect::Stopped),
        Verdict::Run => (Signal::CONT, SignalEffect::Continued),
    };

    let is_refused = pidfd_send_signal(pidfd, signal) == Err(Errno::PERM);
    Some(if is_refused && verdict != Verdict::Run { SignalEffect::Refused } else { effect })
}

fn warn(terminal: &mut File, point: &str, verdict: Verdict) -> SignalEffect {
    let (news, effect) = match verdict {
        Verdict::Stop => ("may have lost", SignalEffect::Warned),
        Verdict::Kill => ("has lost", SignalEffect::Warned),
        Verdict::Run => ("still has", SignalEffect::Continued),
    };

    let line = format!("\r\nkeepfs: this shell {news} its locks in {point}\r\n");
    let _ = terminal.write_all(line.as_bytes());
    effect
}
