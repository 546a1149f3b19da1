//! Client sessions and exactly-once application of proposals.
//!
//! A session caches the result of each proposal until the client acknowledges it. A duplicate gets
//! the cached result and is not applied again.

use super::answers::{Answer, Answers};
use crate::limits::{EARLY_SESSIONS_MAX, PROPOSALS_IN_FLIGHT_MAX, SESSIONS_MAX};
use crate::tree::level::MANY_HOSTS_LEVEL;
use crate::tree::txn::Txn;
use crate::tree::types::cookie_key::Cookie;
use crate::tree::{
    Change, Ino, Name, Proposal, Refusal, ReplicaId, Reply, SessionId, Stamp, Tree, Zxid,
};
use crate::util::cow_map::CowMap;
use bincode::{Decode, Encode};
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct Session {
    pub state: SessionState,
    /// The ephemeral entries and claims that the session owns, as (directory, cookie).
    pub ephemerals: CowMap<(Ino, Cookie), (), 64>,
}

/// The part of a session that snapshots store. Its entries are rebuilt from the directories.
#[derive(Clone, Encode, Decode)]
pub(crate) struct SessionState {
    pub host: Name,
    pub client: Name,
    /// The replica through which the client proposes.
    pub replica: ReplicaId,
    /// The number of times the session has moved to another replica.
    moves: u64,
    pub nonce: u64,
    pub opened: Stamp,
    pub timeout_ms: u32,
    /// Results below this sequence number are dropped, and such proposals are rejected.
    acknowledged: u64,
    /// The cached results, by sequence number.
    answers: Answers,
}

/// The result of checking a proposal for duplication.
pub(crate) enum DedupResult {
    /// The proposal must be applied.
    New,
    /// The proposal was already applied, with this result.
    Duplicate(Answer),
    /// The client has already acknowledged or abandoned the proposal.
    Abandoned,
}

impl SessionState {
    pub fn answer(&self, sequence: u64) -> Option<&Answer> {
        self.answers.get(sequence)
    }

    /// Returns what names the session's host, and nothing that would let another act in it.
    pub fn public(&self) -> SessionState {
        SessionState {
            host: self.host.clone(),
            client: self.client.clone(),
            replica: ReplicaId(0),
            moves: 0,
            nonce: 0,
            opened: self.opened,
            timeout_ms: self.timeout_ms,
            acknowledged: 0,
            answers: Answers::default(),
        }
    }

    /// Drops the results that `proposal` acknowledges, and checks whether it is a duplicate.
    fn deduplicate(&mut self, proposal: &Proposal) -> DedupResult {
        self.acknowledged = self.acknowledged.max(proposal.acknowledged);
        self.answers.drop_below(self.acknowledged);

        match self.answers.get(proposal.sequence) {
            Some(answer) => DedupResult::Duplicate(answer.clone()),
            None if proposal.sequence < self.acknowledged => DedupResult::Abandoned,
            None => DedupResult::New,
        }
    }

    /// Caches a result. If the cache is full, the oldest result is dropped, and later copies of
    /// that proposal are rejected rather than applied again.
    fn cache_result(&mut self, sequence: u64, answer: Answer) {
        self.answers.insert(sequence, answer);
        if self.answers.len() > PROPOSALS_IN_FLIGHT_MAX
            && let Some(oldest) = self.answers.drop_oldest()
        {
            self.acknowledged = self.acknowledged.max(oldest.saturating_add(1));
        }
    }
}

impl Tree {
    pub(in crate::tree) fn sessions_max(&self) -> usize {
        if self.level() >= MANY_HOSTS_LEVEL { SESSIONS_MAX } else { EARLY_SESSIONS_MAX }
    }

    /// Returns the live session that was opened last.
    pub(crate) fn newest_session(&self) -> Option<SessionId> {
        self.sessions.iter().last().map(|(session, _)| session)
    }

    /// Checks whether a proposal is a duplicate. Proposals without a session never are.
    pub(crate) fn deduplicate(&mut self, proposal: &Proposal) -> Result<DedupResult, Refusal> {
        if proposal.session == SessionId::NONE {
            return Ok(DedupResult::New);
        }
        let session = self.session_mut(proposal.session).ok_or(Refusal::SessionExpired)?;
        Ok(session.state.deduplicate(proposal))
    }

    /// Caches a proposal's result, unless the proposal ended its session.
    pub(crate) fn cache_result(&mut self, session: SessionId, sequence: u64, answer: &Answer) {
        if let Some(session) = self.session_mut(session) {
            session.state.cache_result(sequence, answer.clone());
        }
    }

    pub(crate) fn session_mut(&mut self, session: SessionId) -> Option<&mut Session> {
        self.sessions.get_mut(session).map(Arc::make_mut)
    }

