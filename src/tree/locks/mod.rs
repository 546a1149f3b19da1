//! Fair locks: byte ranges of files (`flock`, `fcntl`) and tickets in `lock` directories.
//!
//! Queues are FIFO: a request waits for every earlier request that conflicts with it. The entry
//! that releases a lock also grants it to the next waiters, so clients never poll.
//!
//! The fencing token of a grant is the zxid of the entry that made it, so a later holder always has
//! a larger token. A queued request is identified by its *waiter* id, the zxid of the entry that
//! queued it.

mod counts;
mod deadlock;
mod delta;
mod queries;
mod queue;
mod ranges;
mod session_cleanup;
mod tickets;

use super::tracked::Tracked;
use super::{Ino, Lock, LockOwner, Refusal, SessionId, Stamp, Zxid};
use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::util::cow_map::CowMap;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use counts::SessionCounts;
use queue::RangeQueue;
use ranges::Request;
use std::sync::Arc;
use tickets::TicketQueue;

pub(super) use delta::{EarlierQueues, LockDelta};
pub(crate) use queries::LockRequest;
pub use ranges::{Owner, Span};
pub use session_cleanup::{EndedLocks, EndedTicket};

/// All locks of a tree.
///
/// A clone costs one reference per chunk of 64 queues. Queues and their chunks are copied on write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LockTable {
    /// The byte-range queue of each locked file.
    ranges: Tracked<Arc<RangeQueue>>,
    /// The ticket queue of each `lock` directory. A queue lives as long as its directory.
    directories: Tracked<Arc<TicketQueue>>,
    /// The files in which each owner holds or waits for ranges. Derived from `ranges`.
    files: CowMap<(SessionId, LockOwner, Ino), (), 64>,
    /// The number of holders and waiters in `ranges`.
    range_count: usize,
    /// The number of ranges and tickets of each session. Derived from `ranges` and `directories`.
    counts: SessionCounts,
    /// The directory and sequence number of each ticket. Derived from `directories`.
    tickets: CowMap<Ino, (Ino, u64), 64>,
    /// The tickets of each session, by directory and sequence number. Derived from `directories`.
    session_tickets: CowMap<(SessionId, Ino, u64), (), 64>,
    /// Ended sessions that still have locks or requests. They receive no grants.
    ended_sessions: EndedSessions,
    /// Files with more grantable waiters than one log entry may process.
    deferred_grants: CowMap<Ino, (), 64>,
}

type EndedSessions = CowMap<SessionId, (), 64>;

/// The result of an accepted lock request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LockGrant {
    /// The lock is held, with this fencing token.
    Held { token: Zxid },
    /// The request is queued. A [`Grant`] with this `waiter` follows unless it is canceled.
    Queued { waiter: Zxid },
}

/// The grant of a lock to a queued request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Grant {
    pub session: SessionId,
    /// The locked file, or the ticket.
    pub ino: Ino,
    /// The zxid of the entry that queued the request.
    pub waiter: Zxid,
    /// The fencing token.
    pub token: Zxid,
}

impl LockTable {
    /// Acquires a range or queues for it. Overlapping ranges of the same owner are converted.
    ///
    /// Also returns grants to other waiters, which a downgrade from exclusive to shared can cause.
    ///
    /// # Errors
    /// `Invalid` for an empty range, `WouldBlock` on a conflict if `lock.wait` is false, `Deadlock`
    /// if waiting would create a cycle, `NoLocks` if the queue is full.
    pub fn lock(
        &mut self,
        session: SessionId,
        zxid: Zxid,
        stamp: Stamp,
        lock: &Lock,
    ) -> Result<(LockGrant, Vec<Grant>), Refusal> {
        if lock.start > lock.end {
            return Err(Refusal::Invalid);
        }
        let request = Request::new(session, zxid, stamp, lock);
        let (blocked, has_room) = match self.ranges.get(lock.ino) {
            None => (false, true),
            Some(queue) => match queue.covering_token(&request) {
                Some(token) => return Ok((LockGrant::Held { token }, Vec::new())),
                None => {
                    let blocked = queue.is_blocked(&request);
                    (blocked, queue.has_room(&request, blocked))
                }
            },
        };
        if blocked && !lock.wait {
            return Err(Refusal::WouldBlock);
        }
        if !has_room {
            return Err(Refusal::NoLocks);
        }
        if blocked && deadlock::would_deadlock(self, lock.ino, &request) {
            return Err(Refusal::Deadlock);
        }
        self.files.insert((session, lock.owner, lock.ino), ());
        let owner = request.by;
        if blocked {
            self.update_and_grant(lock.ino, owner, zxid, |queue| {
                queue.enqueue(request);
                Vec::new()
            });
            return Ok((LockGrant::Queued { waiter: zxid }, Vec::new()));
        }
        let others =
            self.update_and_grant(lock.ino, owner, zxid, |queue| queue.grant(request, zxid));
        Ok((LockGrant::Held { token: zxid }, others))
    }

