//! The number of tickets and ranges of each session, for the limit on a host's locks.

use crate::tree::SessionId;
use crate::util::cow_map::CowMap;

/// Has only the sessions with at least one.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct SessionCounts(CowMap<SessionId, usize, 64>);

impl SessionCounts {
    /// Records that `old` requests of a session have become `new` ones.
    pub fn replace(&mut self, session: SessionId, old: usize, new: usize) {
        if old == new {
            return;
        }

        let count = self.0.get(session).copied().unwrap_or(0) + new;
        match count.checked_sub(old).expect("every request is counted") {
            0 => self.0.remove(session),
            count => self.0.insert(session, count),
        };
    }

    pub fn iter(&self) -> impl Iterator<Item = (SessionId, usize)> {
        self.0.iter().map(|(session, count)| (session, *count))
    }
}
