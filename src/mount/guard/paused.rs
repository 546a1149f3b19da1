//! The processes that a guard has paused, until their session resumes or ends.
//!
//! Their frozen groups are named `keepfs-paused-PLACE-MOUNT-SESSION`. PLACE stands for the daemon's
//! directory and the mount point, and MOUNT for the holdings. A new guard thus finds what a crashed
//! one has left, and knows whether the locks can still exist.

use super::Assignment;
use crate::cluster::clock;
use crate::cluster::health::SignalEffect;
use crate::mount::holdings::{Cause, GuardAction, HoldingsFile, Signal};
use crate::procfs::freezer::FrozenGroup;
use crate::procfs::pause::{Method, Pause};
use crate::procfs::sighting::Sighting;
use crate::procfs::{self, fd_scan, shells};
use crate::tree::{Ino, SessionId};
use crate::util::escape;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// What the holders of a session's locks may do.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Verdict {
    Run,
    Stop,
    Kill,
}

pub(super) struct PausedHolders {
    holdings: Arc<HoldingsFile>,
    /// The mount point, escaped for a terminal.
    point: String,
    /// The name of a frozen group, up to its PLACE and up to its MOUNT.
    place_prefix: String,
    mount_prefix: String,
    pauses: BTreeMap<SessionId, Pause>,
    by_pid: BTreeMap<u32, Holder>,
}

struct Holder {
    name: String,
    cause: Cause,
    /// An interactive shell is only told. Its other jobs have nothing to do with the lock.
    terminal: Option<File>,
    /// The last verdict that was reported.
    verdict: Verdict,
}

impl PausedHolders {
    pub fn new(assignment: &Assignment, holdings: Arc<HoldingsFile>) -> io::Result<PausedHolders> {
        let Assignment { point, unlogged, .. } = assignment;
        let scope = procfs::pid_scope().unwrap_or_default();
        let place = format!("{} {} {scope}", point.display(), unlogged.display());
        let place_prefix = format!("keepfs-paused-{:x}-", xxh3_64(place.as_bytes()));

        Ok(PausedHolders {
            point: escape::line(point.display()),
            mount_prefix: format!("{place_prefix}{}-", holdings.file.metadata()?.ino()),
            place_prefix,
            holdings,
            pauses: BTreeMap::new(),
            by_pid: BTreeMap::new(),
        })
    }

    /// Takes over what earlier guards have paused. The holders of another mount's locks count as
    /// those of [`SessionId::NONE`], and are killed.
    pub fn adopt(&mut self) {
        for GuardAction { signal, cause, .. } in self.holdings.actions() {
            let seen = Sighting { pid: signal.pid, at: Duration::from_nanos(signal.at) };
            if signal.effect == SignalEffect::Stopped {
                let running = running(Some(seen));
                if cause.method == Method::Signals && !running.is_empty() {
                    self.pause_of(cause.session).adopt_stopped(seen.pid);
                }
                let holder =
                    Holder { name: signal.name, cause, terminal: None, verdict: Verdict::Stop };
                self.by_pid.insert(seen.pid, holder);
                running.into_iter().for_each(|pid| _ = self.pause_of(cause.session).add(pid));
            }
        }

        for group in FrozenGroup::find(&self.place_prefix) {
            let session = group.name().strip_prefix(&self.mount_prefix).map(str::parse);
            let session = session.and_then(Result::ok).map_or(SessionId::NONE, SessionId);
            self.pause(group.members(), session, None);
            self.pause_of(session).adopt_group(group);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_pid.is_empty() && self.pauses.is_empty()
    }

    pub fn pause_of(&mut self, session: SessionId) -> &mut Pause {
        let new = || Pause::new(format!("{}{}", self.mount_prefix, session.0));
        self.pauses.entry(session).or_insert_with(new)
    }

    /// Pauses the holders of `lock` and their descendants. Returns whether one of them is new.
    pub fn pause(&mut self, mut holders: Vec<u32>, session: SessionId, lock: Option<Ino>) -> bool {
        let header = self.holdings.header();
        let known = self.by_pid.len();
        // A holder may have started the daemon, which must run for the session to resume.
        let mut seen = BTreeSet::from([1, std::process::id(), header.daemon, header.successor]);
        seen.extend(header.keeper);

        let cause = Cause { session, lock, method: Method::default() };
        while let Some(pid) = holders.pop() {
            if !seen.insert(pid) {
                continue;
            }

            let holder = self.by_pid.remove(&pid).or_else(|| Holder::of(pid, cause));
            let Some(mut holder) = holder else { continue };
            if holder.terminal.is_none()
                && let Some(method) = self.pause_of(holder.cause.session).add(pid)
            {
                holder.cause.method = method;
                holders.extend(procfs::children(pid));
            }
            self.by_pid.insert(pid, holder);
        }
        self.by_pid.len() > known
    }

    /// Carries out the verdict on each process, and returns what has changed.
    pub fn settle(&mut self, verdict_on: impl Fn(SessionId) -> Verdict) -> Vec<GuardAction> {
        let verdict_on = |it| if it == SessionId::NONE { Verdict::Kill } else { verdict_on(it) };
        let mut told_to_stop = BTreeSet::new();
        self.pauses.retain(|session, pause| {
            match verdict_on(*session) {
                Verdict::Run => pause.resume(),
                Verdict::Stop => told_to_stop.extend(pause.hold()),
                Verdict::Kill => pause.kill(),
            }
            !pause.is_over()
        });

        let mut changes = Vec::new();
        self.by_pid.retain(|&pid, holder| {
            let was_told_to_stop = told_to_stop.contains(&pid);
            let verdict =
                if was_told_to_stop { Verdict::Kill } else { verdict_on(holder.cause.session) };

            if std::mem::replace(&mut holder.verdict, verdict) != verdict {
                let effect = holder.announce(&self.point);
                let signal = Signal { pid, name: holder.name.clone(), effect, at: clock::now() };
                changes.push(GuardAction { signal, cause: holder.cause, was_told_to_stop });
            }
            verdict == Verdict::Stop
        });
        changes
    }

    /// Cleans up after the last verdicts, none of which may be a stop.
    pub fn finish(&mut self) {
        assert!(self.by_pid.is_empty(), "no holder is paused");
        self.pauses.values_mut().for_each(Pause::finish);
    }
}

/// Returns the pid of a process if it still runs. Skips one that is slow to inspect.
pub(super) fn running(process: Option<Sighting>) -> Vec<u32> {
    fd_scan::all(Box::new(process.into_iter()), |it| it.is_running_may_wait().then_some(it.pid))
}

impl Holder {
    fn of(pid: u32, cause: Cause) -> Option<Holder> {
        // The holdings have room for the kernel's 15 bytes.
        let name = procfs::name(pid)?.replace(char::REPLACEMENT_CHARACTER, "?");
        Some(Holder { name, cause, terminal: shells::terminal(pid), verdict: Verdict::Run })
    }

    /// Returns the effect of a new verdict, and tells an interactive shell of it.
    fn announce(&mut self, point: &str) -> SignalEffect {
        match (&mut self.terminal, self.verdict) {
            (Some(terminal), verdict) => warn(terminal, point, verdict),
            (None, Verdict::Run) => SignalEffect::Continued,
            (None, _) if self.cause.method == Method::Refused => SignalEffect::Refused,
            (None, Verdict::Stop) => SignalEffect::Stopped,
            (None, Verdict::Kill) => SignalEffect::Killed,
        }
    }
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
