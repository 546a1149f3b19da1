//! To close any descriptor of a file ends a process's `fcntl` locks there, but the kernel does not
//! tell of most readers' (`Mount::fopen_flags`). So who is granted such a lock is looked at, if the
//! file has readers: it has closed one of its descriptors when that is there no more. That is asked
//! when an open file of the inode ends, and before each request about its locks.
//!
//! In any doubt the locks stay.

use super::Range;
use crate::cluster::releases::Key;
use crate::mount::proc::lockers::{self, Reader};
use crate::mount::{Caller, Mount};
use crate::tree::{Ino, LockMode, LockOwner};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::RawFd;
use std::sync::Arc;

/// An owner's descriptors for reading, as of its last grant.
pub(super) type Watch = Arc<[Reader]>;

#[derive(Default)]
pub(super) struct Readers {
    state: Mutex<State>,
    /// Held while the locks of a closed descriptor are sent back: no later lock goes with them.
    turn: Mutex<()>,
}

#[derive(Default)]
struct State {
    watched: BTreeMap<Key, Watch>,
    /// Handles, with the owner that is the open file itself (`flock`, `F_OFD_SETLK`).
    own: BTreeSet<(u64, LockOwner)>,
    /// Inodes that a thread reviews unasked, and whether it has to once more.
    reviewed: BTreeMap<Ino, bool>,
}

impl Readers {
    /// Of an owner that holds something.
    pub(super) fn watch(&self, key: Key, watch: Watch) {
        if !watch.is_empty() {
            self.state.lock().watched.insert(key, watch);
        }
    }

    /// What an owner has closed so far takes nothing that it is granted later.
    pub(super) fn unwatch(&self, key: Key) {
        self.state.lock().watched.remove(&key);
    }

    fn is_current(&self, key: Key, watch: &Watch) -> bool {
        self.state.lock().watched.get(&key).is_some_and(|now| Arc::ptr_eq(now, watch))
    }

    /// Whether the thread that reviews this inode has to once more; else it is through.
    fn goes_on(&self, ino: Ino) -> bool {
        let reviewed = &mut self.state.lock().reviewed;
        let again = reviewed.remove(&ino) == Some(true);
        reviewed.extend(again.then_some((ino, false)));
        again
    }
}

impl Mount {
    /// Finds out what kind of lock somebody is to wait for, so that an `flock` is handed over
    /// without a look at anybody.
    pub(super) fn before_waiting(
        self: &Arc<Self>,
        locker: Caller,
        (range, mode): (Range, LockMode),
        then: impl FnOnce(&Arc<Mount>) + Send + 'static,
    ) {
        if !range.is_whole() || !self.may_go_with_readers(range, mode) {
            return then(self);
        }
        let mount = Arc::clone(self);
        self.waiting.aside.run(move || {
            mount.locked_descriptor(locker, range);
            then(&mount);
        });
    }

    /// Looks at who is about to be granted `range`, if that can matter.
    pub(super) fn with_readers(
        self: &Arc<Self>,
        locker: Caller,
        (range, mode): (Range, LockMode),
        then: impl FnOnce(&Arc<Mount>, Watch) + Send + 'static,
    ) {
        if !self.may_go_with_readers(range, mode) {
            return then(self, Watch::default());
        }
        let mount = Arc::clone(self);
        self.waiting.aside.run(move || {
            let locked = mount.locked_descriptor(locker, range);
            let found = locked.map(|locked| Reader::all_of(locker.pid, locked));
            then(&mount, found.unwrap_or_default().into());
        });
    }

    /// No request says that it is `flock`'s, but `fcntl` gives a reader no exclusive lock.
    fn may_go_with_readers(&self, range: Range, mode: LockMode) -> bool {
        let writes = || self.handles.get(range.fh).is_some_and(|handle| handle.is_writable());
        self.handles.is_read(range.ino)
            && (mode == LockMode::Shared || writes())
            && !self.locks.readers.state.lock().own.contains(&(range.fh, range.owner))
    }

    /// `None` is remembered. May wait.
    fn locked_descriptor(&self, locker: Caller, range: Range) -> Option<RawFd> {
        let locked = lockers::locked_descriptor(locker.pid);
        if locked.is_none() {
            self.locks.readers.state.lock().own.insert((range.fh, range.owner));
        }
        locked
    }

    /// Goes on when the locks of this file that closed readers have ended are on their way back.
    pub(super) fn after_readers(
        self: &Arc<Self>,
        ino: Ino,
        then: impl FnOnce(&Arc<Mount>) + Send + 'static,
    ) {
        // Another thread may be at it: then the watch is gone already, and nothing on its way yet.
        let then = move |mount: &Arc<Mount>| {
            drop(mount.locks.readers.turn.lock());
            then(mount);
        };
        if self.watches_of(ino).is_empty() {
            return then(self);
        }
        let mount = Arc::clone(self);
        self.waiting.aside.run(move || {
            mount.review_readers(ino);
            then(&mount);
        });
    }

    /// An open file has ended. However many do, one thread looks.
    pub(super) fn reader_closed(self: &Arc<Self>, ino: Ino, fh: u64) {
        let is_watched = !self.watches_of(ino).is_empty();
        let mut state = self.locks.readers.state.lock();
        while let Some(own) = state.own.range((fh, 0)..=(fh, LockOwner::MAX)).next().copied() {
            state.own.remove(&own);
        }
        if is_watched && state.reviewed.insert(ino, true).is_none() {
            drop(state);
            let mount = Arc::clone(self);
            self.waiting.aside.run(move || {
                while mount.locks.readers.goes_on(ino) {
                    mount.review_readers(ino);
                }
            });
        }
    }

    /// Those whose owners hold nothing any more are forgotten.
    fn watches_of(&self, ino: Ino) -> Vec<(Key, Watch)> {
        let watched = &mut self.locks.readers.state.lock().watched;
        let all = watched.range((ino, 0)..=(ino, LockOwner::MAX));
        let mut all: Vec<_> = all.map(|(key, watch)| (*key, Arc::clone(watch))).collect();
        all.retain(|(key, _)| {
            let holds = self.locks.holders.lock().session(*key).is_some();
            if !holds {
                watched.remove(key);
            }
            holds
        });
        all
    }

    /// May wait.
    fn review_readers(self: &Arc<Self>, ino: Ino) {
        let readers = &self.locks.readers;
        let watches = self.watches_of(ino);
        let all = watches.iter().flat_map(|(key, watch)| watch.iter().map(|it| (*key, *it)));
        let closed = BTreeSet::from_iter(Reader::closed(all.collect()));
        for (key, watch) in watches {
            if closed.contains(&key) {
                let _turn = readers.turn.lock();
                if readers.is_current(key, &watch) {
                    self.unlock_at_flush(Caller::NOBODY, ino, key.1, || ());
                }
            }
        }
    }
}
