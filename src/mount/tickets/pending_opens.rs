//! Tracks queued tickets between the ESTALE reply and the OPEN that the kernel retries.
//!
//! The kernel retries only once; a second ESTALE would reach the caller. The retry can take long,
//! because it needs the directory lock, for which thousands of threads may be waiting. So the
//! ticket is kept as long as the thread may still be retrying. If the ticket is lost meanwhile, the
//! error is stored until the thread collects it.

use super::Tickets;
use crate::mount::Caller;
use crate::mount::holdings::{Place, WaitingCall};
use crate::mount::pending::waiters::{Wait, WaitOutcome, Waiter};
use crate::procfs::processes;
use crate::tree::{Ino, Name, SessionId};
use fuser::Errno;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Time to wait for the OPEN before checking the thread's state.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before rechecking a sleeping thread. Between two requests of one `open`, a thread sleeps
/// only while it waits for a reply.
const SLEEP_RECHECK_DELAY: Duration = Duration::from_secs(1);
/// Number of consecutive rechecks of a sleeping thread before its ticket is dropped.
const SLEEP_RECHECKS_MAX: u32 = 3;
/// Maximum wait for a running thread. There is no limit for one blocked on a kernel lock, such as
/// the directory's.
const RUNNING_MAX: Duration = Duration::from_secs(60);
/// How long the error of a lost ticket is kept if its thread does not collect it.
const ERROR_RETENTION: Duration = Duration::from_secs(60);
/// Maximum number of remembered lookups.
const LOOKED_UP_MAX: usize = 4096;

/// A thread id, and the directory and name that it is opening.
pub(super) type OpenerKey = (u32, Ino, Name);

/// Each thread's last ticket lookup: directory, name and ticket. The ticket may be deleted before
/// the OPEN arrives.
pub(super) type Lookups = BTreeMap<u32, (Ino, Name, Ino)>;

/// The tickets whose OPEN has not arrived yet.
#[derive(Default)]
pub struct PendingOpens {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// Only thread 0, which stands for all callers outside the pid namespace, can have several
    /// entries.
    by_opener: HashMap<OpenerKey, Vec<PendingOpen>>,
    by_ticket: HashMap<Ino, OpenerKey>,
    looked_up: Lookups,
}

struct PendingOpen {
    ticket: Ino,
    /// The errno and the time of loss, if the ticket was lost.
    error: Option<(i32, Instant)>,
}

impl PendingOpens {
    fn expect(&self, ticket: Ino, opener: OpenerKey) {
        let mut table = self.table.lock();
        table.by_ticket.insert(ticket, opener.clone());
        let pending = PendingOpen { ticket, error: None };
        table.by_opener.entry(opener).or_default().push(pending);
    }

    /// Returns the live ticket that this opener is expected to open.
    fn find(&self, opener: &OpenerKey) -> Option<Ino> {
        let table = self.table.lock();
        let waiting = |arrival: &&PendingOpen| arrival.error.is_none();
        table.by_opener.get(opener)?.iter().find(waiting).map(|arrival| arrival.ticket)
    }

    /// Returns whether `thread` is expected to open `ticket`.
    pub fn expects(&self, ticket: Ino, thread: u32) -> bool {
        self.table.lock().by_ticket.get(&ticket).is_some_and(|opener| opener.0 == thread)
    }

    pub fn has_opener(&self, ticket: Ino) -> bool {
        self.table.lock().by_ticket.contains_key(&ticket)
    }

    /// Removes a ticket whose OPEN has arrived or never will.
    fn remove(&self, ticket: Ino) {
        self.table.lock().remove(ticket);
    }

    /// Hands a ticket to its OPEN, after which it cannot be given up. Fails if it has been, though
    /// the tree may still have it.
    pub(super) fn claim(&self, ticket: Ino) -> Result<(), Errno> {
        let mut table = self.table.lock();
        let entries = table.by_ticket.get(&ticket).and_then(|opener| table.by_opener.get(opener));
        let pending = entries.into_iter().flatten().find(|it| it.ticket == ticket);
        let error = pending.and_then(|it| it.error);

        table.remove(ticket);
        error.map_or(Ok(()), |(errno, _)| Err(Errno::from_i32(errno)))
    }

    /// Records that the ticket was lost, so that its opener gets `errno`. Returns `false` if the
    /// OPEN has claimed it.
    fn fail(&self, ticket: Ino, errno: i32) -> bool {
        let mut table = self.table.lock();
        table.expire_errors();
        let Table { by_opener, by_ticket, .. } = &mut *table;
        let Some(entries) = by_ticket.get(&ticket).and_then(|opener| by_opener.get_mut(opener))
        else {
            return false;
        };

        for pending in entries.iter_mut().filter(|arrival| arrival.ticket == ticket) {
            pending.error = Some((errno, Instant::now()));
        }
        true
    }

