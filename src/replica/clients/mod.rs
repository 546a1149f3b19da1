//! The table of this replica's clients and their sessions.
//!
//! It scales to thousands of clients: each Ready visits only those with pending proposals, and all
//! keep-alives share one message.

pub(super) mod balance;
mod keep_alives;
mod kept;
pub mod observers;
mod requests;
#[cfg(test)]
mod tests;
pub(crate) mod watermarks;

use super::coherence::{Coherence, Extent, PendingReply};
use super::context::Context;
use super::outbox::Outbox;
use super::{Answer, Failure, SessionEvent};
use crate::session::{
    Breaker, Client, ClientId, Deadlines, LeaseChange, PendingResult, Transition, has_ended,
    revoke_grant,
};
use crate::tree::{Command, Proposal, Refusal, Reply, SessionId, Tree, Zxid};
use crate::util::splitmix::mix;
use std::collections::{BTreeMap, BTreeSet};

/// An id that no client has. A reply that is held for it waits for all local mounts.
const NO_MOUNT: ClientId = ClientId(u64::MAX);

/// The clients attached to this replica.
#[derive(Default)]
pub(crate) struct Clients {
    by_id: BTreeMap<ClientId, Client>,
    by_session: BTreeMap<SessionId, ClientId>,
    /// Clients with pending proposals.
    busy: BTreeSet<ClientId>,
    /// Clients that are resuming a predecessor's session.
    resuming: Vec<ClientId>,
    /// A lower bound on the earliest lease deadline.
    next_expiry: u64,
    /// Clients whose lease was renewed since the last `take_extended`.
    extended: Vec<ClientId>,
    breaker: Breaker,
    /// When the first keep-alive since the last acknowledgment was due.
    pub(super) unanswered_since: Option<u64>,
    /// Replies for the next Ready. Lock grants among them fail if their session is lost first.
    replies: Vec<(SessionId, u64, Answer)>,
}

impl Clients {
    pub(super) fn client(&self, id: ClientId) -> Option<&Client> {
        self.by_id.get(&id)
    }

    fn insert(&mut self, id: ClientId, client: Client) {
        for session in client.sessions() {
            self.by_session.insert(session, id);
        }
        self.by_id.insert(id, client);
        self.busy.insert(id);
    }

    fn remove(&mut self, id: ClientId) -> Option<Client> {
        self.by_session.retain(|_, owner| *owner != id);
        self.busy.remove(&id);
        self.by_id.remove(&id)
    }

    /// Returns the client that proposes, or has proposed, in `session`.
    fn owner_of(&mut self, session: SessionId) -> Option<(ClientId, &mut Client)> {
        let id = *self.by_session.get(&session)?;
        self.by_id.get_mut(&id).map(|client| (id, client))
    }

    /// Expires one overdue lease and returns its client and session. Returns `None` if none is
    /// overdue.
    fn expire_next_lease(&mut self, now: u64) -> Option<(ClientId, SessionId)> {
        if now < self.next_expiry {
            return None;
        }
        let expired =
            self.by_id.iter_mut().find_map(|(id, client)| Some((*id, client.lapse(now)?)));
        if expired.is_none() {
            let deadlines = self.by_id.values().map(Client::deadline).filter(|at| *at > 0);
            self.next_expiry = deadlines.min().unwrap_or(u64::MAX);
        }
        expired
    }

    pub(super) fn take_extended(&mut self) -> Vec<ClientId> {
        std::mem::take(&mut self.extended)
    }

    /// Returns the number of changes that await a reply.
    pub(super) fn pending_count(&self) -> usize {
        self.busy.iter().filter_map(|id| self.by_id.get(id)).map(Client::waiting).sum()
    }

    /// Calls `send` with every proposal that is due to be sent to the leader of `term`.
    pub(super) fn send_due(
        &mut self,
        term: u64,
        now: u64,
        is_leader: bool,
        mut send: impl FnMut(&Proposal),
    ) {
        let clients = &mut self.by_id;
        self.busy.retain(|id| {
            let Some(client) = clients.get_mut(id) else { return false };
            client.hand_over(term, now, is_leader, &mut send);
            client.is_busy()
        });
    }

    /// Schedules a retry after Raft has dropped proposals.
    pub(super) fn dropped(&mut self, now: u64) {
        self.by_id.values_mut().for_each(|client| client.dropped(now));
    }

    pub(super) fn reconnected(&mut self) {
        self.by_id.values_mut().for_each(Client::reconnected);
    }

    pub(super) fn leader_changed(&mut self, is_known: bool) {
        if is_known {
            self.breaker.reset();
        }
        self.by_id.values_mut().for_each(Client::leader_changed);
    }

    /// Returns the sessions to include in a keep-alive now. Empty if none is due.
    fn keep_alive(&mut self, now: u64) -> Vec<SessionId> {
        if !self.by_id.values().any(|client| client.is_keep_alive_due(now)) {
            return Vec::new();
        }

        self.unanswered_since.get_or_insert(now);
        self.by_id.values_mut().filter_map(|client| client.joins_keep_alive(now)).collect()
    }

