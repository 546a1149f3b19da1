//! Tracking of the locks held through handles, so that their writes can be fenced after a session
//! is lost.

use super::{Closing, Handle, Handles, NEVER, Table, Truncation};
use crate::mount::holdings::{FileLock, Holdings, OpenFile, Place, Record, RecordId, WaitingCall};
use crate::procfs::pidfd::identity;
use crate::procfs::processes;
use crate::tree::locks::Span;
use crate::tree::{Ino, SessionId};
use bincode::{Decode, Encode};
use parking_lot::{MappedMutexGuard, MutexGuard};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// A lock that is held through a handle.
#[derive(Clone, Encode, Decode)]
pub(super) struct HeldLock {
    pub fh: u64,
    session: SessionId,
    /// The process that took the lock and the thread that opened the handle; 0 if unknown.
    processes: [u32; 2],
}

/// What is known of a held lock beyond [`HeldLock`]. It is not handed over.
#[derive(Clone, Copy)]
pub(super) struct LockDetails {
    /// The [`identity`] of each process. One such as `flock` can exit and leave the descriptor to
    /// others, and its pid is then free.
    identities: [Result<Option<u64>, Errno>; 2],
    /// The smallest range that contains all that was locked.
    extent: Option<Span>,
}

impl LockDetails {
    pub(super) fn of(lock: &HeldLock) -> LockDetails {
        let [locker, opener] = lock.processes;
        let of_locker = identity(locker);
        let of_opener = if opener == locker { of_locker } else { identity(opener) };

        LockDetails { identities: [of_locker, of_opener], extent: None }
    }
}

impl Table {
    /// Replaces the lock that is held through `fh`, a handle of `ino`, and returns the former one.
    pub(super) fn set_lock(
        &mut self,
        ino: Ino,
        fh: u64,
        lock: Option<(HeldLock, LockDetails)>,
    ) -> Option<(HeldLock, LockDetails)> {
        let locks = &mut self.open.get_mut(&ino)?.locks;

        let former = locks.extract_if(.., |it| it.fh == fh).next();
        let details = former.as_ref().and_then(|it| self.locked.remove(&(it.session, fh)));

        if let Some((lock, details)) = lock {
            self.locked.insert((lock.session, fh), details);
            locks.push(lock);
        }
        former.zip(details)
    }

    /// See [`Handles::lost_lock_holders`].
    fn lost_lock_holders(&self, ino: Ino, current: Option<SessionId>) -> Vec<u32> {
        let Some(open) = self.open.get(&ino) else { return Vec::new() };
        let (kept, lost): (Vec<_>, Vec<_>) =
            open.locks.iter().partition(|guard| Some(guard.session) == current);

        let protected = |process: &u32| kept.iter().any(|guard| guard.processes.contains(process));
        let holders = lost.into_iter().flat_map(|lock| self.without_reused_pids(lock).processes);
        holders.filter(|it| !protected(it)).collect()
    }

    /// Returns `lock` with 0 for each pid that is known to name another process now, or none.
    pub(super) fn without_reused_pids(&self, lock: &HeldLock) -> HeldLock {
        let known = self.locked[&(lock.session, lock.fh)].identities;
        let is_reused = |at: usize| {
            let now = identity(lock.processes[at]);
            known[at].is_ok() && now.is_ok() && known[at] != now
        };
        let processes = [0, 1].map(|at| if is_reused(at) { 0 } else { lock.processes[at] });

        HeldLock { processes, ..*lock }
    }

    pub(super) fn has_open_file_records(&self, ino: Ino) -> bool {
        self.holdings.about(ino).any(|record| record.file().is_some())
    }

    /// Records `fh` and the other handles of its file, which tell the holders of a lock apart.
    /// Returns `false` if it is closed.
    pub(super) fn record_users(&mut self, fh: u64) -> bool {
        let Some(handle) = self.handles.get(&fh).cloned() else { return false };

        if self.open[&handle.ino].handles > 1 && !self.has_open_file_records(handle.ino) {
            let all = self.handles.values().filter(|other| other.ino == handle.ino);
            Vec::from_iter(all.cloned()).iter().for_each(|other| self.record_open_file(other));
        }
        self.record_open_file(&handle);
        true
    }

    pub(super) fn record_open_file(&mut self, &Handle { fh, ino, flags, opener, .. }: &Handle) {
        if self.holdings.get(RecordId::Handle(fh, None)).is_none() {
            let opener = processes::process_of(opener).unwrap_or(0);
            let file = OpenFile { fh, ino, flags, opener, is_job: false, has_failed_write: false };
            self.holdings.set(Record::File(file));
        }
    }
}

