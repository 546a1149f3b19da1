//! Ticket files: the lock queues of `lock` directories.
//!
//! Creating a name in such a directory, or opening one for writing, adds a ticket to the
//! directory's queue and waits for the grant.
//!
//! A CREATE must not wait, because the kernel holds the directory lock meanwhile. So a caller that
//! has to wait is queued and gets ESTALE. The kernel then looks up the name again, gets the
//! caller's own ticket (even if earlier tickets have the same name), and sends an OPEN, which may
//! wait. `PendingOpens` tracks the ticket in between.
//!
//! The reverse works too: ESTALE from OPEN leads to LOOKUP and CREATE. A second ESTALE in the same
//! `open` reaches the application, and with `O_EXCL` the retry fails with EEXIST. A ticket's entry
//! must have a TTL of 0 until it is granted. Because there is only one retry, any inode that was
//! looked up in the last second outlives its last name by a second.

mod contenders;
mod enqueue;
mod flocks;
mod outage;
mod pending_opens;
mod process_exit;
pub(crate) mod saved;

use crate::cluster::Failure;
use crate::mount::handles::reply::OpenReply;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::holdings::{
    FileLock, HeldTicket, LockKind, Place, Record, RecordId, WaitingCall,
};
use crate::mount::kernel::errno;
use crate::mount::pending::waiters::{Wait, WaitOutcome, Waiter};
use crate::mount::{Caller, MountCore};
use crate::procfs::exit_watch::ProcessWatch;
use crate::procfs::processes;
use crate::tree::{
    Attributes, Command, Create, Ino, LockView, Name, NewNode, Refusal, Role, SessionId,
    TicketInfo, Zxid,
};
use crate::util::test_points::Point;
use flocks::{Flock, Flocks, TicketRef};
use fuser::{Errno, FileHandle, FopenFlags, ReplyCreate, ReplyOpen};
use parking_lot::Mutex;
use pending_opens::PendingOpens;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A mount's local ticket state, in addition to that in the tree.
pub(crate) struct Tickets {
    core: Arc<MountCore>,
    /// Tickets that are queued but not yet opened by their callers.
    pending_opens: PendingOpens,
    /// The tickets behind `flock` locks.
    flocks: Flocks,
    /// Handles that no surviving process has closed: the latest close came from an exiting process,
    /// or `open` failed after the daemon had replied.
    closed_by_exit: Mutex<BTreeSet<u64>>,
    /// The processes whose exit removes a ticket, keyed by its inode. Shared with `Ephemerals`.
    exit_watch: Arc<ProcessWatch>,
}

/// A request to join a directory's queue.
#[derive(Clone)]
struct QueueRequest {
    caller: Caller,
    directory: Ino,
    name: Name,
    /// Permission bits of the ticket.
    mode: u32,
    flags: i32,
}

impl QueueRequest {
    fn command(&self, info: TicketInfo) -> Command {
        let wait = self.flags & (libc::O_EXCL | libc::O_NONBLOCK) == 0;
        let create = Create {
            parent: self.directory,
            name: self.name.clone(),
            node: NewNode::File,
            mode: self.mode,
            uid: self.caller.uid,
            gid: self.caller.gid,
            ticket: Some(info.clone()),
            wait,
        };
        if self.is_exclusive() {
            return Command::Create(create);
        }
        let (directory, name) = (self.directory, self.name.clone());
        Command::JoinQueue { directory, name, ticket: info, create: Box::new(create), wait }
    }

    /// Returns whether `open` waits for the ticket. After a read-only one, `flock` may not.
    fn blocks(&self) -> bool {
        self.flags & (libc::O_EXCL | libc::O_NONBLOCK) == 0
            && self.flags & libc::O_ACCMODE != libc::O_RDONLY
    }

    fn is_exclusive(&self) -> bool {
        self.flags & libc::O_EXCL != 0
    }

    fn errno_of(&self, failure: Failure) -> Errno {
        match failure {
            Failure::Refused(Refusal::WouldBlock) if self.is_exclusive() => Errno::EEXIST,
            failure => errno::of_failure(failure),
        }
    }
}

impl Tickets {
    pub(crate) fn new(core: &Arc<MountCore>, exit_watch: &Arc<ProcessWatch>) -> Arc<Tickets> {
        Arc::new(Tickets {
            core: Arc::clone(core),
            pending_opens: Default::default(),
            flocks: Default::default(),
            closed_by_exit: Default::default(),
            exit_watch: Arc::clone(exit_watch),
        })
    }

