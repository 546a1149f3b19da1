//! Generates inotify events on this host for changes made on other hosts.
//!
//! The kernel fires events only for operations made through a mount; invalidating a dentry or a
//! page fires none. So a helper process replays each remote change through the local mount. The
//! daemon recognizes the helper by its pid and replies without changing anything. The daemon cannot
//! replay changes itself: on exit, closing its descriptors on its own mount would deadlock.
//!
//! 1. [`events`] translates applied changes into events. The invalidator queues them
//!    after it has invalidated the kernel's caches, and never blocks on this module.
//! 2. `EventQueue` keeps them in order until `Watchers` knows whether any process watches them.
//!    It scans `/proc` after a change, using at most 2 % of a core.
//! 3. `Replayer` sends one event at a time to the helper, as an action.
//! 4. The daemon serves the helper's requests from an `Overlay`, which shows the affected names
//!    as they were before the change: a new name is still absent, a deleted one still exists.
//!
//! A failure here loses an event, but never blocks a reply or an unmount. A process that executes a
//! file while a write to it is being replayed does wait (see `ExecGuard`).
//!
//! # The helper's view
//!
//! The helper sets the modification time instead of writing or truncating. No data would be lost if
//! the daemon ever mistook it for another process. In the overlay, a directory that has since been
//! removed appears under a name in `.keepfs`.
//!
//! # Races with local programs
//!
//! A local change to a name overrides a pending event for it. The daemon checks that again while
//! the kernel holds the directory lock for the helper.
//!
//! Other programs must not see the overlay, or disturb it. A name that is being replayed is
//! therefore not cached, and neither is its absence. A lookup that leads to the target of a
//! replayed directory move waits for that move.

mod deliver;
mod event;
pub(crate) mod helper;
pub(crate) mod likely_watchers;
mod missed;
mod moved_directories;
mod overlay;
mod queue;
mod renames;
pub(crate) mod saved_events;
pub(crate) mod saved_names;
mod shared;
mod snapshot_diff;
mod watchers;

pub use event::{EntryKey, Event, events};

pub use queue::ReplayInput;
pub use shared::InotifyReplay;
pub use snapshot_diff::SnapshotDiff;

use crate::mount::MountCore;
use crate::procfs;
use crate::procfs::submounts::Submounts;
use crate::tree::{Ino, Kind};
use crossbeam_channel::{Receiver, bounded};
use helper::Helper;
use helper::actions::Action;
use helper::exec_guard::ExecGuard;
use likely_watchers::LikelyWatchers;
use moved_directories::MovedDirectories;
use overlay::Overlay;
use queue::{EventQueue, SYNTHETIC, SequencedEvent};
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use watchers::Watchers;

/// Delay before a new file that is still empty is reported as closed, if its creator reports no
/// close: a daemon or a ZooKeeper client.
const EMPTY_CLOSE_DELAY: Duration = Duration::from_millis(50);
/// Maximum time for which events are batched while no watcher is known.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(50);
/// Number of helper failures after which an event is dropped.
const HELPER_FAILURES_MAX: u32 = 3;

/// The part of a mount that replays remote changes and serves the helper's requests.
pub(crate) struct Inotify {
    core: Arc<MountCore>,
    pub(super) replay: InotifyReplay,
    pub(super) likely_watchers: LikelyWatchers,
    exec_guard: ExecGuard,
}

/// The state of the thread that replays events.
struct Replayer {
    inotify: Arc<Inotify>,
    /// The keepfs binary. Its `replay` subcommand is the helper.
    program: PathBuf,
    mountpoint: PathBuf,
    device: Device,
    pending: EventQueue,
    /// For events up to this sequence number, all renames that preceded the resolution of their
    /// names have been received.
    caught_up: u64,
    /// New files not yet written to, each with the time at which to report it as closed.
    empty_files: VecDeque<(Instant, Ino)>,
    moved_directories: MovedDirectories,
    watchers: Watchers,
    submounts: Submounts,
    helper: Option<Helper>,
    /// When to make the idle helper release the mount. `None` if it has nothing open.
    helper_release_at: Option<Instant>,
    /// Earliest time to retry after the helper failed to start.
    restart_at: Option<Instant>,
    /// Helper failures since the last completed action.
    helper_failures: u32,
}

/// The device number of a filesystem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Device {
    pub major: u32,
    pub minor: u32,
}

