//! Keeps the hosts of one scoped token from taking all sessions, locks or registrations of jobs.
//!
//! Their use is counted only while the cluster's total is above the share.

use crate::limits::{LOCK_QUEUE_MAX, TOKEN_SHARE_PERCENT};
use crate::tree::access::observer_certificate;
use crate::tree::jobs::REGISTRY;
use crate::tree::level::TEAMS_LEVEL;
use crate::tree::{Name, SessionId, Tree};

impl Tree {
    /// Returns whether the token of `client` may have another session.
    pub(in crate::tree) fn token_has_room_for_session(&self, client: &Name) -> bool {
        let token = observer_certificate(client).and_then(|it| self.scoped_token_of(it));
        let share = share_of(self.sessions_max());

        self.sessions.len() < share
            || self.use_by(token, self.sessions.iter().map(|(session, _)| (session, 1))) < share
    }

    /// Returns whether the token of `session` may have `added` more tickets or ranges.
    pub(super) fn token_has_room_for_locks(&self, session: SessionId, added: usize) -> bool {
        let share = share_of(self.user_capacity().locks as usize);
        if self.locks.len() + added <= share {
            return true;
        }

        let used = self.use_by(self.scoped_token_of_session(session), self.locks.counts());
        used == 0 || used + added <= share
    }

    /// Returns whether the token of `session` may register another job.
    pub(in crate::tree) fn token_has_room_for_job(&self, session: SessionId) -> bool {
        let share = share_of(LOCK_QUEUE_MAX);
        let jobs = self.locks.range_holders(REGISTRY).map(|session| (session, 1));

        self.locks.len() < share || self.use_by(self.scoped_token_of_session(session), jobs) < share
    }

    /// Adds up the counts of the token's sessions. Returns 0 where no share applies.
    fn use_by(
        &self,
        token: Option<u64>,
        counts: impl Iterator<Item = (SessionId, usize)>,
    ) -> usize {
        if token.is_none() || self.level < TEAMS_LEVEL {
            return 0;
        }

        let own = counts.filter(|(session, _)| self.scoped_token_of_session(*session) == token);
        own.map(|(_, count)| count).sum()
    }
}

fn share_of(limit: usize) -> usize {
    limit * TOKEN_SHARE_PERCENT / 100
}
