//! The session table, from which the leader expires sessions that stop sending keep-alives.
//!
//! The client's side of the protocol is its session lease, which always ends first.

use super::outbox::Outbox;
use crate::session::RETRY_AFTER;
use crate::tree::{Command, ReplicaId, SessionId, SessionView, Tree};
use std::collections::BTreeMap;

/// The most that one gap between ticks adds to a session's silence. After a longer one, the leader
/// may not have read its keep-alives yet.
const SILENCE_STEP_MAX: u64 = 250_000_000;
/// The most that such a gap counts toward a session's timeout.
const TIMEOUT_STEP_MAX: u64 = 1_000_000_000;

/// All sessions that are open in the applied log.
#[derive(Default)]
pub(crate) struct SessionTable {
    live: BTreeMap<SessionId, LiveSession>,
    /// When the leader last added to the sessions' silence.
    counted_at: u64,
}

struct LiveSession {
    replica: ReplicaId,
    timeout: u64,
    /// When the leader last received a keep-alive.
    last_keep_alive: u64,
    /// The time for which this replica has led without a keep-alive other than a move, in any term.
    /// It proves nothing, because another leader may have received one.
    silence: u64,
    /// Set once its expiry is proposed: when to propose it again.
    expiry_retry_at: Option<u64>,
}

impl SessionTable {
    pub(crate) fn opened(&mut self, view: &SessionView, now: u64) {
        let timeout = u64::from(view.timeout_ms) * 1_000_000;
        let live = LiveSession {
            replica: view.replica,
            timeout,
            last_keep_alive: now,
            silence: 0,
            expiry_retry_at: None,
        };
        self.live.insert(view.session, live);
    }

    pub(crate) fn ended(&mut self, session: SessionId) {
        self.live.remove(&session);
    }

    /// Rebuilds the table from a restored tree.
    pub(crate) fn reload(&mut self, tree: &Tree, now: u64) {
        self.live.clear();
        for view in tree.sessions() {
            self.opened(&view, now);
        }
    }

    /// Returns the replica through which the session proposes.
    pub(crate) fn replica(&self, session: SessionId) -> Option<ReplicaId> {
        self.live.get(&session).map(|live| live.replica)
    }

    /// Returns the number of sessions that propose through `replica`.
    pub(crate) fn count_on(&self, replica: ReplicaId) -> usize {
        self.live.values().filter(|live| live.replica == replica).count()
    }

    /// Gives every session a full timeout. Called when this replica becomes leader.
    pub(crate) fn elected(&mut self, now: u64) {
        self.counted_at = now;
        for live in self.live.values_mut() {
            (live.last_keep_alive, live.expiry_retry_at) = (now, None);
        }
    }

    /// Restarts the timeout. Returns `None` if the session has ended or is being expired.
    fn extend(&mut self, session: SessionId, now: u64) -> Option<&mut LiveSession> {
        let live = self.live.get_mut(&session).filter(|live| live.expiry_retry_at.is_none())?;
        live.last_keep_alive = now;
        Some(live)
    }

    /// Records a keep-alive. Returns `false` if the session has ended or is being expired.
    fn renew(&mut self, session: SessionId, now: u64) -> bool {
        let Some(live) = self.extend(session, now) else { return false };
        live.silence = 0;
        true
    }

    pub(crate) fn is_alive(&self, session: SessionId) -> bool {
        self.live.get(&session).is_some_and(|live| live.expiry_retry_at.is_none())
    }

    /// Returns the sessions from which this replica, as leader, has not heard for `time`.
    pub(crate) fn silent_for(&self, time: u64) -> Vec<SessionId> {
        self.live.iter().filter(|(_, live)| live.silence >= time).map(|(id, _)| *id).collect()
    }

    /// Marks the sessions that have timed out as expiring, and returns those whose expiry must be
    /// proposed now.
    fn take_expired(&mut self, now: u64) -> Vec<SessionId> {
        let mut expired = Vec::new();
        for (session, live) in &mut self.live {
            let due = live.expiry_retry_at.unwrap_or(live.last_keep_alive + live.timeout);
            if now >= due {
                live.expiry_retry_at = Some(now + RETRY_AFTER);
                expired.push(*session);
            }
        }
        expired
    }

    /// Handles a keep-alive from replica `from`, and removes the sessions that it did not renew.
    pub(crate) fn renew_all(&mut self, from: ReplicaId, sessions: &mut Vec<SessionId>, now: u64) {
        sessions.retain(|id| self.replica(*id) == Some(from) && self.renew(*id, now));
    }

    /// Returns `false` if the command moves a session that is about to expire.
    ///
    /// A move counts as a keep-alive, because the client's new lease starts when it requested the
    /// move. It does not end the silence: a client on a slow link can request moves for ever, and
    /// its ZooKeeper gateway times no session without a lease.
    pub(crate) fn admit_move(&mut self, command: &Command, now: u64) -> bool {
        match command {
            Command::MoveSession { session, .. } => self.extend(*session, now).is_some(),
            _ => true,
        }
    }

    /// Proposes the expiry of the sessions that have timed out. Called on the leader.
    pub(crate) fn expire(&mut self, now: u64, outbox: &mut Outbox) {
        let step = now.saturating_sub(std::mem::replace(&mut self.counted_at, now));
        let pause = step.saturating_sub(TIMEOUT_STEP_MAX);
        for live in self.live.values_mut() {
            live.silence += step.min(SILENCE_STEP_MAX);
            live.last_keep_alive = now.min(live.last_keep_alive + pause);
        }

        let sessions = self.take_expired(now);
        if !sessions.is_empty() {
            outbox.propose(Command::ExpireSessions { sessions });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_restarts_the_timeout_but_not_the_silence() {
        const SECOND: u64 = 1_000_000_000;
        let session = SessionId(1);
        let replica = ReplicaId(1);
        let live = LiveSession {
            replica,
            timeout: 4 * SECOND,
            last_keep_alive: 0,
            silence: SECOND,
            expiry_retry_at: None,
        };
        let mut table = SessionTable { live: [(session, live)].into(), counted_at: 0 };

        let command = Command::MoveSession { session, nonce: 0, moves: 1, replica };
        assert!(table.admit_move(&command, 3 * SECOND));
        assert!(table.take_expired(6 * SECOND).is_empty());
        assert_eq!(table.silent_for(SECOND), [session]);

        table.renew_all(replica, &mut vec![session], 6 * SECOND);
        assert!(table.silent_for(SECOND).is_empty());
    }
}