    pub(crate) fn hasten_keep_alive(&mut self, id: ClientId) {
        self.by_id.get_mut(&id).into_iter().for_each(Client::hasten_keep_alive);
    }

    /// Renews the leases of `sessions` from a keep-alive that was sent at `sent`.
    pub(super) fn acknowledged(&mut self, sessions: &[SessionId], sent: u64, now: u64) {
        self.breaker.reset();
        self.unanswered_since = None;

        for session in sessions {
            if let Some((id, client)) = self.owner_of(*session) {
                client.acknowledged(*session, sent, now);
                client.renew_moving(*session, sent, now);
                self.extended.push(id);
            }
        }
    }

    /// Removes closed clients. Returns the id and failure of each request that has timed out.
    fn expire(
        &mut self,
        now: u64,
        deadlines: Deadlines,
        leader_known: bool,
        fail_all: bool,
    ) -> Vec<(u64, Failure)> {
        let closed: Vec<ClientId> =
            self.by_id.iter().filter(|(_, client)| client.is_gone()).map(|(id, _)| *id).collect();
        closed.into_iter().for_each(|id| drop(self.remove(id)));
        let clients = self.by_id.values_mut();
        clients.flat_map(|client| client.expire(now, deadlines, leader_known, fail_all)).collect()
    }

    /// Moves the queued replies to the outbox.
    pub(super) fn flush_replies(&mut self, outbox: &mut Outbox) {
        self.replies.drain(..).for_each(|(_, id, answer)| outbox.answer(id, answer));
    }

    /// Adds a client, which then opens a session.
    ///
    /// An existing client of the same name opens no further sessions. Otherwise the two would
    /// replace each other's sessions forever.
    pub(super) fn attach(&mut self, ctx: &Context, id: ClientId, name: &[u8]) {
        let older = self.by_id.values_mut().filter(|client| **client.name() == *name);
        older.for_each(Client::resign);
        let host = ctx.config.name.as_bytes().into();
        let seed = mix(ctx.process_id, id.0);
        let client = Client::new(host, name.into(), ctx.config.session_timeout, seed);
        self.insert(id, client);
    }

    /// Adds a client that was detached from another replica. `tree` is this replica's tree.
    pub(super) fn resume(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        coherence: &mut Coherence,
        id: ClientId,
        mut client: Client,
        tree: &Tree,
    ) {
        client.arrive(ctx.now.monotonic, ctx.config.name.as_bytes().into());
        self.insert(id, client);
        self.catch_up(ctx, outbox, coherence, id, tree);
        self.by_session.retain(|session, owner| *owner != id || !has_ended(tree, *session));
    }

    /// Removes and returns a client, with its undelivered replies. Returns `None` if it is not
    /// attached.
    pub(super) fn detach(
        &mut self,
        ctx: &Context,
        coherence: &mut Coherence,
        id: ClientId,
    ) -> Option<Client> {
        let mut client = self.remove(id)?;
        let session = client.session();
        let held = coherence.take_replies(session.unwrap_or(SessionId::NONE));
        let mut undelivered: Vec<PendingResult> =
            held.into_iter().map(PendingReply::into_result).collect();
        for (owner, id, answer) in std::mem::take(&mut self.replies) {
            if Some(owner) == session {
                undelivered.push(PendingResult { id, shows: None, answer });
            } else {
                self.replies.push((owner, id, answer));
            }
        }
        client.depart(undelivered);
        client.pause_timeouts(ctx.now.monotonic);
        Some(client)
    }

    /// Closes a client's session, and replies to request `id` once it is closed.
    pub(super) fn end_session(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        client: ClientId,
        id: u64,
    ) {
        let now = ctx.now.monotonic;
        let answer = match self.by_id.get_mut(&client) {
            None => Some(Ok(Reply::Done)),
            Some(state) => state.close(id, now),
        };
        match answer {
            Some(answer) => outbox.answer(id, answer),
            None => drop(self.busy.insert(client)),
        }
    }

    /// Opens or moves sessions as needed, and returns the sessions whose keep-alive is due.
    pub(super) fn tick(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        may_open: bool,
    ) -> Vec<SessionId> {
        let now = ctx.now.monotonic;
        if ctx.leadership.leader.is_none() {
            return Vec::new();
        }

        let mut sessions = self.keep_alive(now);
        for client in self.by_id.values_mut().filter(|it| may_open || it.session().is_some()) {
            if let Some(command) = client.session_command(ctx.config.id, ctx.applied, now) {
                outbox.propose(command);
                sessions.extend(client.slow_move(now));
            }
        }
        sessions
    }

    /// Expires all overdue session leases.
    pub(super) fn expire_leases(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        coherence: &mut Coherence,
    ) {
        while let Some((client, session)) = self.expire_next_lease(ctx.now.monotonic) {
            self.on_session_lost(outbox, coherence, client, session);
        }
    }