    /// Handles a CREATE in a directory whose role is `lock`. `mode` is the permission bits after
    /// the umask.
    pub(crate) fn create(
        self: &Arc<Self>,
        caller: Caller,
        directory: Ino,
        name: Name,
        mode: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        let request = QueueRequest { caller, directory, name, mode, flags };
        self.take_ticket(request, OpenReply::Create(reply));
    }

    /// Handles an OPEN of an existing ticket.
    ///
    /// An open for writing waits for the ticket if it is the caller's own. Otherwise it queues a
    /// new ticket under the same name. `ticket` was read together with `attributes`, and may have
    /// been deleted since.
    pub(crate) fn open(
        self: &Arc<Self>,
        caller: Caller,
        (attributes, ticket): (Attributes, LockView),
        flags: i32,
        reply: ReplyOpen,
    ) {
        let (ino, mode) = (attributes.ino, attributes.mode);
        let reply = OpenReply::Open(reply);
        if flags & libc::O_ACCMODE == libc::O_RDONLY {
            return self.open_ticket_to_read(caller.pid, (attributes, ticket), flags, reply);
        }
        let is_own = self.is_own(&ticket, ino, caller.pid);
        // Reopening a granted barrier ticket leaves the barrier, and waits for the others to leave
        // too.
        let reenters_barrier = is_own
            && ticket.token.is_some()
            && !self.pending_opens.expects(ino, caller.pid)
            && self
                .core
                .cluster
                .tree()
                .attributes(ticket.ino)
                .is_some_and(|it| it.role == Role::Barrier);
        if reenters_barrier {
            self.drop_ticket(ticket.session, ticket.ino, ino);
        }
        if !is_own || reenters_barrier {
            let name = ticket.ticket.map(|(name, _)| name).unwrap_or_default();
            let request = QueueRequest { caller, directory: ticket.ino, name, mode, flags };
            return self.take_ticket(request, reply);
        }
        if ticket.token.is_none() && flags & libc::O_NONBLOCK != 0 {
            return reply.error(Errno::EAGAIN);
        }

        if let Err(errno) = self.pending_opens.claim(ino) {
            return reply.error(errno);
        }

        // The two waits have the same record, so the first must end before the second starts.
        self.core.pending.waiters.end(Wait::Reopen(ino), WaitOutcome::Done);
        match ticket.token {
            Some(token) => self.open_when_visible(caller, ino, token, flags, reply),
            None => self.wait_for_ticket(caller, ticket, ino, flags, reply),
        }
    }

    /// Handles an OPEN of an inode that is not, or no longer, a ticket.
    ///
    /// If the caller's own ticket was lost, the open fails. If another caller's ticket was deleted
    /// after the lookup, the caller queues under that name. Returns `reply` unanswered if the
    /// caller did not look up a ticket.
    pub(crate) fn open_lost(
        self: &Arc<Self>,
        caller: Caller,
        (ino, mode): (Ino, u32),
        flags: i32,
        reply: ReplyOpen,
    ) -> Option<ReplyOpen> {
        let pending_opens = &self.pending_opens;
        if let Some(errno) = pending_opens.take_ticket_error(ino, caller.pid) {
            reply.error(Errno::from_i32(errno));
            return None;
        }
        let Some((directory, name)) = pending_opens.take_lookup(caller.pid, ino) else {
            return Some(reply);
        };
        if flags & libc::O_ACCMODE == libc::O_RDONLY {
            self.open_deleted_ticket_to_read((directory, name), flags, reply);
        } else {
            // The next daemon needs it if the call waits through a restart.
            self.record_lookup(caller, directory, &name, ino);
            let request = QueueRequest { caller, directory, name, mode, flags };
            self.take_ticket(request, OpenReply::Open(reply));
        }
        None
    }

    /// Cancels all waits for an inode that lost its last link, in case it was a ticket.
    pub(crate) fn on_unlinked(&self, ticket: Ino) {
        self.core.pending.waiters.end(Wait::Ticket(ticket), WaitOutcome::Cancelled);
        self.core.pending.waiters.end(Wait::Reopen(ticket), WaitOutcome::Cancelled);
        self.exit_watch.forget(ticket.0);

        // The guard must still find the holders of a ticket that has ended with its session.
        let records = Vec::from_iter(self.core.handles.holdings().about(ticket));
        let has_ended = |session| self.core.cluster.tree().client_of(session).is_none();
        if records.iter().filter_map(Record::session).any(|session| !has_ended(session)) {
            self.core.handles.holdings().end_ticket(ticket);
        }
    }

