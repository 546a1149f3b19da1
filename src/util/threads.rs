//! Starts all threads of keepfs, and gives each an owner.
//!
//! A service owns a [`ThreadGroup`], and hands a [`Spawner`] or the [`Shutdown`] signal to its
//! parts. A thread's helpers enter its group through [`spawn_child`]. A function that waits for a
//! result owns a [`Task`] or a scoped thread. Only [`detach`] starts a thread without an owner.
//!
//! The node, its peer transport, an observer, each mount, the backup service and each listener own
//! a `ThreadGroup`. Stopping or dropping the owner signals the group and joins it.
//!
//! A stop waits up to 10 s for the threads of `spawn`, which end when told to. It waits 1 s more
//! for those of `spawn_blocking` and `spawn_child`, which a disk, a peer or a user's command can
//! block. `detach` is for dials, probes, pipe readers and the `log` thread, which hold no node or
//! lock.
//!
//! A thread that does not end in time is logged and abandoned. `tests/tidy/threads.rs` lists the
//! callers of `detach`. After a fatal error the daemon exits without stopping its mounts' threads,
//! which leaves the mounts dead. It does the same after a handover.
//!
//! `Node::stop` closes the log and unlocks the data directory, even while clones of the node exist.
//! It keeps the lock only if a thread that may still write the log or a Raft snapshot was
//! abandoned.

use crate::error::Error;
use crossbeam_channel::{
    Receiver, RecvTimeoutError, Sender, TryRecvError, bounded, never, select_biased,
};
use parking_lot::Mutex;
use std::cell::OnceCell;
use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::thread::{self, Builder, JoinHandle, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

/// How long a stop waits for cooperative threads. Longer than a dial, or the kill of a command.
const COOPERATIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it then waits for blocking threads.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(1);

/// The name of the thread that runs Raft, and the callbacks of all commands.
pub(crate) const DRIVER: &str = "driver";

/// Precedes a scan of `/proc`, or a read of a user's file. Other programs can make those slow, and
/// a slow driver costs its replica the leadership. Only builds for tests check it.
pub(crate) fn assert_not_driver(what: &str) {
    let is_driver = cfg!(feature = "testing") && thread::current().name() == Some(DRIVER);
    assert!(!is_driver, "the driver reads {what}");
}

thread_local! {
    /// The group that this thread works for.
    static CURRENT: OnceCell<Spawner> = const { OnceCell::new() };
}

/// A thread's closure. It is boxed, so that the code that starts threads is compiled only once.
type Work<'a, T = ()> = Box<dyn FnOnce() -> T + Send + 'a>;

/// The system has no resources for another thread.
#[derive(Debug, thiserror::Error)]
#[error("cannot start a thread: {0}")]
pub struct SpawnError(io::Error);

impl From<SpawnError> for io::Error {
    fn from(error: SpawnError) -> io::Error {
        error.0
    }
}

impl From<SpawnError> for Error {
    fn from(error: SpawnError) -> Error {
        Error::Other(error.to_string())
    }
}

/// The receiving end of a stop signal.
#[derive(Clone)]
pub struct Shutdown(Receiver<()>);

impl Shutdown {
    /// Creates a signal that fires when the returned sender is dropped. Nothing is ever sent.
    pub fn channel() -> (Sender<()>, Shutdown) {
        let (running, stopping) = bounded(0);
        (running, Shutdown(stopping))
    }

    /// Returns the signal of the calling thread's group. Outside a group, it never fires.
    pub fn current() -> Shutdown {
        current_group().map_or_else(|| Shutdown(never()), |group| group.shutdown().clone())
    }

    pub fn is_stopping(&self) -> bool {
        self.0.try_recv() == Err(TryRecvError::Disconnected)
    }

    /// Sleeps for `pause`. Returns `false` as soon as the signal fires.
    pub fn sleep(&self, pause: Duration) -> bool {
        self.0.recv_timeout(pause) == Err(RecvTimeoutError::Timeout)
    }

    /// Receives from `queue`. Returns `None` if it is closed, or is empty after the signal.
    pub fn recv<T>(&self, queue: &Receiver<T>) -> Option<T> {
        self.recv_timeout(queue, Duration::MAX).ok()
    }

    /// Like [`Shutdown::recv`], with a time limit. The signal counts as a disconnection.
    pub fn recv_timeout<T>(
        &self,
        queue: &Receiver<T>,
        timeout: Duration,
    ) -> Result<T, RecvTimeoutError> {
        select_biased! {
            recv(queue) -> item => Ok(item?),
            recv(self.0) -> _ => Err(RecvTimeoutError::Disconnected),
            default(timeout) => Err(RecvTimeoutError::Timeout),
        }
    }

    /// Returns a channel for `select!` that disconnects when the signal fires.
    pub fn receiver(&self) -> &Receiver<()> {
        &self.0
    }
}

/// The owner of a service's threads. Dropping it stops them.
pub struct ThreadGroup(Spawner);

/// A handle that starts threads in a [`ThreadGroup`].
///
/// It still does so after the stop, because requests must be answered. Such a thread finds the
/// signal fired, and the next stop joins it.
#[derive(Clone)]
pub struct Spawner {
    state: Arc<Mutex<State>>,
    shutdown: Shutdown,
}

struct State {
    /// The sending end of the signal; `None` once it has fired.
    running: Option<Sender<()>>,
    wakers: Vec<Box<dyn FnOnce() + Send>>,
    members: Vec<Member>,
}

struct Member {
    handle: JoinHandle<()>,
    kind: Kind,
    /// Fires once the thread has dropped everything that it captured.
    ended: Shutdown,
    /// Whether a stop has given up on it. Later stops do not wait again.
    is_abandoned: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Cooperative,
    Blocking,
}

impl Member {
    fn is_current(&self) -> bool {
        self.handle.thread().id() == thread::current().id()
    }
}

impl Default for ThreadGroup {
    fn default() -> ThreadGroup {
        let (running, shutdown) = Shutdown::channel();
        let state = State { running: Some(running), wakers: Vec::new(), members: Vec::new() };
        ThreadGroup(Spawner { state: Arc::new(Mutex::new(state)), shutdown })
    }
}

impl ThreadGroup {
    pub fn spawner(&self) -> Spawner {
        self.0.clone()
    }

    /// Fires the stop signal, and does not wait.
    pub fn signal(&self) {
        let mut state = self.state.lock();
        state.running = None;
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);

        wakers.into_iter().for_each(|wake| wake());
    }

    /// Fires the stop signal and joins the threads. One that does not end in time is logged and
    /// abandoned. Returns whether all threads of [`Spawner::spawn`] have ended.
    ///
    /// On one of those threads it only fires the signal, because the others may be waiting for it.
    pub fn stop(&self) -> bool {
        self.signal();

        let is_cooperative = |member: &Member| member.kind == Kind::Cooperative;
        if self.state.lock().members.iter().any(|it| is_cooperative(it) && it.is_current()) {
            return false;
        }

        self.join(COOPERATIVE_TIMEOUT, is_cooperative);
        self.join(BLOCKING_TIMEOUT, |_| true);
        !self.state.lock().members.iter().any(is_cooperative)
    }

    /// Joins the selected threads, including those that start meanwhile, but never the caller.
    fn join(&self, timeout: Duration, is_selected: impl Fn(&Member) -> bool) {
        let deadline = Instant::now() + timeout;
        let is_awaited = |it: &Member| is_selected(it) && !it.is_abandoned && !it.is_current();
        loop {
            let mut state = self.state.lock();
            for member in state.members.extract_if(.., |member| member.ended.is_stopping()) {
                // The panic hook has reported any panic.
                let _ = member.handle.join();
            }

            let Some(next) = state.members.iter().find(|it| is_awaited(it)) else { return };
            let Some(left) = deadline.checked_duration_since(Instant::now()) else { break };
            let ended = next.ended.clone();
            drop(state);
            ended.sleep(left);
        }

        for member in self.state.lock().members.iter_mut().filter(|it| is_awaited(it)) {
            member.is_abandoned = true;
            let name = member.handle.thread().name().unwrap_or_default();
            log::warn!("stopping without the thread `{name}`, which is still busy or blocked");
        }
    }
}