    /// Releases the owner's locks within `span` and returns the resulting grants. The owner's
    /// queued requests are not affected.
    ///
    /// # Errors
    /// `NoLocks` if a partial release would exceed the limit on ranges per file.
    pub fn unlock(
        &mut self,
        ino: Ino,
        owner: Owner,
        span: Span,
        zxid: Zxid,
    ) -> Result<Vec<Grant>, Refusal> {
        if self.ranges.get(ino).is_some_and(|queue| !queue.has_room_after_release(owner, span)) {
            return Err(Refusal::NoLocks);
        }
        Ok(self.update_and_grant(ino, owner, zxid, |queue| queue.release(owner, span)))
    }

    /// Withdraws the session's range request `waiter`, releasing the range if it was already
    /// granted. Returns the resulting grants. For tickets, use [`LockTable::remove_ticket`].
    pub fn cancel(&mut self, ino: Ino, session: SessionId, waiter: Zxid, zxid: Zxid) -> Vec<Grant> {
        let requester = self.ranges.get(ino).and_then(|queue| queue.owner_of(waiter));
        match requester.filter(|by| by.session == session) {
            Some(owner) => {
                self.update_and_grant(ino, owner, zxid, |queue| queue.withdraw(owner, waiter))
            }
            None => Vec::new(),
        }
    }

    /// Drops the ranges and the ticket queue of a deleted inode.
    pub fn forget(&mut self, ino: Ino) {
        self.deferred_grants.remove(ino);
        if let Some(queue) = self.ranges.remove(ino) {
            self.range_count -= queue.len();
            let requests = queue.held().map(|held| &held.request).chain(queue.waiting());
            for by in requests.map(|request| request.by) {
                self.files.remove((by.session, by.owner, ino));
                self.counts.replace(by.session, 1, 0);
            }
        }
        if let Some(queue) = self.directories.remove(ino) {
            for (sequence, ticket) in queue.after(0) {
                self.tickets.remove(ticket.ino);
                self.session_tickets.remove((ticket.session, ino, sequence));
                self.counts.replace(ticket.session, 1, 0);
            }
        }
    }

    /// Returns the inodes on which an owner holds or waits for ranges.
    fn inodes_of(&self, owner: Owner) -> impl Iterator<Item = Ino> {
        let files = self.files_from((owner.session, owner.owner, Ino(0)));
        files.take_while(move |(by, _)| *by == owner).map(|(_, ino)| ino)
    }

    /// Returns each pair of owner and inode for which the session holds or waits for ranges.
    fn files_of(&self, session: SessionId) -> impl Iterator<Item = (Owner, Ino)> {
        let files = self.files_from((session, 0, Ino(0)));
        files.take_while(move |(by, _)| by.session == session)
    }

    fn files_from(&self, first: (SessionId, LockOwner, Ino)) -> impl Iterator<Item = (Owner, Ino)> {
        let files = self.files.from(first);
        files.map(|((session, owner, ino), ())| (Owner { session, owner }, ino))
    }

    /// Runs `change` on a file's queue on behalf of `owner`, then grants the spans that it freed.
    /// Does nothing if the owner has no locks or requests in the file.
    fn update_and_grant(
        &mut self,
        ino: Ino,
        owner: Owner,
        zxid: Zxid,
        change: impl FnOnce(&mut RangeQueue) -> Vec<Span>,
    ) -> Vec<Grant> {
        if !self.files.contains((owner.session, owner.owner, ino)) {
            return Vec::new();
        }
        let mut owner_remains = false;
        let freed = self.with_queue(ino, owner.session, |queue| {
            let freed = change(queue);
            owner_remains = queue.has_owner(owner);
            freed
        });
        if !owner_remains {
            self.files.remove((owner.session, owner.owner, ino));
        }
        self.grant_waiters(ino, freed, zxid)
    }

    /// Grants the waiters that `freed` unblocks, and defers those beyond the limit of one entry.
    /// Drops the queue if it is empty.
    fn grant_waiters(&mut self, ino: Ino, freed: Vec<Span>, zxid: Zxid) -> Vec<Grant> {
        let mut granted = Vec::new();
        if !freed.is_empty() {
            let queue = queue_mut(&mut self.ranges, ino);
            let before = queue.len();
            granted = queue.grant_waiters(freed, zxid, &self.ended_sessions, &mut self.counts);
            self.range_count = self.range_count + queue.len() - before;
            if granted.len() >= WORK_IN_ONE_ENTRY_MAX {
                self.deferred_grants.insert(ino, ());
            }
        }
        if self.ranges.get(ino).is_some_and(|queue| queue.is_empty()) {
            self.ranges.remove(ino);
        }
        grants(ino, granted, zxid)
    }