/// Parses `MAJOR:MINOR`.
impl FromStr for Device {
    type Err = String;
    fn from_str(text: &str) -> Result<Device, String> {
        let parts = text.split_once(':').and_then(|(major, minor)| {
            Some(Device { major: major.parse().ok()?, minor: minor.parse().ok()? })
        });
        parts.ok_or_else(|| format!("invalid device number {text:?}: expected MAJOR:MINOR"))
    }
}

impl Inotify {
    pub(super) fn new(core: &Arc<MountCore>) -> Arc<Inotify> {
        Arc::new(Inotify {
            core: Arc::clone(core),
            replay: InotifyReplay::default(),
            likely_watchers: LikelyWatchers::default(),
            exec_guard: ExecGuard::default(),
        })
    }

    /// Starts the thread that replays remote changes through the mount at `mountpoint`.
    ///
    /// The thread runs until [`InotifyReplay::close`], and then closes the returned channel.
    /// Returns `None` if the mount's device number is unknown. Fails if no thread can be started.
    pub(crate) fn start(
        self: &Arc<Self>,
        program: PathBuf,
        mountpoint: PathBuf,
    ) -> io::Result<Option<Receiver<()>>> {
        let Some(device) = self.core.channel.device.get().and_then(|device| device.parse().ok())
        else {
            log::warn!(
                "inotify reports only local changes: cannot find {} in the mount table",
                mountpoint.display()
            );
            self.replay.close();
            return Ok(None);
        };
        let _ = self.replay.mount_table.set(procfs::own_mount_table_changes()?);
        let replayer = Replayer {
            inotify: Arc::clone(self),
            program,
            mountpoint,
            device,
            pending: EventQueue::default(),
            caught_up: 0,
            empty_files: VecDeque::new(),
            moved_directories: MovedDirectories::default(),
            watchers: Watchers::new(device),
            submounts: Submounts::new(self.core.channel.device.get())?,
            helper: None,
            helper_release_at: None,
            restart_at: None,
            helper_failures: 0,
        };
        let (exit_sender, exited) = bounded(0);
        let run = move || {
            replayer.run();
            drop(exit_sender);
        };
        self.core.threads.spawn_blocking("mount-replay", run)?;
        Ok(Some(exited))
    }
}

impl Replayer {
    fn run(mut self) {
        let inotify = Arc::clone(&self.inotify);
        let mut inputs = Vec::new();
        self.pending.grow_for(inotify.core.cluster.tree().usage().inodes);
        while inotify.replay.take(&mut inputs, self.prepare_wait()) {
            self.enqueue(&mut inputs);
            // Replay one event at a time: new input may make the next one redundant.
            match self.next_event() {
                Some(event) if self.replay(&event) => self.track_empty_file(&event.1),
                Some(event) => self.requeue(event),
                None => {
                    self.look_up_moved_directory();
                    self.release_if_idle();
                    self.scan_step();
                }
            }
            if self.pending.is_empty() {
                inotify.replay.mark_idle();
            }
        }

        let closed = |(_, ino): &(Instant, Ino)| Event::closed(*ino, &inotify.core.cluster.tree());
        let left = self.empty_files.iter().filter_map(closed).chain(self.pending.drain());
        inotify.replay.put_back(left.map(ReplayInput::Foreign).collect());
    }

    fn enqueue(&mut self, inputs: &mut Vec<ReplayInput>) {
        if !inputs.is_empty() {
            self.pending.grow_for(self.inotify.core.cluster.tree().usage().inodes);
        }
        self.moved_directories.receive(inputs);
        self.pending.extend(inputs.drain(..), self.watchers.known());
    }

    /// Returns the next wake-up time, and lets input accumulate while no watcher is known: until
    /// the next scan it could only be queued, which is not worth a wake-up.
    fn prepare_wait(&self) -> Option<Instant> {
        let at = self.next_deadline();
        if let Some(at) = at.filter(|_| self.pending.has_undecided() && self.watchers.is_empty()) {
            self.inotify.replay.batch_until(at.min(Instant::now() + BATCH_DELAY_MAX));
        }
        at
    }

