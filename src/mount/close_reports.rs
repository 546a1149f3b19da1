//! Tells the cluster of the files that this host has closed, which ends their holds.
//!
//! A close travels with the mount's next change, so a series of files costs no further log entry.
//! If none comes soon, a thread proposes it. That thread also ends the holds that nothing needs any
//! more, after a restart or a lost proposal.

use crate::cluster::health::paths::Paths;
use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::mount::MountCore;
use crate::tree::{Close, Command, Ino, Purpose, SessionId, WriteCommand};
use crate::util::threads::Shutdown;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

/// How long a close waits for a change to travel with, and the least time between two reports.
const DELAY: Duration = Duration::from_millis(2);
const SPACING: Duration = Duration::from_millis(10);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a hold stays that no open file needs. A new draft has its hold before its handle.
const DRAFT_KEPT_FOR: Duration = Duration::from_secs(30);
const PART_KEPT_FOR: Duration = Duration::from_secs(1800);

#[derive(Default)]
pub(super) struct CloseReports {
    queue: Mutex<Queue>,
    wake: OnceLock<Sender<()>>,
}

#[derive(Default)]
struct Queue {
    closes: Vec<Close>,
    due: Option<Instant>,
    last_report: Option<Instant>,
}

/// Starts the thread, which ends with the mount.
pub(super) fn start(core: &Arc<MountCore>) -> io::Result<()> {
    let (wake, woken) = bounded(1);
    core.close_reports.wake.set(wake).expect("a mount starts the thread once");

    let weak = Arc::downgrade(core);
    Ok(core.threads.spawn_blocking("mount-closes", move || run(&weak, &woken))?)
}

impl CloseReports {
    pub fn add(&self, close: Close) {
        let mut queue = self.queue.lock();
        queue.closes.push(close);

        let earliest = queue.last_report.map(|at| at + SPACING);
        queue.due = queue.due.or(earliest.max(Some(Instant::now() + DELAY)));
        self.wake.get().into_iter().for_each(|wake| _ = wake.try_send(()));
    }
}

impl MountCore {
    /// Queues the end of a hold, if this host has it.
    pub(super) fn report_close(&self, ino: Ino, purpose: Purpose) {
        if self.has_hold(ino, purpose) {
            self.close_reports.add(Close::last(ino, purpose));
        }
    }

    pub(super) fn has_hold(&self, ino: Ino, purpose: Purpose) -> bool {
        self.last_session().is_some_and(|own| self.cluster.tree().has_hold(own, ino, purpose))
    }

    /// Returns whether any host has changed the file in place, and still has it open.
    pub(super) fn is_being_written(&self, ino: Ino) -> bool {
        let closed_in = self.last_session().filter(|_| !self.handles.has_writers(ino));
        self.cluster.tree().writing_sessions(ino).any(|session| Some(session) != closed_in)
    }

    /// Adds the queued closes to a command, and that its file stays open. Returns those closes,
    /// which must be queued again if the command fails.
    pub(super) fn add_closes(&self, command: &mut Command, stays_open: bool) -> Vec<Close> {
        if !command.carries_closes() {
            return Vec::new();
        }

        let closed = self.take_closes();
        if stays_open || !closed.is_empty() {
            let inner = std::mem::replace(command, Command::Work);
            let outer =
                WriteCommand::InPlace { closed: closed.clone(), stays_open, command: inner };
            *command = outer.to_command();
        }
        closed
    }

    fn take_closes(&self) -> Vec<Close> {
        let mut queue = self.close_reports.queue.lock();
        let count = queue.closes.len().min(WORK_IN_ONE_ENTRY_MAX);
        let mut closes = Vec::from_iter(queue.closes.drain(..count));
        if count > 0 {
            queue.last_report = Some(Instant::now());
            queue.due = queue.due.filter(|_| !queue.closes.is_empty());
        }
        drop(queue);

        for close in closes.iter_mut().filter(|it| it.purpose == Purpose::InPlace) {
            close.is_last = !self.handles.has_writers(close.ino);
        }
        closes
    }

    /// Proposes the queued closes. If that fails, the sweep finds their holds.
    fn propose_closes(&self) {
        let closes = self.take_closes();
        if let Some(session) = self.cluster.session().filter(|_| !closes.is_empty()) {
            self.cluster.submit(session, WriteCommand::Close(closes).to_command(), Box::new(drop));
        }
    }

    /// Returns how long a hold stays, or `None` while an open file needs it.
    fn remaining_life(&self, Close { ino, purpose, .. }: Close) -> Option<Duration> {
        let has_draft =
            || self.drafts.of_file(ino).iter().any(|draft| draft.progress.lock().hold == purpose);

        match purpose {
            Purpose::InPlace => (!self.handles.has_writers(ino)).then_some(SWEEP_INTERVAL),
            Purpose::Draft(_) if has_draft() => None,
            Purpose::Draft(_) if self.drafts.is_of_predecessor(purpose) => Some(SWEEP_INTERVAL),
            Purpose::Draft(_) => Some(DRAFT_KEPT_FOR),
            Purpose::Scratch => (!self.handles.is_open(ino)).then(|| self.scratch_life(ino)),
            Purpose::Part => Some(PART_KEPT_FOR),
        }
    }

    /// Closes the holds that have been unneeded for long enough. `unneeded` says since when.
    fn sweep_holds(&self, session: SessionId, unneeded: &mut BTreeMap<Close, Instant>) {
        let earlier = std::mem::take(unneeded);
        let holds = Vec::from_iter(self.cluster.tree().holds_of(session));

        for hold in holds {
            let Some(life) = self.remaining_life(hold) else { continue };
            let since = earlier.get(&hold).copied().unwrap_or_else(Instant::now);
            if since.elapsed() < life
                || hold.purpose == Purpose::Scratch && !self.keep_scratch(session, hold.ino)
            {
                unneeded.insert(hold, since);
                continue;
            }

            if self.drafts.is_of_predecessor(hold.purpose) {
                let tree = self.cluster.tree();
                let paths = Paths::of(&tree, hold.ino, tree.future_place(hold.ino));
                drop(tree);
                self.report_unsaved(paths, "the daemon has stopped meanwhile");
            }
            self.report_close(hold.ino, hold.purpose);
        }
        self.forget_ended_scratch();
    }
}

fn run(core: &Weak<MountCore>, woken: &Receiver<()>) {
    let shutdown = Shutdown::current();
    let mut unneeded = BTreeMap::new();
    let mut swept = Instant::now();

    while let Some(core) = core.upgrade() {
        if swept.elapsed() >= SWEEP_INTERVAL {
            // Until the mount is served, it may lack the files of its predecessor.
            let is_ready = core.channel.kernel.get().is_some() && core.cluster.has_quorum();
            if let Some(session) = core.cluster.session().filter(|_| is_ready) {
                core.sweep_holds(session, &mut unneeded);
            }
            for unlink in core.deferred_unlinks.take_overdue() {
                core.finish_unlink(unlink, Box::new(|| ()));
            }
            swept = Instant::now();
        }

        let due = core.close_reports.queue.lock().due;
        let left = due.map(|due| due.saturating_duration_since(Instant::now()));
        if left == Some(Duration::ZERO) {
            core.propose_closes();
        }
        drop(core);

        let goes_on = match left {
            Some(left) => shutdown.sleep(left),
            None => {
                shutdown.recv_timeout(woken, SWEEP_INTERVAL) != Err(RecvTimeoutError::Disconnected)
            }
        };
        if !goes_on {
            return;
        }
    }
}