impl Handles {
    /// Locks the table, and returns its holdings.
    pub(crate) fn holdings(&self) -> MappedMutexGuard<'_, Holdings> {
        MutexGuard::map(self.table.lock(), |table| &mut table.holdings)
    }

    /// Records a grant, for fencing and in the holdings.
    pub(crate) fn record_grant(&self, lock: FileLock) {
        self.record_lock(lock.fh, lock.session, lock.locker);
        self.add_holding(lock);
    }

    pub(crate) fn record_wait(&self, call: WaitingCall) {
        let mut table = self.table.lock();
        if let Place::Range { fh, .. } | Place::Flock { fh, .. } = call.place {
            table.record_users(fh);
        }

        table.holdings.set(Record::Wait(call));
    }

    pub(crate) fn end_wait(&self, call: WaitingCall) {
        self.holdings().remove(RecordId::Wait(call));
    }

    fn add_holding(&self, mut lock: FileLock) {
        let mut table = self.table.lock();
        if !table.record_users(lock.fh) {
            return;
        }

        let earlier = table.holdings.get(Record::Lock(lock).id()).and_then(Record::lock);
        lock.is_whole |= earlier.is_some_and(|it| it.is_whole && it.session == lock.session);
        table.holdings.set(Record::Lock(lock));
    }

    /// Records an open handle as `file` says, and the other handles of its file.
    pub(crate) fn replace_open_file(&self, file: OpenFile) {
        let mut table = self.table.lock();
        if table.record_users(file.fh) {
            table.holdings.set(Record::File(file));
        }
    }

    /// Moves the deferred truncation of a waiter, as in `(flock 9; ...) 9>f`, to the `session` in
    /// which it queues again. It has had no lock that it could have lost.
    pub(crate) fn carry_truncation(&self, fh: u64, session: Option<SessionId>) {
        let mut table = self.table.lock();
        let Some(handle) = table.handles.get(&fh).cloned() else { return };
        let is_deferred =
            ![0, NEVER.0].contains(&handle.truncation_session.load(Ordering::Acquire));

        if let Some(truncation) = table.open[&handle.ino].truncation
            && is_deferred
            && handle.lock_session.load(Ordering::Acquire) == 0
        {
            table.defer_truncation(&handle, Truncation { session, ..truncation });
        }
    }

    /// Records that `keepfs lock` watches the lock of handle `fh`.
    pub(crate) fn record_job(&self, fh: u64) {
        let mut holdings = self.holdings();
        if let Some(Record::File(file)) = holdings.get(RecordId::Handle(fh, None)) {
            holdings.set(Record::File(OpenFile { is_job: true, ..file }));
        }
    }

    /// Records that `process` holds a lock through handle `fh` in `session`.
    pub fn record_lock(&self, fh: u64, session: SessionId, process: u32) {
        let mut table = self.table.lock();
        let Some(handle) = table.handles.get(&fh).cloned() else { return };
        [process, handle.opener].into_iter().for_each(|pid| table.note_barrier(pid));
        handle.lock_session.store(session.0, Ordering::Release);

        let lock = HeldLock { fh, session, processes: [process, handle.opener] };
        let former = table.set_lock(handle.ino, fh, None).filter(|(it, _)| it.session == session);
        let extent = former.and_then(|(_, details)| details.extent);
        let details = LockDetails { extent, ..LockDetails::of(&lock) };
        table.set_lock(handle.ino, fh, Some((lock, details)));
    }

    /// Records that the lock which `session` has just granted through `fh` is on this range.
    pub(crate) fn record_range(&self, fh: u64, session: SessionId, span: Span) {
        if let Some(details) = self.table.lock().locked.get_mut(&(session, fh)) {
            let known = details.extent.unwrap_or(span);
            let extent = Span { start: known.start.min(span.start), end: known.end.max(span.end) };
            details.extent = Some(extent);
        }
    }

    /// Returns whether `span` is known to contain all that was locked through `handle`.
    pub(crate) fn contains_all_locked(&self, handle: &Handle, span: Span) -> bool {
        let session = SessionId(handle.lock_session.load(Ordering::Acquire));
        let extent = self.table.lock().locked.get(&(session, handle.fh)).and_then(|it| it.extent);

        extent.is_some_and(|it| it.is_within(span))
    }

    /// Records that an operator has broken the lock held through `fh`. The lock is assigned to a
    /// session that never exists, so it counts as lost.
    pub fn break_lock(&self, fh: u64) {
        let mut table = self.table.lock();
        let Some(handle) = table.handles.get(&fh).cloned() else { return };
        table.holdings.unlock(fh);
        handle.lock_session.store(NEVER.0, Ordering::Release);

        let broken = table.set_lock(handle.ino, fh, None);
        let broken = broken.map(|(lock, details)| (HeldLock { session: NEVER, ..lock }, details));
        table.set_lock(handle.ino, fh, broken);
    }

    /// Records that no lock is held through `fh`.
    pub fn clear_lock(&self, fh: u64) {
        let mut table = self.table.lock();
        let Some(handle) = table.handles.get(&fh).cloned() else { return };
        table.holdings.unlock(fh);
        handle.lock_session.store(0, Ordering::Release);
        table.set_lock(handle.ino, fh, None);
    }

    /// Returns the processes that lost a lock on `ino` and hold none on it in the `current`
    /// session. An unknown process is 0.
    pub fn lost_lock_holders(&self, ino: Ino, current: Option<SessionId>) -> Vec<u32> {
        self.table.lock().lost_lock_holders(ino, current)
    }

    /// Like [`Handles::lost_lock_holders`], for all files. Its cost grows only with the lost locks.
    pub(crate) fn all_lost_lock_holders(&self, current: SessionId) -> Vec<u32> {
        let table = self.table.lock();
        let earlier = table.locked.range(..(current, 0));
        let later = table.locked.range((current, u64::MAX)..);

        let handles = earlier.chain(later).filter_map(|((_, fh), _)| table.handles.get(fh));
        let open = handles.filter(|handle| !handle.has_reached(Closing::Released));
        let files = BTreeSet::from_iter(open.map(|handle| handle.ino));
        files.into_iter().flat_map(|ino| table.lost_lock_holders(ino, Some(current))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mount::handles::HandleKind;

    fn file() -> Handle {
        Handle::new(Ino(20), 0, None, HandleKind::File)
    }

    #[test]
    fn a_lock_is_lost_with_the_session_it_was_taken_in() {
        let handles = Handles::default();
        let handle = handles.open(file()).unwrap();
        assert!(!handle.is_lost(None));
        handles.record_lock(handle.fh, SessionId(7), 42);
        assert!(!handle.is_lost(Some(SessionId(7))));
        assert!(handle.is_lost(None));
        assert!(handle.is_lost(Some(SessionId(9))));
        handles.clear_lock(handle.fh);
        assert!(!handle.is_lost(None));
    }

    #[test]
    fn a_lost_lock_is_tracked_until_it_is_closed_or_taken_again() {
        let handles = Handles::default();
        let mut locked = file();
        locked.opener = 41;
        let locked = handles.open(locked).unwrap();
        handles.open(file()).unwrap();
        let (old, new) = (SessionId(7), Some(SessionId(9)));
        handles.record_lock(locked.fh, old, 42);
        assert!(handles.lost_lock_holders(Ino(20), Some(old)).is_empty());
        assert_eq!(handles.lost_lock_holders(Ino(20), None), [42, 41]);
        assert_eq!(handles.lost_lock_holders(Ino(20), new), [42, 41]);
        handles.record_lock(locked.fh, SessionId(9), 42);
        assert!(handles.lost_lock_holders(Ino(20), new).is_empty());
        handles.record_lock(locked.fh, old, 42);
        handles.close(locked.fh);
        assert!(handles.lost_lock_holders(Ino(20), new).is_empty());
    }

    #[test]
    fn only_an_open_handle_with_a_lost_lock_counts_for_all_files() {
        const OLD: SessionId = SessionId(7);
        const NEW: SessionId = SessionId(9);
        type Event = fn(&Handles, u64);
        let cases: [(&str, SessionId, Event, bool); 6] = [
            ("held", NEW, |_, _| (), false),
            ("of an ended session", OLD, |_, _| (), true),
            ("broken", NEW, |all, fh| all.break_lock(fh), true),
            ("unlocked", OLD, |all, fh| all.clear_lock(fh), false),
            ("taken again", OLD, |all, fh| all.record_lock(fh, NEW, 42), false),
            ("closed", OLD, |all, fh| _ = all.close(fh), false),
        ];

        for (name, session, event, is_lost) in cases {
            let handles = Handles::default();
            let fh = handles.open(file()).unwrap().fh;

            handles.record_lock(fh, session, 42);
            event(&handles, fh);
            assert_eq!(handles.all_lost_lock_holders(NEW).contains(&42), is_lost, "{name}");
        }
    }
}