impl Deref for ThreadGroup {
    type Target = Spawner;

    fn deref(&self) -> &Spawner {
        &self.0
    }
}

impl Drop for ThreadGroup {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Spawner {
    /// Starts a cooperative thread: one that ends when it is told to, and may have to clean up.
    pub fn spawn(&self, name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), SpawnError> {
        self.add(name, Kind::Cooperative, Box::new(run))
    }

    /// Starts a thread whose work may not be interruptible, such as a call to a peer or a user's
    /// command. A stop waits only briefly for it, so it must be safe to abandon.
    pub fn spawn_blocking(
        &self,
        name: &str,
        run: impl FnOnce() + Send + 'static,
    ) -> Result<(), SpawnError> {
        self.add(name, Kind::Blocking, Box::new(run))
    }

    pub fn shutdown(&self) -> &Shutdown {
        &self.shutdown
    }

    /// Calls `wake` once the signal has fired, for a thread that waits on something else.
    pub fn on_stop(&self, wake: impl FnOnce() + Send + 'static) {
        let mut state = self.state.lock();
        if state.running.is_some() {
            return state.wakers.push(Box::new(wake));
        }
        drop(state);
        wake();
    }

    /// Makes this group the owner of the calling thread's children, unless they have one. It is for
    /// threads that a dependency starts and joins.
    pub fn adopt_children(&self) {
        CURRENT.with(|current| {
            current.get_or_init(|| self.clone());
        });
    }

