//! The table of open-ended waits, such as for a lock grant.
//!
//! A wait ends exactly once: the event that removes it from the table (a grant, a signal, a
//! deadline or the loss of the session) runs its callback. To miss no grant, a waiter registers
//! first and then checks the tree for whether it already holds the lock.

use crate::mount::in_flight::InFlight;
use crate::tree::{Ino, SessionId, Zxid};
use fuser::Errno;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The event that a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wait {
    /// The grant of the byte-range request that was queued on this file at this zxid.
    Range(Ino, Zxid),
    /// The grant of this ticket. Threads of one process may wait together.
    Ticket(Ino),
    /// The OPEN that follows a CREATE or OPEN answered with ESTALE. No reply is pending, but a
    /// ticket whose opener never returns must not stay in the queue.
    Reopen(Ino),
    /// The end of the backup stream with this handle. The kernel never abandons a FLUSH, so only a
    /// fatal signal interrupts this wait.
    Close(u64),
    /// The completion of the request written to a backup control file such as `run`, by handle.
    BackupRequest(u64),
    /// A session in which a failed request for a lock can be repeated.
    Session,
}

/// The outcome of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitOutcome {
    /// The event has happened: the OPEN arrived, or the stream or request finished.
    Done,
    /// The lock was granted with this fencing token. Every earlier change is visible on this mount.
    Granted(Zxid),
    /// The waiting ticket was removed.
    Cancelled,
    /// The thread has a pending signal or has exited.
    Interrupted,
    /// The deadline passed.
    TimedOut,
    /// The session ended, and with it the position in the queue.
    SessionLost,
}

impl WaitOutcome {
    /// Returns the errno for an `flock` or `fcntl` that is given up. The kernel turns their EINTR
    /// into ERESTARTSYS, which a caller without a signal would see as the unknown error 512.
    pub(crate) fn errno_of_lock_call(self) -> Errno {
        if self == WaitOutcome::TimedOut { Errno::from_i32(libc::ETIME) } else { Errno::EINTR }
    }
}

/// The callback of a wait. It runs once, on any thread, and must not block.
pub type OnEnd = Box<dyn FnOnce(WaitOutcome) + Send>;

/// A waiting request.
pub struct Waiter {
    /// The session whose loss ends the wait, if any.
    pub session: Option<SessionId>,
    /// The blocked thread, in the daemon's pid namespace. It is 0 if the thread is outside, and the
    /// wait then cannot be interrupted.
    pub thread: u32,
    /// The time at which the wait ends with [`WaitOutcome::TimedOut`].
    pub deadline: Option<Instant>,
    pub on_end: OnEnd,
}

/// The id of a waiter: its event and a serial number.
pub type WaiterId = (Wait, u64);

/// The waiting requests of one mount.
#[derive(Default)]
pub struct Waiters {
    table: Mutex<Table>,
    /// Signaled when the table becomes non-empty or is closed.
    changed: Condvar,
    /// Counts the callbacks that are running.
    in_flight: InFlight,
}

#[derive(Default)]
struct Table {
    waiting: BTreeMap<WaiterId, Waiter>,
    last_serial: u64,
    closed: bool,
    /// Whether the polling thread is asleep until a waiter is added.
    is_poller_asleep: bool,
    /// The newest lost session. All earlier sessions are lost too.
    lost: Option<SessionId>,
}

impl Table {
    fn infos(&self) -> Vec<WaiterInfo> {
        let info = |(&id, waiter): (&WaiterId, &Waiter)| WaiterInfo {
            id,
            thread: waiter.thread,
            deadline: waiter.deadline,
        };
        self.waiting.iter().map(info).collect()
    }

    fn is_over(&self, waiter: &Waiter) -> bool {
        self.closed || waiter.session.is_some_and(|session| Some(session) <= self.lost)
    }
}

/// A copy of a waiter's data for the polling thread.
#[derive(Clone, Copy, Debug)]
pub struct WaiterInfo {
    pub id: WaiterId,
    pub thread: u32,
    pub deadline: Option<Instant>,
}

impl Waiters {
    pub(crate) fn new(in_flight: InFlight) -> Waiters {
        Waiters { in_flight, ..Waiters::default() }
    }

    /// If `is_idle` holds, removes all waits without ending or answering them, and returns them. No
    /// wait can end in between.
    pub(crate) fn abandon_if(&self, is_idle: impl FnOnce() -> bool) -> Option<Vec<WaiterInfo>> {
        let mut table = self.table.lock();
        let waiters = is_idle().then(|| table.infos())?;

        // A reply that is dropped answers EIO.
        std::mem::forget(std::mem::take(&mut table.waiting));
        Some(waiters)
    }

    /// Registers a waiter. It ends at once if its session is lost or the table is closed.
    pub fn register(&self, wait: Wait, waiter: Waiter) {
        let mut table = self.table.lock();
        if table.is_over(&waiter) {
            drop(table);
            return (waiter.on_end)(WaitOutcome::SessionLost);
        }
        table.last_serial += 1;
        let id = (wait, table.last_serial);
        table.waiting.insert(id, waiter);
        if std::mem::take(&mut table.is_poller_asleep) {
            self.changed.notify_all();
        }
    }

    /// Ends all waits for this event, if there are any.
    pub fn end(&self, wait: Wait, end: WaitOutcome) {
        let _step = self.in_flight.begin();
        let mut table = self.table.lock();
        let matching = table.waiting.range((wait, 0)..=(wait, u64::MAX));
        let ids: Vec<WaiterId> = matching.map(|(&id, _)| id).collect();
        let taken: Vec<_> = ids.iter().filter_map(|id| table.waiting.remove(id)).collect();
        drop(table);
        taken.into_iter().for_each(|waiter| (waiter.on_end)(end));
    }

