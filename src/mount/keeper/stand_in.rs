//! Answers FUSE requests while a mount has no daemon.
//!
//! At first those are only FLUSH and the questions about the [`Root`]. Each child of a process
//! closes the descriptors that it inherits, so a script with an open file could otherwise run no
//! command, not even the next daemon.
//!
//! Later every request fails with ENOTCONN, except the reads of open files: a shell would take a
//! failed read for the end of its script. Nor does an unlock fail, because no program repeats one,
//! or a blocking request for a lock, because scripts do not check it.
//!
//! The other requests are read and held, and the kernel resends them only for the successor. In
//! many kernels a resend races with a signal to the caller and then uses freed memory.

use super::protocol::Shared;
use super::root::{Purpose, Root};
use crate::mount::LockStatus;
use crate::mount::holdings::{HeldTicket, Holdings, LockKind, Place, Record};
use crate::mount::journal::Journal;
use crate::mount::kernel::device::{self, WRITE_BYTES_MAX};
use crate::mount::pending::request_timeout::{RESENT, TimeLeft};
use crate::mount::saved::Closes;
use crate::procfs::processes::{self, is_being_killed};
use crate::procfs::sighting::Sighting;
use crate::tree::Ino;
use fuser::{INodeNo, Notifier};
use rustix::fs::{OFlags, fcntl_setfl};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

// `enum fuse_opcode` of `include/uapi/linux/fuse.h`.
const LOOKUP: u32 = 1;
const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const FLUSH: u32 = 25;
const OPENDIR: u32 = 27;
const RELEASEDIR: u32 = 29;
const SETLK: u32 = 32;
const SETLKW: u32 = 33;
const CREATE: u32 = 35;
const INTERRUPT: u32 = 36;
const IOCTL: u32 = 39;
const BATCH_FORGET: u32 = 42;
const STATX: u32 = 52;
/// The flag of a GETATTR that a read causes.
const GETATTR_FH: u32 = 1;
/// The sizes of `struct fuse_in_header` and `struct fuse_out_header`.
const IN_HEADER_BYTES: usize = 40;
const OUT_HEADER_BYTES: u32 = 16;
/// The most requests in one turn, so that busy callers cannot lock out a successor.
const TURN_MAX: usize = 1 << 14;
/// How often the held requests are examined again.
pub(super) const REVIEW_INTERVAL: Duration = Duration::from_millis(25);

/// The server of a mount without a daemon. It keeps the journals current.
pub(super) struct StandIn {
    requests: File,
    buffer: Vec<u8>,
    lookups: Table,
    readers: Table,
    holdings: Holdings,
    root: Option<Root>,
    /// Whether reads and unlocks go on waiting when other requests fail. The kernel must resend.
    pub holds_reads: bool,
    /// Whether blocking requests for locks do so too.
    keeps_waits: bool,
    /// At most one for each blocked thread, and the kernel's background requests.
    held: Vec<Request>,
    next_review: Instant,
    max_wait: Option<Duration>,
    /// The deadlines of the daemon's waits, by thread.
    inherited: BTreeMap<u32, Instant>,
}

/// What is needed to answer a request.
struct Request {
    id: u64,
    opcode: u32,
    ino: Ino,
    is_read: bool,
    asks_lock_status: bool,
    unlock: Option<Unlock>,
    thread: u32,
    /// Valid for WRITE, FLUSH, RELEASE and unlocks.
    handle: u64,
    /// Valid for FLUSH.
    lock_owner: u64,
    /// Valid for a GETATTR of the root.
    purpose: Purpose,
    deadline: Option<Instant>,
}

/// The arguments of a SETLK or SETLKW that releases a range.
#[derive(Clone, Copy)]
struct Unlock {
    owner: u64,
    is_whole: bool,
}

impl Unlock {
    /// Parses a `struct fuse_lk_in`. Returns `None` if it asks for a lock.
    fn parse(body: &[u8]) -> Option<Unlock> {
        let [_, owner, start, end, rest] = *body.as_chunks::<8>().0.first_chunk()?;
        let kind = i32::from_ne_bytes(*rest.first_chunk()?);
        let is_whole = u64::from_ne_bytes(start) == 0 && u64::from_ne_bytes(end) >= i64::MAX as u64;

        (kind == libc::F_UNLCK).then_some(Unlock { owner: u64::from_ne_bytes(owner), is_whole })
    }
}