    fn add(&self, name: &str, kind: Kind, run: Work<'static>) -> Result<(), SpawnError> {
        let (alive, ended) = Shutdown::channel();
        let group = self.clone();
        let handle = start(name, move || {
            let _alive = alive;
            group.adopt_children();
            run();
        })?;

        // A finished thread's stack is not freed until its handle is dropped.
        let members = &mut self.state.lock().members;
        members.retain(|member| !member.handle.is_finished());
        members.push(Member { handle, kind, ended, is_abandoned: false });
        Ok(())
    }
}

/// A thread that computes one result. Dropping it waits for the thread.
pub struct Task<T>(Option<JoinHandle<T>>);

impl<T: Send + 'static> Task<T> {
    pub fn start(name: &str, run: impl FnOnce() -> T + Send + 'static) -> Result<Self, SpawnError> {
        Ok(Task(Some(start(name, run)?)))
    }

    pub fn is_finished(&self) -> bool {
        self.0.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Waits for the result. Fails if the thread has panicked.
    pub fn join(mut self) -> thread::Result<T> {
        self.0.take().expect("a task is joined once").join()
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        // After a panic, nothing may be left to tell the thread to end.
        if !thread::panicking() {
            let _ = self.0.take().map(JoinHandle::join);
        }
    }
}

/// Like [`Spawner::spawn_blocking`], in the calling thread's group. A thread of a program that uses
/// keepfs as a library has no group, so its children are detached.
pub fn spawn_child(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), SpawnError> {
    match current_group() {
        Some(group) => group.spawn_blocking(name, run),
        None => detach(name, run),
    }
}

/// Starts a thread that `scope` joins.
pub fn spawn_scoped<'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    run: impl FnOnce() + Send + 'scope,
) -> Result<(), SpawnError> {
    spawn_joinable(scope, name, run).map(drop)
}

/// Like [`spawn_scoped`]. A scope waits only for `run`, but a join for the thread's exit, which a
/// process must await before it forks.
pub(crate) fn spawn_joinable<'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    run: impl FnOnce() + Send + 'scope,
) -> Result<ScopedJoinHandle<'scope, ()>, SpawnError> {
    let group = current_group();
    let run: Work<'scope> = Box::new(move || {
        group.iter().for_each(Spawner::adopt_children);
        run();
    });
    Builder::new().name(name.into()).spawn_scoped(scope, run).map_err(SpawnError)
}

/// Runs two functions at the same time, or one after the other if no thread can be started.
pub(crate) fn both<A: Send, B>(
    name: &str,
    first: impl Fn() -> A + Sync,
    second: impl FnOnce() -> B,
) -> (A, B) {
    let mut first_result = None;
    let second_result = std::thread::scope(|scope| {
        let _ = spawn_scoped(scope, name, || first_result = Some(first()));
        second()
    });

    (first_result.unwrap_or_else(first), second_result)
}

/// Starts a thread that nothing waits for, because it may block forever in normal use. `run` must
/// hold no node, observer, mount or file lock. `tests/tidy/threads.rs` lists the callers.
pub fn detach(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), SpawnError> {
    start(name, run).map(drop)
}

fn current_group() -> Option<Spawner> {
    CURRENT.with(|current| current.get().cloned())
}

fn start<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>, SpawnError> {
    let run: Work<'static, T> = Box::new(run);
    Builder::new().name(name.into()).spawn(run).map_err(SpawnError)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_joins_threads_and_the_children_that_they_start_meanwhile() {
        let group = ThreadGroup::default();
        let resource = Arc::new(());
        let held = Arc::clone(&resource);
        let child = move || {
            thread::sleep(BLOCKING_TIMEOUT / 20);
            drop(held);
        };
        let parent = move || {
            Shutdown::current().recv(&never::<()>());
            spawn_child("child", child).unwrap();
        };
        group.spawn("parent", parent).unwrap();

        assert!(group.stop());
        assert_eq!(Arc::strong_count(&resource), 1);
    }

    #[test]
    fn a_blocked_thread_is_abandoned_early() {
        let group = ThreadGroup::default();
        let (_release, blocked) = bounded::<()>(0);
        group.spawn_blocking("blocked", move || assert!(blocked.recv().is_err())).unwrap();

        let began = Instant::now();
        assert!(group.stop());
        assert!(began.elapsed() < COOPERATIVE_TIMEOUT);
        assert!(group.state.lock().members[0].is_abandoned);
    }

    #[test]
    fn a_thread_can_drop_its_own_group() {
        for kind in [Kind::Cooperative, Kind::Blocking] {
            let group = ThreadGroup::default();
            let spawner = group.spawner();
            let (give, given) = bounded::<ThreadGroup>(1);
            let (done, dropped) = bounded(1);
            let run = move || {
                drop(given.recv());
                done.send(()).unwrap();
            };
            group.add("owner", kind, Box::new(run)).unwrap();

            give.send(group).unwrap();
            dropped.recv().unwrap();
            assert!(spawner.shutdown().is_stopping());
            assert!(!spawner.state.lock().members[0].is_abandoned);
        }
    }
}
