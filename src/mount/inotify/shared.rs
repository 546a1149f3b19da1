//! The inotify replay state that the daemon's threads share.

use super::event::EntryKey;
use super::overlay::Overlay;
use super::queue::ReplayInput;
use crate::procfs::submounts;
use crate::tree::Ino;
use crate::util::mailbox::{Mailbox, Taken};
use parking_lot::{Condvar, Mutex};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::process::Child;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// State shared by the invalidator, the replay thread and the FUSE threads that serve the
/// helper.
#[derive(Default)]
pub struct InotifyReplay {
    inbox: Mailbox<ReplayInput>,
    /// The input for the next daemon. Set once the replay is suspended.
    undelivered: Mutex<Option<Vec<ReplayInput>>>,
    /// Whether any input has not been replayed yet.
    is_busy: AtomicBool,
    /// Whether the replay thread is running or about to start.
    is_open: AtomicBool,
    /// The helper's pid, or 0 if there is none. Cleared before the helper is reaped, so it never
    /// refers to a reused pid.
    helper_pid: AtomicU32,
    /// Whether FUSE requests have been seen to carry that pid.
    is_identified: AtomicBool,
    process: Mutex<Option<Child>>,
    overlay: Mutex<Option<Overlay>>,
    overlay_changed: Condvar,
    /// Entries that the kernel must not cache, so that the helper's lookups reach the daemon.
    reserved: Mutex<Vec<EntryKey>>,

    /// The open mount table, polled for changes.
    pub(super) mount_table: OnceLock<File>,
}

impl InotifyReplay {
    /// Starts accepting input for the replay thread.
    pub fn open(&self) {
        self.is_open.store(true, Ordering::Release);
    }

    /// Returns whether input is accepted.
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Returns whether events are waiting. Local changes must then be submitted too, because they
    /// make waiting events obsolete.
    pub fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Acquire)
    }

    /// Submits input to the replay thread. Never blocks.
    pub fn receive(&self, inputs: Vec<ReplayInput>) {
        if !inputs.is_empty() {
            match &mut *self.undelivered.lock() {
                Some(undelivered) => undelivered.extend(inputs),
                None => {
                    self.inbox.send_all_within(usize::MAX, inputs);
                }
            }
            // Set the flag after sending: `mark_idle` clears it and then checks the inbox.
            self.is_busy.store(true, Ordering::SeqCst);
        }
    }

    /// Clears the busy flag, unless new input has arrived.
    pub(super) fn mark_idle(&self) {
        self.is_busy.store(false, Ordering::SeqCst);
        if !self.inbox.is_empty() {
            self.is_busy.store(true, Ordering::SeqCst);
        }
    }

    /// Moves the queued input into `inputs`, waiting for some until `deadline`. Returns `false`
    /// after `close`.
    pub(super) fn take(&self, inputs: &mut Vec<ReplayInput>, deadline: Option<Instant>) -> bool {
        self.inbox.take(inputs, deadline) != Taken::Closed && self.is_open()
    }

    /// Lets input accumulate until `until` without waking the replay thread.
    pub(super) fn batch_until(&self, until: Instant) {
        self.inbox.rest(until);
    }

    /// Ends the replay thread after its current event, and collects all other input.
    pub(crate) fn suspend(&self) {
        self.undelivered.lock().get_or_insert_default();
        self.inbox.close();
    }

    /// Keeps what the replay thread has not delivered, if it was suspended.
    pub(super) fn put_back(&self, earlier: Vec<ReplayInput>) {
        if let Some(undelivered) = &mut *self.undelivered.lock() {
            undelivered.splice(..0, earlier);
        }
    }

    pub(crate) fn take_undelivered(&self) -> Vec<ReplayInput> {
        self.undelivered.lock().take().unwrap_or_default()
    }

    /// Kills the helper and stops the replay thread.
    pub fn close(&self) {
        self.is_open.store(false, Ordering::Release);
        self.inbox.close();
        if let Some(process) = &mut *self.process.lock() {
            let _ = process.kill();
        }
    }

    /// Returns whether a request's thread id is the helper's. The helper sends all requests from
    /// its main thread.
    pub fn is_helper(&self, thread: u32) -> bool {
        thread != 0 && thread == self.helper_pid.load(Ordering::Acquire)
    }

    pub(super) fn mark_identified(&self) {
        self.is_identified.store(true, Ordering::Release);
    }

    pub(super) fn is_identified(&self) -> bool {
        self.is_identified.load(Ordering::Acquire)
    }

    /// Registers a new helper, not yet identified. Kills it if replay has been closed.
    pub(super) fn register_helper(&self, process: Child) {
        let mut slot = self.process.lock();
        self.is_identified.store(false, Ordering::Release);
        self.helper_pid.store(process.id(), Ordering::Release);
        let process = slot.insert(process);
        if !self.is_open() {
            let _ = process.kill();
        }
    }

    /// Sends SIGCONT to the helper, so that a stray SIGSTOP does not block all events.
    pub(super) fn resume_helper(&self) {
        if let Some(process) = &*self.process.lock() {
            let _ = kill_process(Pid::from_child(process), Signal::CONT);
        }
    }

    pub(crate) fn kill_helper(&self) {
        if let Some(process) = &mut *self.process.lock() {
            let _ = process.kill();
        }
    }

    /// Unregisters and reaps a helper that has exited.
    pub(super) fn reap_helper(&self) {
        let mut slot = self.process.lock();
        self.helper_pid.store(0, Ordering::Release);
        if let Some(mut process) = slot.take() {
            let _ = process.wait();
        }
    }

    /// Returns whether the mount table may have changed since the last call.
    pub(super) fn have_mounts_changed(&self) -> bool {
        self.mount_table.get().is_some_and(submounts::has_changed)
    }

    /// Returns whether the kernel must not cache this entry, positively or negatively.
    ///
    /// A process that polls the name would otherwise refill the cache before each of the helper's
    /// attempts, and a rename would carry the cached dentry along.
    pub fn is_reserved(&self, parent: Ino, name: &[u8]) -> bool {
        self.reserved.lock().iter().any(|at| at.0 == parent && *at.1 == *name)
    }

    pub(super) fn reserve(&self, names: Vec<EntryKey>) {
        *self.reserved.lock() = names;
    }

    pub(super) fn set_overlay(&self, overlay: Option<Overlay>) {
        *self.overlay.lock() = overlay;
        self.overlay_changed.notify_all();
    }

    /// Waits up to `timeout` for the helper's current action to finish.
    pub(super) fn wait_for_helper(&self, timeout: Duration) {
        let mut overlay = self.overlay.lock();
        if overlay.is_some() {
            self.overlay_changed.wait_for(&mut overlay, timeout);
        }
    }

    /// Calls `f` on the current overlay. Returns `None` if no action is running.
    pub(super) fn with_overlay<T>(&self, f: impl FnOnce(&mut Overlay) -> T) -> Option<T> {
        self.overlay.lock().as_mut().map(f)
    }
}