    /// Runs `change` on one session's requests in a file's queue, creating that if necessary, and
    /// updates the counts.
    fn with_queue<T>(
        &mut self,
        ino: Ino,
        session: SessionId,
        change: impl FnOnce(&mut RangeQueue) -> T,
    ) -> T {
        let queue = queue_mut(&mut self.ranges, ino);
        let before = queue.len();
        let result = change(queue);
        self.range_count = self.range_count + queue.len() - before;
        self.counts.replace(session, before, queue.len());
        result
    }
}

/// Returns an inode's queue for writing, creating it if necessary.
fn queue_mut<Q: Clone + Default>(queues: &mut Tracked<Arc<Q>>, ino: Ino) -> &mut Q {
    if !queues.contains(ino) {
        queues.insert(ino, Arc::default());
    }
    Arc::make_mut(queues.get_mut(ino).expect("the queue exists or was just inserted"))
}

fn grants(ino: Ino, granted: Vec<Request>, token: Zxid) -> Vec<Grant> {
    let grant = |request: Request| Grant {
        session: request.by.session,
        ino,
        waiter: request.waiter,
        token,
    };
    granted.into_iter().map(grant).collect()
}

/// Encodes the queues and the deferred work. Decoding rebuilds the indexes.
impl Encode for LockTable {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.ranges.encode(encoder)?;
        self.directories.encode(encoder)?;
        self.ended_sessions.encode(encoder)?;
        self.deferred_grants.encode(encoder)
    }
}

impl<Context> Decode<Context> for LockTable {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let mut table = LockTable {
            ranges: CowMap::decode(decoder)?.into(),
            directories: CowMap::decode(decoder)?.into(),
            ended_sessions: Decode::decode(decoder)?,
            deferred_grants: Decode::decode(decoder)?,
            ..LockTable::default()
        };
        for (ino, queue) in table.ranges.iter() {
            table.range_count += queue.len();
            let requests = queue.held().map(|held| &held.request).chain(queue.waiting());
            for by in requests.map(|request| request.by) {
                table.files.insert((by.session, by.owner, ino), ());
            }
        }
        for (directory, queue) in table.directories.iter() {
            for (sequence, ticket) in queue.after(0) {
                table.tickets.insert(ticket.ino, (directory, sequence));
                table.session_tickets.insert((ticket.session, directory, sequence), ());
            }
        }
        table.counts = table.count_requests();
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{LockMode, TicketInfo};

    const FILES: u64 = 100_000;
    const WAITERS: u64 = 10_000;

    fn lock(ino: u64, owner: LockOwner) -> Lock {
        let who = TicketInfo { pid: 1, uid: 0, command: Box::default() };
        let (ino, mode) = (Ino(ino), LockMode::Exclusive);
        Lock { ino, owner, start: 0, end: u64::MAX, mode, wait: true, who }
    }

    /// Returns the number of chunks that `left` does not share with `right`.
    fn copied(left: &LockTable, right: &LockTable) -> usize {
        let queues = left.ranges.iter().filter_map(|(ino, queue)| {
            let other = right.ranges.get(ino).filter(|other| !Arc::ptr_eq(queue, other))?;
            Some(queue.unshared(other))
        });
        queues.sum::<usize>()
            + left.ranges.unshared(&right.ranges)
            + left.directories.unshared(&right.directories)
            + left.files.unshared(&right.files)
            + left.tickets.unshared(&right.tickets)
            + left.session_tickets.unshared(&right.session_tickets)
    }

    #[test]
    fn a_clone_of_many_locks_shares_them_and_a_change_copies_few() {
        let (mut table, session) = (LockTable::default(), SessionId(1));
        let mut zxid = 0;
        let mut take = |table: &mut LockTable, ino, owner| {
            zxid += 1;
            table.lock(session, zxid, zxid, &lock(ino, owner)).unwrap();
        };
        (0..FILES).for_each(|file| take(&mut table, 100 + file, file));
        (0..WAITERS).for_each(|waiter| take(&mut table, 100, FILES + waiter));
        assert_eq!(table.len() as u64, FILES + WAITERS);
        let clone = table.clone();
        assert_eq!(copied(&table, &clone), 0);
        take(&mut table, 100, FILES * 2);
        assert!(copied(&table, &clone) <= 6, "{} chunks", copied(&table, &clone));
        let owner = Owner { session, owner: 50 };
        table.unlock(Ino(150), owner, Span::WHOLE, FILES * 3).unwrap();
        assert!(copied(&table, &clone) <= 12, "{} chunks", copied(&table, &clone));
        assert_eq!(clone.len() as u64, FILES + WAITERS);
    }
}
