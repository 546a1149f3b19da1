//! What a leader may conclude from the answers to its heartbeats, judged by when they were sent.
//!
//! A round proves that its leader was current only if a majority sent their answers after the round
//! had arrived. This module ignores the contexts by which Raft matches them.

use crate::tree::{Member, ReplicaId};
use std::collections::BTreeMap;

/// A request that needs a round.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RoundRequest {
    ReadIndex { context: Vec<u8> },
    KeepAlive { from: ReplicaId, sent: u64 },
}

/// The record of one process. All times are simulated.
#[derive(Default)]
pub(crate) struct Rounds {
    /// When each peer sent the newest answer that has arrived in this leader's term.
    answers: BTreeMap<ReplicaId, u64>,
    /// When the first copy of each request arrived.
    arrivals: BTreeMap<RoundRequest, u64>,
    /// The latest time since which a majority has answered.
    pub confirmed_at: u64,
}

impl Rounds {
    pub fn record_request(&mut self, request: RoundRequest, now: u64) {
        self.arrivals.entry(request).or_insert(now);
    }

    pub fn record_answer(&mut self, from: ReplicaId, sent_at: u64) {
        let newest = self.answers.entry(from).or_default();
        *newest = sent_at.max(*newest);
    }

    /// Counts the answers of the voters among `members`, while the replica `own` leads.
    pub fn count(&mut self, own: ReplicaId, members: &[Member], now: u64) {
        let answered_at = |member: &Member| {
            if member.id == own { now } else { self.answers.get(&member.id).copied().unwrap_or(0) }
        };
        let mut times = Vec::from_iter(members.iter().filter(|it| !it.learner).map(answered_at));
        times.sort_unstable_by(|one, other| other.cmp(one));

        // The tree lists no members until the cluster is founded.
        let of_majority = times.get(times.len() / 2).copied().unwrap_or(now);
        self.confirmed_at = self.confirmed_at.max(of_majority);
    }

    pub fn has_confirmed(&self, request: &RoundRequest) -> bool {
        self.arrivals.get(request).is_some_and(|arrived_at| *arrived_at <= self.confirmed_at)
    }
}
