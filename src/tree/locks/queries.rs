//! Read-only queries on the lock table.

use super::counts::SessionCounts;
use super::queue::RangeQueue;
use super::ranges::{Held, Owner, Request, Span};
use super::tickets::{Ticket, TicketQueue};
use super::{LockGrant, LockTable};
use crate::tree::{Ino, Lock, LockMode, LockView, Name, SessionId, Stamp, Zxid};

/// A holder or waiter. Unlike a [`LockView`], it needs no allocation and no queue position.
pub(crate) struct LockRequest {
    /// The locked file or `lock` directory.
    pub ino: Ino,
    pub since: Stamp,
    pub is_granted: bool,
}

impl LockView {
    /// Returns the kind of lock: `ticket`, `flock` or `fcntl`. An `fcntl` lock on the whole file is
    /// reported as `flock`, because the two cannot be distinguished.
    pub fn door(&self) -> &'static str {
        let span = Span { start: self.start, end: self.end };
        match self.ticket {
            Some(_) => "ticket",
            None if span.is_whole() => "flock",
            None => "fcntl",
        }
    }
}

impl LockTable {
    /// Returns the holders and then the waiters of a file or `lock` directory. Waiters are in
    /// arrival order.
    pub fn of(&self, ino: Ino) -> Vec<LockView> {
        let mut views = Vec::new();
        if let Some(queue) = self.directories.get(ino) {
            push_ticket_views(ino, queue, &mut views);
        }
        if let Some(queue) = self.ranges.get(ino) {
            push_range_views(ino, queue, &mut views);
        }
        views
    }

    /// Returns the holder or waiter that a ticket inode represents.
    pub fn ticket(&self, ticket: Ino) -> Option<LockView> {
        let (directory, sequence) = *self.tickets.get(ticket)?;
        let queue = self.directories.get(directory)?;
        let found = queue.get(sequence)?;
        Some(view_of_ticket(directory, sequence, found, queue.position(sequence)))
    }

    /// Returns the directory, sequence number and name of a ticket, or `None` if the inode is not a
    /// ticket.
    pub fn ticket_place(&self, ticket: Ino) -> Option<(Ino, u64, &Name)> {
        let (directory, sequence) = *self.tickets.get(ticket)?;
        let found = self.directories.get(directory)?.get(sequence)?;
        Some((directory, sequence, &found.name))
    }

    /// Returns the first holder of a file or `lock` directory.
    pub fn holder(&self, ino: Ino) -> Option<LockView> {
        let held = self.ranges.get(ino).and_then(|queue| queue.held().next());
        let ticket = || {
            let (sequence, head) = self.directories.get(ino)?.after(0).next()?;
            Some(view_of_ticket(ino, sequence, head, 0)).filter(|view| view.token.is_some())
        };
        held.map(|held| view_of_held(ino, held)).or_else(ticket)
    }

    /// Returns the fencing token of the first range that `owner` holds in a file.
    pub fn token(&self, ino: Ino, owner: Owner) -> Option<Zxid> {
        Some(self.ranges.get(ino)?.held_by(owner).next()?.token)
    }

    /// Returns the smallest span that contains all ranges that `owner` holds in a file.
    pub(crate) fn extent(&self, ino: Ino, owner: Owner) -> Option<Span> {
        let spans = self.ranges.get(ino)?.held_by(owner).map(|held| held.request.span);
        spans.reduce(|first, next| Span { end: next.end, ..first })
    }

    /// Returns the session of each granted range of an inode.
    pub(crate) fn range_holders(&self, ino: Ino) -> impl Iterator<Item = SessionId> {
        let held = self.ranges.get(ino).into_iter().flat_map(|queue| queue.held());
        held.map(|range| range.request.by.session)
    }

    /// Returns whether a session accepted by `is_holder` holds the lock `ino`. That means an
    /// exclusive lock on the whole file, a slot of a `lock` directory, or a granted ticket.
    pub fn is_held_by(&self, ino: Ino, is_holder: impl Fn(SessionId) -> bool) -> bool {
        let exclusive_holder = self.ranges.get(ino).and_then(|queue| {
            let first = &queue.held().next()?.request;
            let is_whole = merged_span(queue, first).is_whole();
            (is_whole && first.mode == LockMode::Exclusive).then_some(first.by.session)
        });
        let slots = self.directories.get(ino).into_iter().flat_map(|queue| queue.holders());
        let ticket = self.ticket(ino).filter(|it| it.token.is_some()).map(|it| it.session);
        slots.chain(exclusive_holder).chain(ticket).any(is_holder)
    }

    /// Returns the state of the range request `waiter`, or `None` if it was released or canceled.
    pub fn outcome(&self, ino: Ino, waiter: Zxid) -> Option<LockGrant> {
        Some(match self.ranges.get(ino)?.outcome(waiter)? {
            Some(token) => LockGrant::Held { token },
            None => LockGrant::Queued { waiter },
        })
    }

