//! Ticket files: creating a name in a `lock` directory, or opening one for writing, takes a place
//! in the directory's queue and waits for the grant.
//!
//! A CREATE must not wait, for the kernel holds the directory's lock meanwhile. So whoever has to
//! wait is queued and answered with ESTALE: the kernel looks the name up again, is shown the
//! asker's own ticket (even while others go by that name before it), and sends OPEN of that, which
//! may wait ([`arrivals`]).

mod arrivals;
mod ends;
mod flocks;
mod joining;

use crate::cluster::Failure;
use crate::mount::handles::reply::OpenReply;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::kernel::errno;
use crate::mount::proc::processes;
use crate::mount::proc::watch::ProcessWatch;
use crate::mount::waiting::waiters::{End, Wait, Waiter};
use crate::mount::{Caller, Mount};
use crate::tree::{
    Attributes, Command, Create, Ino, LockView, Name, NewNode, Refusal, Role, SessionId,
    TicketInfo, Zxid,
};
use arrivals::Arrivals;
use flocks::{Flock, Flocks, Place};
use fuser::{Errno, FileHandle, FopenFlags, ReplyCreate, ReplyOpen};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// What a mount knows of its own tickets beyond the tree.
pub struct Tickets {
    /// Queued, and not yet opened by those who queued them.
    arrivals: Arrivals,
    /// By which `flock` is a place in a queue.
    flocks: Flocks,
    /// Handles of which no process has closed a descriptor and lived on: its end closed the last
    /// one so far, or its `open` failed after we had answered it.
    bereft: Mutex<HashSet<u64>>,
    /// Processes whose end ends a ticket, or another entry, by its inode.
    pub(super) watch: ProcessWatch,
}

/// A place in a queue somebody asks for.
#[derive(Clone)]
struct Asked {
    caller: Caller,
    directory: Ino,
    name: Name,
    /// Permission bits of the ticket.
    mode: u32,
    flags: i32,
}

impl Asked {
    fn command(&self, who: TicketInfo) -> Command {
        let wait = self.flags & (libc::O_EXCL | libc::O_NONBLOCK) == 0;
        let create = Create {
            parent: self.directory,
            name: self.name.clone(),
            node: NewNode::File,
            mode: self.mode,
            uid: self.caller.uid,
            gid: self.caller.gid,
            ticket: Some(who.clone()),
            wait,
        };
        if self.is_exclusive() {
            return Command::Create(create);
        }
        let (directory, name) = (self.directory, self.name.clone());
        Command::JoinQueue { directory, name, ticket: who, create: Box::new(create), wait }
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
    /// Fails if threads or descriptors are used up.
    pub fn new() -> io::Result<Tickets> {
        let watch = ProcessWatch::start()?;
        Ok(Tickets {
            arrivals: Default::default(),
            flocks: Default::default(),
            bereft: Default::default(),
            watch,
        })
    }
}

impl Mount {
    /// CREATE in a directory whose role is `lock`. `mode`: permission bits, the umask taken off.
    pub fn create_ticket(
        self: &Arc<Self>,
        caller: Caller,
        directory: Ino,
        name: Name,
        mode: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        let asked = Asked { caller, directory, name, mode, flags };
        self.take_place(asked, OpenReply::Create(reply));
    }

