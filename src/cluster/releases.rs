//! Commands that give something back, and so must get through: the caller is not told that they
//! failed, they are proposed again until they are answered or the session ends.
//!
//! They are kept by what they give back (a lock owner's ranges, a ticket). Whoever wants to take
//! the same thing again waits for them, and each is proposed in the session in which the thing was
//! had, so that a late release never frees a newer lock.

use super::{Answer, Cluster, Done, Failure};
use crate::tree::{Command, Ino, LockOwner, Refusal, SessionId};
use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Between two attempts, while there is no quorum.
const PAUSE: Duration = Duration::from_secs(1);

/// The thing given back: an owner's ranges of a file; or a ticket, with owner 0.
pub type Key = (Ino, LockOwner);

/// Proposes a command: [`Cluster::submit`].
type Submit = Box<dyn Fn(SessionId, Command, Done) + Send + Sync>;

/// Runs when the thing is given back, or with why it is not yet.
pub type Then = Box<dyn FnOnce(Result<(), Failure>) + Send>;
/// Runs once a release has got through; never, if the session ends before.
pub type Through = Box<dyn FnOnce() + Send>;

/// Runs with its turn, or with why what is owed cannot be given back yet. Who has left meanwhile
/// returns the turn: dropped, it would be handed on within the call, for thousands in a row.
pub type Next = Box<dyn FnOnce(Result<Turn, Failure>) -> Option<Turn> + Send>;

/// The right to ask for something under a key, until it is dropped. So what comes of a request that
/// is not answered can be told from what others have asked for.
pub struct Turn(Option<(Releases, Key)>);

impl Drop for Turn {
    fn drop(&mut self) {
        while let Some((releases, key)) = self.0.take() {
            let mut owed = releases.0.owed.lock();
            let Some(next) = owed.turns.get_mut(&key).and_then(VecDeque::pop_front) else {
                return drop(owed.turns.remove(&key));
            };
            drop(owed);
            self.0 = releases.give_turn(key, next).and_then(|mut unused| unused.0.take());
        }
    }
}

/// Cheap to clone; all clones are one.
#[derive(Clone)]
pub struct Releases(Arc<Shared>);

struct Shared {
    submit: Submit,
    owed: Mutex<Owed>,
}

#[derive(Default)]
struct Owed {
    keys: BTreeMap<Key, Release>,
    /// Where somebody has the turn, and who is next.
    turns: BTreeMap<Key, VecDeque<Next>>,
    /// A thread proposes again, every second, what is here.
    retrying: bool,
    last_number: u64,
}

struct Owing {
    /// Tells answers apart.
    number: u64,
    session: SessionId,
    command: Command,
    through: Option<Through>,
}

#[derive(Default)]
struct Release {
    /// In order; the first is under way if `busy`.
    commands: VecDeque<Owing>,
    busy: bool,
    /// Told at the next answer.
    then: Vec<Then>,
}

impl Releases {
    /// Those of one client.
    pub fn of(cluster: Arc<dyn Cluster>) -> Releases {
        Releases::new(Box::new(move |session, command, done| {
            cluster.submit(session, command, done);
        }))
    }

    fn new(submit: Submit) -> Releases {
        Releases(Arc::new(Shared { submit, owed: Mutex::default() }))
    }

    /// Proposes `command` in `session` until it is answered. `first_attempt` runs after the first
    /// answer or failure, of which it need not know.
    pub fn release(
        &self,
        session: SessionId,
        key: Key,
        command: Command,
        first_attempt: Box<dyn FnOnce() + Send>,
    ) {
        self.add(session, key, command, None, Some(Box::new(move |_| first_attempt())));
    }

    /// [`Releases::release`] for those who are told if the tree refuses it for want of room.
    pub fn give_back(&self, session: SessionId, key: Key, command: Command, then: Then) {
        self.add(session, key, command, None, Some(then));
    }

    /// [`Releases::release`] for those who have something to do afterwards, however late.
    fn release_then(&self, session: SessionId, key: Key, command: Command, through: Through) {
        self.add(session, key, command, Some(through), None);
    }

    /// Runs `through` when the tree has all that will ever come of what has failed in `session`: a
    /// proposal takes no effect once a later one has got through.
    pub fn when_settled(&self, session: SessionId, key: Key, through: Through) {
        let nothing = Command::CancelWait { ino: key.0, waiter: 0 };
        self.release_then(session, key, nothing, through);
    }

    fn add(
        &self,
        session: SessionId,
        key: Key,
        command: Command,
        through: Option<Through>,
        then: Option<Then>,
    ) {
        let mut owed = self.0.owed.lock();
        owed.last_number += 1;
        let number = owed.last_number;
        let release = owed.keys.entry(key).or_default();
        release.commands.push_back(Owing { number, session, command, through });
        release.then.extend(then);
        drop(owed);
        self.go_on(key);
    }

    /// Whether something is being given back under this key.
    pub fn owes(&self, key: Key) -> bool {
        self.0.owed.lock().keys.contains_key(&key)
    }