    /// Returns when work is next due without new input, or `None` if never.
    fn next_deadline(&self) -> Option<Instant> {
        let now = Instant::now();
        if self.watchers.is_scanning() {
            return Some(now);
        }
        let closed_at = self.empty_files.front().map(|(time, _)| *time);
        let replay = if self.pending.has_ready() { Some(now) } else { closed_at };
        let replay = replay.map(|time| self.backoff_until().map_or(time, |until| until.max(time)));
        let looks = [self.watchers.next_recheck_at(), self.watchers.next_sample_at()];
        let scan = looks.into_iter().flatten().fold(self.watchers.next_scan_at(), Instant::min);
        let scan = self.pending.has_undecided().then_some(scan);
        [replay, scan, self.moved_directories.due_at(), self.helper_release_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Makes the kernel look up the next moved directory that is due.
    fn look_up_moved_directory(&mut self) {
        let action = self
            .moved_directories
            .take_due()
            .and_then(|directory| self.inotify.lookup_action(directory));
        let is_helper_available = self.backoff_until().is_none_or(|until| until <= Instant::now());
        if let Some(action) = action.filter(|_| is_helper_available) {
            self.perform(Overlay::default(), &action);
        }
    }

    /// Makes the helper release the mount once it has been idle for a while.
    fn release_if_idle(&mut self) {
        if self.helper_release_at.is_some_and(|time| time <= Instant::now()) {
            if self.helper.is_some() {
                self.perform(Overlay::default(), &Action::Rest);
            }
            self.helper_release_at = None;
        }
    }

    /// Returns when a new helper may be started, or `None` if one is running or no start has
    /// failed.
    fn backoff_until(&self) -> Option<Instant> {
        self.restart_at.filter(|_| self.helper.is_none())
    }

    fn next_event(&mut self) -> Option<SequencedEvent> {
        if self.backoff_until().is_some_and(|until| Instant::now() < until) {
            return None;
        }
        self.pending.next().or_else(|| Some((SYNTHETIC, self.take_due_close()?)))
    }

    /// Requeues an event whose helper failed, or drops it after `HELPER_FAILURES_MAX` failures.
    fn requeue(&mut self, event: SequencedEvent) {
        match self.helper_failures >= HELPER_FAILURES_MAX {
            true => self.helper_failures = 0,
            false => self.pending.requeue(event),
        }
    }

    /// Tracks new files until they are written or closed.
    fn track_empty_file(&mut self, event: &Event) {
        match event {
            Event::Made { ino, kind: Kind::File, .. } => {
                self.empty_files.push_back((Instant::now() + EMPTY_CLOSE_DELAY, *ino));
            }
            Event::Written { ino: reported, .. } | Event::Closed { ino: reported, .. } => {
                self.empty_files.retain(|(_, ino)| ino != reported);
            }
            _ => {}
        }
    }

    /// Returns the close event for the oldest new file, if it is due and the file is still empty.
    fn take_due_close(&mut self) -> Option<Event> {
        self.empty_files.front().filter(|(time, _)| *time <= Instant::now())?;
        let (_, ino) = self.empty_files.pop_front()?;
        Event::closed(ino, &self.inotify.core.cluster.tree())
    }

    /// Advances the search for watchers: rechecks the known ones, or scans one more process.
    fn scan_step(&mut self) {
        let used_at = self.inotify.core.read_lease.used_at();
        if used_at.is_some_and(|used_at| self.watchers.is_complete(used_at))
            && Instant::now() >= self.watchers.next_scan_at()
        {
            self.watchers.skip_scan();
            self.pending.ask();
            self.pending.admit(self.watchers.known());
            return self.pending.drop_unwatched();
        }

        if self.pending.has_undecided() && self.watchers.sample(&self.inotify.likely_watchers) {
            return self.pending.admit(self.watchers.known());
        }

        let may_recheck =
            self.watchers.next_recheck_at().is_some_and(|time| time <= Instant::now());
        if may_recheck && self.pending.has_undecided() && self.watchers.recheck() {
            return self.pending.admit(self.watchers.known());
        }
        if !self.watchers.is_scanning() {
            let needs_scan = self.pending.has_undecided() || self.watchers.is_stale();
            if !needs_scan || Instant::now() < self.watchers.next_scan_at() {
                return;
            }
            self.watchers.begin_scan();
            self.pending.ask();
        }
        let found = self.watchers.step();
        if found || !self.watchers.is_scanning() {
            self.pending.admit(self.watchers.known());
        }
        if !self.watchers.is_scanning() {
            self.pending.drop_unwatched();
        }
    }
}
