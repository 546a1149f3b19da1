//! `flock` in `lock` directories, where locking a file takes a ticket under the file's name.
//!
//! Otherwise the ticket and the `flock` would be separate locks. The file would be deleted with its
//! creator while other processes still wait for its `flock`. They would lock an unlinked file,
//! while the next caller locks a new one.
//!
//! A read-only open that creates the name, as `flock FILE COMMAND` does, takes a ticket but returns
//! at once. The `flock` call does the waiting, so `-n` works. Like any `flock`, the ticket belongs
//! to the open file: `flock -u` or the last close releases it, whatever the file contains.

use super::{QueueRequest, Tickets};
use crate::cluster::Failure;
use crate::mount::Caller;
use crate::mount::blocking_calls::LockReply;
use crate::mount::handles::reply::OpenReply;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::holdings::{FileLock, LockKind, Place, WaitingCall};
use crate::mount::pending::waiters::{Wait, WaitOutcome};
use crate::procfs::processes;
use crate::tree::{Attributes, Command, Ino, LockView, Name, SessionId};
use bincode::{Decode, Encode};
use fuser::{Errno, FileHandle, FopenFlags, ReplyEmpty, ReplyOpen};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The association between open files in `lock` directories and tickets.
#[derive(Default)]
pub struct Flocks(pub(super) Mutex<Table>);

#[derive(Clone, Default, Encode, Decode)]
pub(super) struct Table {
    pub by_handle: BTreeMap<u64, Flock>,
    /// The handle through which each ticket was locked. Closing it removes the ticket.
    pub holders: BTreeMap<Ino, u64>,
    /// The handles whose `flock` waited under the previous daemon, and has not been sent again yet.
    pub inherited_waits: BTreeSet<u64>,
}

/// An open file of a `lock` directory.
#[derive(Clone, Encode, Decode)]
pub(super) struct Flock {
    pub directory: Ino,
    pub name: Name,
    /// Permission bits for a new ticket under this name.
    pub mode: u32,
    /// The ticket that the file was opened as, or last locked as.
    pub ticket: Option<TicketRef>,
}

/// A ticket and the session that owns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct TicketRef {
    pub session: SessionId,
    pub ticket: Ino,
}

impl Flocks {
    pub(super) fn insert(&self, fh: u64, flock: Flock) {
        self.0.lock().by_handle.insert(fh, flock);
    }

    fn get(&self, fh: u64) -> Option<Flock> {
        self.0.lock().by_handle.get(&fh).cloned()
    }

    /// Returns the handle through which the ticket was locked, if any.
    pub(super) fn holder(&self, ticket: Ino) -> Option<u64> {
        self.0.lock().holders.get(&ticket).copied()
    }

    /// Locks the handle's own ticket through it. Returns `false` if another handle has locked it:
    /// two open files exclude each other even within one process.
    pub(super) fn hold(&self, fh: u64, entry: TicketRef) -> bool {
        *self.0.lock().holders.entry(entry.ticket).or_insert(fh) == fh
    }

    /// Assigns a new ticket to the handle, unless another thread already assigned one in this
    /// session. Returns the assigned ticket, or `None` if the handle is closed.
    fn assign(&self, fh: u64, entry: TicketRef) -> Option<TicketRef> {
        let mut table = self.0.lock();
        let current = &mut table.by_handle.get_mut(&fh)?.ticket;
        if current.is_none_or(|had| had.session != entry.session) {
            *current = Some(entry);
            table.holders.insert(entry.ticket, fh);
            return Some(entry);
        }
        *current
    }

    /// Dissociates the ticket from the handle.
    fn unassign(&self, fh: u64, entry: TicketRef) {
        let mut table = self.0.lock();
        if table.holders.get(&entry.ticket) == Some(&fh) {
            table.holders.remove(&entry.ticket);
        }
        let Some(flock) = table.by_handle.get_mut(&fh) else { return };
        flock.ticket = flock.ticket.filter(|had| *had != entry);
    }

