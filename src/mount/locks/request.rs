//! The life cycle of a range lock request: granted, queued, or rolled back.
//!
//! A request that overlaps a range its owner already holds or awaits is a *conversion*. The two
//! grants merge, so neither can be rolled back alone. They are released when the owner unlocks or
//! closes the file.

use super::close_detection::WatchedFds;
use super::{Locks, Range};
use crate::cluster::release_queue::KeyPermit;
use crate::cluster::{Answer, Failure};
use crate::mount::Caller;
use crate::mount::blocking_calls::LockReply;
use crate::mount::holdings::{FileLock, LockKind, Place, WaitingCall};
use crate::mount::pending::waiters::{Wait, WaitOutcome, Waiter};
use crate::procfs::processes;
use crate::tree::locks::{LockGrant, Owner};
use crate::tree::{Command, Ino, Lock, LockMode, LockView, Reply, SessionId, Zxid};
use bincode::{Decode, Encode};
use fuser::Errno;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The queued requests, by the zxid at which each was queued.
pub(super) type Waits = BTreeMap<Zxid, RangeLockRequest>;

#[derive(Clone, Copy, Encode, Decode)]
pub(super) struct RangeLockRequest {
    uid: u32,
    gid: u32,
    thread: u32,
    /// The caller's process id, or 0 if unknown.
    process: u32,
    range: Range,
    mode: LockMode,
    session: SessionId,
    /// The tree's zxid when the request was proposed.
    before: Zxid,
}

impl RangeLockRequest {
    fn caller(&self) -> Caller {
        Caller { uid: self.uid, gid: self.gid, pid: self.thread }
    }
}

impl Locks {
    /// Proposes a lock request, and replies once it is granted or has failed. A failure resumes the
    /// owner's `suspended` watch; a grant starts a new one.
    pub(super) fn lock(
        self: &Arc<Self>,
        turn: KeyPermit,
        caller: Caller,
        range: Range,
        (mode, wait): (LockMode, bool),
        suspended: WatchedFds,
        reply: LockReply,
    ) {
        let Range { ino, owner, start, end, .. } = range;
        let session = self.core.cluster.session();
        let process = processes::process_of(caller.pid).unwrap_or(0);
        let holder = self.effective_holder(caller, &range, process);
        self.core.identify_caller(self, Caller { pid: holder, ..caller }, move |this, who| {
            this.core.with_session(this, caller, session, move |this, session| {
                let session = match session {
                    Ok(session) => session,
                    Err(failure) => return reply.fail(failure),
                };
                let tree = this.core.cluster.tree();
                let is_conversion = tree.has_claim(ino, Owner { session, owner }, range.span());
                let before = tree.zxid();
                let Caller { uid, gid, pid: thread } = caller;
                let request =
                    RangeLockRequest { uid, gid, thread, process, range, mode, session, before };
                drop(tree);
                let (mut holders, key) = (this.holders.lock(), range.key());
                match is_conversion {
                    true => holders.convert(session, key, range.fh, (range.span(), before)),
                    false => holders.extend(session, key, range.fh),
                }
                drop(holders);
                let command = Command::Lock(Lock { ino, owner, start, end, mode, wait, who });
                this.core.submit(this, caller, Some(session), command, move |this, answer| {
                    if answer.as_ref().is_err_and(|failure| failure.may_take_effect()) {
                        this.undo_request(request);
                    }
                    if answer.is_err() {
                        this.close_detector.watch(key, suspended);
                    }
                    // Drop the permit before replying. Otherwise the caller's `close` could queue
                    // behind it, and the next request would not see that unlock.
                    drop(turn);
                    this.on_lock_result(request, answer, reply);
                });
            });
        });
    }

    /// Returns the id to record as the lock's holder: the process that opened the descriptor if it
    /// is an ancestor of the caller, and otherwise the caller.
    ///
    /// In `exec 9>f; flock 9`, a short-lived child takes the lock for the shell.
    fn effective_holder(&self, caller: Caller, range: &Range, process: u32) -> u32 {
        let handle = self.core.handles.get(range.fh).filter(|_| range.is_whole());
        let opener = handle.map(|handle| handle.opener).filter(|opener| *opener != caller.pid);
        let opener = opener.and_then(processes::process_of).filter(|opener| *opener != process);

        let is_ancestor = |of: &u32| processes::with_ancestors(process).skip(1).any(|it| it == *of);
        opener.filter(is_ancestor).unwrap_or(caller.pid)
    }