impl Request {
    /// Returns whether the call can be repeated, and would do harm by failing.
    fn outlasts_daemon(&self) -> bool {
        self.is_read || self.unlock.is_some()
    }

    fn asks_about_root(&self) -> bool {
        self.ino.0 == INodeNo::ROOT.0 && matches!(self.opcode, GETATTR | STATFS | OPENDIR | STATX)
    }

    fn is_late(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }

    /// Returns whether the call must end without a daemon. A close never does: it may unlock.
    fn is_interrupted(&self) -> bool {
        !matches!(self.opcode, FLUSH | RELEASE | RELEASEDIR)
            && (self.is_late() || self.thread != 0 && is_being_killed(self.thread))
    }
}

impl StandIn {
    pub fn new(
        shared: &Shared,
        root: Option<Root>,
        max_wait: Option<Duration>,
        waits: TimeLeft,
    ) -> io::Result<StandIn> {
        let requests = device::clone(&shared.device)?;
        fcntl_setfl(&requests, OFlags::NONBLOCK)?;

        Ok(StandIn {
            requests,
            buffer: vec![0; 2 * WRITE_BYTES_MAX as usize],
            lookups: Table::open(&shared.lookups)?,
            readers: Table::open(&shared.readers)?,
            holdings: Holdings::open(&shared.holdings),
            root,
            holds_reads: false,
            keeps_waits: shared.holdings.header().keeps_waits,
            held: Vec::new(),
            next_review: Instant::now(),
            max_wait,
            inherited: waits.into_deadlines(),
        })
    }

    /// Returns the inodes that the kernel may hold.
    pub fn inodes(&self) -> Vec<u64> {
        self.lookups.values.keys().copied().collect()
    }

    /// Reads the waiting requests. With `closes`, it answers only those, and holds the rest.
    /// Without, it fails all.
    pub fn serve(&mut self, closes: Option<&Closes>) {
        for _ in 0..TURN_MAX {
            let Some(length) = self.read() else { break };
            if let Some(request) = self.receive(length) {
                self.answer_or_hold(request, closes);
            }
        }

        if closes.is_none() || Instant::now() >= self.next_review {
            self.review(closes);
        }
    }

    /// Reads the requests that a crashed daemon had not answered, which the kernel has put first.
    /// Reads of open files, unlocks, waits in a queue and questions about the root carry on. No
    /// other may be repeated.
    pub fn sort_out_resent(&mut self, closes: &Closes) {
        while let Some(length) = self.read() {
            let Some(mut request) = self.receive(length) else { continue };
            if request.opcode == INTERRUPT {
                self.reply(&request, libc::ENOSYS);
                continue;
            }
            if request.id & RESENT == 0 {
                return self.answer_or_hold(request, Some(closes));
            }

            if request.asks_about_root() {
                self.answer_or_hold(request, Some(closes));
            } else if request.outlasts_daemon()
                || self.is_queued(&request)
                || self.is_kept_wait(&request)
            {
                // Its age is unknown, so it may have no time left.
                request.deadline = self.max_wait.map(|_| Instant::now());
                self.answer_or_hold(request, Some(closes));
            } else if matches!(request.opcode, FLUSH | RELEASE | LOOKUP) {
                self.answer_or_hold(request, None);
            } else {
                // No RELEASE follows a failed open. Thread 0 stands for many callers.
                if let Some(Place::Granted { fh }) = self.place_of(&request)
                    && request.thread != 0
                {
                    self.release(fh);
                }
                self.reply(&request, libc::ECONNABORTED);
            }
        }
    }

    /// Fails the calls that have a place in a queue, unless the successor can repeat them.
    pub fn fail_waits(&mut self) {
        for request in std::mem::take(&mut self.held) {
            match self.is_queued(&request) && !self.keeps_waits {
                true => self.reply(&request, libc::ECONNABORTED),
                false => self.held.push(request),
            }
        }
    }

    /// Returns whether the call waits for a lock however long there is no daemon.
    fn is_kept_wait(&self, request: &Request) -> bool {
        let asks_for_lock = request.opcode == SETLKW && request.unlock.is_none();
        self.keeps_waits && (asks_for_lock || self.is_queued(request))
    }

