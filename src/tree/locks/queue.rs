//! The byte-range lock queue of one file.
//!
//! A request is granted when it conflicts with no other owner's held range and with no earlier
//! request. There is one exception: a request does not queue behind a waiter that is itself
//! waiting, directly or indirectly, for the request's owner. A holder can therefore convert or
//! extend its lock while others wait for it. Such a grant blocks no additional waiter, because any
//! waiter that conflicts with it was already waiting for that owner.

use super::EndedSessions;
use super::counts::SessionCounts;
use super::ranges::{Held, Owner, Request, Span};
use crate::limits::{LOCK_QUEUE_MAX, RANGES_MAX, WORK_IN_ONE_ENTRY_MAX};
use crate::tree::{LockMode, Zxid};
use crate::util::cow_map::CowMap;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use std::collections::BTreeSet;

/// The held ranges and queued requests of one file.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RangeQueue {
    /// The held ranges, by owner and first byte. Ranges of one owner never overlap.
    held: CowMap<(Owner, u64), Held, 32>,
    /// The queued requests, by waiter id and therefore in arrival order.
    waiting: CowMap<Zxid, Request, 32>,
    /// The waiter ids of each owner. This and the following fields are derived.
    waiters: CowMap<(Owner, Zxid), (), 64>,
    /// The number of held ranges that are exclusive.
    exclusive: usize,
    /// The number of requests for part of the file, plus the number of requests beyond the first of
    /// each owner. While it is 0, lock modes alone decide and no pairwise comparison is needed.
    irregular: usize,
}

/// Queries.
impl RangeQueue {
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of held ranges and queued requests.
    pub fn len(&self) -> usize {
        self.held.len() + self.waiting.len()
    }

    /// Returns the held ranges, ordered by owner and offset.
    pub fn held(&self) -> impl Iterator<Item = &Held> {
        self.held.iter().map(|(_, held)| held)
    }

    /// Returns the queued requests in arrival order.
    pub fn waiting(&self) -> impl Iterator<Item = &Request> {
        self.waiting.iter().map(|(_, request)| request)
    }

    /// Returns the queued requests of `owner`.
    pub fn waits_of(&self, owner: Owner) -> impl Iterator<Item = &Request> {
        let keys = self.waiters.from((owner, 0)).take_while(move |((by, _), ())| *by == owner);
        keys.filter_map(|((_, waiter), ())| self.waiting.get(waiter))
    }

    /// Returns the ranges that `owner` holds, ordered by offset.
    pub fn held_by(&self, owner: Owner) -> impl Iterator<Item = &Held> {
        let ranges = self.held.from((owner, 0)).take_while(move |((by, _), _)| *by == owner);
        ranges.map(|(_, held)| held)
    }

    /// Returns the owner of the request `waiter`, whether it is queued or granted.
    pub fn owner_of(&self, waiter: Zxid) -> Option<Owner> {
        let held = || self.held().map(|held| &held.request).find(|held| held.waiter == waiter);
        self.waiting.get(waiter).or_else(held).map(|request| request.by)
    }

    /// Returns `Some(Some(token))` if the request `waiter` was granted, `Some(None)` if it is
    /// queued, and `None` if it is unknown.
    pub fn outcome(&self, waiter: Zxid) -> Option<Option<Zxid>> {
        if self.waiting.contains(waiter) {
            return Some(None);
        }
        let held = self.held().find(|held| held.request.waiter == waiter);
        held.map(|held| Some(held.token))
    }

    /// Returns each queued request with the number of its [`RangeQueue::blockers`]. This takes
    /// linear time in a queue of whole-file locks with distinct owners.
    pub fn positions(&self) -> impl Iterator<Item = (&Request, usize)> {
        let (mut all, mut exclusive) = (self.held.len(), self.exclusive);
        self.waiting().map(move |request| {
            let position = match request.mode {
                _ if self.irregular > 0 => self.blockers(request).len(),
                LockMode::Exclusive => all,
                LockMode::Shared => exclusive,
            };
            all += 1;
            exclusive += usize::from(request.mode == LockMode::Exclusive);
            (request, position)
        })
    }

    /// Returns whether `owner` holds or waits for any range.
    pub fn has_owner(&self, owner: Owner) -> bool {
        self.held_by(owner).next().is_some() || self.waits_of(owner).next().is_some()
    }

