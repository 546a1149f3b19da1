//! `flock` and `fcntl` locks, granted from one fair, cluster-wide queue per file in the tree.
//!
//! The mount treats both as byte ranges of an owner. For `flock`, the range is the whole file
//! and the owner is the open file; for `fcntl`, the owner is the process. A request is proposed to
//! the cluster, and its reply is sent once the grant is visible and the session lease is valid.
//!
//! The mount also tracks what each owner holds, so that closing a file without locks needs no
//! proposal.
//!
//! The kernel forwards locks only if INIT asks for `FUSE_FLOCK_LOCKS` and `FUSE_POSIX_LOCKS`.
//! Without the first, `flock` succeeds but excludes only local processes, so keepfs refuses to
//! mount.
//!
//! `F_GETLK` gives pid 0 for a holder on another host.

mod call;
mod close_detection;
pub(crate) mod dotlocks;
mod holders;
pub(crate) mod job_ioctl;
mod job_registry;
mod request;
pub(crate) mod saved;
mod status_ioctl;

pub use job_registry::JobRegistry;
pub use status_ioctl::LockStatus;

use crate::cluster::Failure;
use crate::cluster::release_queue::{Key, KeyPermit};
use crate::mount::backup::snapshots::is_snapshot_inode;
use crate::mount::blocking_calls::LockReply;
use crate::mount::handles::Handle;
use crate::mount::history::is_history_inode;
use crate::mount::kernel::errno;
use crate::mount::tickets::Tickets;
use crate::mount::{Caller, MountCore};
use crate::procfs::{hidden, processes};
use crate::tree::locks::{Owner, Span};
use crate::tree::{Command, Ino, LockMode, LockOwner, LockView, SessionId};
use bincode::{Decode, Encode};
use call::LockCall;
use fuser::{Errno, LockType, ReplyEmpty, ReplyLock};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The last byte a lock can cover: the kernel's `OFFSET_MAX`.
const LAST_BYTE: u64 = i64::MAX as u64;

/// A mount's local lock state, in addition to that in the tree.
pub(crate) struct Locks {
    core: Arc<MountCore>,
    /// Serves whole-file locks in `lock` directories.
    tickets: Arc<Tickets>,
    holders: Mutex<holders::Holders>,
    /// Some files that processes have asked this daemon to lock as a whole.
    lock_files: Mutex<BTreeSet<Ino>>,
    waits: Mutex<request::Waits>,
    /// The waits of the previous daemon whose requests the kernel has not sent again yet.
    inherited_waits: Mutex<request::Waits>,
    jobs: Mutex<status_ioctl::PollingJobs>,
    registrations: job_ioctl::Registrations,
    dotlocks: Mutex<dotlocks::Dotlocks>,
    close_detector: close_detection::CloseDetector,
    job_registry: Option<JobRegistry>,
}

/// The byte range and owner of a lock or unlock request.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub struct Range {
    pub ino: Ino,
    /// The handle on which the request was made.
    pub fh: u64,
    pub owner: LockOwner,
    pub start: u64,
    /// The last byte, inclusive.
    pub end: u64,
}

impl Range {
    /// Returns the range of an `flock` through the handle `fh`.
    pub(super) fn of_flock(ino: Ino, fh: u64, owner: LockOwner) -> Range {
        Range { fh, ..Range::whole_file((ino, owner)) }
    }

    fn key(&self) -> Key {
        (self.ino, self.owner)
    }

    fn span(&self) -> Span {
        Span { start: self.start, end: self.end }
    }

    fn is_whole(&self) -> bool {
        self.start == 0 && self.end >= LAST_BYTE
    }

    fn unlock(&self) -> Command {
        let Range { ino, owner, start, end, .. } = *self;
        Command::Unlock { ino, owner, start, end }
    }

    /// Returns the range that covers the whole file for this owner.
    fn whole_file((ino, owner): Key) -> Range {
        Range { ino, fh: 0, owner, start: 0, end: LAST_BYTE }
    }
}

