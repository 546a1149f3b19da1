//! Detects closes of read-only descriptors that FUSE does not report.
//!
//! Closing any descriptor of a file releases the process's `fcntl` locks on it, but most read-only
//! opens get no FLUSH (see `MountCore::fopen_flags`). So if the file is open for reading when such
//! a lock is granted, the holder's read-only descriptors of it are recorded from `/proc`. They are
//! checked at each RELEASE of the inode and before each lock request. If one is closed, the
//! holder's locks are released.
//!
//! A FLUSH for every close would double the cost of reading a file. When in doubt, the locks are
//! kept. That is so in these cases:
//!
//! * The descriptor is not among the lowest 256, or belongs to another mount point.
//! * Its number is reused for the same file at once, or a thread has it in a table of its own.
//! * The daemon may not inspect the process, or Linux is older than 5.14.
//! * The process has begun to wait for another lock on the file, and has been granted none since.
//!
//! Another process that shares the descriptor table is not inspected.

use super::{Locks, Range};
use crate::cluster::release_queue::Key;
use crate::mount::Caller;
use crate::procfs::lock_fds::{self, ReadOnlyFd, SavedFd};
use crate::tree::{Ino, LockOwner};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::RawFd;
use std::sync::Arc;

/// An owner's read-only descriptors at the time of its last grant.
pub(super) type WatchedFds = Arc<[ReadOnlyFd]>;

/// The read-only descriptors watched for each lock owner.
#[derive(Default)]
pub(super) struct CloseDetector {
    state: Mutex<State>,
    /// Held while the unlock for a closed descriptor is queued, so that it cannot release a later
    /// lock.
    unlock_mutex: Mutex<()>,
}

#[derive(Default)]
struct State {
    watched: BTreeMap<Key, WatchedFds>,
    /// Handles whose lock owner is the open file itself (`flock`, `F_OFD_SETLK`), with that owner.
    open_file_owners: BTreeSet<(u64, LockOwner)>,
    /// Inodes with a background check running, and whether it must run again.
    checking: BTreeMap<Ino, bool>,
}

/// The watches at a handover.
pub(super) type SavedWatches = BTreeMap<Key, Vec<SavedFd>>;

impl CloseDetector {
    pub(super) fn save(&self) -> SavedWatches {
        let watched = &self.state.lock().watched;
        watched.iter().map(|(key, fds)| (*key, fds.iter().map(SavedFd::of).collect())).collect()
    }

    pub(super) fn restore(&self, saved: SavedWatches) {
        for (key, fds) in saved {
            self.watch(key, fds.into_iter().map(SavedFd::restore).collect());
        }
    }

    /// Starts watching the descriptors of an owner that holds a lock.
    pub(super) fn watch(&self, key: Key, watch: WatchedFds) {
        if !watch.is_empty() {
            self.state.lock().watched.insert(key, watch);
        }
    }

    /// Stops watching an owner, so that its earlier closes do not release locks granted later.
    pub(super) fn unwatch(&self, key: Key) {
        self.state.lock().watched.remove(&key);
    }

    /// Stops watching an owner for the duration of its next request, and returns the watch.
    ///
    /// A check can miss a close on a stalled host. A second check must not then queue its unlock
    /// behind the request, where it would release the new lock.
    pub(super) fn suspend(&self, key: Key) -> WatchedFds {
        let _guard = self.unlock_mutex.lock();
        self.state.lock().watched.remove(&key).unwrap_or_default()
    }

    fn is_current(&self, key: Key, watch: &WatchedFds) -> bool {
        self.state.lock().watched.get(&key).is_some_and(|current| Arc::ptr_eq(current, watch))
    }

    /// Returns whether the background check of this inode must run again. If not, marks it
    /// finished.
    fn should_recheck(&self, ino: Ino) -> bool {
        let checking = &mut self.state.lock().checking;
        let again = checking.remove(&ino) == Some(true);
        checking.extend(again.then_some((ino, false)));
        again
    }
}

impl Locks {
    /// Notes that the owner of `range` takes an `flock`, which no close but the last releases.
    pub(in crate::mount) fn note_flock(&self, range: Range) {
        // Only the RELEASE of a known handle removes the entry.
        if self.core.handles.get(range.fh).is_some() {
            self.close_detector.state.lock().open_file_owners.insert((range.fh, range.owner));
        }
    }

