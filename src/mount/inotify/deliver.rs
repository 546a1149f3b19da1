//! Delivers one event through the helper: revalidates it against the tree, builds its overlay and
//! retries.

use super::Replayer;
use super::event::{Binding, EntryKey, Event};
use super::helper::Helper;
use super::helper::actions::{self, Action};
use super::overlay::Overlay;
use super::queue::{SYNTHETIC, SequencedEvent};
use crate::tree::{Ino, Kind, Zxid};
use crossbeam_channel::bounded;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

/// Maximum attempts per event while its entries keep changing or the kernel uses cached dentries.
const ATTEMPTS_MAX: u32 = 100;
/// Maximum attempts when the failure probably means that no watcher is left.
const FEW_ATTEMPTS: u32 = 3;
/// Maximum attempts for a file that is being executed. A script counts as such only until its
/// interpreter starts.
const EXEC_ATTEMPTS_MAX: u32 = 10;
/// Maximum attempts (about 250 ms) for a rename that the kernel rejects. The limit is low because
/// later events wait, and a delete and a create can be reported instead.
const RENAME_ATTEMPTS_MAX: u32 = 35;
/// Linear backoff between attempts, two seconds in total. A directory on the path may stay locked
/// for the duration of a commit.
const BACKOFF_STEP: Duration = Duration::from_micros(400);
/// Maximum wait for the invalidator, which normally lags little. After a timeout an event
/// may be lost.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// Idle time after which the helper releases the mount.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay before retrying after the helper failed to start.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// The result of delivering an event.
#[derive(PartialEq)]
enum DeliveryOutcome {
    Done,
    /// The event was partly or wholly obsolete. Any valid part was delivered.
    Partial,
    Rejected,
    NoHelper,
}

impl Replayer {
    /// Replays one event. Returns `false` if the helper failed or could not be started.
    pub(super) fn replay(&mut self, event: &SequencedEvent) -> bool {
        if let Some(closed) = self.close_before_rename(&event.1) {
            self.deliver(&(SYNTHETIC, closed));
        }
        if !event.1.is_of_names() && event.0 > self.caught_up {
            self.caught_up = self.pending.last_sequence();
            let zxid = self.inotify.core.cluster.tree().zxid();
            self.catch_up(zxid);
        }
        let has_helper = self.deliver(&self.pending.with_original_name(event));
        self.inotify.replay.reserve(Vec::new());
        has_helper
    }

    /// Returns the close event to deliver first when a new, still empty file is renamed. It uses
    /// the old name.
    fn close_before_rename(&mut self, event: &Event) -> Option<Event> {
        let Event::Moved { from, ino, .. } = event else { return None };
        self.empty_files.remove(self.empty_files.iter().rposition(|(_, new)| new == ino)?);
        let closed = Event::closed(*ino, &self.inotify.core.cluster.tree());
        closed.map(|_| Event::Closed { at: from.clone(), ino: *ino })
    }

    /// Delivers an event. A rename that the kernel rejects is delivered as a delete and a create.
    /// Returns `false` if there is no helper.
    fn deliver(&mut self, event: &SequencedEvent) -> bool {
        let is_entangled = event.1.is_entangled(&self.inotify.core.cluster.tree());
        let outcome = if is_entangled {
            DeliveryOutcome::Rejected
        } else {
            self.deliver_with_retries(event, false)
        };
        let has_helper = match outcome {
            DeliveryOutcome::Done => return true,
            DeliveryOutcome::Partial => true,
            DeliveryOutcome::Rejected => {
                let mut halves = event.1.halves().into_iter();
                halves.all(|half| {
                    self.deliver_with_retries(&(event.0, half), true) != DeliveryOutcome::NoHelper
                })
            }
            DeliveryOutcome::NoHelper => false,
        };
        has_helper && event.1.victim().is_none_or(|(ino, kind)| self.deliver_delete_self(ino, kind))
    }

    /// Fires `IN_DELETE_SELF` for a watched inode, even if the removal of its name could not be
    /// replayed. Returns `false` if there is no helper.
    fn deliver_delete_self(&mut self, ino: Ino, kind: Kind) -> bool {
        let delete_self = || {
            self.inotify
                .delete_self_action(ino, kind)
                .filter(|_| self.watchers.known().contains(ino))
        };
        let Some((scene, action)) = delete_self() else { return true };
        for attempt in 0..FEW_ATTEMPTS {
            thread::sleep(BACKOFF_STEP * attempt);
            match self.perform(scene.clone(), &action) {
                Some(libc::ESTALE) => {}
                errno => return errno.is_some(),
            }
        }
        true
    }