    fn is_queued(&self, request: &Request) -> bool {
        self.place_of(request).is_some_and(|place| !matches!(place, Place::Granted { .. }))
    }

    fn place_of(&self, request: &Request) -> Option<Place> {
        if !matches!(request.opcode, SETLKW | OPEN | CREATE) {
            return None;
        }

        self.holdings.about(request.ino).find_map(|record| match record {
            Record::Wait(call) if call.thread == request.thread => Some(call.place),
            _ => None,
        })
    }

    /// Returns the length of the next request, which is then in the buffer.
    fn read(&mut self) -> Option<usize> {
        self.requests.read(&mut self.buffer).ok().filter(|length| *length >= IN_HEADER_BYTES)
    }

    /// Answers the held requests that need not, or cannot, wait any longer.
    pub fn review(&mut self, closes: Option<&Closes>) {
        for request in std::mem::take(&mut self.held) {
            self.answer_or_hold(request, closes);
        }
        self.next_review = Instant::now() + REVIEW_INTERVAL;
    }

    /// Returns the held requests to the kernel's queue.
    pub fn hand_over(&mut self, resender: &Notifier) -> io::Result<TimeLeft> {
        if !self.held.is_empty() {
            resender.resend()?;
        }

        let mut time_left = TimeLeft::default();
        self.held.drain(..).for_each(|request| time_left.add(request.thread, request.deadline));
        Ok(time_left)
    }

    /// Parses the request in the buffer. Executes it and returns `None` if it takes no reply.
    fn receive(&mut self, length: usize) -> Option<Request> {
        let (header, body) = self.buffer[..length].split_at(IN_HEADER_BYTES);
        let word = |bytes: &[u8], index: usize| {
            bytes.as_chunks().0.get(index).copied().map_or(0, u64::from_ne_bytes)
        };
        let id = word(header, 1);
        let opcode = u32::from_ne_bytes(header.as_chunks().0[1]);
        let thread = u32::from_ne_bytes(header.as_chunks().0[8]);

        if opcode == FORGET {
            self.lookups.subtract(word(header, 2), word(body, 0));
            return None;
        }
        if opcode == BATCH_FORGET {
            for one in body[8..].as_chunks::<16>().0 {
                self.lookups.subtract(word(one, 0), word(one, 1));
            }
            return None;
        }

        let deadline = match self.inherited.get(&thread) {
            Some(deadline) if id & RESENT != 0 => Some(*deadline),
            _ => self.max_wait.map(|wait| Instant::now() + wait),
        };
        let flags = body.first_chunk().copied().map_or(0, u32::from_ne_bytes);
        let ioctl = body.as_chunks().0.get(3).copied().map(u32::from_ne_bytes);
        Some(Request {
            id,
            opcode,
            ino: Ino(word(header, 2)),
            is_read: opcode == READ || opcode == GETATTR && flags & GETATTR_FH != 0,
            asks_lock_status: opcode == IOCTL && ioctl.is_some_and(LockStatus::is_query),
            unlock: Unlock::parse(body).filter(|_| matches!(opcode, SETLK | SETLKW)),
            thread,
            handle: word(body, 0),
            lock_owner: word(body, 2),
            purpose: Purpose::Undecided,
            deadline,
        })
    }

    /// Records a last close, so that the next daemon releases what was held through the handle.
    fn release(&mut self, handle: u64) {
        self.holdings.close(handle);
        self.readers.subtract(handle, u64::MAX);
    }

    /// Records what a close or a failed write means for a ticket, as the daemon would.
    fn update_ticket(&mut self, request: &Request) {
        let Some(held) = self.holdings.unbound_ticket(request.ino) else { return };
        let Some(lock) = self.holdings.locks_of(request.handle).pop() else { return };

        if request.opcode == FLUSH {
            let cause = processes::close_cause(request.thread);
            let is_exit = !matches!(cause, processes::CloseCause::NotEnding);
            self.holdings.record_ticket_close(held.ticket, is_exit);
        } else if request.opcode == WRITE && lock.locker != 0 {
            let process = Some(Sighting::now(lock.locker));
            self.holdings.set(Record::Ticket(HeldTicket { process, taker: None, ..held }));
        }
    }