    /// Calls `on_done` with the read-only descriptors of the process about to be granted `range`.
    /// The list is empty if they cannot affect the lock.
    pub(super) fn with_read_only_fds(
        self: &Arc<Self>,
        locker: Caller,
        range: Range,
        on_done: impl FnOnce(&Arc<Locks>, WatchedFds) + Send + 'static,
    ) {
        if !self.needs_close_detection(range) {
            return on_done(self, WatchedFds::default());
        }
        let this = Arc::clone(self);
        self.core.pending.pool.run(move || {
            let locked = this.locked_descriptor(locker, range);
            let is_only_reader = this.core.handles.reader_count(range.ino) == 1
                && this.core.handles.get(range.fh).is_some_and(|handle| !handle.is_writable());
            let fds = locked.map(|locked| ReadOnlyFd::all_of(locker.pid, locked, is_only_reader));
            on_done(&this, fds.unwrap_or_default().into());
        });
    }

    /// Returns whether closing a read-only descriptor might release this lock.
    fn needs_close_detection(&self, range: Range) -> bool {
        self.core.handles.reader_count(range.ino) > 0
            && !self.close_detector.state.lock().open_file_owners.contains(&(range.fh, range.owner))
    }

    /// Returns the descriptor of the caller's `F_SETLK`, or `None` for `F_OFD_SETLK`, which sends
    /// the same request. `None` is cached for the handle. May block.
    fn locked_descriptor(&self, locker: Caller, range: Range) -> Option<RawFd> {
        let locked = lock_fds::locked_descriptor(locker.pid);
        if locked.is_none() {
            self.close_detector.state.lock().open_file_owners.insert((range.fh, range.owner));
        }
        locked
    }

    /// Calls `on_done` once unlocks have been queued for all of this file's locks that unreported
    /// closes have released.
    pub(super) fn after_close_detection(
        self: &Arc<Self>,
        ino: Ino,
        on_done: impl FnOnce(&Arc<Locks>) + Send + 'static,
    ) {
        // Another thread may have removed the watch without having queued its unlock yet. Wait for
        // it.
        let on_done = move |this: &Arc<Locks>| {
            drop(this.close_detector.unlock_mutex.lock());
            on_done(this);
        };
        if self.watches_of(ino).is_empty() {
            return on_done(self);
        }
        let this = Arc::clone(self);
        self.core.pending.pool.run(move || {
            this.unlock_closed(ino);
            on_done(&this);
        });
    }

    /// Schedules a check at RELEASE. Concurrent releases of one inode share a single thread.
    pub(super) fn detect_closes_at_release(self: &Arc<Self>, ino: Ino, fh: u64) {
        let is_watched = !self.watches_of(ino).is_empty();
        let mut state = self.close_detector.state.lock();
        while let Some(entry) =
            state.open_file_owners.range((fh, 0)..=(fh, LockOwner::MAX)).next().copied()
        {
            state.open_file_owners.remove(&entry);
        }
        if is_watched && state.checking.insert(ino, true).is_none() {
            drop(state);
            let this = Arc::clone(self);
            self.core.pending.pool.run(move || {
                while this.close_detector.should_recheck(ino) {
                    this.unlock_closed(ino);
                }
            });
        }
    }

    /// Returns the watches on a file, after dropping those whose owners hold no lock any more.
    fn watches_of(&self, ino: Ino) -> Vec<(Key, WatchedFds)> {
        let watched = &mut self.close_detector.state.lock().watched;
        let all = watched.range((ino, 0)..=(ino, LockOwner::MAX));
        let mut all: Vec<_> = all.map(|(key, watch)| (*key, Arc::clone(watch))).collect();
        all.retain(|(key, _)| {
            let holds = self.holders.lock().session(*key).is_some();
            if !holds {
                watched.remove(key);
            }
            holds
        });
        all
    }

    /// Releases the locks of owners that have closed a watched descriptor. May block.
    fn unlock_closed(self: &Arc<Self>, ino: Ino) {
        let detector = &self.close_detector;
        let watches = self.watches_of(ino);
        let all = watches.iter().flat_map(|(key, watch)| watch.iter().map(|it| (*key, *it)));
        let closed = BTreeSet::from_iter(ReadOnlyFd::closed(all.collect()));
        for (key, watch) in watches {
            if closed.contains(&key) {
                let _guard = detector.unlock_mutex.lock();
                if detector.is_current(key, &watch) {
                    self.unlock_at_flush(Caller::KERNEL, ino, key.1, || ());
                }
            }
        }
    }
}