    /// OPEN of an existing ticket. For writing, the asker's own is waited for, and for another's
    /// the asker queues under the same name. `ticket`: as it was with these attributes; it may be
    /// gone by now.
    pub fn open_ticket(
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
        // Who comes to a barrier again has left it, and waits for the others to do so.
        let comes_again = is_own
            && ticket.token.is_some()
            && !self.tickets.arrivals.expects(ino, caller.pid)
            && self
                .cluster
                .tree()
                .attributes(ticket.ino)
                .is_some_and(|it| it.role == Role::Barrier);
        if comes_again {
            self.drop_ticket(ticket.session, ticket.ino, ino);
        }
        if !is_own || comes_again {
            let name = ticket.ticket.map(|(name, _)| name).unwrap_or_default();
            let asked = Asked { caller, directory: ticket.ino, name, mode, flags };
            return self.take_place(asked, reply);
        }
        match ticket.token {
            Some(token) => self.open_when_visible(caller, ino, token, flags, reply),
            None if flags & libc::O_NONBLOCK != 0 => reply.error(Errno::EAGAIN),
            None => self.wait_for_ticket(caller, ticket, ino, flags, reply),
        }
        self.waiting.waiters.end(Wait::Arrival(ino), End::Done);
    }

    /// OPEN of what is no ticket any more, or never was: gives `reply` back if the caller was not
    /// sent here for a ticket. One of its own that is gone is an error; for another's that is gone
    /// since it was shown, the caller queues under that name.
    pub fn open_lost_ticket(
        self: &Arc<Self>,
        caller: Caller,
        (ino, mode): (Ino, u32),
        flags: i32,
        reply: ReplyOpen,
    ) -> Option<ReplyOpen> {
        let arrivals = &self.tickets.arrivals;
        if let Some(errno) = arrivals.take_news_of(ino, caller.pid) {
            reply.error(Errno::from_i32(errno));
            return None;
        }
        let Some((directory, name)) = arrivals.name_shown(caller.pid, ino) else {
            return Some(reply);
        };
        if flags & libc::O_ACCMODE == libc::O_RDONLY {
            self.open_gone_ticket_to_read((directory, name), flags, reply);
        } else {
            let asked = Asked { caller, directory, name, mode, flags };
            self.take_place(asked, OpenReply::Open(reply));
        }
        None
    }

    /// The inode lost its last name: if it was a ticket, nobody waits for it any more.
    pub fn ticket_gone(&self, ticket: Ino) {
        self.waiting.waiters.end(Wait::Ticket(ticket), End::Cancelled);
        self.waiting.waiters.end(Wait::Arrival(ticket), End::Cancelled);
        self.tickets.watch.forget(ticket.0);
    }

    /// Whether this ticket was taken by the process of `thread`, or locks the command that this is
    /// part of.
    fn is_own(&self, ticket: &LockView, ino: Ino, thread: u32) -> bool {
        let is_processes = || {
            let process = processes::process_of(thread);
            let is_taker = |process| process == ticket.pid;
            ticket.pid != 0
                && process.is_some_and(|process| {
                    is_taker(process) || self.runs_under_flock(ino, ticket.pid, process)
                })
        };
        Some(ticket.session) == self.cluster.session()
            && (self.tickets.arrivals.expects(ino, thread) || is_processes())
    }

