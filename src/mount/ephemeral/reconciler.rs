//! The thread that writes the state file, checks inherited bindings, and reregisters entries.
//!
//! It starts when there is first something to do. No request waits for it.

use super::Ephemerals;
use super::bindings::Entry;
use super::saved::SavedEphemerals;
use crate::cluster::Failure;
use crate::tree::SessionId;
use crate::util::threads::Shutdown;
use crossbeam_channel::{Receiver, bounded};
use std::mem::take;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The interval between checks for a session.
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay after a round that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The pause after writing the state file, as a multiple of the time that took.
const STORE_PAUSE_FACTOR: u32 = 4;
const STORE_PAUSE_MAX: Duration = Duration::from_millis(50);

impl Ephemerals {
    pub(super) fn wake_reconciler(self: &Arc<Self>) {
        let mut waker = self.reconciler.lock();
        if let Some(waker) = &*waker {
            // A full channel has the same effect.
            let _ = waker.try_send(());
            return;
        }

        let (sender, woken) = bounded(1);
        let this = Arc::downgrade(self);
        match self.core.threads.spawn_blocking("mount-registry", move || run(&this, &woken)) {
            Ok(()) => *waker = Some(sender),
            Err(error) => log::warn!("cannot reregister ephemeral entries: {error}"),
        }
    }

    fn store_if_changed(&self) {
        let mut bound = self.bound.lock();
        if take(&mut bound.needs_storing)
            && let Some(file) = &self.state_file
        {
            let saved = SavedEphemerals::of(&bound, |binding| binding.copy.is_some());
            drop(bound);
            file.store(&saved);
        }
    }

    /// Returns the session while the mount is served. A daemon keeps a session after an unmount,
    /// but nothing would remove entries from it.
    fn serving_session(&self) -> Option<SessionId> {
        self.core.channel.kernel.get().filter(|kernel| kernel.is_connected())?;
        self.core.cluster.session()
    }

    /// Makes the bindings agree with the tree and the running processes, and creates lost entries
    /// again. Must be repeated after a failure.
    fn reconcile(self: &Arc<Self>, session: SessionId) -> Result<(), Failure> {
        self.settle(session)?;

        let mut due: Vec<Entry> = self.bound.lock().entries.keys().cloned().collect();
        due.retain(|entry| self.reconcile_entry(entry));
        self.watch_inherited();

        let mut result = Ok(());
        for entry in &due {
            result = result.and(self.reregister(session, entry));
            self.store_if_changed();
        }
        self.ensure_lease_thread();
        result
    }

    /// Watches the processes that an earlier daemon has seen, and ends the entries of those that
    /// have exited.
    fn watch_inherited(self: &Arc<Self>) {
        let inherited = take(&mut self.bound.lock().inherited);
        for (entry, owner) in inherited {
            // Watch first, so that the pid cannot pass to another process after the check.
            let is_watched = self.watch_owner(&self.bound.lock(), &entry, owner);
            if !is_watched || !owner.process.is_running_may_wait() {
                self.remove_owner(entry, owner.key);
            }
        }
    }
}

fn run(this: &Weak<Ephemerals>, woken: &Receiver<()>) {
    let shutdown = Shutdown::current();
    let mut not_before = Instant::now();

    while let Some(this) = this.upgrade() {
        let is_stopping = shutdown.is_stopping();
        let started = Instant::now();
        this.store_if_changed();
        if is_stopping {
            return;
        }
        // The pause merges rapid changes, which would otherwise keep the disk busy.
        shutdown.sleep((started.elapsed() * STORE_PAUSE_FACTOR).min(STORE_PAUSE_MAX));

        if let Some(session) = this.serving_session().filter(|_| not_before <= Instant::now()) {
            let is_due = take(&mut this.bound.lock().needs_reconciling);
            if is_due && this.reconcile(session).is_err() {
                this.bound.lock().needs_reconciling = true;
                not_before = Instant::now() + RETRY_DELAY;
            }
        }

        let is_due = this.bound.lock().needs_reconciling;
        drop(this);
        let timeout = if is_due { SESSION_POLL_INTERVAL } else { Duration::MAX };
        let _ = shutdown.recv_timeout(woken, timeout);
    }
}
