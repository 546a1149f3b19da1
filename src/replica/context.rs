//! The state that every part of a replica may read: configuration, time and Raft.
//!
//! Parts get a shared reference, so they cannot change Raft. A part that needs such a change
//! returns a value that asks for it.

use super::log::LogCache;
use super::{Moment, ReplicaConfig};
use crate::session::Deadlines;
use crate::tree::{ReplicaId, Zxid};
use raft::{RawNode, StateRole};

/// The configuration, the time and the Raft state of a replica.
pub(crate) struct Context {
    pub config: ReplicaConfig,
    /// A random id of this process. Distinguishes its requests from those sent before a restart.
    pub process_id: u64,
    pub now: Moment,
    pub deadlines: Deadlines,
    pub raw: RawNode<LogCache>,
    pub leadership: Leadership,
    /// The index of the last entry applied to the tree.
    pub applied: Zxid,
    /// The term of that entry.
    pub applied_term: u64,
}

impl Context {
    /// Returns the other members of the Raft configuration, sorted by id.
    pub(crate) fn peers(&self) -> Vec<ReplicaId> {
        let ids = self.raw.raft.prs().iter().map(|(id, _)| ReplicaId(*id));
        let mut peers: Vec<ReplicaId> = ids.filter(|id| *id != self.config.id).collect();
        peers.sort();
        peers
    }

    /// Returns whether there has been no leader for at least `op_timeout`.
    pub(crate) fn is_leader_overdue(&self) -> bool {
        self.leadership.missing_for(self.now.monotonic, self.config.op_timeout)
    }
}

/// The leader as last observed in Raft.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Leadership {
    pub leader: Option<ReplicaId>,
    pub term: u64,
    /// When the leader last changed or was lost.
    pub since: u64,
    /// Whether this replica is the leader.
    pub is_local: bool,
}

impl Leadership {
    pub(super) fn none(now: u64) -> Leadership {
        Leadership { leader: None, term: 0, since: now, is_local: false }
    }

    /// Refreshes the state from Raft. Returns whether the leader or its term has changed.
    pub(super) fn observe(&mut self, raw: &RawNode<LogCache>, now: u64) -> bool {
        let raft = &raw.raft;
        let leader = (raft.leader_id != raft::INVALID_ID).then_some(ReplicaId(raft.leader_id));
        let is_local = raft.state == StateRole::Leader;
        let same_term = raft.term == self.term || leader.is_none();
        if leader == self.leader && is_local == self.is_local && same_term {
            return false;
        }
        *self = Leadership { leader, term: raft.term, since: now, is_local };
        true
    }

    /// Returns whether there has been no leader for at least `limit` nanoseconds.
    fn missing_for(&self, now: u64, limit: u64) -> bool {
        self.leader.is_none() && now.saturating_sub(self.since) >= limit
    }
}