    fn take_place(self: &Arc<Self>, asked: Asked, reply: OpenReply) {
        let asker = (asked.caller.pid, asked.directory, asked.name.clone());
        if let Some(errno) = self.lost_place_under(&asker) {
            return reply.error(Errno::from_i32(errno));
        }
        self.join_queue(asked.clone(), move |mount, joined| match joined {
            Ok((Place { ticket, .. }, Some(token))) if reply.is_create() => {
                mount.open_when_visible(asked.caller, ticket, token, asked.flags, reply);
            }
            Ok((Place { session, ticket }, _)) => {
                mount.expect_opener(session, ticket, asker);
                reply.error(Errno::ESTALE);
            }
            Err(failure) => reply.error(asked.errno_of(failure)),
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
        let (mount, session, directory) = (Arc::clone(self), view.session, view.ino);
        let on_end = move |end| match end {
            End::Granted(_) => mount.open_granted(caller, ticket, flags, reply),
            End::Interrupted | End::TimedOut => {
                mount.drop_ticket(session, directory, ticket);
                reply.error(Errno::EINTR);
            }
            end => reply.error(mount.errno_of_lost_place(session, end)),
        };
        let deadline = self.waiting.patience.map(|patience| Instant::now() + patience);
        let wait = Wait::Ticket(ticket);
        let (session, thread, on_end) = (Some(session), caller.pid, Box::new(on_end));
        self.waiting.waiters.enter(wait, Waiter { session, thread, deadline, on_end });
        self.look_for_ticket(ticket);
    }

    /// For who waited for a ticket that is gone: somebody removed it, or its session is over.
    fn errno_of_lost_place(&self, session: SessionId, end: End) -> Errno {
        let is_over = self.cluster.tree().client_of(session).is_none();
        if end == End::Cancelled && !is_over { Errno::ECANCELED } else { Errno::EIO }
    }

    /// The grant or the removal may have come before the wait was entered.
    pub(super) fn look_for_ticket(&self, ticket: Ino) {
        let wait = Wait::Ticket(ticket);
        let found = self.cluster.tree().ticket(ticket);
        match found.map(|view| view.token) {
            None => self.waiting.waiters.end(wait, End::Cancelled),
            Some(None) => (),
            Some(Some(token)) => {
                let waiters = Arc::clone(&self.waiting.waiters);
                let grant = move || waiters.end(wait, End::Granted(token));
                self.showing.visible.after(token, Box::new(grant));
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
        let mount = Arc::clone(self);
        let open = move || mount.open_granted(caller, ticket, flags, reply);
        self.showing.visible.after(token, Box::new(open));
    }

    fn open_granted(self: &Arc<Self>, caller: Caller, ticket: Ino, flags: i32, reply: OpenReply) {
        let (attributes, view) = {
            let tree = self.cluster.tree();
            (tree.attributes(ticket), tree.ticket(ticket))
        };
        let (Some(attributes), Some(view)) = (attributes, view) else {
            return reply.error(Errno::ECANCELED);
        };
        self.when_certain(caller, view.session, move |mount, believed| match believed {
            true => mount.open_held(attributes, view, flags, reply),
            false => {
                mount.drop_ticket(view.session, view.ino, ticket);
                reply.error(Errno::EIO);
            }
        });
    }

    fn open_held(&self, attributes: Attributes, view: LockView, flags: i32, reply: OpenReply) {
        let ticket = attributes.ino;
        let writable = flags & libc::O_ACCMODE != libc::O_RDONLY;
        if !writable && flags & libc::O_EXCL == 0 {
            return self.open_ticket_to_read(0, (attributes, view), flags, reply);
        }
        // The end of its process is to be heard of, whatever it was opened for.
        let fopen = self.fopen_flags(ticket, flags) - FopenFlags::FOPEN_NOFLUSH;
        let mut handle = Handle::new(ticket, flags, Some(view.session), HandleKind::Ticket);
        (handle.opener, handle.direct) = (view.pid, fopen.contains(FopenFlags::FOPEN_DIRECT_IO));
        let Some(handle) = self.enter(handle) else { return reply.error(Errno::ECANCELED) };
        self.tickets.bereft.lock().insert(handle.fh);
        self.handles.hold(handle.fh, view.session, view.pid);
        let flock = Flock {
            directory: view.ino,
            name: view.ticket.map(|(name, _)| name).unwrap_or_default(),
            mode: attributes.mode,
            place: Some(Place { session: view.session, ticket }),
        };
        self.tickets.flocks.enter(handle.fh, flock);
        if reply.is_create() {
            self.memory.inodes.looked_up(ticket);
        }
        reply.opened(FileHandle(handle.fh), fopen, &self.view.attr(&attributes), Duration::ZERO);
    }

    /// Gives up a ticket of this mount's, waiting or holding.
    fn drop_ticket(&self, session: SessionId, directory: Ino, ticket: Ino) {
        let command = Command::DropTicket { directory, ticket };
        self.waiting.releases.release(session, (ticket, 0), command, Box::new(|| ()));
    }
}