/// Returns the mode of a lock, or `None` for an unlock.
fn mode_of(typ: LockType) -> Option<LockMode> {
    match typ {
        LockType::Read => Some(LockMode::Shared),
        LockType::Write => Some(LockMode::Exclusive),
        LockType::Unlock => None,
    }
}

fn reply_with_conflict(view: &LockView, session: Option<SessionId>, reply: ReplyLock) {
    let typ = match view.mode {
        LockMode::Shared => LockType::Read,
        LockMode::Exclusive => LockType::Write,
    };
    // A pid from another host is meaningless here.
    let pid = if Some(view.session) == session { view.pid } else { 0 };
    reply.locked(view.start, view.end, typ, pid);
}

impl Locks {
    pub(crate) fn new(
        core: &Arc<MountCore>,
        tickets: &Arc<Tickets>,
        job_registry: Option<JobRegistry>,
    ) -> Arc<Locks> {
        Arc::new(Locks {
            core: Arc::clone(core),
            tickets: Arc::clone(tickets),
            holders: Mutex::default(),
            lock_files: Mutex::default(),
            waits: Mutex::default(),
            inherited_waits: Mutex::default(),
            jobs: Mutex::default(),
            registrations: Default::default(),
            dotlocks: Mutex::default(),
            close_detector: Default::default(),
            job_registry,
        })
    }

    /// Returns whether a range of the file is locked through this mount.
    pub(super) fn is_locked(&self, ino: Ino) -> bool {
        self.holders.lock().any(ino)
    }

    /// Drops the record of all locks of a lost session and of earlier sessions.
    pub(super) fn session_lost(&self, session: SessionId) {
        self.holders.lock().session_lost(session);
    }

    /// Handles `F_GETLK` from the local tree. Waits for this host's pending unlock of a conflicting
    /// lock, whose last descriptor may already be closed.
    pub(crate) fn getlk(self: &Arc<Self>, range: Range, typ: LockType, reply: ReplyLock) {
        if is_snapshot_inode(range.ino) || is_history_inode(range.ino) {
            return reply.locked(range.start, range.end, LockType::Unlock, 0);
        }
        self.after_close_detection(range.ino, move |this| this.report_conflict(range, typ, reply));
    }

    fn report_conflict(self: &Arc<Self>, range: Range, typ: LockType, reply: ReplyLock) {
        let session = self.core.cluster.session();
        let owner = Owner { session: session.unwrap_or(SessionId::NONE), owner: range.owner };
        let span = range.span();
        let mode = mode_of(typ).unwrap_or(LockMode::Shared);
        let conflict = || self.core.cluster.tree().lock_conflict(range.ino, owner, span, mode);
        let Some(view) = conflict() else {
            return reply.locked(range.start, range.end, LockType::Unlock, 0);
        };
        if self.core.cluster.tree().is_foreign_sqlite_shm(range.ino, span, owner.session) {
            // Report a writer. If SQLite saw a reader, it would trust the `-shm` file's content
            // should that reader's host die.
            return reply.locked(range.start, range.end, LockType::Write, 0);
        }
        let key = (range.ino, view.owner);
        if Some(view.session) == session && self.core.pending.releases.owes(key) {
            let this = Arc::clone(self);
            let on_released = move |result: Result<(), Failure>| match result {
                Ok(()) => this.report_conflict(range, typ, reply),
                Err(_) => reply_with_conflict(&view, session, reply),
            };
            return self.core.pending.releases.after(key, Box::new(on_released));
        }
        // The lock may have been released since the first check.
        match conflict().is_some_and(|now| (now.session, now.owner) == (view.session, view.owner)) {
            true => reply_with_conflict(&view, session, reply),
            false => self.report_conflict(range, typ, reply),
        }
    }