    /// Ends one wait, unless it has ended already.
    pub fn end_one(&self, id: WaiterId, end: WaitOutcome) {
        let _step = self.in_flight.begin();
        let taken = self.table.lock().waiting.remove(&id);
        if let Some(waiter) = taken {
            (waiter.on_end)(end);
        }
    }

    pub(crate) fn has(&self, wait: Wait) -> bool {
        self.table.lock().waiting.range((wait, 0)..=(wait, u64::MAX)).next().is_some()
    }

    /// Returns the handles of the backup streams whose last `close` waits for its snapshot.
    pub(crate) fn closing_streams(&self) -> Vec<u64> {
        let table = self.table.lock();
        let closes = table.waiting.range((Wait::Close(0), 0)..).map_while(|(id, _)| match id.0 {
            Wait::Close(fh) => Some(fh),
            _ => None,
        });
        closes.collect()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.table.lock().closed
    }

    /// Returns the events that are waited for, without duplicates.
    pub fn waits(&self) -> Vec<Wait> {
        let mut waits: Vec<Wait> = self.table.lock().waiting.keys().map(|id| id.0).collect();
        waits.dedup();
        waits
    }

    /// Ends every wait of session `lost` and of earlier sessions.
    pub fn session_lost(&self, lost: SessionId) {
        let _step = self.in_flight.begin();
        let mut table = self.table.lock();
        table.lost = table.lost.max(Some(lost));
        let waiting = std::mem::take(&mut table.waiting);
        let (ended, left): (BTreeMap<_, _>, _) =
            waiting.into_iter().partition(|(_, waiter)| table.is_over(waiter));
        table.waiting = left;
        drop(table);
        ended.into_values().for_each(|waiter| (waiter.on_end)(WaitOutcome::SessionLost));
    }

    /// Ends all current and future waits, at unmount.
    pub fn close(&self) {
        let mut table = self.table.lock();
        table.closed = true;
        let lost = std::mem::take(&mut table.waiting);
        drop(table);
        self.changed.notify_all();
        lost.into_values().for_each(|waiter| (waiter.on_end)(WaitOutcome::SessionLost));
    }

    /// Blocks until there is a waiter, sleeps for `pause`, and returns all waiters. Returns `None`
    /// once the table is closed.
    pub fn next_poll(&self, pause: Duration) -> Option<Vec<WaiterInfo>> {
        let mut table = self.table.lock();
        while table.waiting.is_empty() && !table.closed {
            table.is_poller_asleep = true;
            self.changed.wait(&mut table);
        }
        let until = Instant::now() + pause;
        while !table.closed && !self.changed.wait_until(&mut table, until).timed_out() {}
        if table.closed {
            return None;
        }
        Some(table.infos())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam_channel::{Receiver, unbounded};

    fn enter_in(waiters: &Waiters, session: Option<u64>, wait: Wait) -> Receiver<WaitOutcome> {
        let (sender, receiver) = unbounded();
        let on_end = Box::new(move |end| sender.send(end).unwrap());
        let session = session.map(SessionId);
        waiters.register(wait, Waiter { session, thread: 0, deadline: None, on_end });
        receiver
    }

    fn enter(waiters: &Waiters, wait: Wait) -> Receiver<WaitOutcome> {
        enter_in(waiters, Some(1), wait)
    }

    #[test]
    fn all_waits_for_an_event_end_together_and_once() {
        let waiters = Waiters::default();
        let ticket = Wait::Ticket(Ino(7));
        let [first, second] = [enter(&waiters, ticket), enter(&waiters, ticket)];
        assert_eq!(waiters.waits(), [ticket]);
        for other in [Wait::Ticket(Ino(8)), Wait::Range(Ino(7), 7)] {
            waiters.end(other, WaitOutcome::Cancelled);
        }
        waiters.end(ticket, WaitOutcome::Granted(9));
        waiters.end(ticket, WaitOutcome::Interrupted);
        for receiver in [first, second] {
            assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [WaitOutcome::Granted(9)]);
        }
    }

    #[test]
    fn a_lost_session_ends_only_its_own_waits() {
        let waiters = Waiters::default();
        let lock = enter(&waiters, Wait::Range(Ino(3), u64::MAX));
        let ticket = enter(&waiters, Wait::Reopen(Ino(3)));
        let stream = enter_in(&waiters, None, Wait::Close(0));
        let next = enter_in(&waiters, Some(2), Wait::Range(Ino(3), u64::MAX - 1));
        waiters.session_lost(SessionId(1));
        assert_eq!(lock.try_recv(), Ok(WaitOutcome::SessionLost));
        assert_eq!(ticket.try_recv(), Ok(WaitOutcome::SessionLost));
        assert!(stream.try_recv().is_err() && next.try_recv().is_err());
        let late = enter(&waiters, Wait::Range(Ino(4), 1));
        assert_eq!(
            late.try_recv(),
            Ok(WaitOutcome::SessionLost),
            "it was registered after its session was lost"
        );
        waiters.close();
        assert_eq!(stream.try_recv(), Ok(WaitOutcome::SessionLost));
        assert_eq!(next.try_recv(), Ok(WaitOutcome::SessionLost));
        assert_eq!(
            enter(&waiters, Wait::Range(Ino(3), 1)).try_recv(),
            Ok(WaitOutcome::SessionLost)
        );
        assert!(waiters.next_poll(Duration::ZERO).is_none());
    }
}