    /// Tries to deliver an event, retrying transient errors. For `use_placeholder`, see
    /// [`Overlay::with_placeholder`].
    fn deliver_with_retries(
        &mut self,
        original: &SequencedEvent,
        use_placeholder: bool,
    ) -> DeliveryOutcome {
        for attempt in 0..ATTEMPTS_MAX {
            thread::sleep(BACKOFF_STEP * attempt);
            let Some((event, names)) = self.revalidate(original) else {
                return DeliveryOutcome::Partial;
            };
            let Some((action, deleted_directories)) = self.inotify.action_for_event(&event) else {
                return DeliveryOutcome::Partial;
            };
            // Reset the change flag: `build_overlay` sees all mounts made up to this point.
            self.inotify.replay.have_mounts_changed();
            let checks_mounts = attempt < ATTEMPTS_MAX / 2;
            let Some(overlay) = self.build_overlay(&event, &action) else {
                return DeliveryOutcome::Partial;
            };
            let use_placeholder = use_placeholder || self.removes_live_directory(&event);
            let overlay = if use_placeholder { overlay.with_placeholder() } else { overlay };
            // A directory that this host removed is permanently dead in its kernel.
            let may_be_dead = !deleted_directories.is_empty() && attempt >= FEW_ATTEMPTS;
            let may_invalidate = !overlay.names.is_empty() && attempt < FEW_ATTEMPTS;
            self.reserve(&event, &overlay, attempt);
            let overlay =
                Overlay { expected: names, deleted_directories, checks_mounts, ..overlay };
            match self.perform_with_exec_guard(overlay, &action, attempt) {
                Some(libc::ENOENT) if may_be_dead => return DeliveryOutcome::Partial,
                // An entry has changed in the meantime, or the file is being executed.
                Some(libc::EAGAIN) => {}
                // Something was mounted in the meantime, possibly on one of the entries.
                Some(libc::ENOMEM) => {}
                Some(libc::ENOENT | libc::EEXIST | libc::ESTALE)
                    if checks_mounts && self.inotify.replay.have_mounts_changed() => {}
                Some(libc::ESTALE)
                    if attempt >= RENAME_ATTEMPTS_MAX && matches!(event, Event::Moved { .. }) =>
                {
                    return DeliveryOutcome::Rejected;
                }
                // The kernel has cached the entry, or its absence, again since it was invalidated.
                Some(libc::ENOENT | libc::EEXIST | libc::ESTALE) if event.is_of_names() => {
                    self.inotify.invalidate_event_entries(&event);
                }
                // Another process has looked up a name that the file no longer has.
                Some(libc::ENOENT) if may_invalidate => {
                    self.inotify.invalidate_event_entries(&event)
                }
                Some(0) if event == original.1 => return DeliveryOutcome::Done,
                Some(0) => return DeliveryOutcome::Partial,
                None => return DeliveryOutcome::NoHelper,
                Some(errno) => {
                    let error = io::Error::from_raw_os_error(errno);
                    log::debug!("no inotify event for {event:?}: {error}");
                    return DeliveryOutcome::Rejected;
                }
            }
        }
        DeliveryOutcome::Rejected
    }

    /// Keeps the event's entries out of the kernel's cache, where caching would prevent the replay.
    fn reserve(&self, event: &Event, overlay: &Overlay, attempt: u32) {
        if event.is_of_names() || attempt > 0 {
            self.inotify.replay.reserve(event.places().cloned().collect());
        }
        // If the directory is cached at its new name, looking up the old name would move that
        // dentry, and it would briefly stay valid there.
        if attempt == 0 && overlay.moves_directory() {
            self.inotify.invalidate_event_entries(event);
        }
    }

    /// Returns whether the event removes a directory that still exists, as the remainder of a
    /// rename can. The kernel would reject all further operations in that directory.
    fn removes_live_directory(&self, event: &Event) -> bool {
        let Event::Removed { ino, kind: Kind::Directory, .. } = *event else { return false };
        let tree = self.inotify.core.cluster.tree();
        tree.path(ino).is_some() && self.inotify.core.view.contains(ino, &tree)
    }

    /// Builds the overlay for an event, or returns `None` if the event must be skipped.
    ///
    /// Overriding an entry would detach the mounts at or below it. Above such a mount, only events
    /// that need no overlay are delivered. A mount of another namespace costs no event: it gives
    /// way if its name changes.
    fn build_overlay(&mut self, event: &Event, action: &Action) -> Option<Overlay> {
        let covered = |mounts: &[PathBuf]| {
            let mut paths = action.paths().map(actions::Path::absolute);
            paths.find(|path| mounts.iter().any(|mount| mount.starts_with(path)))
        };

        if let Some(path) = covered(self.submounts.own()) {
            let is_mount_point = self.submounts.own().contains(&path);
            return (!event.is_of_names() && !is_mount_point).then(Overlay::default);
        }

        let spares_mount = !event.is_of_names() && covered(self.submounts.elsewhere()).is_some();
        Some(if spares_mount { Overlay::default() } else { event.scene() })
    }