    /// Runs `then` once nothing is being given back under this key: at once, as a rule. With the
    /// failure, if what is to be given back still cannot be.
    pub fn after(&self, key: Key, then: Then) {
        let mut owed = self.0.owed.lock();
        match owed.keys.get_mut(&key) {
            None => {
                drop(owed);
                then(Ok(()));
            }
            Some(release) => {
                release.then.push(then);
                drop(owed);
                self.go_on(key);
            }
        }
    }

    /// Runs `next` when nobody else asks under this key, and nothing is being given back there.
    pub fn take_turn(&self, key: Key, next: Next) {
        match self.0.owed.lock().turns.entry(key) {
            Entry::Occupied(mut behind) => return behind.get_mut().push_back(next),
            Entry::Vacant(free) => free.insert(VecDeque::new()),
        };
        self.give_turn(key, next);
    }

    fn give_turn(&self, key: Key, next: Next) -> Option<Turn> {
        let turn = Turn(Some((self.clone(), key)));
        if !self.owes(key) {
            return next(Ok(turn));
        }
        let given_back = move |result| match result {
            Ok(()) | Err(Failure::Refused(_)) => drop(next(Ok(turn))),
            Err(failure) => drop(next(Err(failure))),
        };
        self.after(key, Box::new(given_back));
        None
    }

    /// [`Releases::take_turn`] for threads that may wait.
    pub fn wait_for_turn(&self, key: Key) -> Result<Turn, Failure> {
        let (tell, told) = crossbeam_channel::bounded(1);
        self.take_turn(key, Box::new(move |turn| tell.send(turn).err()?.0.ok()));
        told.recv().unwrap_or(Err(Failure::Stopping))
    }

    /// This session and those before it ended, and everything they held: nothing of it is left to
    /// give back.
    pub fn session_lost(&self, lost: SessionId) {
        let mut told = Vec::new();
        let mut next = Vec::new();
        let mut owed = self.0.owed.lock();
        owed.keys.retain(|&key, release| {
            let first = release.commands.front().map(|owing| owing.number);
            release.commands.retain(|owing| owing.session > lost);
            if release.commands.is_empty() {
                told.append(&mut release.then);
            } else if release.commands.front().map(|owing| owing.number) != first {
                release.busy = false;
                next.push(key);
            }
            !release.commands.is_empty()
        });
        drop(owed);
        told.into_iter().for_each(|then| then(Err(Failure::SessionLost)));
        next.into_iter().for_each(|key| self.go_on(key));
    }

    /// Proposes the first command of this key, unless it is under way.
    fn go_on(&self, key: Key) {
        let first = {
            let mut owed = self.0.owed.lock();
            let Some(release) = owed.keys.get_mut(&key) else { return };
            if std::mem::replace(&mut release.busy, true) {
                return;
            }
            let owing = release.commands.front();
            owing.map(|owing| (owing.number, owing.session, owing.command.clone()))
        };
        let Some((number, session, command)) = first else { return };
        let releases = self.clone();
        let done = Box::new(move |answer| releases.answered(key, number, answer));
        (self.0.submit)(session, command, done);
    }

    fn answered(&self, key: Key, number: u64, answer: Answer) {
        let mut owed = self.0.owed.lock();
        let Some(release) = owed.keys.get_mut(&key) else { return };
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
        let through = release.commands[0].through.take_if(|_| result.is_ok() && !lost);
        if let Some(through) = through {
            // What that gives back is owed before anybody finds that nothing is.
            drop(owed);
            through();
            return self.answered(key, number, answer);
        }
        release.busy = false;
        if result.is_ok() {
            release.commands.pop_front();
        }
        let more = result.is_ok() && !release.commands.is_empty();
        let then = if more { Vec::new() } else { std::mem::take(&mut release.then) };
        match result {
            Ok(()) if !more => drop(owed.keys.remove(&key)),
            Ok(()) => (),
            Err(_) => self.retry(&mut owed),
        }
        drop(owed);
        let told = refused.map_or(result, Err);
        then.into_iter().for_each(|then| then(told));
        if more {
            self.go_on(key);
        }
    }

    /// Failures are rare: a thread while they last is simpler than one for ever.
    fn retry(&self, owed: &mut Owed) {
        if owed.retrying {
            return;
        }
        let releases = self.clone();
        let thread = std::thread::Builder::new().name("keepfs-releases".into());
        match thread.spawn(move || while releases.try_all_again() {}) {
            Ok(_) => owed.retrying = true,
            Err(error) => log::warn!("cannot retry releases of locks: {error}"),
        }
    }

    /// False once nothing is left.
    fn try_all_again(&self) -> bool {
        std::thread::sleep(PAUSE);
        let keys: Vec<Key> = {
            let mut owed = self.0.owed.lock();
            owed.retrying = !owed.keys.is_empty();
            owed.keys.keys().copied().collect()
        };
        keys.iter().for_each(|&key| self.go_on(key));
        !keys.is_empty()
    }
}

#[cfg(test)]
mod tests;
