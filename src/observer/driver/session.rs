//! The observer's session: opening it, moving it between replicas, and losing it through the log or
//! by lease expiry.
//!
//! The lease stays valid until its deadline even while the session moves to another replica. The
//! leader does not expire it earlier, and no other client proposes in it.

use super::{Driver, Health, ObserverKind, Upstream};
use crate::cluster::{Event, Failure, clock};
use crate::peers::rpc::observer::Standing;
use crate::session::{PendingResult, revoke_grant};
use crate::tree::{Command, Refusal, Reply, SessionId, Tree};
use std::time::Instant;

impl Driver {
    /// Gives up the session if its lease has expired.
    pub(super) fn expire_lease(&mut self, now: u64) {
        while let Some(session) = self.client.lapse(now) {
            self.lose_session(session);
        }
        if self.shared.lease.session().is_none()
            && let Some((session, results)) = self.client.give_up()
        {
            self.lose_session(session);
            results.into_iter().for_each(|result| self.deliver(result));
        }
    }

    /// Ends the lease and notifies the mount. Deferred replies no longer grant the session's locks
    /// or queue positions.
    fn lose_session(&mut self, session: SessionId) {
        self.shared.lease.end();
        self.deferred_replies.iter_mut().for_each(|reply| revoke_grant(&mut reply.answer));
        self.notify(Event::SessionLost(session));
    }

    /// Releases unlinked inodes, which the tree keeps until every session has released them. Only a
    /// process without a mount does this here.
    pub(super) fn release_orphans(&mut self) {
        let is_due = self.shared.config.guest == ObserverKind::Process
            && self.orphan_rounds.try_start(Instant::now());
        let Some(session) = self.client.session().filter(|_| is_due) else { return };

        let commands = self.shared.tree.read().letting_go(session);
        for command in commands {
            self.submit(session, command, self.orphan_rounds.callback(), clock::now());
        }
    }

    pub(super) fn extend_lease(&mut self) {
        if self.client.session().is_some() {
            self.shared.lease.extend(self.client.deadline());
        }
    }

    /// Handles an applied command that opened or moved a session.
    pub(super) fn handle_session_command(
        &mut self,
        command: &Command,
        reply: &Result<Reply, Refusal>,
    ) {
        let session = match (reply, command) {
            (Ok(Reply::Session { session }), _) => *session,
            // The log has a session of this client that it did not know of. It has applied that
            // entry now, so retry.
            (Err(Refusal::SessionExpired), Command::OpenSession { nonce, .. }) => {
                return self.client.ask_again(*nonce);
            }
            _ => return,
        };
        let now = clock::now();
        match *command {
            Command::OpenSession { nonce, .. } if self.client.opened(session, nonce) => {
                let (awaiting, dropped) = self.client.settle(session, now);
                self.shared.lease.begin(session, self.client.deadline());
                self.fail_all(dropped);
                self.notify(Event::SessionOpened(session));
                self.reply_with_session(awaiting, session);
            }
            Command::MoveSession { moves, .. } => {
                let was_resuming = self.client.is_resuming();
                if let Some((awaiting, results)) = self.client.moved(session, moves) {
                    if was_resuming {
                        self.shared.lease.begin(session, self.client.deadline());
                        self.notify(Event::SessionOpened(session));
                    }
                    self.extend_lease();
                    self.reply_with_session(awaiting, session);
                    results.into_iter().for_each(|told| self.deliver(told));
                }
            }
            _ => {}
        }
    }

    fn reply_with_session(&mut self, awaiting: Vec<u64>, session: SessionId) {
        awaiting.into_iter().for_each(|id| self.queue_reply(id, Ok(Reply::Session { session })));
    }

    fn fail_all(&mut self, dropped: Vec<u64>) {
        dropped.into_iter().for_each(|id| self.queue_reply(id, Err(Failure::SessionLost)));
    }

    /// Handles the end of a session in the log. Sessions of other clients are ignored.
    pub(super) fn session_ended(&mut self, session: SessionId) {
        if !self.client.sessions().any(|own| own == session) {
            return;
        }
        let had_lease = self.client.ended(session);
        let (dropped, results) = self.client.drop_pending(session);
        if had_lease {
            self.lose_session(session);
        }
        results.into_iter().for_each(|result| self.deliver(result));
        self.fail_all(dropped);
    }

    /// Recovers the results of pending proposals and the session's state from a snapshot, whose
    /// entries were not applied one by one.
    pub(super) fn recover_from_snapshot(&mut self, tree: &Tree) {
        let Some(session) = self.client.sessions().last() else { return };
        for (id, answer) in self.client.look_up(tree) {
            let visible_at = answer.is_ok().then_some(tree.zxid());
            let results =
                self.client.check(session, PendingResult { id, shows: visible_at, answer });
            results.into_iter().for_each(|told| self.deliver(told));
        }
        let own_sessions: Vec<SessionId> = self.client.sessions().collect();
        for session in own_sessions.into_iter().filter(|session| tree.session(*session).is_none()) {
            self.session_ended(session);
        }
    }

    /// Starts following a replica. All unanswered proposals will be sent to it again.
    pub(super) fn handle_connected(&mut self, upstream: Upstream, now: u64) {
        let host = self.client.host().clone();
        self.client.pause_timeouts(now);
        self.client.arrive(now, host);
        self.health = Health::new(self.shared.config.session_timeout.as_nanos() as u64, now);
        self.has_caught_up = false;
        self.reported_visible = 0;
        self.upstream = Some(upstream);
        self.send_follow();
        self.publish_status();
    }

    /// Handles the loss of a connection, unless it was already replaced.
    pub(super) fn handle_disconnected(&mut self, connection: u64, now: u64) {
        if self.upstream.take_if(|upstream| upstream.number == connection).is_some() {
            self.client.depart(Vec::new());
            self.reset_interest();
            self.failover = None;
            self.cluster_status =
                Standing { term: self.cluster_status.term, ..Standing::default() };
            self.no_quorum_since = self.no_quorum_since.or(Some(now));
            self.publish_status();
        }
    }
}
