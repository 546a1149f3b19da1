//! Tests the lock table at scale: 10,000 requests for one lock, and 100,000 locks.
//!
//! Grants must follow the queue order, no waiter may be lost, and the table must end empty. A
//! failure prints its seed.

use crate::support::dice::Rng;
use crate::support::seeds;
use keepfs::tree::locks::{Grant, LockGrant, LockTable, Owner, Span};
use keepfs::tree::{Ino, Lock, LockMode, SessionId, TicketInfo, Zxid};
use std::collections::BTreeMap;

const REQUESTS: usize = 10_000;
const SESSIONS: u64 = 20;
const LOCK: Ino = Ino(100);

#[derive(Clone, Copy, Debug, PartialEq)]
enum LockKind {
    Flock,
    /// A ticket in a lock directory with this many slots.
    Ticket(u32),
}

/// One lock, with a model of its holders and waiters keyed by the zxid of their request.
struct ContendedLock {
    kind: LockKind,
    table: LockTable,
    now: Zxid,
    waiting: BTreeMap<Zxid, SessionId>,
    holding: BTreeMap<Zxid, SessionId>,
}

fn ticket_info() -> TicketInfo {
    TicketInfo { pid: 1, uid: 0, command: Box::default() }
}

fn whole_file(ino: Ino, owner: u64) -> Lock {
    let (mode, who) = (LockMode::Exclusive, ticket_info());
    Lock { ino, owner, start: 0, end: i64::MAX as u64, mode, wait: true, who }
}

/// Returns the ticket inode of the request made at `requested`.
fn ticket(requested: Zxid) -> Ino {
    Ino(1_000_000 + requested)
}

impl ContendedLock {
    fn slots(&self) -> usize {
        match self.kind {
            LockKind::Flock => 1,
            LockKind::Ticket(slots) => slots as usize,
        }
    }

    fn request(&mut self, session: SessionId) {
        self.now += 1;
        let now = self.now;
        self.waiting.insert(now, session);
        let (granted, others) = match self.kind {
            LockKind::Flock => self.table.lock(session, now, now, &whole_file(LOCK, now)).unwrap(),
            LockKind::Ticket(_) => {
                let (ino, name) = (ticket(now), now.to_string().into_bytes().into());
                let who = ticket_info();
                self.table.enqueue_ticket(LOCK, ino, name, session, now, now, &who, true).unwrap()
            }
        };
        assert_eq!(others, []);
        match granted {
            LockGrant::Held { .. } => self.record_grant(now, session),
            LockGrant::Queued { waiter } => assert_eq!(waiter, now),
            other => panic!("{other:?}"),
        }
    }

    /// Releases or cancels the request made at `requested`.
    fn leave(&mut self, requested: Zxid) {
        self.now += 1;
        let now = self.now;
        let was_waiting = self.waiting.remove(&requested);
        let session =
            self.holding.remove(&requested).or(was_waiting).expect("a holder or a waiter");
        let grants = match self.kind {
            LockKind::Ticket(_) => self.table.remove_ticket(ticket(requested), now),
            LockKind::Flock if was_waiting.is_some() => {
                self.table.cancel(LOCK, session, requested, now)
            }
            LockKind::Flock => {
                let all = Span { start: 0, end: i64::MAX as u64 };
                self.table.unlock(LOCK, Owner { session, owner: requested }, all, now).unwrap()
            }
        };
        self.record_grants(grants);
    }

    fn end_session(&mut self, session: SessionId) {
        self.now += 1;
        self.table.end_session(session);
        self.waiting.retain(|_, of| *of != session);
        self.holding.retain(|_, of| *of != session);
        while self.table.has_work() {
            let grants = self.table.take_back(self.now, &mut 100).grants;
            self.record_grants(grants);
        }
    }

    fn record_grants(&mut self, grants: Vec<Grant>) {
        grants.iter().for_each(|grant| self.record_grant(grant.waiter, grant.session));
    }

    /// Records a grant. Asserts that it went to the first waiter and that a slot was free.
    fn record_grant(&mut self, waiter: Zxid, session: SessionId) {
        assert_eq!(self.waiting.pop_first(), Some((waiter, session)));
        self.holding.insert(waiter, session);
        assert!(self.holding.len() <= self.slots());
    }

    fn check(&self) {
        let expected = self.slots().min(self.holding.len() + self.waiting.len());
        assert_eq!(self.holding.len(), expected, "a slot is free while a request waits");
        assert_eq!(self.table.len(), self.holding.len() + self.waiting.len());
    }
}

#[test]
fn ten_thousand_requests_for_one_lock_are_granted_in_order() {
    const KINDS: [LockKind; 3] = [LockKind::Flock, LockKind::Ticket(1), LockKind::Ticket(7)];
    seeds::each(0..3, |seed| {
        let kind = KINDS[seed as usize % KINDS.len()];
        let (mut dice, mut table) = (Rng(seed), LockTable::default());
        if let LockKind::Ticket(slots) = kind {
            table.set_slots(LOCK, slots, 1);
        }
        let (waiting, holding) = (BTreeMap::new(), BTreeMap::new());
        let mut lock = ContendedLock { kind, table, now: 1, waiting, holding };
        let sessions: Vec<SessionId> = (1..=SESSIONS).map(SessionId).collect();
        for _ in 0..REQUESTS {
            lock.request(*dice.pick(&sessions));
        }
        lock.check();
        let mut ended = 0;
        while let Some((&holder, _)) = lock.holding.first_key_value() {
            match dice.below(100) {
                0 if ended < SESSIONS => {
                    ended += 1;
                    lock.end_session(SessionId(ended));
                }
                1..30 if !lock.waiting.is_empty() => {
                    let from = dice.below(lock.now);
                    let canceled =
                        lock.waiting.range(from..).next().map(|(&requested, _)| requested);
                    lock.leave(canceled.unwrap_or(holder));
                }
                _ => lock.leave(holder),
            }
            lock.check();
        }
        assert!(lock.table.is_empty() && lock.waiting.is_empty(), "{kind:?}");
    });
}

#[test]
fn a_hundred_thousand_locks_pass_to_their_waiters_without_leaks() {
    const LOCKS: u64 = 100_000;
    let (mut table, sessions) = (LockTable::default(), [SessionId(1), SessionId(2)]);
    let mut now = 0;
    for session in sessions {
        for ino in (1..=LOCKS).map(Ino) {
            now += 1;
            let granted = table.lock(session, now, now, &whole_file(ino, ino.0)).unwrap().0;
            assert_eq!(matches!(granted, LockGrant::Held { .. }), session == sessions[0]);
        }
    }
    assert_eq!(table.len() as u64, 2 * LOCKS);
    table.end_session(sessions[0]);
    let mut granted = Vec::new();
    while table.has_work() {
        granted.extend(table.take_back(now, &mut 1000).grants);
    }
    let waiters: Vec<Zxid> = granted.iter().map(|grant| grant.waiter).collect();
    assert_eq!(waiters, (LOCKS + 1..=2 * LOCKS).collect::<Vec<_>>());
    table.end_session(sessions[1]);
    while table.has_work() {
        assert_eq!(table.take_back(now, &mut 1000).grants, []);
    }
    assert!(table.is_empty());
}