    /// Returns the part of an event that is still valid, and the current bindings of its entries.
    ///
    /// An entry that has changed since stays valid if a queued event reports that change. Otherwise
    /// this host changed it, and the kernel has already reported that.
    fn revalidate(&mut self, (number, event): &SequencedEvent) -> Option<(Event, Vec<Binding>)> {
        let tree = self.inotify.core.cluster.tree();
        let zxid = tree.zxid();
        let resolve = |(at, _): &Binding| (at.clone(), tree.lookup(at.0, &at.1).ok());
        let (outcome, names) = (event.outcome(), event.outcome().iter().map(resolve).collect());
        drop(tree);
        if names == outcome {
            return Some((event.clone(), names));
        }
        self.catch_up(zxid);
        let is_valid = |place: &EntryKey| {
            let is_unchanged = names
                .iter()
                .zip(&outcome)
                .any(|(now, expected)| now == expected && now.0 == *place);
            is_unchanged || self.pending.has_later_event(*number, place)
        };
        let remainder = event.clone().restricted_to(is_valid)?;
        let is_in_remainder =
            |(at, _): &Binding| remainder.outcome().iter().any(|(place, _)| place == at);
        Some((remainder.clone(), names.into_iter().filter(is_in_remainder).collect()))
    }

    /// Waits until `zxid` is visible, and queues all input up to it.
    fn catch_up(&mut self, zxid: Zxid) {
        let (sender, receiver) = bounded(1);
        let on_visible = move || {
            let _ = sender.send(());
        };
        self.inotify.core.invalidation.watermark.after(zxid, Box::new(on_visible));
        let _ = receiver.recv_timeout(CATCH_UP_TIMEOUT);
        let mut inputs = Vec::new();
        self.inotify.replay.take(&mut inputs, Some(Instant::now()));
        self.enqueue(&mut inputs);
    }

    /// Like [`Replayer::perform`], but never opens a file for writing while it is being executed.
    fn perform_with_exec_guard(
        &mut self,
        overlay: Overlay,
        action: &Action,
        attempt: u32,
    ) -> Option<i32> {
        let Action::Close { ino, .. } = action else {
            return self.perform(overlay, action);
        };
        if self.helper.is_none() {
            self.start_helper();
            self.helper.as_ref()?;
        }
        Arc::clone(&self.inotify).with_exec_blocked(Ino(*ino), |is_executing| match is_executing {
            false => self.perform(overlay, action),
            true if attempt < EXEC_ATTEMPTS_MAX => Some(libc::EAGAIN),
            true => Some(libc::ETXTBSY),
        })
    }

    /// Runs `action` in the helper under `overlay`, starting a helper if needed. Returns the errno
    /// (0 for success), or `None` if there is no helper.
    pub(super) fn perform(&mut self, overlay: Overlay, action: &Action) -> Option<i32> {
        if self.helper.is_none() {
            self.start_helper();
        }
        let helper = self.helper.as_mut()?;
        self.helper_release_at = Some(Instant::now() + IDLE_TIMEOUT);
        self.inotify.replay.set_overlay(Some(overlay));
        let result = helper.perform(action);
        // Renaming between two links of one inode succeeds without a FUSE request or an event.
        let was_noop = matches!(action, Action::Move { .. })
            && self.inotify.replay.with_overlay(|scene| scene.is_done) != Some(true);
        self.inotify.replay.set_overlay(None);
        match result {
            Ok(errno) => {
                self.helper_failures = 0;
                Some(if errno == 0 && was_noop { libc::ESTALE } else { errno })
            }
            Err(error) => {
                if self.inotify.replay.is_open() {
                    log::warn!("the inotify helper failed and will be restarted: {error}");
                }
                self.helper_failures += 1;
                self.helper = None;
                None
            }
        }
    }

    fn start_helper(&mut self) {
        let is_first_failure = self.restart_at.is_none();
        match Helper::start(&self.inotify, &self.program, &self.mountpoint, self.device) {
            Ok(helper) => self.helper = Some(helper),
            Err(error) if is_first_failure && self.inotify.replay.is_open() => {
                log::warn!(
                    "inotify reports only local changes until its helper can be started: {error}"
                );
            }
            Err(_) => {}
        }
        self.restart_at = self.helper.is_none().then(|| Instant::now() + RESTART_DELAY);
    }
}
