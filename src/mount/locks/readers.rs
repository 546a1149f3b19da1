//! To close any descriptor of a file ends a process's `fcntl` locks there, but the kernel does not
//! tell of most readers' (`Mount::fopen_flags`). So who takes such a lock is looked at, if the file
//! has readers: it has closed one of its descriptors when that is there no more. That is asked
//! when an open file of the inode ends, and before each request about its locks.

use super::Range;
use crate::cluster::releases::Key;
use crate::mount::proc::lockers::Reader;
use crate::mount::{Caller, Mount};
use crate::tree::{Ino, LockOwner};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Beyond so many owners that were looked at, all are looked at again.
const SEEN_MAX: usize = 16_384;

#[derive(Default)]
pub(super) struct Readers {
    state: Mutex<State>,
    /// Held from finding a descriptor closed until its locks are on their way back: no later lock
    /// goes with them.
    turn: Mutex<()>,
}

#[derive(Default)]
struct State {
    /// Who was looked at, by the handle that it asked through.
    seen: BTreeSet<(u64, LockOwner)>,
    /// Never an empty list.
    watched: BTreeMap<Key, Vec<Reader>>,
}

impl Readers {
    fn of(&self, ino: Ino) -> Vec<(Key, Vec<Reader>)> {
        let state = self.state.lock();
        let watched = state.watched.range((ino, 0)..=(ino, LockOwner::MAX));
        watched.map(|(key, readers)| (*key, readers.clone())).collect()
    }

    fn watch(&self, key: Key, readers: Vec<Reader>) {
        let watched = &mut self.state.lock().watched;
        match readers.is_empty() {
            true => watched.remove(&key),
            false => watched.insert(key, readers),
        };
    }

    fn is_new(&self, range: &Range) -> bool {
        let seen = &mut self.state.lock().seen;
        if seen.len() >= SEEN_MAX {
            seen.clear();
        }
        seen.insert((range.fh, range.owner))
    }
}

impl Mount {
    /// Goes on with a request about `range` when what closed readers have ended is on its way back.
    /// `locker`: who asks for a lock by it.
    pub(super) fn after_readers(
        self: &Arc<Self>,
        locker: Option<Caller>,
        range: Range,
        then: impl FnOnce(&Arc<Mount>) + Send + 'static,
    ) {
        let readers = &self.locks.readers;
        let has_others = || self.handles.has_readers_besides(range.fh);
        let locker = locker.filter(|_| has_others() && readers.is_new(&range));
        if locker.is_none() && readers.of(range.ino).is_empty() {
            return then(self);
        }
        let mount = Arc::clone(self);
        self.waiting.aside.run(move || {
            mount.review_readers(range.ino);
            let found = locker.map(|locker| Reader::all_of(locker.pid)).unwrap_or_default();
            if !found.is_empty() {
                let _turn = mount.locks.readers.turn.lock();
                mount.locks.readers.watch(range.key(), found);
            }
            then(&mount);
        });
    }

    /// An open file has ended.
    pub(super) fn release_readers(self: &Arc<Self>, ino: Ino, fh: u64) {
        let seen = (fh, 0)..=(fh, LockOwner::MAX);
        self.locks.readers.state.lock().seen.extract_if(seen, |_| true).for_each(drop);
        if !self.locks.readers.of(ino).is_empty() {
            let mount = Arc::clone(self);
            self.waiting.aside.run(move || mount.review_readers(ino));
        }
    }

    /// May wait.
    fn review_readers(self: &Arc<Self>, ino: Ino) {
        let readers = &self.locks.readers;
        if readers.of(ino).is_empty() {
            return;
        }
        let _turn = readers.turn.lock();
        for (key, watched) in readers.of(ino) {
            let found: Vec<_> = watched.into_iter().map(|it| (it.is_open(), it)).collect();
            if found.iter().any(|(is_open, _)| *is_open == Some(false)) {
                self.unlock_at_flush(Caller::NOBODY, ino, key.1, || ());
            }
            let open = found.into_iter().filter(|(is_open, _)| *is_open == Some(true));
            readers.watch(key, open.map(|(_, reader)| reader).collect());
        }
    }
}