    /// Records the unlock of a whole file. Returns `false` for any other request.
    fn record_unlock(&mut self, request: &Request) -> bool {
        let Some(Unlock { owner, is_whole: true }) = request.unlock else { return false };

        for lock in self.holdings.locks_of(request.handle) {
            if let LockKind::Ticket { ticket, by_flock: true, .. } = lock.kind {
                self.holdings.end_ticket(ticket);
            }
        }
        self.holdings.end_owner(request.ino, owner);
        true
    }

    /// Answers a question about the root as the daemon last would have. Returns `false` if it must
    /// wait.
    fn answer_for_root(&self, request: &mut Request) -> bool {
        let Some(root) = &self.root else { return false };
        if request.opcode == GETATTR && request.purpose == Purpose::Undecided {
            if !root.guards_nothing() {
                return false;
            }
            request.purpose = Purpose::of(request.thread);
        }

        match (request.opcode, request.purpose) {
            (GETATTR, Purpose::UsesRoot) => self.send(request, 0, &root.replies.attributes),
            (STATFS, _) => self.send(request, 0, &root.replies.space),
            // The kernel then does without them. It asks only once for each mount.
            (OPENDIR | STATX, _) => self.send(request, libc::ENOSYS, &[]),
            _ => return false,
        }
        true
    }

    fn answer_or_hold(&mut self, mut request: Request, closes: Option<&Closes>) {
        if closes.is_some() && request.asks_about_root() && self.answer_for_root(&mut request) {
            return;
        }
        if closes.is_none() && self.record_unlock(&request) {
            return self.reply(&request, 0);
        }

        let Request { handle, lock_owner, thread, .. } = request;
        let is_kept_wait = self.holds_reads && self.is_kept_wait(&request);
        let may_wait =
            closes.is_some() || is_kept_wait || self.holds_reads && request.outlasts_daemon();
        let errno = match (request.opcode, closes) {
            (INTERRUPT, _) => libc::ENOSYS,
            (FLUSH, Some(closes)) if !closes.has_effect(handle, lock_owner, thread) => {
                let is_valid =
                    closes.valid.contains(&handle) || self.readers.values.contains_key(&handle);
                if is_valid { 0 } else { libc::EIO }
            }
            (IOCTL, Some(closes)) if !closes.keeps_jobs => libc::ENOTCONN,
            (IOCTL, None) if request.asks_lock_status => LockStatus::DAEMON_AWAY,
            (SETLK | SETLKW, _) if may_wait && request.is_late() => libc::ETIME,
            _ if is_kept_wait && processes::has_alarm(thread) => libc::ENOTCONN,
            _ if is_kept_wait && processes::has_signal(thread) => libc::EINTR,
            _ if may_wait && request.is_interrupted() => libc::EINTR,
            _ if may_wait => return self.held.push(request),
            (RELEASE, None) => {
                self.release(handle);
                0
            }
            (FLUSH, None) => {
                self.holdings.end_owner(request.ino, lock_owner);
                libc::ENOTCONN
            }
            // After any other error, the kernel would detach what is mounted below the name.
            (LOOKUP, _) => libc::EINTR,
            _ => libc::ENOTCONN,
        };

        self.reply(&request, errno);
    }

    fn reply(&mut self, request: &Request, errno: i32) {
        self.update_ticket(request);
        if request.opcode == WRITE {
            self.holdings.record_failed_write(request.handle);
        }

        self.send(request, errno, &[]);
    }

    fn send(&self, request: &Request, errno: i32, body: &[u8]) {
        let length = (OUT_HEADER_BYTES + body.len() as u32).to_ne_bytes();
        let id = request.id.to_ne_bytes();

        let reply = [&length[..], &(-errno).to_ne_bytes(), &id, body];
        let _ = (&self.requests).write_all(&reply.concat());
    }
}

/// A journal with its current values.
struct Table {
    journal: Journal,
    values: BTreeMap<u64, u64>,
}

impl Table {
    fn open(file: &File) -> io::Result<Table> {
        let journal = Journal::open(file)?;
        Ok(Table { values: journal.read(), journal })
    }

    fn subtract(&mut self, key: u64, amount: u64) {
        let Some(value) = self.values.get_mut(&key) else { return };
        *value = value.saturating_sub(amount);
        self.journal.set(key, *value, || Vec::from_iter(self.values.clone()));
    }
}
