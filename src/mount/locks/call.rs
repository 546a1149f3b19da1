//! Carries a call of `flock` or `fcntl` through outages and the crash of a daemon.

use super::{Locks, Range};
use crate::mount::Caller;
use crate::mount::blocking_calls::{BlockingCall, LockReply};
use crate::mount::handles::HandleKind;
use crate::mount::holdings::{OpenFile, Place, Record, RecordId, WaitingCall};
use crate::mount::pending::waiters::WaitOutcome;
use crate::procfs::open_files::FileSet;
use crate::procfs::processes;
use crate::tree::locks::Owner;
use crate::tree::{Ino, Kind, LockMode, SessionId};
use fuser::{Errno, ReplyEmpty};
use std::sync::Arc;

const LOCK_FILES_MAX: usize = 4096;

#[derive(Clone, Copy)]
pub(super) struct LockCall {
    pub caller: Caller,
    pub range: Range,
    pub mode: LockMode,
    /// Whether it waits for the lock.
    pub sleep: bool,
}

impl Locks {
    pub(super) fn serve_call(self: &Arc<Self>, call: LockCall, reply: ReplyEmpty) {
        if call.range.is_whole() {
            self.remember_lock_file(call.range.ino);
        }

        let outlasts_outage = call.sleep && self.core.keeps_waits();
        let has_handle = self.core.handles.get(call.range.fh).is_some();

        match (has_handle, outlasts_outage) {
            (true, true) => self.attempt_until_granted(call, self.session_of_ranges(call), reply),
            (true, false) => self.attempt(call, LockReply::once(reply)),
            (false, true) => self.reopen_and_serve(call, reply),
            (false, false) => reply.error(Errno::EIO),
        }
    }

    fn remember_lock_file(&self, ino: Ino) {
        let mut known = self.lock_files.lock();
        if known.len() >= LOCK_FILES_MAX && !known.contains(&ino) {
            // The oldest inodes are the lock files that last.
            known.pop_last();
        }
        known.insert(ino);
    }

    /// Returns whether an `O_TRUNC` of the file succeeds in an outage, because it is an empty lock
    /// file. After a failed `exec 9>f`, bash would go on and `flock 9` could not wait.
    pub(in crate::mount) fn opens_in_outage(&self, ino: Ino) -> bool {
        let is_known = self.lock_files.lock().contains(&ino);
        let is_locked = self.core.cluster.tree().lock_holder(ino).is_some();
        let is_empty = self.core.cluster.tree().attributes(ino).is_some_and(|it| it.size == 0);

        (is_known || is_locked) && is_empty && self.core.keeps_waits()
    }

    /// Returns the session in which the caller holds bytes of the file that this call does not ask
    /// for. A grant in another session would hide their loss.
    fn session_of_ranges(&self, LockCall { range, .. }: LockCall) -> Option<SessionId> {
        let session = self.holders.lock().session(range.key()).filter(|_| !range.is_whole())?;
        let owner = Owner { session, owner: range.owner };
        self.core.cluster.tree().lock_token(range.ino, owner).map(|_| session)
    }

    fn attempt_until_granted(
        self: &Arc<Self>,
        call: LockCall,
        only_in: Option<SessionId>,
        reply: ReplyEmpty,
    ) {
        let thread = call.caller.pid;
        let deadline = self.core.pending.deadlines.of(thread);
        let when_late = WaitOutcome::TimedOut.errno_of_lock_call();

        let this = Arc::clone(self);
        let repeat = move |reply: ReplyEmpty| {
            let session = this.core.last_session();
            if only_in.is_some() && only_in != session {
                return reply.error(Errno::EIO);
            }

            this.core.pending.deadlines.keep(thread, deadline);
            this.core.handles.carry_truncation(call.range.fh, session);
            this.attempt_until_granted(call, only_in, reply);
        };

        let core = Arc::clone(&self.core);
        let on_failure = move |failure, reply: ReplyEmpty| {
            let waiting = BlockingCall { thread, deadline, when_late };
            // The guard must know of it, although it is in no queue.
            let place = Place::Range { fh: call.range.fh, waiter: 0, is_conversion: false };
            let record = WaitingCall { thread, ino: call.range.ino, place };
            core.handles.record_wait(record);

            let handles = Arc::clone(&core.handles);
            core.after_outage(waiting, failure, move |outcome| {
                handles.end_wait(record);
                match outcome {
                    Ok(()) => repeat(reply),
                    Err(errno) => reply.error(errno),
                }
            });
        };
        self.attempt(call, LockReply::new(reply, on_failure));
    }

    /// Serves a call whose handle was lost with an earlier daemon. Its writes still fail.
    fn reopen_and_serve(self: &Arc<Self>, call: LockCall, reply: ReplyEmpty) {
        let this = Arc::clone(self);
        self.core.pending.pool.run(move || {
            let Some(file) = this.describe_lost_handle(call) else {
                return reply.error(Errno::EIO);
            };

            // The record has the mode of the descriptor, by which the guard finds its holders.
            this.core.handles.recover_locked(file, HandleKind::File);
            this.core.handles.replace_open_file(file);
            this.attempt_until_granted(call, None, reply);
        });
    }

    /// Returns `None` unless it is a named, plain file: a lock on a ticket would bypass its queue.
    fn describe_lost_handle(&self, LockCall { caller, range, .. }: LockCall) -> Option<OpenFile> {
        let Range { fh, ino, .. } = range;
        let tree = self.core.cluster.tree();
        let is_ticket = tree.ticket(ino).is_some();
        tree.attributes(ino).filter(|it| it.kind == Kind::File && it.links > 0 && !is_ticket)?;
        drop(tree);

        if let Some(Record::File(file)) =
            self.core.handles.holdings().get(RecordId::Handle(fh, None))
        {
            return Some(file);
        }

        // Readers outlast a crash, so the opener is the eldest ancestor that has the file to write.
        let device = self.core.channel.device.get()?.clone();
        let lineage = Vec::from_iter(processes::with_ancestors(processes::process_of(caller.pid)?));
        let files = Arc::new(FileSet { device, inodes: [ino.0].into() });
        let open = files.open_in(lineage.iter().copied().collect());
        let writer =
            |pid| open.iter().find(|it| it.process == pid && it.access_mode != libc::O_RDONLY);

        let eldest = lineage.into_iter().map_while(writer).last()?;
        let flags = eldest.access_mode;
        Some(OpenFile {
            fh,
            ino,
            flags,
            opener: eldest.process,
            is_job: false,
            has_failed_write: false,
        })
    }
}
