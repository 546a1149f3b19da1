//! Admission and timeouts of the requests of this replica's clients.

use super::Clients;
use crate::replica::Failure;
use crate::replica::context::Context;
use crate::replica::outbox::Outbox;
use crate::session::ClientId;
use crate::tree::{Command, Reply, SessionId};

impl Clients {
    /// Returns whether new requests fail immediately, because there is no leader or earlier ones
    /// timed out.
    pub(crate) fn fails_fast(&self, ctx: &Context) -> bool {
        ctx.is_leader_overdue() || self.breaker.is_open(ctx.now.monotonic)
    }

    /// Queues a command in its session. `admitted` is the result of the caller's checks, which
    /// counts only if the session exists and the cluster is available.
    pub(crate) fn submit(
        &mut self,
        ctx: &Context,
        id: u64,
        session: SessionId,
        command: Command,
        admitted: Result<(), Failure>,
    ) -> Result<(), Failure> {
        let unavailable = self.fails_fast(ctx);
        let (client, state) = self.owner_of(session).ok_or(Failure::SessionLost)?;
        if unavailable {
            return Err(Failure::NoQuorum);
        }
        admitted?;
        state.submit(id, session, command, ctx.now.monotonic)?;
        self.busy.insert(client);
        Ok(())
    }

    pub(crate) fn await_session(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        client: ClientId,
        id: u64,
    ) {
        let (now, unavailable) = (ctx.now.monotonic, self.fails_fast(ctx));
        let answer = match self.by_id.get_mut(&client) {
            None => Err(Failure::SessionLost),
            Some(client) => match client.session() {
                Some(session) => Ok(Reply::Session { session }),
                None if unavailable => Err(Failure::NoQuorum),
                None => return client.await_session(id, now),
            },
        };
        outbox.answer(id, answer);
    }

    /// Fails the changes and waits for a session that have timed out, and then the expired
    /// `barriers`. While this replica `is_catching_up`, there is a quorum nonetheless.
    pub(crate) fn expire_requests(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        barriers: Vec<u64>,
        is_catching_up: bool,
        fail_all: bool,
    ) {
        let now = ctx.now.monotonic;
        let leader_known = ctx.leadership.leader.is_some();
        let mut failed = self.expire(now, ctx.deadlines, leader_known, fail_all);
        failed.extend(barriers.into_iter().map(|id| (id, Failure::NoQuorum)));
        if !failed.is_empty() && !is_catching_up {
            self.breaker.trip(now);
        }

        for (id, failure) in failed {
            outbox.answer(id, Err(if is_catching_up { Failure::Unknown } else { failure }));
        }
    }
}
