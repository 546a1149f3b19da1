//! Releases the locks and tickets of ended sessions in bounded batches.

use super::ranges::Span;
use super::{Grant, LockTable};
use crate::tree::{Ino, Name, SessionId, Zxid};
use std::collections::{BTreeMap, BTreeSet};

/// The result of one cleanup batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EndedLocks {
    /// The waiters that were granted a lock.
    pub grants: Vec<Grant>,
    /// Tickets that have left their queues. The caller must remove them from their directories.
    pub tickets: Vec<EndedTicket>,
}

/// A ticket that was removed from its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EndedTicket {
    pub directory: Ino,
    pub name: Name,
    pub ticket: Ino,
    pub sequence: u64,
}

impl LockTable {
    /// Stops granting locks to the session. [`LockTable::take_back`] then releases what it has.
    pub fn end_session(&mut self, session: SessionId) {
        if self.has_session(session) {
            self.ended_sessions.insert(session, ());
        }
    }

    /// Returns whether [`LockTable::take_back`] has work to do.
    pub fn has_work(&self) -> bool {
        !self.ended_sessions.is_empty() || !self.deferred_grants.is_empty()
    }

    /// Makes deferred grants, and removes the locks and requests of ended sessions.
    ///
    /// `work` is the budget, and is reduced by the work done. A call may exceed it by the ranges of
    /// one file.
    pub fn take_back(&mut self, zxid: Zxid, work: &mut usize) -> EndedLocks {
        let mut ended = EndedLocks::default();
        while *work > 0
            && let Some((ino, ())) = self.deferred_grants.first()
        {
            self.deferred_grants.remove(ino);
            let granted = self.grant_waiters(ino, vec![Span::WHOLE], zxid);
            *work = work.saturating_sub(granted.len().max(1));
            ended.grants.extend(granted);
        }
        while *work > 0
            && let Some((session, ())) = self.ended_sessions.first()
        {
            self.release_session_ranges(session, zxid, work, &mut ended);
            self.release_session_tickets(session, zxid, work, &mut ended);
            if *work > 0 {
                *work -= 1;
                self.ended_sessions.remove(session);
            }
        }
        ended
    }

    fn release_session_ranges(
        &mut self,
        session: SessionId,
        zxid: Zxid,
        work: &mut usize,
        ended: &mut EndedLocks,
    ) {
        let files: Vec<_> = self.files_of(session).take(*work).collect();
        let mut freed: BTreeMap<Ino, Vec<Span>> = BTreeMap::new();
        for (owner, ino) in files {
            if *work == 0 {
                break;
            }
            self.files.remove((session, owner.owner, ino));
            let spans = self.with_queue(ino, session, |queue| queue.withdraw_all(owner));
            *work = work.saturating_sub(spans.len().max(1));
            freed.entry(ino).or_default().extend(spans);
        }
        for (ino, spans) in freed {
            let granted = self.grant_waiters(ino, spans, zxid);
            *work = work.saturating_sub(granted.len());
            ended.grants.extend(granted);
        }
    }

    fn release_session_tickets(
        &mut self,
        session: SessionId,
        zxid: Zxid,
        work: &mut usize,
        ended: &mut EndedLocks,
    ) {
        let tickets: Vec<_> = self.tickets_of(session).take(*work).collect();
        *work -= tickets.len();
        for (directory, ticket) in &tickets {
            if let Some((_, sequence, name)) = self.ticket_place(*ticket) {
                let (directory, ticket, name) = (*directory, *ticket, name.clone());
                ended.tickets.push(EndedTicket { directory, name, ticket, sequence });
            }
            self.dequeue_ticket(*ticket);
        }
        let directories: BTreeSet<Ino> = tickets.iter().map(|(directory, _)| *directory).collect();
        for directory in directories {
            ended.grants.extend(self.grant_tickets(directory, zxid));
        }
    }
}