    /// Handles `flock`, `F_SETLK` and, with `sleep`, `F_SETLKW`.
    pub(crate) fn setlk(
        self: &Arc<Self>,
        caller: Caller,
        range: Range,
        typ: LockType,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let mode = mode_of(typ);
        if is_snapshot_inode(range.ino) || is_history_inode(range.ino) {
            // Snapshots are immutable: shared locks always succeed, and exclusive locks are
            // unsupported.
            return match mode {
                Some(LockMode::Exclusive) => reply.error(Errno::ENOLCK),
                _ => reply.ok(),
            };
        }

        if let Some(mode) = mode {
            let call = LockCall { caller, range, mode, sleep };
            return self.serve_call(call, reply);
        }

        if range.is_whole() {
            self.unregister(range.fh);
        }
        match range.is_whole() && self.tickets.is_in_queue(range.fh) {
            true => self.tickets.unflock(range.fh, reply),
            false => self.unlock(&range, reply),
        }
    }

    /// Makes one attempt to get a lock.
    fn attempt(self: &Arc<Self>, call: LockCall, reply: LockReply) {
        let LockCall { caller, range, mode, sleep } = call;
        if range.is_whole() && self.tickets.is_in_queue(range.fh) {
            return self.tickets.flock(caller, range.ino, range.fh, sleep, reply);
        }

        let Some(reply) = self.resume_wait(caller, range, (mode, sleep), reply) else { return };
        if !self.may_lock(caller, range.ino) {
            return reply.error(Errno::EPERM);
        }
        self.after_close_detection(range.ino, move |this| {
            let watch = this.close_detector.suspend(range.key());
            let request_lock = move |this: &Arc<Locks>, turn| match turn {
                Ok(turn) => this.lock(turn, caller, range, (mode, sleep), watch, reply),
                Err(failure) => reply.fail(failure),
            };
            this.core.with_permit(this, caller, range.key(), request_lock)
        });
    }

    /// Returns whether the caller may lock the file. A file with the sticky bit requires write
    /// permission.
    fn may_lock(&self, caller: Caller, ino: Ino) -> bool {
        let file = self.core.cluster.tree().attributes(ino);
        let sticky = file.filter(|file| file.mode & libc::S_ISVTX != 0);
        sticky.is_none_or(|file| {
            caller.may_surely_open(&self.core.view.effective(file), libc::O_WRONLY)
        })
    }

    /// Releases the owner's `fcntl` locks on the file at FLUSH, as closing any descriptor must.
    /// `on_done` runs once they are released, or the release has been queued for retry.
    pub(crate) fn unlock_at_flush(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        owner: LockOwner,
        on_done: impl FnOnce() + Send + 'static,
    ) {
        let key = (ino, owner);
        match self.remove_owner(key) {
            Some(session) => {
                let pending = self.core.register_reply(self, caller.pid, |_, _| on_done());
                let on_released = move || {
                    let _ = pending.complete(Ok(()));
                };
                let unlock = Range::whole_file(key).unlock();
                self.core.pending.releases.release(session, key, unlock, Box::new(on_released));
            }
            None => on_done(),
        }
    }

    /// Releases an open file's `flock` at RELEASE, without waiting. Also releases the `fcntl` locks
    /// of handles that receive no FLUSH.
    pub(crate) fn unlock_at_last_close(self: &Arc<Self>, ino: Ino, fh: u64) {
        self.detect_closes_at_release(ino, fh);
        self.unlock_handle(fh);
    }

    /// Releases the locks that are held through no other handle than `fh`.
    pub(crate) fn unlock_handle(self: &Arc<Self>, fh: u64) {
        self.unregister(fh);
        let keys = self.holders.lock().through(fh);
        for (_, key) in keys {
            let this = Arc::clone(self);
            let unlock = move |turn: Result<KeyPermit, _>| {
                let last = this.holders.lock().close(key, fh);
                if let Some(session) = last {
                    let all = Range::whole_file(key).unlock();
                    this.core.pending.releases.release(session, key, all, Box::new(|| ()));
                }
                turn.ok()
            };
            self.core.pending.releases.take_turn(key, Box::new(unlock));
        }
    }

