//! File locks and lock directory tickets for clients without a mount. They share their queues with
//! the locks taken through mounts.

use super::{Files, failed, refused};
use crate::cluster::operation::OperationLimit;
use crate::cluster::release_queue::{Key, ReleaseQueue};
use crate::cluster::{Event, Failure};
use crate::limits::LOCK_COMMAND_BYTES_MAX;
use crate::tree::locks::{LockGrant, Owner};
use crate::tree::{
    Command, Create, Ino, Lock, LockMode, LockOwner, Name, NewNode, Refusal, Reply, Role,
    SessionId, TicketInfo, Tree, Zxid,
};
use crate::util::oneshot;
use crate::util::threads::ThreadGroup;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The end of a whole-file lock, matching `flock` on a mount.
const LAST_BYTE: u64 = i64::MAX as u64;

/// A callback that receives the result of a lock request, at most once.
type LockCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The object that a path locks, as resolved by [`Files::target`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Target {
    /// The file to lock, or the directory to create a ticket in.
    pub ino: Ino,
    /// The name of the ticket, or `None` for a file lock.
    pub ticket: Option<Name>,
}

/// A request for [`Locks::lock`].
#[derive(Clone, Debug)]
pub struct LockRequest {
    pub target: Target,
    /// An id for the holder, unique within this client. An owner has at most one lock at a time.
    pub owner: LockOwner,
    /// Whether the lock is shared. Ignored for tickets.
    pub shared: bool,
    /// Whether to queue if the lock is held, instead of failing.
    pub waits: bool,
    /// The process id shown in lock listings, along with `uid` and `command`.
    pub pid: u32,
    pub uid: u32,
    pub command: Vec<u8>,
}

/// The locks that one client holds or waits for.
pub struct Locks {
    files: Files,
    releases: ReleaseQueue,
    entries: Mutex<BTreeMap<LockOwner, QueueEntry>>,
    waiting: Mutex<Vec<PendingLock>>,
    threads: ThreadGroup,
}

/// An owner's entry in the lock queue of `ino`, as the holder or as a waiter.
#[derive(Clone, Copy)]
struct QueueEntry {
    session: SessionId,
    owner: LockOwner,
    ino: Ino,
    ticket: Option<Ino>,
}

/// A queued request that has not been granted yet.
struct PendingLock {
    entry: QueueEntry,
    waiter: Zxid,
    callback: LockCallback,
}

impl QueueEntry {
    /// Returns the release queue's key. A new request waits for all pending releases on its inode.
    fn key(&self) -> Key {
        (self.ino, 0)
    }

    /// Returns the fencing token, or `None` if this entry does not hold the lock.
    fn token(&self, tree: &Tree) -> Option<Zxid> {
        match self.ticket {
            Some(ticket) => tree.ticket(ticket)?.token,
            None => tree.lock_token(self.ino, Owner { session: self.session, owner: self.owner }),
        }
    }
}

impl PendingLock {
    fn is_queued(&self, tree: &Tree) -> bool {
        let outcome = || tree.lock_outcome(self.entry.ino, self.waiter);
        match self.entry.ticket {
            Some(ticket) => tree.ticket(ticket).is_some_and(|view| view.token.is_none()),
            None => matches!(outcome(), Some(LockGrant::Queued { .. })),
        }
    }
}

impl Files {
    /// Resolves a path to a lock target: a ticket if its directory has tickets, or else a file,
    /// which is created if it is missing.
    ///
    /// # Errors
    /// Returns `EISDIR` or `EINVAL` if the path is not a regular file, because no mount would see
    /// its lock.
    pub fn target(&self, path: &Path) -> io::Result<Target> {
        self.target_with(path, 0o666)
    }

    /// Like [`Files::target`], but creates a missing file with `mode`, less the umask.
    pub fn target_with(&self, path: &Path, mode: u32) -> io::Result<Target> {
        loop {
            let (resolved, existing, role) = self.resolve_for_write(path)?;
            let ino = match existing {
                Some(existing) if existing.is_directory() => Err(refused(Refusal::IsADirectory)),
                _ if role.has_tickets() => {
                    return Ok(Target { ino: resolved.parent, ticket: Some(resolved.name) });
                }
                Some(existing) if existing.is_file() => Ok(existing.ino),
                Some(_) => Err(refused(Refusal::Invalid)),
                // A sequential directory would give the file a different name on each call.
                None if role == Role::Sequential => Err(refused(Refusal::NotFound)),
                None => {
                    let mode = mode & !self.owner.umask;
                    self.create_node(resolved.parent, resolved.name, NewNode::File, mode)
                        .map(|(ino, _)| ino)
                }
            };
            match ino {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                ino => return Ok(Target { ino: ino?, ticket: None }),
            }
        }
    }

    fn lock_command(&self, lock_request: LockRequest) -> io::Result<Command> {
        let LockRequest { target: Target { ino, ticket }, owner, shared, waits: wait, .. } =
            lock_request;
        let mut command = lock_request.command;
        command.truncate(LOCK_COMMAND_BYTES_MAX);
        let info =
            TicketInfo { pid: lock_request.pid, uid: lock_request.uid, command: command.into() };

        let Some(name) = ticket else {
            let mode = if shared { LockMode::Shared } else { LockMode::Exclusive };
            return Ok(Command::Lock(Lock {
                ino,
                owner,
                start: 0,
                end: LAST_BYTE,
                mode,
                wait,
                who: info,
            }));
        };
        let create =
            self.create_command(ino, name.clone(), NewNode::File, 0o666 & !self.owner.umask);
        let create = Box::new(Create { ticket: Some(info.clone()), wait, ..create });
        self.apply_root_squash(Command::JoinQueue {
            directory: ino,
            name,
            ticket: info,
            create,
            wait,
        })
    }
}

impl Locks {
    /// Creates the client's lock table and starts a thread that watches for grants.
    pub fn start(files: Files) -> io::Result<Arc<Locks>> {
        let locks = Arc::new(Locks::polled(files));
        let reader = locks.files.cluster.subscribe(None);
        let closer = reader.closer();
        locks.threads.on_stop(move || closer.close());

        let weak = Arc::downgrade(&locks);
        locks.threads.spawn_blocking("grants", move || {
            while let Ok(event) = reader.next(None) {
                let Some(locks) = weak.upgrade() else { return };
                match event {
                    Event::Batch(_) => locks.complete_finished(),
                    Event::SessionLost(session) => {
                        locks.releases.session_lost(session);
                        locks.fail_pending();
                    }
                    Event::Stopping => locks.fail_pending(),
                    Event::SessionOpened(_) => {}
                }
            }
        })?;
        Ok(locks)
    }

    /// Creates a lock table that does not follow the change feed, for [`Locks::take_ticket`].
    pub(crate) fn polled(files: Files) -> Locks {
        Locks {
            releases: ReleaseQueue::of(Arc::clone(&files.cluster)),
            files,
            entries: Mutex::default(),
            waiting: Mutex::default(),
            threads: ThreadGroup::default(),
        }
    }

    /// Queues a ticket and returns its inode, which the caller polls for the grant.
    pub(crate) fn take_ticket(&self, request: LockRequest) -> io::Result<Ino> {
        let owner = request.owner;
        self.enqueue(request)?;
        Ok(self.ticket(owner).expect("the request is for a ticket"))
    }

    /// Requests a lock and returns once the request is queued.
    ///
    /// `callback` runs when the lock is granted or the request fails, possibly before this returns.
    pub fn lock(&self, request: LockRequest, callback: LockCallback) {
        match self.enqueue(request) {
            Ok(Some((entry, waiter))) => {
                self.waiting.lock().push(PendingLock { entry, waiter, callback });
                // The request may have been granted or lost before it was added to the list.
                self.complete_finished();
            }
            result => callback(result.map(drop)),
        }
    }

    /// Submits the request. Returns its queue entry and waiter id, or `None` if the owner holds the
    /// lock.
    fn enqueue(&self, lock_request: LockRequest) -> io::Result<Option<(QueueEntry, Zxid)>> {
        let (cluster, is_ticket) = (&self.files.cluster, lock_request.target.ticket.is_some());
        let limit = OperationLimit::begin(&**cluster);
        let session = cluster.wait_for_session().map_err(failed)?;
        if self.token(lock_request.owner).is_some() {
            return Ok(None);
        }
        self.unlock(lock_request.owner);
        let mut entry = QueueEntry {
            session,
            owner: lock_request.owner,
            ino: lock_request.target.ino,
            ticket: None,
        };
        let _permit = self.releases.wait_for_turn(entry.key()).map_err(failed)?;
        let (command, before) =
            (self.files.lock_command(lock_request.clone())?, cluster.tree().zxid());
        let (ino, waiter) = match self.files.submit(limit, session, command) {
            Ok(Reply::Granted { ino, .. }) => (ino, None),
            Ok(Reply::Queued { ino, waiter }) => (ino, Some(waiter)),
            Ok(_) => return Err(refused(Refusal::Invalid)),
            Err(failure) => {
                if failure.may_take_effect() {
                    self.undo(entry, lock_request, before);
                }
                return Err(failed(failure));
            }
        };
        entry.ticket = is_ticket.then_some(ino);
        self.entries.lock().insert(entry.owner, entry);
        Ok(waiter.map(|waiter| (entry, waiter)))
    }

    /// Releases whatever a request with an unknown outcome acquires. `before` is a zxid from before
    /// it was proposed.
    fn undo(&self, entry: QueueEntry, request: LockRequest, before: Zxid) {
        let (cluster, releases) = (Arc::clone(&self.files.cluster), self.releases.clone());
        let QueueEntry { session, owner, ino, .. } = entry;
        let release = move || {
            let tree = cluster.tree();
            let commands: Vec<Command> = match &request.target.ticket {
                Some(name) => {
                    let all = tree.tickets_asked_for(session, ino, name, request.pid, before);
                    let drop = |ticket| Command::DropTicket { directory: ino, ticket };
                    all.into_iter().map(drop).collect()
                }
                None => {
                    let all = tree.locks_of(ino).into_iter();
                    let own = all.filter(|lock| (lock.session, lock.owner) == (session, owner));
                    own.map(|lock| Command::CancelWait { ino, waiter: lock.waiter }).collect()
                }
            };
            drop(tree);
            for command in commands {
                releases.release(session, entry.key(), command, Box::new(|| ()));
            }
        };
        self.releases.when_settled(session, entry.key(), Box::new(release));
    }

    /// Releases an owner's lock or cancels its wait, in which case its callback is not called.
    ///
    /// Returns once the release is committed, or when there is no quorum. It is then retried in the
    /// background.
    pub fn unlock(&self, owner: LockOwner) {
        let _ = oneshot::call(|done| self.unlock_then(owner, Box::new(move || done(())))).recv();
    }

    /// Like [`Locks::unlock`], but calls `done` instead of blocking.
    pub(crate) fn unlock_then(&self, owner: LockOwner, done: Box<dyn FnOnce() + Send>) {
        let Some(entry) = self.entries.lock().remove(&owner) else { return done() };
        let QueueEntry { session, ino, ticket, .. } = entry;
        let pending =
            self.waiting.lock().extract_if(.., |waiting| waiting.entry.owner == owner).next();
        let command = match (ticket, pending) {
            (Some(ticket), _) => Command::DropTicket { directory: ino, ticket },
            (None, Some(PendingLock { waiter, .. })) => Command::CancelWait { ino, waiter },
            (None, None) => Command::Unlock { ino, owner, start: 0, end: LAST_BYTE },
        };
        self.releases.release(session, entry.key(), command, done);
    }

    /// Returns the fencing token, or `None` unless the owner holds its lock under a valid session
    /// lease.
    pub fn token(&self, owner: LockOwner) -> Option<Zxid> {
        let (entry, cluster) = (*self.entries.lock().get(&owner)?, &self.files.cluster);
        cluster.session().filter(|session| *session == entry.session)?;
        entry.token(&cluster.tree())
    }

    /// Returns the inode of an owner's ticket, if its lock is one.
    pub(crate) fn ticket(&self, owner: LockOwner) -> Option<Ino> {
        self.entries.lock().get(&owner)?.ticket
    }

    /// Calls back the requests that are no longer queued.
    fn complete_finished(&self) {
        let is_finished =
            |pending: &mut PendingLock| !pending.is_queued(&self.files.cluster.tree());
        let finished: Vec<PendingLock> = self.waiting.lock().extract_if(.., is_finished).collect();
        for PendingLock { entry, callback, .. } in finished {
            callback(self.token(entry.owner).map(drop).ok_or_else(|| self.dequeue_error(entry)));
        }
    }

    /// Returns the error for a request that left the queue without the lock: `ECANCELED` if its
    /// ticket was removed while the session is alive, or else that of a lost session.
    fn dequeue_error(&self, entry: QueueEntry) -> io::Error {
        let tree = self.files.cluster.tree();
        let is_gone = entry.ticket.is_some_and(|ticket| tree.ticket(ticket).is_none());
        if is_gone && tree.client_of(entry.session).is_some() {
            io::Error::from_raw_os_error(libc::ECANCELED)
        } else {
            failed(Failure::SessionLost)
        }
    }

    /// Fails all pending requests because the session is lost.
    fn fail_pending(&self) {
        let ended = std::mem::take(&mut *self.waiting.lock());
        ended.into_iter().for_each(|waiting| (waiting.callback)(Err(failed(Failure::SessionLost))));
    }
}