    /// Returns whether the queue has room for `request`. An irregular queue has a lower limit,
    /// because each change to it may compare every pair of requests.
    pub fn has_room(&self, request: &Request, blocked: bool) -> bool {
        let repeats_owner = if blocked {
            self.has_owner(request.by)
        } else {
            self.waits_of(request.by).next().is_some()
        };
        let is_irregular = self.irregular > 0 || !request.span.is_whole() || repeats_owner;
        let merges = || !blocked && self.mergeable_range(request, request.waiter).is_some();
        self.len() < if is_irregular { RANGES_MAX } else { LOCK_QUEUE_MAX } || merges()
    }

    /// Returns a held range that `request` merges with when granted under `token`: an adjacent or
    /// overlapping range with the same owner and mode. Requests that were queued never merge,
    /// because they can still be canceled by their waiter id.
    fn mergeable_range(&self, request: &Request, token: Zxid) -> Option<&Held> {
        let is_mergeable = |held: &&Held| {
            let span = held.request.span;
            held.request.mode == request.mode
                && held.request.waiter == held.token
                && span.touches(request.span)
        };
        self.held_by(request.by).find(is_mergeable).filter(|_| request.waiter == token)
    }

    /// Returns whether the queue has room for the pieces that remain when `owner` releases `span`.
    pub fn has_room_after_release(&self, owner: Owner, span: Span) -> bool {
        self.len() < RANGES_MAX || {
            let affected = self.held_by(owner).filter(|held| held.request.span.overlaps(span));
            let pieces_left = |held: &Held| held.request.span.without(span).count();
            let (before, after) =
                affected.fold((0, 0), |(n, sum), held| (n + 1, sum + pieces_left(held)));
            after == 0 || after <= before && self.irregular > 0
        }
    }

    /// Returns the number of chunks that this queue does not share with a clone.
    #[cfg(test)]
    pub fn unshared(&self, other: &RangeQueue) -> usize {
        self.held.unshared(&other.held)
            + self.waiting.unshared(&other.waiting)
            + self.waiters.unshared(&other.waiters)
    }

    /// Returns the approximate number of comparisons in one call of [`RangeQueue::blockers`].
    pub fn search_cost(&self) -> usize {
        if self.irregular > 0 { self.len() * self.len() } else { self.len() }
    }

    /// Returns the newest token among the owner's ranges if they already cover the requested span
    /// in the requested mode.
    pub fn covering_token(&self, request: &Request) -> Option<Zxid> {
        let (mut next, mut token) = (request.span.start, 0);
        let same = |held: &&Held| {
            held.request.mode == request.mode && held.request.span.overlaps(request.span)
        };
        for held in self.held_by(request.by).filter(same) {
            if held.request.span.start > next {
                return None;
            }
            token = held.token.max(token);
            if held.request.span.end >= request.span.end {
                return Some(token);
            }
            next = held.request.span.end + 1;
        }
        None
    }

    /// Returns the owners of the held ranges and earlier requests that block `request`.
    pub fn blockers(&self, request: &Request) -> Vec<Owner> {
        let dependents = self.dependent_waiters(request);
        let holders = self.held().map(|held| &held.request);
        let earlier =
            self.queued_before(request).filter(|other| !dependents.contains(&other.waiter));
        holders
            .chain(earlier)
            .filter(|other| other.conflicts(request))
            .map(|other| other.by)
            .collect()
    }

    /// Returns whether `request` has any [`RangeQueue::blockers`], without collecting them.
    pub fn is_blocked(&self, request: &Request) -> bool {
        let may_share = request.mode == LockMode::Shared && self.exclusive == 0;
        if !may_share && self.held().any(|held| held.request.conflicts(request)) {
            return true;
        }
        let mut conflicting = self.queued_before(request).filter(|other| other.conflicts(request));
        let Some(first) = conflicting.next() else { return false };
        let dependents = self.dependent_waiters(request);
        !dependents.contains(&first.waiter)
            || conflicting.any(|other| !dependents.contains(&other.waiter))
    }

    /// Returns the requests that were queued before `request`.
    fn queued_before(&self, request: &Request) -> impl Iterator<Item = &Request> {
        let waiter = request.waiter;
        self.waiting().take_while(move |earlier| earlier.waiter < waiter)
    }

    /// Returns the ids of earlier requests that wait, directly or indirectly, for a held range or
    /// an earlier request of `request`'s owner.
    fn dependent_waiters(&self, request: &Request) -> BTreeSet<Zxid> {
        let mut dependents = BTreeSet::new();
        if !self.has_owner(request.by) {
            return dependents;
        }
        let mut obstacles: Vec<&Request> =
            self.held_by(request.by).map(|held| &held.request).collect();
        for earlier in self.queued_before(request) {
            if earlier.by == request.by {
                obstacles.push(earlier);
            } else if obstacles.iter().any(|obstacle| obstacle.conflicts(earlier)) {
                dependents.insert(earlier.waiter);
                obstacles.push(earlier);
            }
        }
        dependents
    }
}

