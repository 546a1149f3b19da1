//! The registry of running jobs, which keeps two jobs from running under one name.
//!
//! A lock belongs to an inode. If the locked file, or a directory above it, is removed, renamed or
//! replaced, the name leads to another inode whose lock is free. So a job that has been granted its
//! lock registers the names of that lock, and starts only when no job that registered earlier under
//! one of them holds a different lock. The log orders registrations: of two jobs, the later one
//! always sees the earlier one.
//!
//! A registration is a shared lock on [`REGISTRY`] whose command line is a [`Record`]. It needs no
//! new kind of log entry, and ends with its session. No program's lock can be mistaken for one,
//! because the kernel never passes the lock of a directory to a filesystem.
//!
//! The command line is JSON:
//!
//! ```text
//! {"job":{"queue":INODE,"ticket":INODE|null,"token":ZXID,"shared":BOOL},"names":[HASH,...]}
//! ```
//!
//! `queue` is the locked file or the lock directory. A HASH is the first 8 bytes, big-endian, of
//! the SHA-256 of a path from the root, without the leading slash. Lock listings omit these locks.
//!
//! From feature level 6, a host may register its jobs although `/lock` is outside its scope. It
//! does not see the registry. Its replica tells it the [`JobState`] of each of its own jobs, and a
//! registration delays only the jobs whose lock its host could take.

use crate::tree::{Command, Ino, Lock, LockMode, LockOwner, LockView, SessionId};
use crate::tree::{SessionView, TicketInfo, Tree, Zxid};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::time::Duration;

/// The directory `/lock`, which cannot be removed and which every user may read.
pub(crate) const REGISTRY: Ino = Ino::LOCK;
pub(crate) const REGISTRY_PATH: &str = "/lock";
/// The mode of a directory of records. As in `/tmp`, every user may create files and remove their
/// own.
pub(crate) const SHARED_DIRECTORY_MODE: u32 = 0o1777;
/// The most hard links of a locked file that are registered, besides the path the user gave.
const NAMES_MAX: usize = 8;
/// The most symbolic links followed in one path, as in the kernel.
const SYMLINKS_MAX: usize = 40;
pub(crate) const LAST_BYTE: u64 = i64::MAX as u64;

/// The lock that a job was granted.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct HeldLock {
    /// The inode of the locked file, or of the lock directory.
    pub queue: u64,
    /// The inode of the ticket, in a lock directory.
    pub ticket: Option<u64>,
    pub token: Zxid,
    pub shared: bool,
}

/// The content of a registration. Other releases read it, so only optional fields may be added.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    job: HeldLock,
    /// Hashes of paths from the root of the tree, so that a record is small.
    names: Vec<u64>,
}

/// A job that still runs under a name which now leads to another lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
pub(crate) struct Predecessor {
    pub host: String,
    pub pid: u32,
    /// Set if its ticket was removed or broken: the time within which its supervisor kills it. The
    /// wait is bounded so that a stopped supervisor cannot block a lock that an operator has
    /// broken.
    pub killed_within: Option<Duration>,
}

/// Whether a registered job may start. The order of the fields here and in [`Predecessor`] is part
/// of the wire format.
#[derive(Clone, Encode, Decode)]
pub(super) struct JobState {
    pub session: SessionId,
    owner: LockOwner,
    pub waits_for: Option<Obstacle>,
}

#[derive(Clone, Encode, Decode)]
pub(super) struct Obstacle {
    job: Predecessor,
    /// The file or directory whose lock that job has.
    pub queue: Ino,
}

/// A lock on the registry, with its decoded command line.
struct Registration {
    lock: LockView,
    record: Record,
}