    /// Removes and returns the errno of one of this opener's lost tickets.
    fn take_error(&self, opener: &OpenerKey) -> Option<i32> {
        let mut table = self.table.lock();
        let error_of = |arrival: &PendingOpen| Some((arrival.ticket, arrival.error?.0));
        let (ticket, errno) = table.by_opener.get(opener)?.iter().find_map(error_of)?;
        table.remove(ticket);
        Some(errno)
    }

    /// Removes and returns the errno of `ticket`, if it was lost and belonged to `thread`.
    pub fn take_ticket_error(&self, ticket: Ino, thread: u32) -> Option<i32> {
        let mut table = self.table.lock();
        let opener = table.by_ticket.get(&ticket).filter(|opener| opener.0 == thread)?;
        let entries = table.by_opener.get(opener)?.iter();
        let (errno, _) = entries.filter(|of| of.ticket == ticket).find_map(|of| of.error)?;
        table.remove(ticket);
        Some(errno)
    }

    pub(super) fn replace_lookups(&self, lookups: Lookups) -> Lookups {
        std::mem::replace(&mut self.table.lock().looked_up, lookups)
    }

    fn record_lookup(&self, thread: u32, directory: Ino, name: &[u8], ticket: Ino) {
        let looked_up = &mut self.table.lock().looked_up;
        if looked_up.len() >= LOOKED_UP_MAX {
            looked_up.clear();
        }
        looked_up.insert(thread, (directory, name.into(), ticket));
    }

    /// Removes the thread's last ticket lookup. Returns its directory and name if it resolved to
    /// `ticket`.
    pub fn take_lookup(&self, thread: u32, ticket: Ino) -> Option<(Ino, Name)> {
        let mut table = self.table.lock();
        let (directory, name, resolved) = table.looked_up.remove(&thread)?;
        (resolved == ticket).then_some((directory, name))
    }
}

impl Table {
    fn remove(&mut self, ticket: Ino) {
        let Some(opener) = self.by_ticket.remove(&ticket) else { return };
        if let Some(entries) = self.by_opener.get_mut(&opener) {
            entries.retain(|arrival| arrival.ticket != ticket);
            if entries.is_empty() {
                self.by_opener.remove(&opener);
            }
        }
    }

    fn expire_errors(&mut self) {
        let is_old = |arrival: &PendingOpen| {
            arrival.error.is_some_and(|(_, at)| at.elapsed() > ERROR_RETENTION)
        };
        let entries = self.by_opener.values().flatten();
        let old: Vec<Ino> = entries.filter(|a| is_old(a)).map(|a| a.ticket).collect();
        old.into_iter().for_each(|ticket| self.remove(ticket));
    }
}

impl Tickets {
    /// Expects an OPEN of this ticket, and drops the ticket if none arrives.
    pub(super) fn expect_opener(
        self: &Arc<Self>,
        session: SessionId,
        ticket: Ino,
        opener: OpenerKey,
    ) {
        let (thread, directory, _) = opener;
        self.pending_opens.expect(ticket, opener);
        let reservation =
            TicketReservation { session, ticket, directory, thread, since: Instant::now() };
        self.await_opener(reservation, OPEN_TIMEOUT, 0);
    }

    /// Expects the OPEN of a ticket that has disappeared while there was no daemon.
    pub(in crate::mount) fn expect_late_opener(&self, call: WaitingCall) {
        self.pending_opens.expect(call.ino, (call.thread, call.ino, Name::default()));
        self.pending_opens.fail(call.ino, self.errno_of_lost_session().code());
    }

    fn await_opener(
        self: &Arc<Self>,
        reservation: TicketReservation,
        timeout: Duration,
        sleep_count: u32,
    ) {
        let TicketReservation { thread, ticket, .. } = reservation;
        let call = WaitingCall { thread, ino: ticket, place: Place::Open };
        self.core.handles.record_wait(call);

        let this = Arc::clone(self);
        let on_end = move |end| {
            this.core.handles.end_wait(call);

            let pending_opens = &this.pending_opens;
            match end {
                WaitOutcome::Done | WaitOutcome::Granted(_) => {
                    pending_opens.remove(reservation.ticket)
                }
                WaitOutcome::Cancelled | WaitOutcome::SessionLost => {
                    let errno = this.errno_of_lost_ticket(reservation.session, end);
                    pending_opens.fail(reservation.ticket, errno.code());
                }
                WaitOutcome::Interrupted => {
                    pending_opens.remove(reservation.ticket);
                    this.drop_ticket(
                        reservation.session,
                        reservation.directory,
                        reservation.ticket,
                    );
                }
                WaitOutcome::TimedOut => this.check_opener(reservation, sleep_count),
            }
        };
        let deadline = Some(Instant::now() + timeout);
        let (session, on_end) = (Some(reservation.session), Box::new(on_end));
        let waiter = Waiter { session, thread: reservation.thread, deadline, on_end };
        self.core.pending.waiters.register(Wait::Reopen(reservation.ticket), waiter);
        if self.core.cluster.tree().ticket(reservation.ticket).is_none() {
            self.core.pending.waiters.end(Wait::Reopen(reservation.ticket), WaitOutcome::Cancelled);
        }
    }