    fn unlock(&self, fh: u64) -> Option<(Ino, TicketRef)> {
        self.0.lock().unlock(fh)
    }

    fn close(&self, fh: u64) -> Option<(Ino, TicketRef)> {
        let unlocked = self.unlock(fh);
        self.0.lock().by_handle.remove(&fh);
        unlocked
    }
}

impl Table {
    /// Dissociates the ticket locked through the handle. Returns its directory and the ticket.
    fn unlock(&mut self, fh: u64) -> Option<(Ino, TicketRef)> {
        let flock = self.by_handle.get_mut(&fh)?;
        let entry = flock.ticket.take_if(|entry| self.holders.get(&entry.ticket) == Some(&fh))?;
        self.holders.remove(&entry.ticket);
        Some((flock.directory, entry))
    }
}

/// An `flock` request and its pending reply.
struct FlockRequest {
    caller: Caller,
    /// The inode of the descriptor, which may be an earlier ticket of that name.
    ino: Ino,
    fh: u64,
    /// Whether to wait for the lock instead of failing with EAGAIN.
    waits: bool,
    reply: LockReply,
}

impl Tickets {
    /// Handles a read-only OPEN of a ticket, or the read-only CREATE that made it. Never waits.
    pub(super) fn open_ticket_to_read(
        &self,
        thread: u32,
        (attributes, view): (Attributes, LockView),
        flags: i32,
        reply: OpenReply,
    ) {
        let ino = attributes.ino;
        let is_creator = reply.is_create() || self.pending_opens.expects(ino, thread);
        if is_creator && let Err(errno) = self.pending_opens.claim(ino) {
            return reply.error(errno);
        }

        let entry = is_creator.then_some(TicketRef { session: view.session, ticket: ino });
        let name = view.ticket.map(|(name, _)| name).unwrap_or_default();
        let flock = Flock { directory: view.ino, name, mode: attributes.mode, ticket: entry };
        let fopen = self.core.fopen_flags(ino, flags);
        let mut handle = Handle::new(ino, flags, self.core.cluster.session(), HandleKind::File);
        handle.opener = thread;
        let Some(handle) = self.core.insert_handle(handle) else {
            return match reply {
                OpenReply::Open(reply) => {
                    self.open_deleted_ticket_to_read((flock.directory, flock.name), flags, reply);
                }
                OpenReply::Create(reply) => reply.error(Errno::ECANCELED),
            };
        };
        self.flocks.insert(handle.fh, flock);
        if let Some(entry) = entry {
            self.flocks.hold(handle.fh, entry);
        }
        if reply.is_create() {
            self.core.cache.inodes.count_lookup(ino);
        }
        reply.opened(
            FileHandle(handle.fh),
            fopen,
            &self.core.view.attr(&attributes),
            Duration::ZERO,
        );
        if is_creator {
            self.core.pending.waiters.end(Wait::Reopen(ino), WaitOutcome::Done);
        }
    }

    /// Handles a read-only OPEN of a ticket that was deleted after the lookup. Returns an empty
    /// handle that still supports `flock`, because the kernel retries only once after ESTALE.
    pub(super) fn open_deleted_ticket_to_read(
        &self,
        (directory, name): (Ino, Name),
        flags: i32,
        reply: ReplyOpen,
    ) {
        let empty = HandleKind::Control(Arc::default());
        let handle = Handle::new(directory, flags, self.core.cluster.session(), empty);
        let Some(handle) = self.core.insert_handle(handle) else {
            return reply.error(Errno::ESTALE);
        };
        self.flocks.insert(handle.fh, Flock { directory, name, mode: 0o644, ticket: None });
        let fopen = FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_NOFLUSH;
        reply.opened(FileHandle(handle.fh), fopen);
    }

    /// Returns whether a whole-file lock through this handle takes a ticket.
    pub(crate) fn is_in_queue(&self, fh: u64) -> bool {
        self.flocks.0.lock().by_handle.contains_key(&fh)
    }