    /// Returns whether the directory's tickets exclude others, unlike those of a barrier.
    fn is_lock(&self, directory: Ino) -> bool {
        self.core.cluster.tree().attributes(directory).is_some_and(|it| it.role == Role::Lock)
    }

    /// Adds a granted ticket to the holdings, unless it ends with a descriptor.
    fn record_ticket(&self, ticket: Ino, session: SessionId) {
        let has_flock = self.flocks.holder(ticket).is_some();

        let mut holdings = self.core.handles.holdings();
        if !has_flock && holdings.get(RecordId::Ticket(ticket)).is_none() {
            let held = HeldTicket {
                ticket,
                session,
                process: None,
                is_guarded: false,
                closed_by_exit: true,
                directory: None,
                taker: None,
            };
            holdings.set(Record::Ticket(held));
        }
    }

    fn lock_of(&self, handle: &Handle, view: &LockView, ticket: Ino) -> FileLock {
        FileLock {
            fh: handle.fh,
            ino: handle.ino,
            kind: LockKind::Ticket { directory: view.ino, ticket, by_flock: false },
            session: view.session,
            locker: view.pid,
            is_whole: self.is_lock(view.ino),
        }
    }

    /// Returns whether the ticket was taken by the process of `thread`, or by an `flock` command
    /// that it runs under.
    fn is_own(&self, ticket: &LockView, ino: Ino, thread: u32) -> bool {
        let belongs_to_process = || {
            let process = processes::process_of(thread);
            let is_taker = |process| process == ticket.pid;
            ticket.pid != 0
                && process.is_some_and(|process| {
                    is_taker(process) || self.runs_under_flock(ino, ticket.pid, process)
                })
        };
        Some(ticket.session) == self.core.last_session()
            && (self.pending_opens.expects(ino, thread)
                || belongs_to_process() && self.is_kept(ino))
    }

    /// Returns whether a process holds or awaits the ticket. Any other is about to be dropped.
    fn is_kept(&self, ticket: Ino) -> bool {
        let records = Vec::from_iter(self.core.handles.holdings().about(ticket));
        let keeps = |record: &Record| match record {
            Record::Ticket(held) => !self.is_abandoned(held),
            Record::Wait(call) => call.place == Place::Open,
            _ => false,
        };

        self.flocks.holder(ticket).is_some() || records.iter().any(keeps)
    }

    /// Queues a new ticket. Opens it if a CREATE is granted at once, and otherwise replies ESTALE
    /// so that the kernel retries.
    fn take_ticket(self: &Arc<Self>, request: QueueRequest, reply: OpenReply) {
        let opener = (request.caller.pid, request.directory, request.name.clone());
        if let Some(errno) = self.take_lost_ticket_error(&opener) {
            return reply.error(Errno::from_i32(errno));
        }

        let deadline = self.core.pending.deadlines.of(request.caller.pid);
        self.join_queue(request.clone(), move |this, joined| match joined {
            Ok((TicketRef { ticket, .. }, Some(token))) if reply.is_create() => {
                this.open_when_visible(request.caller, ticket, token, request.flags, reply);
            }
            Ok((TicketRef { session, ticket }, _)) => {
                this.expect_opener(session, ticket, opener);
                reply.error(Errno::ESTALE);
                Point::TicketQueued.reach();
            }
            Err(failure) if request.blocks() => this.repeat_open(request, deadline, failure, reply),
            Err(failure) => reply.error(request.errno_of(failure)),
        });
    }

    fn wait_for_ticket(
        self: &Arc<Self>,
        caller: Caller,
        view: LockView,
        ticket: Ino,
        flags: i32,
        reply: OpenReply,
    ) {
        let (this, session, directory) = (Arc::clone(self), view.session, view.ino);
        let on_end = move |end| match end {
            WaitOutcome::Granted(_) => this.open_granted(caller, ticket, flags, reply),
            WaitOutcome::Interrupted | WaitOutcome::TimedOut => {
                this.drop_ticket(session, directory, ticket);
                reply.error(Errno::EINTR);
            }
            end => reply.error(this.errno_of_lost_ticket(session, end)),
        };

        let call = WaitingCall { thread: caller.pid, ino: ticket, place: Place::Open };
        self.await_grant(call, TicketRef { session, ticket }, on_end);
    }