impl Record {
    /// Describes a job by the current names of its lock. `given` is the path that the user gave,
    /// relative to the tree's root and with symbolic links unresolved. It is included only if it
    /// resolves to the lock; otherwise any user could block any job.
    pub fn new(tree: &Tree, job: HeldLock, given: &[u8]) -> Record {
        let queue = Ino(job.queue);
        let path = |(parent, name): (Ino, &[u8])| Some([&tree.path(parent)?, name].join(&b'/'));
        let paths = tree.places(queue).take(NAMES_MAX).filter_map(path);
        let given = (resolve(tree, given) == Some(queue)).then(|| given.to_vec());
        let mut names: Vec<u64> = paths.chain(given).map(|path| hash(&path)).collect();
        names.dedup();
        Record { job, names }
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Returns the command that registers the job. `owner` tells the jobs of a session apart.
    pub fn register(&self, owner: LockOwner, pid: u32, uid: u32) -> Command {
        let who = TicketInfo { pid, uid, command: self.encode().into() };
        let mode = LockMode::Shared;
        Command::Lock(Lock {
            ino: REGISTRY,
            owner,
            start: 0,
            end: LAST_BYTE,
            mode,
            wait: false,
            who,
        })
    }

    /// Returns whether the job's lock may have moved to where this host does not see it. The job
    /// then counts as running for as long as it is registered.
    fn is_out_of_sight(&self, tree: &Tree) -> bool {
        tree.is_projection() && tree.attributes(Ino(self.job.queue)).is_none()
    }

    /// Returns whether this job, which runs in `session`, must end before `later` may start.
    fn excludes(&self, session: SessionId, later: &Record, tree: &Tree) -> bool {
        let HeldLock { queue, ticket, token, shared } = self.job;
        if shared && later.job.shared || !self.names.iter().any(|name| later.names.contains(name)) {
            return false;
        }
        if !tree.session_may_write(session, Ino(later.job.queue)) {
            return false;
        }
        if self.is_out_of_sight(tree) {
            return true;
        }

        let is_other_lock = queue != later.job.queue;
        match ticket {
            Some(ticket) => is_other_lock || tree.ticket(Ino(ticket)).is_none(),
            None => {
                let is_own_lock =
                    |lock: &LockView| (lock.session, lock.token) == (session, Some(token));
                is_other_lock && tree.locks_of(Ino(queue)).iter().any(is_own_lock)
            }
        }
    }
}

/// Returns the command that ends a registration.
pub(crate) fn unregister(owner: LockOwner) -> Command {
    Command::Unlock { ino: REGISTRY, owner, start: 0, end: LAST_BYTE }
}

/// The error for a job that is missing from the registry because it has lost its session.
#[derive(Debug)]
pub(crate) struct NotRegistered;

/// Returns a job that must end before the job registered by `session` and `owner` may start.
pub(crate) fn predecessor(
    tree: &Tree,
    session: SessionId,
    owner: LockOwner,
) -> Result<Option<Predecessor>, NotRegistered> {
    let is_own = |state: &&JobState| (state.session, state.owner) == (session, owner);
    let told = tree.own_jobs.iter().find(is_own).cloned();
    let found = || states(tree, |lock| (lock.session, lock.owner) == (session, owner)).pop();

    Ok(told.or_else(found).ok_or(NotRegistered)?.waits_for.map(|obstacle| obstacle.job))
}

/// Returns the owners of the registrations that a projection knows only from its replica.
pub(crate) fn hidden_owners(tree: &Tree, session: SessionId) -> impl Iterator<Item = LockOwner> {
    let is_hidden = !tree.has_all_of(REGISTRY_PATH.as_bytes());
    tree.own_jobs.iter().filter(move |it| is_hidden && it.session == session).map(|it| it.owner)
}

/// Returns the state of each selected registration.
pub(super) fn states(tree: &Tree, is_selected: impl Fn(&LockView) -> bool) -> Vec<JobState> {
    let all = Registration::all(tree);
    let state = |own: &Registration| {
        let earlier = all.iter().filter(|other| other.lock.waiter < own.lock.waiter);
        let obstacles = earlier.filter_map(|other| other.obstacle_to(&own.record, tree));
        let waits_for = obstacles.max_by_key(|it| it.job.killed_within.unwrap_or(Duration::MAX));
        JobState { session: own.lock.session, owner: own.lock.owner, waits_for }
    };

    all.iter().filter(|own| is_selected(&own.lock)).map(state).collect()
}

impl Registration {
    fn all(tree: &Tree) -> Vec<Registration> {
        let decode = |lock: LockView| {
            Some(Registration { record: serde_json::from_slice(&lock.command).ok()?, lock })
        };
        tree.locks_of(REGISTRY).into_iter().filter_map(decode).collect()
    }

    fn obstacle_to(&self, later: &Record, tree: &Tree) -> Option<Obstacle> {
        let Registration { lock, record } = self;
        if !record.excludes(lock.session, later, tree) {
            return None;
        }

        let session = tree.locking_session(lock.session)?;
        let is_broken = !record.is_out_of_sight(tree)
            && record.job.ticket.is_some_and(|ticket| tree.ticket(Ino(ticket)).is_none());
        let job = Predecessor {
            host: String::from_utf8_lossy(&session.host).into_owned(),
            pid: lock.pid,
            killed_within: is_broken.then(|| Duration::from_millis(session.timeout_ms.into())),
        };
        Some(Obstacle { job, queue: Ino(record.job.queue) })
    }
}

/// Returns the former file or lock directory of that name whose holder keeps the job on `queue`
/// from starting. Breaking the lock by name must break that one.
pub(crate) fn displaced_queue(tree: &Tree, queue: Ino) -> Option<Ino> {
    let job = HeldLock { queue: queue.0, ticket: None, token: 0, shared: false };
    let named = Record::new(tree, job, b"");

    let all = Registration::all(tree);
    let mut obstacles = all.iter().filter_map(|it| it.obstacle_to(&named, tree));
    obstacles.find(|it| it.job.killed_within.is_none()).map(|it| it.queue)
}

/// Returns the live keepfs and ZooKeeper sessions, with lock counts that exclude registrations.
pub(crate) fn sessions(tree: &Tree) -> Vec<SessionView> {
    let mut registered: BTreeMap<SessionId, usize> = BTreeMap::new();
    tree.locks_of(REGISTRY)
        .iter()
        .for_each(|lock| *registered.entry(lock.session).or_default() += 1);
    let mut sessions = tree.sessions();
    for session in &mut sessions {
        session.locks =
            session.locks.saturating_sub(registered.get(&session.session).copied().unwrap_or(0));
    }
    sessions.extend(tree.znodes().session_views());
    sessions
}

fn components(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."))
}

fn hash(path: &[u8]) -> u64 {
    let digest = Sha256::digest(components(path).collect::<Vec<_>>().join(&b'/'));
    digest.iter().take(8).fold(0, |hash, byte| hash << 8 | u64::from(*byte))
}

/// Resolves a path, following relative symbolic links. Returns `None` for an absolute link, which
/// leads out of the tree.
pub(super) fn resolve(tree: &Tree, path: &[u8]) -> Option<Ino> {
    let mut rest: Vec<Vec<u8>> = components(path).rev().map(Vec::from).collect();
    let (mut current, mut links) = (Ino::ROOT, 0);
    while let Some(name) = rest.pop() {
        let next =
            if name == b".." { tree.parent(current)? } else { tree.lookup(current, &name).ok()? };
        match tree.symlink_target(next) {
            Ok(target) if target.starts_with(b"/") || links == SYMLINKS_MAX => return None,
            Ok(target) => {
                links += 1;
                rest.extend(components(&target).rev().map(Vec::from));
            }
            Err(_) => current = next,
        }
    }
    Some(current)
}
