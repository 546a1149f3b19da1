//! What the daemon's threads have in common about replaying.

use super::event::Place;
use super::pending::Heard;
use super::scene::Scene;
use super::starts::Starts;
use crate::mailbox::{Mailbox, Taken};
use crate::mount::proc::covers;
use crate::tree::Ino;
use parking_lot::{Condvar, Mutex};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::process::Child;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// Between the notifier, which hears of changes, the replayer's thread, and those that answer the
/// helper.
#[derive(Default)]
pub struct Replay {
    heard: Mailbox<Heard>,
    /// Something was heard that has not been replayed yet.
    is_busy: AtomicBool,
    /// Somebody replays what is heard, or is about to.
    is_open: AtomicBool,
    /// The helper's process; 0: there is none. It is not reaped before this says so, and its
    /// number is nobody else's until then.
    helper: AtomicU32,
    /// The kernel names the helper by that number.
    is_known: AtomicBool,
    process: Mutex<Option<Child>>,
    scene: Mutex<Option<Scene>>,
    scene_changed: Condvar,
    /// Names that the kernel must ask for when the helper comes to them.
    reserved: Mutex<Vec<Place>>,
    pub(super) starts: Starts,
    /// Says when something has been mounted or unmounted.
    pub(super) mounts: OnceLock<File>,
}

impl Replay {
    /// What is heard from now on is kept for who replays it.
    pub fn open(&self) {
        self.is_open.store(true, Ordering::Release);
    }

    /// Whether anything shall be heard here.
    pub fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    /// Whether this host's own doings shall be heard too: they overrule what waits here.
    pub fn is_busy(&self) -> bool {
        self.is_busy.load(Ordering::Acquire)
    }

    pub fn hear(&self, heard: Vec<Heard>) {
        if !heard.is_empty() {
            self.heard.send_all_within(usize::MAX, heard);
            // After that: who rests looks once more whether there is anything.
            self.is_busy.store(true, Ordering::SeqCst);
        }
    }

    /// Everything that was taken has been replayed.
    pub(super) fn rest(&self) {
        self.is_busy.store(false, Ordering::SeqCst);
        if !self.heard.is_empty() {
            self.is_busy.store(true, Ordering::SeqCst);
        }
    }

    /// Takes what was heard, or waits until `deadline`. False: it is over.
    pub(super) fn take(&self, heard: &mut Vec<Heard>, deadline: Option<Instant>) -> bool {
        self.heard.take(heard, deadline) != Taken::Closed && self.is_open()
    }

    /// Lets what is heard gather until then.
    pub(super) fn gather(&self, until: Instant) {
        self.heard.rest(until);
    }

    /// Ends the helper, whatever it does, and the replayer's thread after it.
    pub fn close(&self) {
        self.is_open.store(false, Ordering::Release);
        self.heard.close();
        if let Some(process) = &mut *self.process.lock() {
            let _ = process.kill();
        }
    }

    /// Whether a request comes from the helper: `thread`, as the kernel names it, is its only one.
    pub fn is_helper(&self, thread: u32) -> bool {
        thread != 0 && thread == self.helper.load(Ordering::Acquire)
    }

    pub(super) fn greeted(&self) {
        self.is_known.store(true, Ordering::Release);
    }

    pub(super) fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Acquire)
    }

    /// A helper was started, which nobody has heard of yet.
    pub(super) fn enter(&self, process: Child) {
        let mut entered = self.process.lock();
        self.is_known.store(false, Ordering::Release);
        self.helper.store(process.id(), Ordering::Release);
        let process = entered.insert(process);
        if !self.is_open() {
            let _ = process.kill();
        }
    }

    /// Whoever stopped the helper did not mean that nobody hears of anything.
    pub(super) fn wake(&self) {
        if let Some(process) = &*self.process.lock() {
            let _ = kill_process(Pid::from_child(process), Signal::CONT);
        }
    }

    pub(super) fn kill(&self) {
        if let Some(process) = &mut *self.process.lock() {
            let _ = process.kill();
        }
    }

    /// The helper has ended.
    pub(super) fn leave(&self) {
        let mut entered = self.process.lock();
        self.helper.store(0, Ordering::Release);
        if let Some(mut process) = entered.take() {
            let _ = process.wait();
        }
    }

    /// Whether something may have been mounted since this was last asked.
    pub(super) fn have_mounts_changed(&self) -> bool {
        self.mounts.get().is_some_and(covers::has_changed)
    }

    /// Whether the kernel is not to remember this name, or its absence: who polls it would be
    /// there before the helper each time, and a move would take what is remembered along.
    pub fn is_reserved(&self, parent: Ino, name: &[u8]) -> bool {
        self.reserved.lock().iter().any(|at| at.0 == parent && *at.1 == *name)
    }

    pub(super) fn reserve(&self, names: Vec<Place>) {
        *self.reserved.lock() = names;
    }

    pub(super) fn set(&self, scene: Option<Scene>) {
        *self.scene.lock() = scene;
        self.scene_changed.notify_all();
    }

    /// Waits until the helper has done what it does now, or for so long.
    pub(super) fn wait_for_helper(&self, at_most: Duration) {
        let mut scene = self.scene.lock();
        if scene.is_some() {
            self.scene_changed.wait_for(&mut scene, at_most);
        }
    }

    pub(super) fn scene<T>(&self, ask: impl FnOnce(&mut Scene) -> T) -> Option<T> {
        self.scene.lock().as_mut().map(ask)
    }
}
