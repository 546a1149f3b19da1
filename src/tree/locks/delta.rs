//! The changes to the queues of one inode, as a projection receives them.

use super::queue::{RangeDelta, RangeQueue};
use super::tickets::{TicketDelta, TicketQueue};
use super::{LockTable, queue_mut};
use crate::tree::tracked::Earlier;
use crate::tree::{Ino, SessionId};
use bincode::{Decode, Encode};
use std::sync::Arc;

/// The queues that a log entry has changed, as they were before.
pub(in crate::tree) struct EarlierQueues {
    ranges: Earlier<Arc<RangeQueue>>,
    directories: Earlier<Arc<TicketQueue>>,
}

#[derive(Encode, Decode)]
pub(in crate::tree) struct LockDelta {
    ranges: Option<RangeDelta>,
    tickets: Option<TicketDelta>,
}

impl EarlierQueues {
    pub fn inodes(&self) -> impl Iterator<Item = Ino> {
        self.ranges.keys().chain(self.directories.keys()).copied()
    }

    /// Returns the tickets that have left a directory's queue by `delta`.
    pub fn removed_tickets(&self, directory: Ino, delta: &LockDelta) -> impl Iterator<Item = Ino> {
        let queue = self.directories.get(&directory).and_then(Option::as_ref);
        let changed = delta.tickets.iter().flat_map(|delta| &delta.tickets);
        let removed = changed.filter(|(_, ticket)| ticket.is_none());
        removed.filter_map(move |(sequence, _)| Some(queue?.get(*sequence)?.ino))
    }
}

impl LockDelta {
    fn unless_empty(self) -> Option<LockDelta> {
        (self.ranges.is_some() || self.tickets.is_some()).then_some(self)
    }

    /// Returns the sessions of the new holders and waiters.
    pub fn sessions(&self) -> impl Iterator<Item = SessionId> {
        let owners = self.ranges.iter().flat_map(RangeDelta::new_owners);
        let tickets = self.tickets.iter().flat_map(|delta| &delta.tickets);
        let tickets = tickets.filter_map(|(_, ticket)| Some(ticket.as_ref()?.session));
        owners.map(|owner| owner.session).chain(tickets)
    }
}

impl LockTable {
    pub(in crate::tree) fn set_watched(&mut self, is_watched: bool) {
        self.ranges.set_watched(is_watched);
        self.directories.set_watched(is_watched);
    }

    pub(in crate::tree) fn take_watched(&mut self) -> EarlierQueues {
        let ranges = self.ranges.take_watched();
        EarlierQueues { ranges, directories: self.directories.take_watched() }
    }

    /// Returns the delta that gives an inode without locks those that it has here.
    pub(in crate::tree) fn whole_delta(&self, ino: Ino) -> Option<LockDelta> {
        let ranges = self.ranges.get(ino).map(|it| RangeDelta::between(&Default::default(), it));
        let tickets = self.directories.get(ino);
        let tickets = tickets.map(|it| TicketDelta::between(&Default::default(), it));
        LockDelta { ranges, tickets }.unless_empty()
    }

    pub(in crate::tree) fn delta_since(&self, old: &EarlierQueues, ino: Ino) -> Option<LockDelta> {
        let ranges = old.ranges.get(&ino).map(|earlier| {
            let later = self.ranges.get(ino).cloned().unwrap_or_default();
            RangeDelta::between(&earlier.clone().unwrap_or_default(), &later)
        });
        let tickets = old.directories.get(&ino).zip(self.directories.get(ino));
        let tickets = tickets.map(|(earlier, later)| {
            TicketDelta::between(&earlier.clone().unwrap_or_default(), later)
        });
        LockDelta { ranges, tickets }.unless_empty()
    }

    pub(in crate::tree) fn apply_delta(&mut self, ino: Ino, delta: LockDelta) {
        if let Some(tickets) = delta.tickets {
            self.apply_ticket_delta(ino, tickets);
        }

        let Some(ranges) = delta.ranges else { return };
        let queue = queue_mut(&mut self.ranges, ino);
        let before = queue.len();
        let owners = ranges.apply(queue, &mut self.counts);
        self.range_count = self.range_count + queue.len() - before;

        for owner in owners {
            let key = (owner.session, owner.owner, ino);
            match self.ranges.get(ino).is_some_and(|queue| queue.has_owner(owner)) {
                true => self.files.insert(key, ()),
                false => self.files.remove(key),
            };
        }
        if self.ranges.get(ino).is_some_and(|queue| queue.is_empty()) {
            self.ranges.remove(ino);
        }
    }

    /// Returns the files and directories whose locks the session holds or waits for.
    pub(in crate::tree) fn queues_of(&self, session: SessionId) -> impl Iterator<Item = Ino> {
        let files = self.files_of(session).map(|(_, file)| file);
        files.chain(self.tickets_of(session).map(|(directory, _)| directory))
    }

    /// Returns whether the session holds or waits for any lock.
    pub(in crate::tree) fn has_session(&self, session: SessionId) -> bool {
        self.queues_of(session).next().is_some()
    }
}
