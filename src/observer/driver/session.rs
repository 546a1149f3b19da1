//! The observer's session: opening it, moving it between replicas, and losing it through the log or
//! by lease expiry.
//!
//! The lease stays valid until its deadline even while the session moves to another replica. The
//! leader does not expire it earlier, and no other client proposes in it. Keep-alives renew it
//! meanwhile, because the entry that confirms the move may wait behind a long download.

use super::{Connection, Driver, Health, HistoryCheck};
use crate::cluster::Event;
use crate::peers::rpc::observer::Standing;
use crate::session::{LeaseChange, Transition, revoke_grant};
use crate::tree::SessionId;

impl Driver {
    /// Gives up the session if its lease has expired.
    pub(super) fn expire_lease(&mut self, now: u64) {
        while let Some(session) = self.client.lapse(now) {
            self.lose_session(session);
        }
        if self.shared.lease.session_at(self.now).is_none()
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

    /// Handles the acknowledgment of the keep-alive that was sent at `sent`.
    pub(super) fn handle_kept_alive(&mut self, session: SessionId, sent: u64) {
        self.client.acknowledged(session, sent, self.now);
        self.extend_lease();

        let lease = &self.shared.lease;
        if let Some(deadline) = self.client.renew_moving(session, sent, self.now)
            && lease.session_at(self.now) == Some(session)
        {
            lease.extend(deadline.max(lease.deadline()));
        }

        self.health.keep_alive(self.now);
        self.breaker.reset();
    }

    fn extend_lease(&mut self) {
        if self.client.session().is_some() {
            self.shared.lease.extend(self.client.deadline());
        }
    }

    pub(super) fn carry_out(&mut self, mut transition: Transition) {
        let session = transition.session;
        match transition.lease {
            LeaseChange::Unchanged | LeaseChange::Late => {}
            LeaseChange::Began => {
                self.shared.lease.begin(session, self.client.deadline());
                self.notify(Event::SessionOpened(session));
            }
            LeaseChange::Moved => self.extend_lease(),
            LeaseChange::Lost => self.lose_session(session),
        }

        transition.results.drain(..).for_each(|result| self.deliver(result));
        transition.into_answers().for_each(|(id, answer)| self.queue_reply(id, answer));
    }

    /// Starts following a replica. All unanswered proposals will be sent to it again.
    pub(super) fn handle_connected(&mut self, upstream: Box<dyn Connection>, now: u64) {
        let host = self.client.host().clone();
        self.client.pause_timeouts(now);
        self.client.arrive(now, host);
        self.health = Health::new(self.shared.config.session_timeout.as_nanos() as u64, now);
        self.has_caught_up = false;
        self.history = HistoryCheck::new(self.published);
        self.reported_visible = 0;
        self.watermark.reported = 0;
        self.upstream = Some(upstream);
        self.send_follow();
        self.publish_status();
    }

    /// Handles the loss of a connection, unless it was already replaced.
    pub(super) fn handle_disconnected(&mut self, connection: u64, now: u64) {
        if self.upstream.take_if(|upstream| upstream.number() == connection).is_some() {
            self.client.depart(Vec::new());
            self.reset_interest();
            self.failover = None;
            self.shared.peers_down.lock().clear();
            self.cluster_status =
                Standing { term: self.cluster_status.term, ..Standing::default() };
            self.no_quorum_since = self.no_quorum_since.or(Some(now));
            self.publish_status();
        }
    }
}
