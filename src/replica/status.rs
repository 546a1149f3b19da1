//! A replica's status, for operators.

use super::{Health, Replica};
use crate::session::Deadlines;
use crate::tree::{ReplicaId, SessionId};
use raft::StateRole;

/// The nanoseconds without a keep-alive after which a session counts as silent. Only a client that
/// sends extra keep-alives stays below that.
const SUSPICIOUS_SILENCE: u64 = 1_000_000_000;

/// A replica's view of itself and the cluster, for `.keepfs/status` and metrics. Times are on the
/// [`super::Moment::monotonic`] clock.
#[derive(Clone, Debug)]
pub struct ReplicaStatus {
    /// `leader`, `follower`, `candidate`, `pre-candidate`, `learner` or `removed`.
    pub role: &'static str,
    pub term: u64,
    pub leader: Option<ReplicaId>,
    /// When `leader` last changed.
    pub leader_since: u64,
    /// Whether a leader is known. On the leader: whether a quorum responded within the election
    /// timeout. Always `false` while this replica cannot apply what the cluster commits.
    pub quorum: bool,
    pub commit: u64,
    pub applied: u64,
    /// The first index of the log.
    pub log_first: u64,
    pub log_last: u64,
    /// The index of the latest snapshot.
    pub snapshot: u64,
    #[cfg(feature = "testing")]
    pub session: Option<SessionId>,
    /// The number of local proposals that await a reply.
    pub waiting: usize,
    pub(crate) deadlines: Deadlines,
    /// On the leader: each peer's matched log index.
    pub matched: Vec<(ReplicaId, u64)>,
    /// The in-sync peers, whose mounts replies wait for.
    #[cfg(any(feature = "sim", feature = "testing"))]
    pub attentive: Vec<ReplicaId>,
    /// The offset of each recently reported clock from the median, in nanoseconds.
    pub clocks: Vec<(ReplicaId, i64)>,
    /// The error message while trees differ and no state hash has a majority. Changes are rejected
    /// meanwhile.
    pub dispute: Option<String>,
    /// A description of the rollback recovery in progress, if any.
    pub doubt: Option<String>,
}

impl Replica {
    /// Returns whether this replica is the leader.
    pub fn leads(&self) -> bool {
        self.ctx.leadership.is_local
    }

    pub(crate) fn known_leader(&self) -> Option<ReplicaId> {
        self.ctx.leadership.leader
    }

    /// Returns the sessions whose hosts may have failed. Only a leader knows any.
    pub(crate) fn silent_sessions(&self) -> Vec<SessionId> {
        if self.leads() { self.sessions.silent_for(SUSPICIOUS_SILENCE) } else { Vec::new() }
    }

    /// Returns the health as of the last tick.
    pub(crate) fn health(&self) -> Health {
        self.monitor.health()
    }

    /// Returns whether this replica has a leader, and is downloading what that has committed.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.ctx.leadership.leader.is_some() && self.monitor.is_catching_up(&self.ctx)
    }

    /// Returns the index up to which the log on disk is this replica's log.
    pub(crate) fn durable_index(&self) -> u64 {
        self.ctx.raw.raft.raft_log.persisted
    }

    /// Returns whether the end of a disk write would let this replica proceed. A follower usually
    /// waits only for its leader.
    pub(crate) fn awaits_disk(&self) -> bool {
        let raft = &self.ctx.raw.raft;
        raft.state != StateRole::Follower
            || self.ctx.applied < raft.raft_log.committed.max(self.early_commit.received_offer())
    }

    /// Returns the current status.
    pub fn status(&self) -> ReplicaStatus {
        let raft = &self.ctx.raw.raft;
        let cache = self.ctx.raw.store();
        let others = || raft.prs().iter().filter(|(id, _)| **id != self.ctx.config.id.0);
        let mut matched: Vec<(ReplicaId, u64)> = if self.ctx.leadership.is_local {
            others().map(|(id, progress)| (ReplicaId(*id), progress.matched)).collect()
        } else {
            Vec::new()
        };
        matched.sort();
        ReplicaStatus {
            role: self.role(),
            term: raft.term,
            leader: self.ctx.leadership.leader,
            leader_since: self.ctx.leadership.since,
            quorum: self.has_quorum() && !self.health().cannot_apply,
            commit: raft.raft_log.committed,
            applied: self.ctx.applied,
            log_first: cache.first(),
            log_last: raft.raft_log.last_index(),
            snapshot: cache.snapshot_index(),
            #[cfg(feature = "testing")]
            session: self.session(crate::session::ClientId::OWN),
            waiting: self.clients.pending_count(),
            deadlines: self.ctx.deadlines,
            matched,
            #[cfg(any(feature = "sim", feature = "testing"))]
            attentive: self.coherence.in_sync_peers(),
            clocks: self.proposer.clock_offsets(&self.ctx),
            dispute: self.divergence.dispute().map(str::to_owned),
            doubt: self.doubt(),
        }
    }

    fn role(&self) -> &'static str {
        match self.ctx.raw.raft.state {
            StateRole::Leader => "leader",
            StateRole::Candidate => "candidate",
            StateRole::PreCandidate => "pre-candidate",
            StateRole::Follower if self.ctx.raw.raft.promotable() => "follower",
            StateRole::Follower if self.members.is_removed() => "removed",
            StateRole::Follower => "learner",
        }
    }

    fn has_quorum(&self) -> bool {
        if !self.ctx.leadership.is_local {
            return self.ctx.leadership.leader.is_some();
        }
        let voters = self.ctx.raw.raft.prs().conf().voters().ids();
        let (mut active, mut all) = (0, 0);
        for id in voters.iter() {
            let is_active = self.inbound.seen_within(
                &self.ctx,
                ReplicaId(id),
                self.ctx.config.election_timeout,
            );
            all += 1;
            active += usize::from(id == self.ctx.config.id.0 || is_active);
        }
        active >= raft::majority(all)
    }

    /// Returns whether a leadership transfer started by [`crate::replica::Input::Resign`] is still
    /// in progress.
    ///
    /// The caller must limit its wait, because the successor may fail.
    pub fn is_resigning(&self) -> bool {
        let may_succeed = match self.ctx.leadership.leader {
            Some(leader) => {
                leader == self.ctx.config.id
                    && self.members.successor(&self.ctx, &self.inbound).is_some()
            }
            None => true,
        };
        self.members.is_resigning() && !self.stopped && may_succeed
    }

    /// Returns a description of the rollback recovery in progress, for operators, or `None` if
    /// there is none.
    pub fn doubt(&self) -> Option<String> {
        self.recovery.describe(&self.ctx)
    }

    /// Returns the latest time at which [`Replica::ready`] must be called even without input, on
    /// the [`super::Moment::monotonic`] clock. Returns `None` if no timer is pending.
    pub fn wakes_at(&self) -> Option<u64> {
        self.proposer.deadline(&self.ctx)
    }
}