    /// Returns the handle's own ticket, which may differ from the inode it was opened as.
    pub(crate) fn ticket_of(&self, fh: u64) -> Option<Ino> {
        Some(self.flocks.get(fh)?.ticket?.ticket)
    }

    /// Handles `flock` on a file in a `lock` directory.
    pub(crate) fn flock(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        fh: u64,
        waits: bool,
        reply: LockReply,
    ) {
        let flocks = &self.flocks;
        flocks.0.lock().inherited_waits.remove(&fh);
        let Some(flock) = flocks.get(fh) else { return reply.error(Errno::EBADF) };
        let request = FlockRequest { caller, ino, fh, waits, reply };
        let Some(entry) = flock.ticket else { return self.join_for_flock(request, flock) };
        if self.is_live_ticket(entry) && flocks.hold(fh, entry) {
            self.exit_watch.forget(entry.ticket.0);
            return self.wait_for_flock(request, flock.directory, entry);
        }
        flocks.unassign(fh, entry);
        self.join_for_flock(request, flock);
    }

    /// Handles `flock -u` on a file in a `lock` directory.
    pub(crate) fn unflock(&self, fh: u64, reply: ReplyEmpty) {
        self.core.handles.clear_lock(fh);
        let Some((directory, entry)) = self.flocks.unlock(fh) else { return reply.ok() };
        let command = Command::DropTicket { directory, ticket: entry.ticket };
        let on_done = Box::new(|| reply.ok());
        self.core.pending.releases.release(entry.session, (entry.ticket, 0), command, on_done);
    }

    /// Drops the tickets of the `flock` calls that were killed during a handover.
    pub(in crate::mount) fn withdraw_inherited_flocks(&self) {
        let mut table = self.flocks.0.lock();
        let inherited = std::mem::take(&mut table.inherited_waits);
        let unlocked = Vec::from_iter(inherited.into_iter().filter_map(|fh| table.unlock(fh)));
        drop(table);

        for (directory, entry) in unlocked {
            self.drop_ticket(entry.session, directory, entry.ticket);
        }
    }

    /// Removes the ticket locked through a handle, at RELEASE.
    pub(crate) fn flock_closed(&self, fh: u64) {
        if let Some((directory, entry)) = self.flocks.close(fh) {
            self.drop_ticket(entry.session, directory, entry.ticket);
        }
    }

    /// Returns whether `process` is, or descends from, a process that locked the ticket with
    /// `flock`, like the command of `flock FILE COMMAND`.
    pub(super) fn runs_under_flock(&self, ticket: Ino, locker: u32, process: u32) -> bool {
        let Some(handle) = self.flocks.holder(ticket).and_then(|fh| self.core.handles.get(fh))
        else {
            return false;
        };
        let opener = processes::process_of(handle.opener);
        let is_holder = |process| process == locker || Some(process) == opener;
        processes::with_ancestors(process).any(is_holder)
    }

    fn is_live_ticket(&self, entry: TicketRef) -> bool {
        self.core.last_session() == Some(entry.session)
            && self.core.cluster.tree().ticket(entry.ticket).is_some()
    }

    fn join_for_flock(self: &Arc<Self>, request: FlockRequest, flock: Flock) {
        let Flock { directory, name, mode, .. } = flock;
        let flags = if request.waits { 0 } else { libc::O_NONBLOCK };
        let join = QueueRequest { caller: request.caller, directory, name, mode, flags };
        self.join_queue(join, move |this, joined| match joined {
            Ok((entry, _)) => this.lock_with_ticket(request, directory, entry),
            Err(failure) => request.reply.fail(failure),
        });
    }

    fn lock_with_ticket(self: &Arc<Self>, request: FlockRequest, directory: Ino, entry: TicketRef) {
        let assigned = self.flocks.assign(request.fh, entry);
        if assigned != Some(entry) {
            self.drop_ticket(entry.session, directory, entry.ticket);
        }
        match assigned {
            Some(entry) => self.wait_for_flock(request, directory, entry),
            None => request.reply.error(Errno::EBADF),
        }
    }

