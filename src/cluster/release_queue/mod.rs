//! A queue that retries lock releases until they commit or their session ends.
//!
//! A release must not be lost, and the caller usually cannot retry it. Releases are queued by
//! [`Key`]. A new lock request with the same key waits for them, and each release is proposed in
//! the session that held the lock. A late release therefore never frees a newer lock.

use super::{Answer, Cluster, Done, Failure};
use crate::tree::{Command, Ino, LockOwner, Refusal, SessionId};
use crate::util::threads::{self, Shutdown};
use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The delay between attempts while there is no quorum.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The lock that a release applies to: a file and a lock owner, or a ticket with owner 0.
pub type Key = (Ino, LockOwner);

/// A function that proposes a command, like [`Cluster::submit`].
type Submit = Box<dyn Fn(SessionId, Command, Done) + Send + Sync>;

/// A callback that runs when a key's releases have committed, or with the failure of an attempt.
pub type ReleaseCallback = Box<dyn FnOnce(Result<(), Failure>) + Send>;
/// A callback that runs once a release has committed. It never runs if the session ends first.
pub type CommitCallback = Box<dyn FnOnce() + Send>;

/// A callback that receives a permit, or the failure of a pending release.
///
/// If it no longer needs the permit, it must return it. Dropping the permit inside the callback
/// would run the next callback recursively, and thousands in a row would overflow the stack.
pub type PermitCallback = Box<dyn FnOnce(Result<KeyPermit, Failure>) -> Option<KeyPermit> + Send>;

/// The exclusive right to request locks under a key, until it is dropped. With one request at a
/// time, the effect of an unanswered request cannot be confused with that of another.
pub struct KeyPermit(Option<(ReleaseQueue, Key)>);

impl Drop for KeyPermit {
    fn drop(&mut self) {
        while let Some((releases, key)) = self.0.take() {
            let mut state = releases.0.state.lock();
            let Some(next) = state.permit_waiters.get_mut(&key).and_then(VecDeque::pop_front)
            else {
                return drop(state.permit_waiters.remove(&key));
            };
            drop(state);
            self.0 = releases.grant_permit(key, next).and_then(|mut unused| unused.0.take());
        }
    }
}

/// The pending releases of one client. Clones share the same queue.
#[derive(Clone)]
pub struct ReleaseQueue(Arc<Shared>);

struct Shared {
    submit: Submit,
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    keys: BTreeMap<Key, KeyQueue>,
    /// The keys whose permit is taken, each with the callbacks that wait for it.
    permit_waiters: BTreeMap<Key, VecDeque<PermitCallback>>,
    /// Whether the retry thread is running.
    retrying: bool,
    /// Whether new releases are left to the end of their session.
    is_ending: bool,
    last_number: u64,
}

struct PendingRelease {
    /// A unique number that matches a reply to this release.
    number: u64,
    session: SessionId,
    command: Command,
    on_commit: Option<CommitCallback>,
}

/// The pending releases of one key.
#[derive(Default)]
struct KeyQueue {
    /// The releases in order. The first is in flight if `busy`.
    commands: VecDeque<PendingRelease>,
    busy: bool,
    /// Callbacks to run when the queue is empty or an attempt fails.
    callbacks: Vec<ReleaseCallback>,
}

impl ReleaseQueue {
    /// Creates a queue that proposes through `cluster`.
    pub fn of(cluster: Arc<dyn Cluster>) -> ReleaseQueue {
        ReleaseQueue::new(Box::new(move |session, command, done| {
            cluster.submit(session, command, done);
        }))
    }

    fn new(submit: Submit) -> ReleaseQueue {
        ReleaseQueue(Arc::new(Shared { submit, state: Mutex::default() }))
    }

    /// Proposes `command` in `session` until it is answered. `first_attempt` runs after the first
    /// reply or failure, without the result.
    pub fn release(
        &self,
        session: SessionId,
        key: Key,
        command: Command,
        first_attempt: Box<dyn FnOnce() + Send>,
    ) {
        self.add(session, key, command, None, Some(Box::new(move |_| first_attempt())));
    }