    fn await_grant(
        &self,
        call: WaitingCall,
        TicketRef { session, ticket }: TicketRef,
        on_end: impl FnOnce(WaitOutcome) + Send + 'static,
    ) {
        self.core.handles.record_wait(call);
        let core = Arc::clone(&self.core);
        let on_end = Box::new(move |end| {
            core.handles.end_wait(call);
            on_end(end);
        });

        let deadline = self.core.pending.deadlines.of(call.thread);
        let waiter = Waiter { session: Some(session), thread: call.thread, deadline, on_end };
        self.core.pending.waiters.register(Wait::Ticket(ticket), waiter);
        self.check_grant(ticket);
    }

    /// Completes the wait if the ticket is already granted or deleted. Either may have happened
    /// before the wait was registered.
    pub(super) fn check_grant(&self, ticket: Ino) {
        let wait = Wait::Ticket(ticket);
        let current = self.core.cluster.tree().ticket(ticket);
        match current.map(|view| view.token) {
            None => self.core.pending.waiters.end(wait, WaitOutcome::Cancelled),
            Some(None) => (),
            Some(Some(token)) => {
                let waiters = Arc::clone(&self.core.pending.waiters);
                let grant = move || waiters.end(wait, WaitOutcome::Granted(token));
                self.core.invalidation.watermark.after(token, Box::new(grant));
            }
        }
    }

    fn open_when_visible(
        self: &Arc<Self>,
        caller: Caller,
        ticket: Ino,
        token: Zxid,
        flags: i32,
        reply: OpenReply,
    ) {
        let this = Arc::clone(self);
        let open = move || this.open_granted(caller, ticket, flags, reply);
        self.core.invalidation.watermark.after(token, Box::new(open));
    }

    fn open_granted(self: &Arc<Self>, caller: Caller, ticket: Ino, flags: i32, reply: OpenReply) {
        let (attributes, view) = {
            let tree = self.core.cluster.tree();
            (tree.attributes(ticket), tree.ticket(ticket))
        };
        let (Some(attributes), Some(view)) = (attributes, view) else {
            return reply.error(Errno::ECANCELED);
        };
        self.core.confirm_session(
            self,
            caller,
            view.session,
            move |this, has_lease| match has_lease {
                true => this.open_held(caller, attributes, view, flags, reply),
                false => {
                    this.drop_ticket(view.session, view.ino, ticket);
                    reply.error(this.errno_of_lost_session());
                }
            },
        );
    }

    fn open_held(
        &self,
        caller: Caller,
        attributes: Attributes,
        view: LockView,
        flags: i32,
        reply: OpenReply,
    ) {
        let ticket = attributes.ino;
        let writable = flags & libc::O_ACCMODE != libc::O_RDONLY;
        if !writable && flags & libc::O_EXCL == 0 {
            return self.open_ticket_to_read(0, (attributes, view), flags, reply);
        }
        // Request a FLUSH for any access mode, to detect the exit of the process.
        let fopen = self.core.fopen_flags(ticket, flags) - FopenFlags::FOPEN_NOFLUSH;
        let mut handle = Handle::new(ticket, flags, Some(view.session), HandleKind::Ticket);
        (handle.opener, handle.direct) = (view.pid, fopen.contains(FopenFlags::FOPEN_DIRECT_IO));
        let Some(handle) = self.core.insert_handle(handle) else {
            return reply.error(Errno::ECANCELED);
        };

        let ino = if reply.is_create() { view.ino } else { ticket };
        let call = WaitingCall { thread: caller.pid, ino, place: Place::Granted { fh: handle.fh } };
        self.core.handles.record_wait(call);

        self.closed_by_exit.lock().insert(handle.fh);
        self.record_ticket(ticket, view.session);
        self.core.handles.record_grant(self.lock_of(&handle, &view, ticket));
        let flock = Flock {
            directory: view.ino,
            name: view.ticket.map(|(name, _)| name).unwrap_or_default(),
            mode: attributes.mode,
            ticket: Some(TicketRef { session: view.session, ticket }),
        };
        self.flocks.insert(handle.fh, flock);
        Point::TicketGranted.reach();

        if reply.is_create() {
            self.core.cache.inodes.count_lookup(ticket);
        }
        reply.opened(
            FileHandle(handle.fh),
            fopen,
            &self.core.view.attr(&attributes),
            Duration::ZERO,
        );
        self.core.handles.end_wait(call);
    }

    /// Removes one of this mount's tickets, whether queued or granted.
    fn drop_ticket(&self, session: SessionId, directory: Ino, ticket: Ino) {
        self.core.handles.holdings().end_ticket(ticket);

        let command = Command::DropTicket { directory, ticket };
        self.core.pending.releases.release(session, (ticket, 0), command, Box::new(|| ()));
    }
}