    /// Handles an overdue OPEN: keeps waiting if the thread may still be retrying, and otherwise
    /// drops the ticket.
    fn check_opener(self: &Arc<Self>, reservation: TicketReservation, sleep_count: u32) {
        let is_retrying = match processes::thread_state(reservation.thread) {
            processes::ThreadState::Blocked => true,
            processes::ThreadState::Running => reservation.since.elapsed() < RUNNING_MAX,
            processes::ThreadState::Asleep => false,
        };

        // An OPEN that arrives during this check finds no waiter to end.
        if !self.pending_opens.has_opener(reservation.ticket) {
            return;
        }

        if is_retrying {
            self.await_opener(reservation, OPEN_TIMEOUT, 0);
        } else if sleep_count < SLEEP_RECHECKS_MAX {
            self.await_opener(reservation, SLEEP_RECHECK_DELAY, sleep_count + 1);
        } else if self.pending_opens.fail(reservation.ticket, libc::EINTR) {
            self.drop_ticket(reservation.session, reservation.directory, reservation.ticket);
        }
    }

    /// Returns the ticket that `name` resolves to for this caller only, between joining the queue
    /// and its OPEN.
    pub(crate) fn lookup(&self, caller: Caller, directory: Ino, name: &[u8]) -> Option<Ino> {
        self.pending_opens.find(&(caller.pid, directory, name.into()))
    }

    /// Records that the caller's lookup of `name` resolves to `ticket`.
    pub(crate) fn record_lookup(&self, caller: Caller, directory: Ino, name: &[u8], ticket: Ino) {
        self.pending_opens.record_lookup(caller.pid, directory, name, ticket);
    }

    /// Removes and returns the errno for an opener that retries after its ticket was lost.
    pub(super) fn take_lost_ticket_error(&self, opener: &OpenerKey) -> Option<i32> {
        self.pending_opens.take_error(opener)
    }
}

/// A queued ticket that is kept until its OPEN arrives.
#[derive(Clone, Copy)]
struct TicketReservation {
    session: SessionId,
    ticket: Ino,
    directory: Ino,
    thread: u32,
    since: Instant,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opener(thread: u32) -> OpenerKey {
        (thread, Ino(5), b"me"[..].into())
    }

    #[test]
    fn a_thread_resolves_to_its_own_ticket_until_it_opens_it() {
        let opens = PendingOpens::default();
        opens.expect(Ino(30), opener(7));
        opens.expect(Ino(31), opener(8));
        assert_eq!(opens.find(&opener(7)), Some(Ino(30)));
        assert!(opens.expects(Ino(31), 8) && !opens.expects(Ino(31), 7));
        opens.remove(Ino(30));
        assert_eq!(opens.find(&opener(7)), None);
        assert_eq!(opens.find(&opener(8)), Some(Ino(31)));
    }

    #[test]
    fn the_error_of_a_lost_ticket_is_returned_once() {
        let opens = PendingOpens::default();
        opens.expect(Ino(30), opener(7));
        opens.fail(Ino(30), libc::ECANCELED);
        assert_eq!(opens.find(&opener(7)), None);
        assert_eq!(opens.take_error(&opener(8)), None);
        assert_eq!(opens.take_ticket_error(Ino(30), 8), None);
        assert_eq!(opens.take_error(&opener(7)), Some(libc::ECANCELED));
        assert_eq!(opens.take_error(&opener(7)), None);
        assert!(!opens.expects(Ino(30), 7));
        opens.expect(Ino(31), opener(7));
        opens.fail(Ino(31), libc::EIO);
        assert_eq!(opens.take_ticket_error(Ino(31), 7), Some(libc::EIO));
    }

    #[test]
    fn a_ticket_is_either_claimed_or_given_up() {
        let opens = PendingOpens::default();
        opens.expect(Ino(30), opener(0));
        opens.expect(Ino(31), opener(0));

        assert!(opens.fail(Ino(30), libc::EINTR));
        assert!(opens.claim(Ino(31)).is_ok());

        assert!(!opens.fail(Ino(31), libc::EINTR));
        assert_eq!(opens.claim(Ino(30)).map_err(|it| it.code()), Err(libc::EINTR));
        assert_eq!(opens.take_error(&opener(0)), None);
    }

    #[test]
    fn the_last_lookup_is_available_at_open() {
        let opens = PendingOpens::default();
        opens.record_lookup(7, Ino(5), b"me", Ino(30));
        assert_eq!(opens.take_lookup(7, Ino(31)), None, "the thread opened another inode");
        opens.record_lookup(7, Ino(5), b"me", Ino(30));
        assert_eq!(opens.take_lookup(7, Ino(30)), Some((Ino(5), b"me"[..].into())));
        for thread in 0..2 * LOOKED_UP_MAX as u32 {
            opens.record_lookup(thread, Ino(5), b"me", Ino(30));
        }
        assert!(opens.table.lock().looked_up.len() <= LOOKED_UP_MAX);
    }
}