    /// Like [`ReleaseQueue::release`], but `callback` receives the result, including `NoLocks` if
    /// the tree has no room to split a range.
    pub fn give_back(
        &self,
        session: SessionId,
        key: Key,
        command: Command,
        callback: ReleaseCallback,
    ) {
        self.add(session, key, command, None, Some(callback));
    }

    /// Like [`ReleaseQueue::release`], but runs `on_commit` once the release commits, however late.
    fn release_then(
        &self,
        session: SessionId,
        key: Key,
        command: Command,
        on_commit: CommitCallback,
    ) {
        self.add(session, key, command, Some(on_commit), None);
    }

    /// Runs `on_commit` once the failed proposals of `session` can no longer take effect. It
    /// proposes a no-op: after a later proposal commits, earlier abandoned ones are rejected.
    pub fn when_settled(&self, session: SessionId, key: Key, on_commit: CommitCallback) {
        let no_op = Command::CancelWait { ino: key.0, waiter: 0 };
        self.release_then(session, key, no_op, on_commit);
    }

    fn add(
        &self,
        session: SessionId,
        key: Key,
        command: Command,
        on_commit: Option<CommitCallback>,
        callback: Option<ReleaseCallback>,
    ) {
        let mut state = self.0.state.lock();
        if state.is_ending {
            drop(state);
            return callback.into_iter().for_each(|callback| callback(Ok(())));
        }

        state.last_number += 1;
        let number = state.last_number;
        let release = state.keys.entry(key).or_default();
        release.commands.push_back(PendingRelease { number, session, command, on_commit });
        release.callbacks.extend(callback);
        drop(state);
        self.propose_next(key);
    }

    /// Proposes no further release. The caller must take no further lock, and end the session.
    pub(crate) fn leave_to_session_end(&self) {
        self.0.state.lock().is_ending = true;
    }