    /// Returns a session that may own entries: one that is live or still being cleaned up.
    pub(crate) fn owner_mut(&mut self, session: SessionId) -> Option<&mut Session> {
        let ended = self.ended_sessions.get_mut(session);
        ended.or_else(|| self.sessions.get_mut(session)).map(Arc::make_mut)
    }
}

impl Txn<'_> {
    /// Opens a session. An earlier session with the same host and client name ends, provided that
    /// the caller has seen it being opened.
    pub fn open_session(
        &mut self,
        (host, client): (&Name, &Name),
        replica: ReplicaId,
        (nonce, seen): (u64, Zxid),
        timeout_ms: u32,
    ) -> Result<Reply, Refusal> {
        let has_same_name =
            |session: &Arc<Session>| session.state.client == *client && session.state.host == *host;
        let older = self.tree.sessions.iter().find(|(_, session)| has_same_name(session));
        let count = self.tree.sessions.len() + self.tree.ended_sessions.len();
        match older {
            Some((session, older)) if older.state.nonce == nonce => {
                return Ok(Reply::Session { session });
            }
            Some((session, _)) if session.0 > seen => return Err(Refusal::SessionExpired),
            Some((session, _)) => self.end_session(session),
            None if count >= self.tree.sessions_max() => return Err(Refusal::NoSpace),
            None if !self.tree.token_has_room_for_session(client) => return Err(Refusal::NoSpace),
            None => {}
        }
        let session = SessionId(self.zxid());
        let state = SessionState {
            host: host.clone(),
            client: client.clone(),
            replica,
            moves: 0,
            nonce,
            opened: self.stamp(),
            timeout_ms,
            acknowledged: 0,
            answers: Answers::default(),
        };
        let opened = Arc::new(Session { state, ephemerals: CowMap::new() });
        self.tree.sessions.insert(session, opened);
        self.emit(Change::SessionOpened { session });
        self.run_deferred_work();
        Ok(Reply::Session { session })
    }

    /// Moves a session to another replica. It keeps its locks and entries.
    pub fn move_session(
        &mut self,
        session: SessionId,
        nonce: u64,
        moves: u64,
        replica: ReplicaId,
    ) -> Result<Reply, Refusal> {
        let state = &mut self.tree.session_mut(session).ok_or(Refusal::SessionExpired)?.state;
        if state.nonce != nonce || moves < state.moves {
            return Err(Refusal::SessionExpired);
        }
        // A retry of the same move succeeds without effect.
        let is_new = moves > state.moves;
        if is_new {
            let former = std::mem::replace(&mut state.replica, replica);
            state.moves = moves;

            let tree = &mut *self.tree;
            if tree.sessions.get(session).is_some_and(|it| it.has_watermark(tree.level)) {
                tree.watermarks.move_session(former, replica, tree.zxid);
            }
            self.emit(Change::SessionMoved { session });
        } else if state.replica != replica {
            return Err(Refusal::SessionExpired);
        }
        Ok(Reply::Session { session })
    }

    pub fn close_session(&mut self) -> Result<Reply, Refusal> {
        let session = self.live_session()?;
        self.end_session(session);
        self.run_deferred_work();
        Ok(Reply::Done)
    }

    pub fn expire_sessions(&mut self, sessions: &[SessionId]) -> Result<Reply, Refusal> {
        for session in sessions.iter().take(self.tree.sessions_max()) {
            self.end_session(*session);
        }
        self.run_deferred_work();
        Ok(Reply::Done)
    }

    /// Ends a session: it can no longer propose or be granted locks. [`Txn::run_deferred_work`]
    /// releases its locks, tickets, ephemeral entries and orphans.
    fn end_session(&mut self, session: SessionId) {
        let Some(mut ended) = self.tree.sessions.remove(session) else { return };
        self.emit(Change::SessionEnded { session });
        self.tree.locks.end_session(session);
        Arc::make_mut(&mut ended).state.answers = Answers::default();
        self.tree.ended_sessions.insert(session, ended);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Command;

    fn open(tree: &mut Tree, host: usize) -> Result<Reply, Refusal> {
        let command = Command::OpenSession {
            host: host.to_string().into_bytes().into(),
            client: [].into(),
            replica: ReplicaId(1),
            nonce: 1,
            timeout_ms: 1000,
            seen: 0,
        };
        let proposal = Proposal { session: SessionId::NONE, sequence: 0, acknowledged: 0, command };
        tree.apply(tree.zxid() + 1, 0, &proposal).reply
    }

    #[test]
    fn the_limit_on_sessions_rises_at_level_5() {
        let mut tree = Tree::new();
        tree.level = 4;
        assert_eq!((0..5000).position(|host| open(&mut tree, host).is_err()), Some(4096));

        tree.level = 5;
        assert!(open(&mut tree, 4096).is_ok());
    }
}
