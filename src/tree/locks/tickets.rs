//! The ticket queue of a `lock` or `barrier` directory.
//!
//! Tickets are ordered by sequence number. In a lock, the first `slots` tickets are the holders. A
//! barrier grants tickets in groups of `slots`, once a full group has arrived.

use super::{EndedSessions, Grant, LockGrant, LockTable, queue_mut};
use crate::limits::LOCK_QUEUE_MAX;
use crate::tree::{Ino, Name, Refusal, SessionId, Stamp, TicketInfo, Zxid};
use crate::util::cow_map::CowMap;
use bincode::{Decode, Encode};
use std::sync::Arc;

/// A holder or waiter in a `lock` or `barrier` directory.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct Ticket {
    pub ino: Ino,
    pub name: Name,
    pub session: SessionId,
    pub since: Stamp,
    pub waiter: Zxid,
    /// The fencing token, once granted.
    pub token: Option<Zxid>,
    pub process: Arc<TicketInfo>,
}

/// The tickets of one directory. The queue is kept when empty, so that sequence numbers are never
/// reused within a directory.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) struct TicketQueue {
    last_sequence: u64,
    /// The sequence number of the last granted ticket. Any ungranted ticket before it belongs to an
    /// ended session.
    last_granted: u64,
    slots: u32,
    /// Whether the directory is a barrier rather than a lock.
    is_barrier: bool,
    tickets: CowMap<u64, Ticket, 32>,
}

impl Default for TicketQueue {
    fn default() -> TicketQueue {
        TicketQueue {
            last_sequence: 0,
            last_granted: 0,
            slots: 1,
            is_barrier: false,
            tickets: CowMap::new(),
        }
    }
}

impl TicketQueue {
    pub fn len(&self) -> usize {
        self.tickets.len()
    }

    pub fn push(&mut self, ticket: Ticket) -> u64 {
        self.last_sequence += 1;
        self.tickets.insert(self.last_sequence, ticket);
        self.last_sequence
    }

    pub fn remove(&mut self, sequence: u64) -> Option<Ticket> {
        self.tickets.remove(sequence)
    }

    /// Grants all tickets that can be granted now. Tickets of ended sessions are skipped: in a lock
    /// they occupy a slot until they are removed, and at a barrier they do not count.
    pub fn grant_waiters(&mut self, token: Zxid, ended_sessions: &EndedSessions) -> Vec<Grant> {
        let slots = self.slots as usize;
        let next = self.last_granted + 1;
        // The number of slots available to waiters, including those of ended sessions.
        let free_slots =
            if self.is_barrier { usize::MAX } else { slots.saturating_sub(self.position(next)) };
        if free_slots == 0 {
            return Vec::new();
        }
        let waiting = self.tickets.from(next).take(free_slots);
        let live = waiting.filter(|(_, ticket)| !ended_sessions.contains(ticket.session));
        let mut granted: Vec<u64> = live.map(|(sequence, _)| sequence).collect();
        if self.is_barrier {
            granted.truncate(granted.len() / slots * slots);
        }
        granted.into_iter().filter_map(|sequence| self.grant(sequence, token)).collect()
    }

    fn grant(&mut self, sequence: u64, token: Zxid) -> Option<Grant> {
        let ticket = self.tickets.get_mut(sequence)?;
        ticket.token = Some(token);
        self.last_granted = sequence;
        Some(Grant { session: ticket.session, ino: ticket.ino, waiter: ticket.waiter, token })
    }

    /// Returns whether a new ticket would be granted immediately.
    fn would_grant(&self, ended_sessions: &EndedSessions) -> bool {
        let slots = self.slots as usize;
        if !self.is_barrier {
            return self.len() < slots;
        }
        let waiting = self.after(self.last_granted);
        waiting.filter(|(_, ticket)| !ended_sessions.contains(ticket.session)).count() + 1 >= slots
    }

    /// Returns the tickets after `sequence`, in queue order.
    pub fn after(&self, sequence: u64) -> impl Iterator<Item = (u64, &Ticket)> {
        self.tickets.from(sequence.saturating_add(1))
    }

    /// Returns the sessions of the granted tickets.
    pub fn holders(&self) -> impl Iterator<Item = SessionId> {
        let granted = self.after(0).take_while(|(sequence, _)| *sequence <= self.last_granted);
        granted.filter_map(|(_, ticket)| ticket.token.map(|_| ticket.session))
    }

    pub fn get(&self, sequence: u64) -> Option<&Ticket> {
        self.tickets.get(sequence)
    }

    /// Returns the number of tickets before `sequence`.
    pub fn position(&self, sequence: u64) -> usize {
        self.tickets.rank(sequence)
    }
}

/// The difference between two states of a [`TicketQueue`].
#[derive(Encode, Decode)]
pub(super) struct TicketDelta {
    /// The later state, without tickets.
    counters: TicketQueue,
    /// `None` stands for a removal.
    pub tickets: Vec<(u64, Option<Ticket>)>,
}

impl TicketDelta {
    pub fn between(earlier: &TicketQueue, later: &TicketQueue) -> TicketDelta {
        let counters = TicketQueue { tickets: CowMap::new(), ..*later };
        TicketDelta { counters, tickets: later.tickets.changes_since(&earlier.tickets) }
    }
}