/// Mutations.
impl RangeQueue {
    pub fn enqueue(&mut self, request: Request) {
        self.count_insertion(&request);
        self.waiters.insert((request.by, request.waiter), ());
        self.waiting.insert(request.waiter, request);
    }

    /// Grants `request`, replacing its owner's ranges in that span. Returns the replaced spans,
    /// which a downgrade may have made available to others.
    pub fn grant(&mut self, mut request: Request, token: Zxid) -> Vec<Span> {
        let converted = self.release(request.by, request.span);
        while let Some(adjacent) =
            self.mergeable_range(&request, token).map(|held| held.request.span)
        {
            let joined = self.remove_held((request.by, adjacent.start));
            request.since =
                joined.map_or(request.since, |merged| merged.request.since.min(request.since));
            let (start, end) =
                (adjacent.start.min(request.span.start), adjacent.end.max(request.span.end));
            request.span = Span { start, end };
        }
        self.insert_held(Held { request, token });
        converted
    }

    /// Releases the owner's ranges within `span` and returns the freed spans.
    pub fn release(&mut self, owner: Owner, span: Span) -> Vec<Span> {
        let held = self.held_by(owner).map(|held| held.request.span);
        let touched: Vec<Span> = held.filter(|held| held.overlaps(span)).collect();
        let cut = |whole: Span| {
            let piece = self.remove_held((owner, whole.start))?;
            for rest in whole.without(span) {
                let request = Request { span: rest, ..piece.request.clone() };
                self.insert_held(Held { request, ..piece });
            }
            Some(Span { start: whole.start.max(span.start), end: whole.end.min(span.end) })
        };
        touched.into_iter().filter_map(cut).collect()
    }

    /// Removes one request, queued or granted, and returns the freed spans.
    pub fn withdraw(&mut self, owner: Owner, waiter: Zxid) -> Vec<Span> {
        if self.waiters.contains((owner, waiter)) {
            return self.dequeue(waiter).map(|request| request.span).into_iter().collect();
        }
        let requests = self.held_by(owner).map(|held| &held.request);
        let spans = requests.filter(|held| held.waiter == waiter).map(|held| held.span);
        self.remove_held_spans(owner, spans.collect())
    }

    /// Removes all ranges and requests of `owner` and returns the freed spans.
    pub fn withdraw_all(&mut self, owner: Owner) -> Vec<Span> {
        let held = self.held_by(owner).map(|held| held.request.span).collect();
        let mut freed = self.remove_held_spans(owner, held);
        let waits: Vec<Zxid> = self.waits_of(owner).map(|request| request.waiter).collect();
        freed.extend(
            waits.into_iter().filter_map(|waiter| self.dequeue(waiter)).map(|wait| wait.span),
        );
        freed
    }

    fn remove_held_spans(&mut self, owner: Owner, spans: Vec<Span>) -> Vec<Span> {
        spans.iter().for_each(|span| drop(self.remove_held((owner, span.start))));
        spans
    }

    /// Grants the requests that `freed` unblocks, in arrival order, and returns them. Only requests
    /// that overlap a freed span can have become grantable. Ended sessions are skipped, and at most
    /// [`WORK_IN_ONE_ENTRY_MAX`] requests are granted.
    pub fn grant_waiters(
        &mut self,
        mut freed: Vec<Span>,
        token: Zxid,
        ended_sessions: &EndedSessions,
        counts: &mut SessionCounts,
    ) -> Vec<Request> {
        let mut granted = Vec::new();
        let mut from = 0;
        while granted.len() < WORK_IN_ONE_ENTRY_MAX
            && let Some(waiter) = self.next_to_grant(from, &freed, ended_sessions)
        {
            let before = self.len();
            let Some(request) = self.dequeue(waiter) else { break };
            let session = request.by.session;
            granted.push(request.clone());
            let owner_still_waits = self.waits_of(request.by).next().is_some();
            let converted = self.grant(request, token);
            counts.replace(session, before, self.len());
            // This grant can unblock an earlier request only if it converted a range or its owner
            // has other queued requests.
            from = if converted.is_empty() && !owner_still_waits { waiter + 1 } else { 0 };
            freed.extend(converted);
        }
        granted
    }