    fn on_lock_result(
        self: &Arc<Self>,
        request: RangeLockRequest,
        answer: Answer,
        reply: LockReply,
    ) {
        match answer {
            Ok(Reply::Granted { token, .. }) => {
                let this = Arc::clone(self);
                let grant = move || this.on_granted(request, reply);
                self.core.invalidation.watermark.after(token, Box::new(grant));
            }
            Ok(Reply::Queued { waiter, .. }) => {
                self.close_detector.unwatch(request.range.key());
                self.wait_for_range(request, waiter, reply);
            }
            Ok(_) => reply.error(Errno::EIO),
            Err(failure) => reply.fail(failure),
        }
    }

    fn on_granted(self: &Arc<Self>, request: RangeLockRequest, reply: LockReply) {
        let granted = move |this: &Arc<Locks>, watch| this.complete_grant(request, watch, reply);
        self.with_read_only_fds(request.caller(), request.range, granted);
    }

    /// Records a grant and replies. Rolls it back if the session lease is no longer valid.
    fn complete_grant(
        self: &Arc<Self>,
        request: RangeLockRequest,
        watch: WatchedFds,
        reply: LockReply,
    ) {
        let RangeLockRequest { process, range, session, .. } = request;
        self.core.confirm_session(self, request.caller(), session, move |this, has_lease| {
            if !has_lease {
                this.withdraw(request, None);
                return reply.fail(Failure::SessionLost);
            }
            this.close_detector.unwatch(range.key());
            this.holders.lock().add(session, range.key(), range.fh);
            this.close_detector.watch(range.key(), watch);
            this.core.handles.record_grant(FileLock {
                fh: range.fh,
                ino: range.ino,
                kind: LockKind::Range(range.owner),
                session,
                locker: process,
                is_whole: range.is_whole(),
            });
            this.core.handles.record_range(range.fh, session, range.span());
            this.core.find_replaced_locks();
            reply.ok();
        });
    }

    /// Expects the request with which `thread` waited for a daemon that has crashed.
    pub(in crate::mount) fn recover_wait(
        &self,
        thread: u32,
        fh: u64,
        is_conversion: bool,
        view: &LockView,
    ) {
        let LockView { ino, owner, start, end, mode, session, waiter, uid, .. } = *view;
        let range = Range { ino, fh, owner, start, end };
        let before = waiter - 1;

        match is_conversion {
            true => self.holders.lock().convert(session, range.key(), fh, (range.span(), before)),
            false => self.holders.lock().extend(session, range.key(), fh),
        }

        // The request brings its group.
        let gid = u32::MAX;
        let process = processes::process_of(thread).unwrap_or(0);
        let request = RangeLockRequest { uid, gid, thread, process, range, mode, session, before };
        self.inherited_waits.lock().insert(waiter, request);
    }

    /// Continues the wait that this request began under the previous daemon. Returns `reply` if
    /// there is none.
    pub(super) fn resume_wait(
        self: &Arc<Self>,
        caller: Caller,
        range: Range,
        (mode, sleep): (LockMode, bool),
        reply: LockReply,
    ) -> Option<LockReply> {
        let is_repeated = |old: &RangeLockRequest| {
            sleep && (old.thread, old.range, old.mode) == (caller.pid, range, mode)
        };
        let mut inherited = self.inherited_waits.lock();
        let waiter = inherited.iter().find(|(_, old)| is_repeated(old)).map(|(waiter, _)| *waiter);
        let found = waiter.and_then(|waiter| inherited.remove_entry(&waiter));
        drop(inherited);

        // Its session may have ended, or an operator may have broken the lock that it was granted.
        let is_in_tree =
            |waiter| self.core.cluster.tree().lock_outcome(range.ino, waiter).is_some();
        let Some((waiter, request)) = found.filter(|(waiter, _)| is_in_tree(*waiter)) else {
            return Some(reply);
        };
        self.wait_for_range(
            RangeLockRequest { uid: caller.uid, gid: caller.gid, ..request },
            waiter,
            reply,
        );
        None
    }