    /// Reports a session as lost, and turns its undelivered lock grants and queue positions into
    /// failures.
    fn on_session_lost(
        &mut self,
        outbox: &mut Outbox,
        coherence: &mut Coherence,
        client: ClientId,
        session: SessionId,
    ) {
        outbox.report(SessionEvent::Lost(client, session));
        coherence.revoke_grants(session);
        let replies = self.replies.iter_mut().filter(|(owner, ..)| *owner == session);
        replies.for_each(|(_, _, answer)| revoke_grant(answer));
    }

    /// Queues the reply to an applied proposal. Returns `false` if no local client is waiting for
    /// it.
    ///
    /// If the entry affects mounts, the reply is held until the change is visible.
    pub(super) fn answer_applied(
        &mut self,
        ctx: &Context,
        coherence: &mut Coherence,
        zxid: Zxid,
        proposal: &Proposal,
        answer: impl FnOnce() -> Answer,
        affects_mounts: bool,
    ) -> bool {
        let session = proposal.session;
        self.breaker.reset();
        let Some((client_id, client)) = self.owner_of(session) else { return false };
        let Some(id) = client.applied(session, proposal.sequence) else { return false };
        let answer = answer();
        let shows = (answer.is_ok() && affects_mounts).then_some(zxid);
        let result = client.check(session, PendingResult { id, shows, answer });
        let exempt = if proposal.command.bypasses_own_kernel() { NO_MOUNT } else { client_id };
        self.deliver(ctx, coherence, (exempt, session), Extent::Entry, result);
        true
    }

    /// Queues each reply, or holds it until its entry is visible.
    fn deliver(
        &mut self,
        ctx: &Context,
        coherence: &mut Coherence,
        caller: (ClientId, SessionId),
        extent: Extent,
        results: impl IntoIterator<Item = PendingResult>,
    ) {
        for result in results {
            match result.shows {
                Some(index) => coherence.hold(caller, index, extent, result, ctx.now.monotonic),
                None => self.replies.push((caller.1, result.id, result.answer)),
            }
        }
    }

    fn catch_up(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        coherence: &mut Coherence,
        id: ClientId,
        tree: &Tree,
    ) {
        let client = self.by_id.get_mut(&id).expect("the client is attached");
        for transition in client.catch_up(tree) {
            self.carry_out(ctx, outbox, coherence, id, transition);
        }
    }

    /// Reconciles all clients with a restored tree.
    pub(super) fn on_restored(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        coherence: &mut Coherence,
        tree: &Tree,
    ) {
        for id in Vec::from_iter(self.by_id.keys().copied()) {
            self.catch_up(ctx, outbox, coherence, id, tree);
        }
        self.by_session.retain(|session, _| !has_ended(tree, *session));
    }

    /// Handles the end of a session in the log, and fails its pending requests.
    pub(super) fn session_ended(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        coherence: &mut Coherence,
        session: SessionId,
    ) {
        let Some((id, client)) = self.owner_of(session) else { return };

        if let Some(transition) = client.on_session_ended(session) {
            self.carry_out(ctx, outbox, coherence, id, transition);
        }
        self.by_session.remove(&session);
    }

    /// Updates local clients after an entry has opened or moved a session.
    pub(super) fn on_session_command(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        coherence: &mut Coherence,
        command: &Command,
        reply: &Result<Reply, Refusal>,
    ) {
        let offer = |id: ClientId, client: &mut Client| {
            Some((id, client.on_session_command(command, reply, ctx.now.monotonic)?))
        };
        let accepted = match *command {
            Command::OpenSession { replica, .. } if replica == ctx.config.id => {
                self.by_id.iter_mut().find_map(|(id, client)| offer(*id, client))
            }
            Command::MoveSession { session, replica, .. } if replica == ctx.config.id => {
                self.owner_of(session).and_then(|(id, client)| offer(id, client))
            }
            Command::MoveSession { session, moves, .. } if reply.is_ok() => {
                // If the session has moved away without `depart`, the local client is stale.
                if let Some((id, client)) = self.owner_of(session)
                    && client.moved_on(session, moves)
                {
                    self.session_ended(ctx, outbox, coherence, session);
                    self.remove(id);
                }
                None
            }
            _ => None,
        };

        if let Some((id, transition)) = accepted {
            self.carry_out(ctx, outbox, coherence, id, transition);
        }
    }

    fn carry_out(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        coherence: &mut Coherence,
        id: ClientId,
        mut transition: Transition,
    ) {
        let session = transition.session;
        match transition.lease {
            LeaseChange::Unchanged => {}
            LeaseChange::Late => _ = self.by_session.insert(session, id),
            LeaseChange::Began | LeaseChange::Moved => {
                self.by_session.insert(session, id);
                self.busy.insert(id);
                self.next_expiry = self.next_expiry.min(self.by_id[&id].deadline());
                outbox.report(SessionEvent::Opened(id, session));
            }
            LeaseChange::Lost => self.on_session_lost(outbox, coherence, id, session),
        }

        self.deliver(ctx, coherence, (id, session), Extent::Log, transition.results.drain(..));
        transition.into_answers().for_each(|(request, answer)| outbox.answer(request, answer));
    }
}