    /// Returns the first grantable request whose waiter id is at least `from`.
    fn next_to_grant(
        &self,
        from: Zxid,
        freed: &[Span],
        ended_sessions: &EndedSessions,
    ) -> Option<Zxid> {
        if freed.is_empty() {
            return None;
        }
        if self.irregular == 0 {
            let (waiter, first) = self.waiting.first()?;
            if ended_sessions.contains(first.by.session) {
                return None;
            }
            let free = match first.mode {
                LockMode::Exclusive => self.held.is_empty(),
                LockMode::Shared => self.exclusive == 0,
            };
            return free.then_some(waiter);
        }
        let is_candidate = |request: &Request| {
            freed.iter().any(|span| span.overlaps(request.span))
                && !ended_sessions.contains(request.by.session)
        };
        let mut later = self.waiting.from(from);
        later
            .find(|(_, request)| is_candidate(request) && !self.is_blocked(request))
            .map(|(waiter, _)| waiter)
    }

    fn insert_held(&mut self, held: Held) {
        self.count_insertion(&held.request);
        self.exclusive += usize::from(held.request.mode == LockMode::Exclusive);
        self.held.insert((held.request.by, held.request.span.start), held);
    }

    fn remove_held(&mut self, key: (Owner, u64)) -> Option<Held> {
        let held = self.held.remove(key)?;
        self.exclusive -= usize::from(held.request.mode == LockMode::Exclusive);
        self.count_removal(&held.request);
        Some(held)
    }

    fn dequeue(&mut self, waiter: Zxid) -> Option<Request> {
        let request = self.waiting.remove(waiter)?;
        self.waiters.remove((request.by, waiter));
        self.count_removal(&request);
        Some(request)
    }

    /// Updates `irregular`. Must be called before the request is inserted.
    fn count_insertion(&mut self, request: &Request) {
        self.irregular += self.irregularity(request);
    }

    /// Updates `irregular`. Must be called after the request is removed.
    fn count_removal(&mut self, request: &Request) {
        self.irregular -= self.irregularity(request);
    }

    fn irregularity(&self, request: &Request) -> usize {
        usize::from(!request.span.is_whole()) + usize::from(self.has_owner(request.by))
    }
}

/// The difference between two states of a [`RangeQueue`]. `None` stands for a removal.
#[derive(Encode, Decode)]
pub(super) struct RangeDelta {
    held: Vec<((Owner, u64), Option<Held>)>,
    waiting: Vec<(Zxid, Option<Request>)>,
}

impl RangeDelta {
    pub fn between(earlier: &RangeQueue, later: &RangeQueue) -> RangeDelta {
        let held = later.held.changes_since(&earlier.held);
        RangeDelta { held, waiting: later.waiting.changes_since(&earlier.waiting) }
    }

    /// Returns the owners of the new ranges and requests.
    pub fn new_owners(&self) -> impl Iterator<Item = Owner> {
        let held = self.held.iter().filter_map(|(_, held)| Some(held.as_ref()?.request.by));
        held.chain(self.waiting.iter().filter_map(|(_, request)| Some(request.as_ref()?.by)))
    }

    /// Changes the earlier state into the later. Returns the owners that this concerns.
    pub fn apply(self, queue: &mut RangeQueue, counts: &mut SessionCounts) -> Vec<Owner> {
        let held = self.held.iter().filter_map(|(key, _)| queue.remove_held(*key));
        let mut owners = Vec::from_iter(held.map(|held| held.request.by));
        owners.extend(self.waiting.iter().filter_map(|(id, _)| Some(queue.dequeue(*id)?.by)));
        owners.iter().for_each(|owner| counts.replace(owner.session, 1, 0));

        self.new_owners().for_each(|owner| counts.replace(owner.session, 0, 1));
        owners.extend(self.new_owners());
        self.held.into_iter().filter_map(|(_, held)| held).for_each(|it| queue.insert_held(it));
        self.waiting.into_iter().filter_map(|(_, wait)| wait).for_each(|it| queue.enqueue(it));
        owners
    }
}

/// Encodes only the held ranges and queued requests. Decoding rebuilds the other fields.
impl Encode for RangeQueue {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.held.encode(encoder)?;
        self.waiting.encode(encoder)
    }
}

impl<Context> Decode<Context> for RangeQueue {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let held: CowMap<(Owner, u64), Held, 32> = Decode::decode(decoder)?;
        let waiting: CowMap<Zxid, Request, 32> = Decode::decode(decoder)?;
        let mut queue = RangeQueue::default();
        held.iter().for_each(|(_, held)| queue.insert_held(held.clone()));
        waiting.iter().for_each(|(_, request)| queue.enqueue(request.clone()));
        Ok(queue)
    }
}

bincode::impl_borrow_decode!(RangeQueue);
