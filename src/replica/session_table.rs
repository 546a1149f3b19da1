//! The session table, from which the leader expires sessions that stop sending keep-alives.
//!
//! The client's side of the protocol is its session lease, which always ends first.

use super::outbox::Outbox;
use crate::session::RETRY_AFTER;
use crate::tree::{Command, ReplicaId, SessionId, SessionView, Tree};
use crate::util::rules::Rule;
use std::collections::BTreeMap;

/// The most that one gap between ticks adds to a session's silence. After a longer one, the leader
/// may not have read its keep-alives yet.
const SILENCE_STEP_MAX: u64 = 250_000_000;
/// The most that such a gap counts toward a session's timeout.
const TIMEOUT_STEP_MAX: u64 = 1_000_000_000;

/// The longest gap between two requests of a client that is still waiting for its move.
const MOVE_GAP_MAX: u64 = 2 * RETRY_AFTER;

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
    /// The time for which this replica has led since then, in any term. It proves nothing, because
    /// another leader may have received one.
    silence: u64,
    moves: Option<MoveRequests>,
    /// Set once its expiry is proposed: when to propose it again.
    expiry_retry_at: Option<u64>,
}

/// When the first and the last of a client's latest series of requests for a move arrived.
#[derive(Clone, Copy)]
struct MoveRequests {
    first: u64,
    last: u64,
}

impl LiveSession {
    fn record_move(&mut self, now: u64) {
        let series = self.moves.filter(|moves| now <= moves.last + MOVE_GAP_MAX);
        let first = series.map_or(now, |moves| moves.first);
        self.moves = Some(MoveRequests { first, last: now });
    }

    /// Returns whether the client has requested a move for `time`, and may still be waiting.
    fn is_moving_for(&self, time: u64, now: u64) -> bool {
        self.moves.is_some_and(|it| it.last >= it.first + time && now < it.last + RETRY_AFTER)
    }
}

impl SessionTable {
    pub(crate) fn opened(&mut self, view: &SessionView, now: u64) {
        let timeout = u64::from(view.timeout_ms) * 1_000_000;
        let live = LiveSession {
            replica: view.replica,
            timeout,
            last_keep_alive: now,
            silence: 0,
            // A move that the client sees too late is applied, and requested again.
            moves: self.live.get(&view.session).and_then(|live| live.moves),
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
        for live in self.live.values_mut().filter(|_| Rule::ElectionRestartsTimeouts.holds()) {
            (live.last_keep_alive, live.expiry_retry_at) = (now, None);
        }
    }

    /// Records a keep-alive. Returns `false` if the session has ended or is being expired.
    fn renew(&mut self, session: SessionId, now: u64) -> bool {
        match self.live.get_mut(&session) {
            Some(live) if live.expiry_retry_at.is_none() => {
                live.last_keep_alive = now;
                live.silence = 0;
                true
            }
            _ => false,
        }
    }

    pub(crate) fn is_alive(&self, session: SessionId) -> bool {
        self.live.get(&session).is_some_and(|live| live.expiry_retry_at.is_none())
    }

    /// Returns the sessions from which this replica, as leader, has not heard for `time`.
    ///
    /// A session that has been moving for that long counts too. On a slow link its keep-alives can
    /// go on indefinitely, while it proposes nothing, not even the expiry of a ZooKeeper session.
    pub(crate) fn silent_for(&self, time: u64) -> Vec<SessionId> {
        let is_silent =
            |live: &LiveSession| live.silence >= time || live.is_moving_for(time, self.counted_at);
        self.live.iter().filter(|(_, live)| is_silent(live)).map(|(id, _)| *id).collect()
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
    /// move.
    pub(crate) fn admit_move(&mut self, command: &Command, now: u64) -> bool {
        let Command::MoveSession { session, .. } = command else { return true };

        if let Some(live) = self.live.get_mut(session) {
            live.record_move(now);
        }
        self.renew(*session, now)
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

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn a_session_that_keeps_requesting_a_move_is_silent_in_spite_of_its_keep_alives() {
        let session = SessionId(1);
        let replica = ReplicaId(1);
        let view = SessionView {
            session,
            host: "host".as_bytes().into(),
            client: "mount".as_bytes().into(),
            replica,
            opened: 0,
            timeout_ms: 10_000,
            ephemerals: 0,
            locks: 0,
        };
        let mut table = SessionTable::default();
        table.opened(&view, 0);
        let command = Command::MoveSession { session, nonce: 0, moves: 1, replica };

        let moves = [true, false, false, true, true, true, false];
        let mut silent = Vec::new();
        for (now, is_moving) in (0..).map(|turn| turn * SECOND).zip(moves) {
            table.counted_at = now;
            if is_moving {
                assert!(table.admit_move(&command, now));
                table.opened(&view, now);
            }
            table.renew_all(replica, &mut vec![session], now);
            silent.push(table.silent_for(SECOND) == [session]);
        }

        assert_eq!(silent, [false, false, false, false, true, true, false]);
    }
}