    /// Gives up the places of the callers that were killed during a handover.
    pub(in crate::mount) fn withdraw_inherited_waits(self: &Arc<Self>) {
        let inherited = std::mem::take(&mut *self.inherited_waits.lock());
        inherited.into_iter().for_each(|(waiter, request)| self.withdraw(request, Some(waiter)));
    }

    fn wait_for_range(self: &Arc<Self>, request: RangeLockRequest, waiter: Zxid, reply: LockReply) {
        let (this, ino) = (Arc::clone(self), request.range.ino);
        self.waits.lock().insert(waiter, request);

        let RangeLockRequest { range, before, .. } = request;
        let is_conversion = self.holders.lock().has_converted(range.key(), range.span(), before);
        let place = Place::Range { fh: range.fh, waiter, is_conversion };
        let call = WaitingCall { thread: request.thread, ino, place };
        self.core.handles.record_wait(call);

        let on_end = move |end| {
            this.waits.lock().remove(&waiter);
            this.core.handles.end_wait(call);
            match end {
                WaitOutcome::Granted(_) => this.on_granted(request, reply),
                WaitOutcome::Interrupted | WaitOutcome::TimedOut => {
                    this.withdraw(request, Some(waiter));
                    reply.error(end.errno_of_lock_call());
                }
                WaitOutcome::Done | WaitOutcome::Cancelled | WaitOutcome::SessionLost => {
                    reply.fail(Failure::SessionLost)
                }
            }
        };

        let deadline = self.core.pending.deadlines.of(request.thread);
        let (session, thread) = (Some(request.session), request.thread);
        let entry = Waiter { session, thread, deadline, on_end: Box::new(on_end) };
        self.core.pending.waiters.register(Wait::Range(ino, waiter), entry);
        self.check_grant(ino, waiter);
    }

    /// Completes the wait if the lock is already granted. The grant may have been applied before
    /// the wait was registered.
    pub(in crate::mount) fn check_grant(&self, ino: Ino, waiter: Zxid) {
        let wait = Wait::Range(ino, waiter);
        let token = {
            let tree = self.core.cluster.tree();
            match tree.lock_outcome(ino, waiter) {
                Some(LockGrant::Queued { .. }) => return,
                Some(LockGrant::Held { token }) => token,
                // Either the lock was granted and another thread of its owner released it, or its
                // session has ended.
                None => tree.zxid(),
            }
        };
        let waiters = Arc::clone(&self.core.pending.waiters);
        let grant = move || waiters.end(wait, WaitOutcome::Granted(token));
        self.core.invalidation.watermark.after(token, Box::new(grant));
    }

    /// Rolls back a request with an unknown outcome, which may still be granted or queued.
    fn undo_request(self: &Arc<Self>, request: RangeLockRequest) {
        let (this, RangeLockRequest { range, session, before, .. }) = (Arc::clone(self), request);
        let roll_back = move || {
            let owner = Owner { session, owner: range.owner };
            let waits = this.core.cluster.tree().waits_of(range.ino, owner);
            for waiter in waits.into_iter().filter(|waiter| *waiter > before) {
                this.roll_back(request, Some(waiter));
            }
            this.roll_back(request, None);
        };
        self.core.pending.releases.when_settled(session, range.key(), Box::new(roll_back));
    }

    /// Calls [`Locks::roll_back`] once the owner has no other request in flight, since that could
    /// be a conversion.
    fn withdraw(self: &Arc<Self>, request: RangeLockRequest, waiter: Option<Zxid>) {
        let this = Arc::clone(self);
        let next = move |turn: Result<KeyPermit, _>| {
            this.roll_back(request, waiter);
            turn.ok()
        };
        self.core.pending.releases.take_turn(request.range.key(), Box::new(next));
    }

    /// Removes the queue entry `waiter`, if given, and releases the grant unless a conversion has
    /// merged with it.
    fn roll_back(
        &self,
        RangeLockRequest { range, session, before, .. }: RangeLockRequest,
        waiter: Option<Zxid>,
    ) {
        let (ino, key) = (range.ino, range.key());
        let is_converted = self.holders.lock().has_converted(key, range.span(), before);
        let command = match (waiter, is_converted) {
            (Some(waiter), true) => Command::LeaveQueue { ino, waiter },
            (Some(waiter), false) => Command::CancelWait { ino, waiter },
            (None, true) => return,
            (None, false) => range.unlock(),
        };
        self.core.pending.releases.release(session, key, command, Box::new(|| ()));
    }
}