    /// Returns the number of holders and waiters.
    pub fn len(&self) -> usize {
        self.range_count + self.tickets.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns all holders and waiters, ordered by inode.
    pub fn all(&self) -> Vec<LockView> {
        let mut views = Vec::new();
        for (ino, queue) in self.directories.iter() {
            push_ticket_views(ino, queue, &mut views);
        }
        for (ino, queue) in self.ranges.iter() {
            push_range_views(ino, queue, &mut views);
        }
        views.sort_by_key(|view| view.ino);
        views
    }

    /// Returns all holders and waiters. Visits no empty queue.
    pub(crate) fn requests(&self) -> impl Iterator<Item = LockRequest> {
        let tickets = self.tickets.iter().filter_map(|(_, &(ino, sequence))| {
            let ticket = self.directories.get(ino)?.get(sequence)?;
            Some(LockRequest { ino, since: ticket.since, is_granted: ticket.token.is_some() })
        });
        tickets.chain(self.ranges.iter().flat_map(|(ino, queue)| {
            let held = queue.held().map(|held| (held.request.since, true));
            let all = held.chain(queue.waiting().map(|request| (request.since, false)));
            all.map(move |(since, is_granted)| LockRequest { ino, since, is_granted })
        }))
    }

    /// Returns the sequence number, name and inode of each ticket after `sequence`, in queue order.
    /// Pass 0 for all tickets.
    pub fn tickets_after(
        &self,
        directory: Ino,
        sequence: u64,
    ) -> impl Iterator<Item = (u64, &Name, Ino)> {
        let queue = self.directories.get(directory);
        let tickets = queue.into_iter().flat_map(move |queue| queue.after(sequence));
        tickets.map(|(sequence, ticket)| (sequence, &ticket.name, ticket.ino))
    }

    /// Returns the directories that have a ticket queue.
    pub fn directories(&self) -> impl Iterator<Item = Ino> {
        self.directories.iter().map(|(ino, _)| ino)
    }

    /// Returns whether `owner` holds or waits for any byte of `span`.
    pub fn has_claim(&self, ino: Ino, owner: Owner, span: Span) -> bool {
        self.ranges.get(ino).is_some_and(|queue| {
            let held = queue.held_by(owner).map(|held| &held.request);
            held.chain(queue.waits_of(owner)).any(|request| request.span.overlaps(span))
        })
    }

    /// Returns whether the session holds an exclusive lock on any byte of the file.
    pub fn has_a_byte(&self, ino: Ino, session: SessionId) -> bool {
        let mut held = self.ranges.get(ino).into_iter().flat_map(|queue| queue.held());
        held.any(|range| {
            range.request.by.session == session && range.request.mode == LockMode::Exclusive
        })
    }

    /// Returns the waiter ids of the owner's queued requests in a file.
    pub fn waits_of(&self, ino: Ino, owner: Owner) -> Vec<Zxid> {
        let queue = self.ranges.get(ino).into_iter();
        queue.flat_map(|queue| queue.waits_of(owner)).map(|request| request.waiter).collect()
    }

    /// Returns the session's tickets in `directory` that process `pid` requested under `name` after
    /// the zxid `after`.
    pub fn tickets_asked_for(
        &self,
        session: SessionId,
        directory: Ino,
        name: &[u8],
        pid: u32,
        after: Zxid,
    ) -> Vec<Ino> {
        let Some(queue) = self.directories.get(directory) else { return Vec::new() };
        let owned = self.session_tickets.from((session, directory, 0));
        let owned = owned.map(|(place, ())| place);
        let owned =
            owned.take_while(|(owner, parent, _)| (*owner, *parent) == (session, directory));
        let tickets = owned.filter_map(|(_, _, sequence)| queue.get(sequence));
        tickets
            .filter(|ticket| {
                ticket.waiter > after && ticket.process.pid == pid && *ticket.name == *name
            })
            .map(|ticket| ticket.ino)
            .collect()
    }

    /// Returns the lowest held range that conflicts with such a request, like `F_GETLK`. The range
    /// is merged with its owner's adjacent ranges of the same mode.
    pub fn conflict(&self, ino: Ino, owner: Owner, span: Span, mode: LockMode) -> Option<LockView> {
        let queue = self.ranges.get(ino)?;
        let conflicts = |held: &&Held| {
            held.request.by != owner
                && held.request.span.overlaps(span)
                && (mode == LockMode::Exclusive || held.request.mode == LockMode::Exclusive)
        };
        let first = queue.held().filter(conflicts).min_by_key(|held| held.request.span.start)?;
        let Span { start, end } = merged_span(queue, &first.request);
        Some(LockView { start, end, ..view_of_held(ino, first) })
    }

    /// Returns the number of locks that a session holds or waits for. All ranges of one owner in
    /// one file count as one.
    pub fn count_of(&self, session: SessionId) -> usize {
        self.files_of(session).count() + self.tickets_of(session).count()
    }
}

/// What the limits on locks need.
impl LockTable {
    /// Returns the number of ranges and tickets of each session that has any.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (SessionId, usize)> {
        self.counts.iter()
    }

