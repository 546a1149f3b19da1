//! Holds back invalidations during a handover.
//!
//! An invalidation can wait for a request that the daemon no longer reads. No signal ends that
//! wait, so the process could not exit. The successor sends these invalidations instead.

use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use std::time::Instant;

/// The gate for one kind of invalidation. `T` names what is invalidated.
pub(crate) struct Deferral<T> {
    /// Held shared while an invalidation is in the kernel.
    is_deferring: RwLock<bool>,
    deferred: Mutex<Vec<T>>,
}

/// The proof that no invalidation is in the kernel. Others wait until it is dropped.
pub(crate) struct Idle<'a>(RwLockWriteGuard<'a, bool>);

impl Idle<'_> {
    /// Defers all further invalidations.
    pub fn defer(mut self) {
        *self.0 = true;
    }
}

impl<T> Deferral<T> {
    pub(super) fn new() -> Deferral<T> {
        Deferral { is_deferring: RwLock::new(false), deferred: Mutex::new(Vec::new()) }
    }

    /// Calls `send`, or records `target` and returns `None`.
    pub(super) fn pass<R>(
        &self,
        target: impl FnOnce() -> T,
        send: impl FnOnce() -> R,
    ) -> Option<R> {
        let is_deferring = self.is_deferring.read();
        if *is_deferring {
            self.deferred.lock().push(target());
            return None;
        }

        Some(send())
    }

    /// Waits for the invalidations in the kernel. Returns `None` if one is there at `deadline`.
    pub fn wait_until_idle(&self, deadline: Instant) -> Option<Idle<'_>> {
        self.is_deferring.try_write_until(deadline).map(Idle)
    }

    /// Takes what has been deferred so far.
    pub fn take(&self) -> Vec<T> {
        std::mem::take(&mut self.deferred.lock())
    }

    /// Stops deferring, and returns what the caller must now invalidate.
    pub fn resume(&self) -> Vec<T> {
        *self.is_deferring.write() = false;
        self.take()
    }
}
