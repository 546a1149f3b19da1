//! Tracking of the locks held through handles, so that their writes can be fenced after a session
//! is lost.

use super::Handles;
use crate::tree::{Ino, SessionId};
use bincode::{Decode, Encode};
use std::sync::atomic::Ordering;

/// A lock that is held through a handle.
#[derive(Clone, Encode, Decode)]
pub(super) struct HeldLock {
    pub fh: u64,
    session: SessionId,
    /// The process that took the lock and the thread that opened the handle; 0 if unknown.
    processes: [u32; 2],
}

impl Handles {
    /// Records that `process` holds a lock through handle `fh` in `session`.
    pub fn record_lock(&self, fh: u64, session: SessionId, process: u32) {
        let mut table = self.table.lock();
        let Some(handle) = table.handles.get(&fh).cloned() else { return };
        [process, handle.opener].into_iter().for_each(|pid| table.note_barrier(pid));
        handle.lock_session.store(session.0, Ordering::Release);
        if let Some(open) = table.open.get_mut(&handle.ino) {
            open.locks.retain(|lock| lock.fh != fh);
            open.locks.push(HeldLock { fh, session, processes: [process, handle.opener] });
        }
    }

    /// Records that an operator has broken the lock held through `fh`. The lock is assigned to a
    /// session that never exists, so it counts as lost.
    pub fn break_lock(&self, fh: u64) {
        let mut table = self.table.lock();
        let Some(handle) = table.handles.get(&fh).cloned() else { return };
        let never = SessionId(u64::MAX);
        handle.lock_session.store(never.0, Ordering::Release);
        if let Some(open) = table.open.get_mut(&handle.ino) {
            let of_handle = open.locks.iter_mut().filter(|guard| guard.fh == fh);
            of_handle.for_each(|guard| guard.session = never);
        }
    }

    /// Records that no lock is held through `fh`.
    pub fn clear_lock(&self, fh: u64) {
        let mut table = self.table.lock();
        let Some(handle) = table.handles.get(&fh).cloned() else { return };
        handle.lock_session.store(0, Ordering::Release);
        if let Some(open) = table.open.get_mut(&handle.ino) {
            open.locks.retain(|lock| lock.fh != fh);
        }
    }

    /// Returns the processes that lost a lock on `ino` and hold none on it in the `current`
    /// session. An unknown process is 0.
    pub fn lost_lock_holders(&self, ino: Ino, current: Option<SessionId>) -> Vec<u32> {
        let table = self.table.lock();
        let Some(open) = table.open.get(&ino) else { return Vec::new() };
        let (kept, lost): (Vec<_>, Vec<_>) =
            open.locks.iter().partition(|guard| Some(guard.session) == current);
        let protected = |process: &u32| kept.iter().any(|guard| guard.processes.contains(process));
        lost.iter().flat_map(|guard| guard.processes).filter(|it| !protected(it)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mount::handles::{Handle, HandleKind};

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
}