    /// Unlocks a range. An unlock that cannot commit now succeeds and is retried later. Fails only
    /// if splitting a range would exceed the file's range limit.
    fn unlock(self: &Arc<Self>, range: &Range, reply: ReplyEmpty) {
        let key = range.key();
        let is_whole = range.is_whole();
        let held_in = self.holders.lock().session(key);
        let Some(session) = held_in else {
            self.clear_lost_lock(range);
            return reply.ok();
        };

        if is_whole {
            self.remove_owner(key);
        }

        let this = Arc::downgrade(self);
        let unlocked = *range;
        let on_result = move |result: Result<(), Failure>| {
            if let Err(failure @ Failure::Refused(_)) = result {
                return reply.error(errno::of_failure(failure));
            }

            if let Some(this) = this.upgrade().filter(|_| !is_whole) {
                let retried = result.is_err().then(|| unlocked.span());
                this.remove_owner_without_ranges(session, key, retried);
                this.clear_lost_lock(&unlocked);
            }
            reply.ok();
        };
        self.core.pending.releases.give_back(session, key, range.unlock(), Box::new(on_result));
    }

    /// Lets the holder of a lost lock make changes again, if `unlocked` is all that it had.
    fn clear_lost_lock(&self, unlocked: &Range) {
        let handles = &self.core.handles;
        let session = self.core.cluster.session();
        let Some(handle) = handles.get(unlocked.fh).filter(|it| it.is_lost(session)) else {
            return;
        };

        let is_all = unlocked.is_whole() || handles.contains_all_locked(&handle, unlocked.span());
        if is_all && self.holders.lock().through(handle.fh).is_empty() {
            handles.clear_lock(handle.fh);
        }
    }

    /// Removes an owner that has unlocked its last range, so that it has no lock to lose.
    /// `retried` is a span whose unlock has yet to commit.
    fn remove_owner_without_ranges(&self, session: SessionId, key: Key, retried: Option<Span>) {
        let (ino, owner) = key;
        let owner = Owner { session, owner };

        // No grant is applied while the tree is read.
        let tree = self.core.cluster.tree();
        let is_covered = |by| tree.lock_extent(ino, owner).is_some_and(|it| it.is_within(by));
        let holds_nothing =
            tree.lock_token(ino, owner).is_none() || retried.is_some_and(is_covered);

        if holds_nothing && tree.client_of(session).is_some() {
            self.remove_owner(key);
        }
    }

    /// Returns whether a change to this file must be fenced because a lock that its caller relies
    /// on was lost.
    ///
    /// That is the handle's own lock, or a lock that the caller's process or one of its ancestors
    /// took, or opened the descriptor for. Without a session, only the locks on this file count,
    /// because the others may resume. If the caller is unknown (pid 0), any lost lock on it counts.
    pub(super) fn is_unprotected(
        &self,
        caller: Caller,
        ino: Ino,
        handle: Option<&Handle>,
        session: Option<SessionId>,
    ) -> bool {
        if handle.is_some_and(|handle| handle.is_lost(session))
            || session.is_some_and(|session| self.core.has_lost_lock(caller.pid, session))
        {
            return true;
        }

        let former_holders = self.core.handles.lost_lock_holders(ino, session);
        !former_holders.is_empty()
            && match processes::process_of(caller.pid).filter(|it| !hidden::is_hidden(*it)) {
                Some(process) => processes::with_ancestors(process)
                    .any(|process| former_holders.contains(&process)),
                None => true,
            }
    }

    /// Handles a forcibly broken lock: writes through the descriptors that held it fail from now
    /// on, as after session loss.
    pub(super) fn lock_broken(&self, ino: Ino, owner: LockOwner) {
        let (_, freed) = self.holders.lock().forget((ino, owner));
        freed.into_iter().for_each(|fh| self.core.handles.break_lock(fh));
    }

    /// Removes an owner's locks on a file from the local state. Returns their session.
    fn remove_owner(&self, key: Key) -> Option<SessionId> {
        let (session, freed) = self.holders.lock().forget(key);
        if session.is_some() {
            self.core.handles.holdings().end_owner(key.0, key.1);
        }
        freed.into_iter().for_each(|fh| self.core.handles.clear_lock(fh));
        session
    }
}