impl LockTable {
    /// Changes the earlier state of a directory's queue into the later.
    pub(super) fn apply_ticket_delta(&mut self, directory: Ino, delta: TicketDelta) {
        let queue = queue_mut(&mut self.directories, directory);
        *queue = TicketQueue { tickets: std::mem::take(&mut queue.tickets), ..delta.counters };

        for (sequence, ticket) in delta.tickets {
            if let Some(old) = queue.remove(sequence) {
                self.tickets.remove(old.ino);
                self.session_tickets.remove((old.session, directory, sequence));
                self.counts.replace(old.session, 1, 0);
            }
            if let Some(new) = ticket {
                self.tickets.insert(new.ino, (directory, sequence));
                self.session_tickets.insert((new.session, directory, sequence), ());
                self.counts.replace(new.session, 0, 1);
                queue.tickets.insert(sequence, new);
            }
        }
    }

    /// Appends a ticket to a directory's queue. Also returns the grants to other tickets, which
    /// occur when this one completes a group at a barrier.
    ///
    /// # Errors
    /// `WouldBlock` if the ticket would have to wait and `wait` is false, `NoLocks` if the queue is
    /// full.
    pub fn enqueue_ticket(
        &mut self,
        directory: Ino,
        ticket: Ino,
        name: Name,
        session: SessionId,
        zxid: Zxid,
        stamp: Stamp,
        who: &TicketInfo,
        wait: bool,
    ) -> Result<(LockGrant, Vec<Grant>), Refusal> {
        let queue = queue_mut(&mut self.directories, directory);
        if !wait && !queue.would_grant(&self.ended_sessions) {
            return Err(Refusal::WouldBlock);
        }
        if queue.len() >= LOCK_QUEUE_MAX {
            return Err(Refusal::NoLocks);
        }
        let sequence = queue.push(Ticket {
            ino: ticket,
            name,
            session,
            since: stamp,
            waiter: zxid,
            token: None,
            process: Arc::new(who.clone()),
        });
        self.tickets.insert(ticket, (directory, sequence));
        self.session_tickets.insert((session, directory, sequence), ());
        self.counts.replace(session, 0, 1);
        let mut others = queue.grant_waiters(zxid, &self.ended_sessions);
        let own = others.iter().position(|grant| grant.ino == ticket);
        let granted = match own.map(|own| others.remove(own)) {
            Some(_) => LockGrant::Held { token: zxid },
            None => LockGrant::Queued { waiter: zxid },
        };
        Ok((granted, others))
    }

    /// Resets a directory's queue to one slot when its role changes. `together` makes it a barrier.
    pub fn begin_queue(&mut self, directory: Ino, together: bool) {
        if together || self.directories.contains(directory) {
            let queue = queue_mut(&mut self.directories, directory);
            (queue.slots, queue.is_barrier) = (1, together);
        }
    }

    /// Makes an empty queue continue its sequence numbers after `last_sequence`.
    pub(crate) fn resume_queue(&mut self, directory: Ino, last_sequence: u64) {
        let queue = queue_mut(&mut self.directories, directory);
        (queue.last_sequence, queue.last_granted) = (last_sequence, last_sequence);
    }

    /// Returns the sequence number of a directory's newest ticket; 0 if it never had one.
    pub(crate) fn last_ticket(&self, directory: Ino) -> u64 {
        self.directories.get(directory).map_or(0, |queue| queue.last_sequence)
    }

    /// Returns the number of slots of a directory's queue; 1 by default.
    pub fn slots(&self, directory: Ino) -> u32 {
        self.directories.get(directory).map_or(1, |queue| queue.slots)
    }

    /// Sets the number of slots and returns the resulting grants.
    pub fn set_slots(&mut self, directory: Ino, slots: u32, zxid: Zxid) -> Vec<Grant> {
        queue_mut(&mut self.directories, directory).slots = slots;
        self.grant_tickets(directory, zxid)
    }

    /// Removes a ticket, granted or not, and returns the resulting grants.
    pub fn remove_ticket(&mut self, ticket: Ino, zxid: Zxid) -> Vec<Grant> {
        let directory = self.dequeue_ticket(ticket);
        directory.map_or_else(Vec::new, |directory| self.grant_tickets(directory, zxid))
    }

    /// Returns a session's tickets as (directory, ticket), in queue order within each directory.
    pub(super) fn tickets_of(&self, session: SessionId) -> impl Iterator<Item = (Ino, Ino)> {
        let owned = self.session_tickets.from((session, Ino(0), 0));
        owned.take_while(move |((owner, ..), ())| *owner == session).filter_map(
            |((_, directory, sequence), ())| {
                let ticket = self.directories.get(directory)?.get(sequence)?;
                Some((directory, ticket.ino))
            },
        )
    }

    /// Removes a ticket without granting its slot to a waiter, and returns its directory.
    pub(super) fn dequeue_ticket(&mut self, ticket: Ino) -> Option<Ino> {
        let (directory, sequence) = self.tickets.remove(ticket)?;
        let removed = Arc::make_mut(self.directories.get_mut(directory)?).remove(sequence)?;
        self.session_tickets.remove((removed.session, directory, sequence));
        self.counts.replace(removed.session, 1, 0);
        Some(directory)
    }

    pub(super) fn grant_tickets(&mut self, directory: Ino, zxid: Zxid) -> Vec<Grant> {
        let Some(queue) = self.directories.get_mut(directory) else { return Vec::new() };
        Arc::make_mut(queue).grant_waiters(zxid, &self.ended_sessions)
    }
}