    /// Returns whether no release is pending and no permit is taken.
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.0.state.lock();
        state.keys.is_empty() && state.permit_waiters.is_empty()
    }

    /// Returns whether a release is pending for `key`.
    pub fn owes(&self, key: Key) -> bool {
        self.0.state.lock().keys.contains_key(&key)
    }

    /// Runs `callback` once no release is pending for `key`, which is usually immediately. It
    /// receives the failure if the next attempt of a pending release fails.
    pub fn after(&self, key: Key, callback: ReleaseCallback) {
        let mut state = self.0.state.lock();
        match state.keys.get_mut(&key) {
            None => {
                drop(state);
                callback(Ok(()));
            }
            Some(release) => {
                release.callbacks.push(callback);
                drop(state);
                self.propose_next(key);
            }
        }
    }

    /// Runs `next` with the permit for `key`, once the permit is free and no release is pending.
    pub fn take_turn(&self, key: Key, next: PermitCallback) {
        match self.0.state.lock().permit_waiters.entry(key) {
            Entry::Occupied(mut waiters) => return waiters.get_mut().push_back(next),
            Entry::Vacant(free) => free.insert(VecDeque::new()),
        };
        self.grant_permit(key, next);
    }

    /// Passes the permit to `next` after the pending releases. Returns the permit if `next` ran
    /// immediately and declined it.
    fn grant_permit(&self, key: Key, next: PermitCallback) -> Option<KeyPermit> {
        let permit = KeyPermit(Some((self.clone(), key)));
        if !self.owes(key) {
            return next(Ok(permit));
        }
        let on_released = move |result| match result {
            Ok(()) | Err(Failure::Refused(_)) => drop(next(Ok(permit))),
            Err(failure) => drop(next(Err(failure))),
        };
        self.after(key, Box::new(on_released));
        None
    }

    /// Blocking form of [`ReleaseQueue::take_turn`].
    pub fn wait_for_turn(&self, key: Key) -> Result<KeyPermit, Failure> {
        let (sender, receiver) = crossbeam_channel::bounded(1);
        self.take_turn(key, Box::new(move |turn| sender.send(turn).err()?.0.ok()));
        receiver.recv().unwrap_or(Err(Failure::Stopping))
    }

    /// Drops the pending releases of session `lost` and all earlier sessions, whose locks ended
    /// with them.
    pub fn session_lost(&self, lost: SessionId) {
        let mut callbacks = Vec::new();
        let mut next = Vec::new();
        let mut state = self.0.state.lock();
        state.keys.retain(|&key, release| {
            let first = release.commands.front().map(|owing| owing.number);
            release.commands.retain(|owing| owing.session > lost);
            if release.commands.is_empty() {
                callbacks.append(&mut release.callbacks);
            } else if release.commands.front().map(|owing| owing.number) != first {
                release.busy = false;
                next.push(key);
            }
            !release.commands.is_empty()
        });
        drop(state);
        callbacks.into_iter().for_each(|callback| callback(Err(Failure::SessionLost)));
        next.into_iter().for_each(|key| self.propose_next(key));
    }

    /// Proposes the first pending release of `key`, unless one is in flight.
    fn propose_next(&self, key: Key) {
        let first = {
            let mut state = self.0.state.lock();
            let Some(release) = state.keys.get_mut(&key) else { return };
            if std::mem::replace(&mut release.busy, true) {
                return;
            }
            let pending = release.commands.front();
            pending.map(|owing| (owing.number, owing.session, owing.command.clone()))
        };
        let Some((number, session, command)) = first else { return };
        let releases = self.clone();
        let done = Box::new(move |answer| releases.handle_reply(key, number, answer));
        (self.0.submit)(session, command, done);
    }

    /// Handles the result of a release. Replies to releases that were dropped are ignored.
    fn handle_reply(&self, key: Key, number: u64, answer: Answer) {
        let mut state = self.0.state.lock();
        let Some(release) = state.keys.get_mut(&key) else { return };
        if release.commands.front().is_none_or(|owing| owing.number != number) {
            return;
        }
        let full = Failure::Refused(Refusal::NoLocks);
        let refused = (answer == Err(full)).then_some(full);
        let lost =
            matches!(answer, Err(Failure::SessionLost | Failure::Refused(Refusal::SessionExpired)));
        let result = match answer {
            Err(failure) if failure.may_take_effect() => Err(failure),
            _ => Ok(()),
        };
        let through = release.commands[0].on_commit.take_if(|_| result.is_ok() && !lost);
        if let Some(through) = through {
            // Run the callback while this release is still queued. If it adds another release, the
            // key never appears idle in between.
            drop(state);
            through();
            return self.handle_reply(key, number, answer);
        }
        release.busy = false;
        if result.is_ok() {
            release.commands.pop_front();
        }
        let more = result.is_ok() && !release.commands.is_empty();
        let callbacks = if more { Vec::new() } else { std::mem::take(&mut release.callbacks) };
        match result {
            Ok(()) if !more => drop(state.keys.remove(&key)),
            Ok(()) => (),
            Err(_) => self.start_retry_thread(&mut state),
        }
        drop(state);
        let outcome = refused.map_or(result, Err);
        callbacks.into_iter().for_each(|callback| callback(outcome));
        if more {
            self.propose_next(key);
        }
    }

    /// Starts the retry thread unless it is running. Failures are rare, so the thread exists only
    /// while releases are pending. Replies arrive on a thread of the node or observer, which
    /// therefore owns it: retries last as long as the session can.
    fn start_retry_thread(&self, state: &mut QueueState) {
        if state.retrying {
            return;
        }
        let releases = self.clone();
        match threads::spawn_child("keepfs-releases", move || while releases.retry_all() {}) {
            Ok(()) => state.retrying = true,
            Err(error) => log::warn!("cannot retry lock releases: {error}"),
        }
    }

    /// Sleeps, then retries all pending releases. Returns `false` if there are none, or the host
    /// stops.
    fn retry_all(&self) -> bool {
        if !Shutdown::current().sleep(RETRY_INTERVAL) {
            self.0.state.lock().retrying = false;
            return false;
        }

        let keys: Vec<Key> = {
            let mut state = self.0.state.lock();
            state.retrying = !state.keys.is_empty();
            state.keys.keys().copied().collect()
        };
        keys.iter().for_each(|&key| self.propose_next(key));
        !keys.is_empty()
    }
}

#[cfg(test)]
mod tests;