    /// Replies to an `flock` once its ticket is granted. Drops an ungranted ticket if the caller
    /// does not wait or is interrupted.
    fn wait_for_flock(self: &Arc<Self>, request: FlockRequest, directory: Ino, entry: TicketRef) {
        let FlockRequest { caller, ino, fh, waits, reply } = request;
        let TicketRef { session, ticket } = entry;
        let current = self.core.cluster.tree().ticket(ticket);
        let is_held = current.is_some_and(|view| view.token.is_some());
        if !waits && !is_held {
            self.flocks.unassign(fh, entry);
            self.drop_ticket(session, directory, ticket);
            return reply.error(Errno::EAGAIN);
        }
        let this = Arc::clone(self);
        let on_end = move |end| match end {
            WaitOutcome::Granted(_) => {
                this.core.confirm_session(&this, caller, session, move |this, has_lease| {
                    if !has_lease {
                        this.flocks.unassign(fh, entry);
                        this.drop_ticket(session, directory, ticket);
                        return reply.fail(Failure::SessionLost);
                    }

                    let locker = processes::process_of(caller.pid).unwrap_or(0);
                    let kind = LockKind::Ticket { directory, ticket, by_flock: true };
                    let is_whole = this.is_lock(directory);
                    this.core.handles.holdings().end_ticket(ticket);
                    this.core.handles.record_grant(FileLock {
                        fh,
                        ino,
                        kind,
                        session,
                        locker,
                        is_whole,
                    });
                    reply.ok();
                })
            }
            WaitOutcome::Interrupted | WaitOutcome::TimedOut => {
                if !is_held {
                    this.flocks.unassign(fh, entry);
                    this.drop_ticket(session, directory, ticket);
                }
                reply.error(end.errno_of_lock_call());
            }
            end if this.was_removed(session, end) => reply.error(Errno::ECANCELED),
            _ => reply.fail(Failure::SessionLost),
        };

        let call = WaitingCall { thread: caller.pid, ino, place: Place::Flock { fh, ticket } };
        self.await_grant(call, entry, on_end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticket_ref(ticket: u64) -> TicketRef {
        TicketRef { session: SessionId(7), ticket: Ino(ticket) }
    }

    fn opened(entry: Option<TicketRef>) -> Flock {
        Flock { directory: Ino(5), name: b"me"[..].into(), mode: 0o644, ticket: entry }
    }

    #[test]
    fn a_ticket_is_locked_through_one_handle_and_released_with_it() {
        let flocks = Flocks::default();
        flocks.insert(1, opened(Some(ticket_ref(30))));
        flocks.insert(2, opened(Some(ticket_ref(30))));
        assert_eq!(flocks.unlock(1), None, "it was not locked");
        assert!(flocks.hold(1, ticket_ref(30)) && flocks.hold(1, ticket_ref(30)));
        assert!(!flocks.hold(2, ticket_ref(30)));
        assert_eq!(flocks.close(2), None);
        assert_eq!(flocks.close(1), Some((Ino(5), ticket_ref(30))));
        assert!(flocks.0.lock().holders.is_empty());
    }

    #[test]
    fn the_first_ticket_assigned_to_a_handle_wins() {
        let flocks = Flocks::default();
        flocks.insert(1, opened(None));
        assert_eq!(flocks.assign(1, ticket_ref(30)), Some(ticket_ref(30)));
        assert_eq!(flocks.assign(1, ticket_ref(31)), Some(ticket_ref(30)));
        assert_eq!(flocks.unlock(1), Some((Ino(5), ticket_ref(30))));
        assert_eq!(flocks.assign(1, ticket_ref(32)), Some(ticket_ref(32)));
        flocks.unassign(1, ticket_ref(32));
        assert_eq!(flocks.close(1), None);
        assert_eq!(flocks.assign(1, ticket_ref(33)), None);
    }
}