    /// Returns whether [`LockTable::lock`] would add a range or a waiter.
    pub(crate) fn would_grow(&self, session: SessionId, zxid: Zxid, lock: &Lock) -> bool {
        if lock.start > lock.end {
            return false;
        }
        let Some(queue) = self.ranges.get(lock.ino) else { return true };

        let request = Request::new(session, zxid, 0, lock);
        if queue.covering_token(&request).is_some() {
            return false;
        }
        if queue.is_blocked(&request) {
            return lock.wait;
        }

        let mut trial = RangeQueue::clone(queue);
        trial.grant(request, zxid);
        trial.len() > queue.len()
    }

    /// Returns the user who has locked the range that releasing `span` would cut in two.
    pub(crate) fn user_of_split_range(&self, ino: Ino, owner: Owner, span: Span) -> Option<u32> {
        let mut held = self.ranges.get(ino)?.held_by(owner).map(|held| &held.request);
        let split = held.find(|held| held.span.start < span.start && span.end < held.span.end)?;
        Some(split.process.uid)
    }

    pub(super) fn count_requests(&self) -> SessionCounts {
        let mut counts = SessionCounts::default();

        for (_, queue) in self.ranges.iter() {
            let requests = queue.held().map(|held| &held.request).chain(queue.waiting());
            requests.for_each(|request| counts.replace(request.by.session, 0, 1));
        }
        for (_, queue) in self.directories.iter() {
            queue.after(0).for_each(|(_, ticket)| counts.replace(ticket.session, 0, 1));
        }
        counts
    }

    /// Compares the sessions' counts with the queues.
    pub(crate) fn check_counts(&self) -> Result<(), String> {
        match self.count_requests() {
            counted if counted == self.counts => Ok(()),
            counted => Err(format!("sessions have {counted:?} locks, not {:?}", self.counts)),
        }
    }
}

/// Returns the span of `held`, merged with its owner's adjacent ranges of the same mode.
fn merged_span(queue: &RangeQueue, held: &Request) -> Span {
    let mut whole = held.span;
    let mut run: Option<Span> = None;
    for next in queue.held_by(held.by).map(|held| &held.request) {
        if next.mode != held.mode {
            continue;
        }
        let start =
            run.filter(|run| next.span.touches(*run)).map_or(next.span.start, |run| run.start);
        let joined = Span { start, end: next.span.end };
        if joined.overlaps(held.span) {
            whole = joined;
        }
        run = Some(joined);
    }
    whole
}

fn push_ticket_views(directory: Ino, queue: &TicketQueue, views: &mut Vec<LockView>) {
    let tickets = queue.after(0).enumerate();
    views.extend(tickets.map(|(position, (sequence, ticket))| {
        view_of_ticket(directory, sequence, ticket, position)
    }));
}

fn push_range_views(ino: Ino, queue: &RangeQueue, views: &mut Vec<LockView>) {
    views.extend(queue.held().map(|held| view_of_held(ino, held)));
    let waiting = queue.positions();
    views.extend(
        waiting.map(|(request, position)| LockView { position, ..view_of_request(ino, request) }),
    );
}

fn view_of_ticket(directory: Ino, sequence: u64, ticket: &Ticket, position: usize) -> LockView {
    LockView {
        ino: directory,
        ticket: Some((ticket.name.clone(), ticket.ino)),
        session: ticket.session,
        owner: 0,
        start: 0,
        end: i64::MAX as u64,
        mode: LockMode::Exclusive,
        pid: ticket.process.pid,
        uid: ticket.process.uid,
        command: ticket.process.command.clone(),
        since: ticket.since,
        waiter: ticket.waiter,
        token: ticket.token,
        position: if ticket.token.is_some() { 0 } else { position },
        sequence,
    }
}

fn view_of_held(ino: Ino, held: &Held) -> LockView {
    LockView { token: Some(held.token), ..view_of_request(ino, &held.request) }
}

fn view_of_request(ino: Ino, request: &Request) -> LockView {
    LockView {
        ino,
        ticket: None,
        session: request.by.session,
        owner: request.by.owner,
        start: request.span.start,
        end: request.span.end,
        mode: request.mode,
        pid: request.process.pid,
        uid: request.process.uid,
        command: request.process.command.clone(),
        since: request.since,
        waiter: request.waiter,
        token: None,
        position: 0,
        sequence: 0,
    }
}
