//! Tells a writer's replica which of its peers may hold a read lease.
//!
//! A lease is a marked read index request, so the leader sees each one. Its appends and heartbeats
//! name the replicas that may hold one. Any other replica shows that message's commit index to all
//! later reads, because its next barrier includes the index.
//!
//! A lease needs a quorum to answer a heartbeat that names its holder. Each vote repeats the names
//! that the voter has heard within one lease, so a new leader learns of every earlier lease.

use crate::session::READ_LEASE;
use crate::session::signals::{Holders, LeaseMark, RaftSignal, RoundId};
use crate::tree::{ReplicaId, Zxid};
use raft::eraftpb::{Message, MessageType};
use std::collections::{BTreeMap, BTreeSet};

/// The leases that this replica has granted as the leader, and what leaders have said of its peers.
#[derive(Default)]
pub(crate) struct PeerLeases {
    /// When each lease ends.
    granted: BTreeMap<Grantee, u64>,
    members: BTreeMap<ReplicaId, Member>,
    /// Until when each set may hold leases of other leaders.
    heard: BTreeMap<Holders, u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Grantee {
    replica: ReplicaId,
    process: u64,
}

#[derive(Default)]
struct Member {
    /// Every lease that it holds, or will get, includes this index.
    covered: Zxid,
    removed_at: Option<u64>,
}

impl PeerLeases {
    /// Follows the member list. A former member counts until its last lease has run out.
    pub(super) fn set_members(&mut self, ids: &BTreeSet<ReplicaId>, now: u64) {
        for &replica in ids {
            self.members.entry(replica).or_default();
        }

        for (id, member) in &mut self.members {
            member.removed_at = (!ids.contains(id)).then(|| member.removed_at.unwrap_or(now));
        }
    }

    pub(super) fn is_member(&self, replica: ReplicaId) -> bool {
        self.members.get(&replica).is_some_and(|member| member.removed_at.is_none())
    }

    pub(super) fn expire(&mut self, now: u64) {
        self.granted.retain(|_, until| now < *until);
        self.heard.retain(|_, until| now < *until);
        self.members.retain(|_, member| member.removed_at.is_none_or(|at| now < at + READ_LEASE));
    }

    /// The previous process may have answered any heartbeat.
    pub(crate) fn start(&mut self, now: u64) {
        self.hear(Holders::ALL, now + READ_LEASE);
    }

    /// Records a read index request. Call it before Raft gives that request its index.
    pub(crate) fn on_request(&mut self, replica: ReplicaId, context: &[u8], now: u64) {
        let Some(round) = RoundId::decode(context) else { return };
        let grantee = Grantee { replica, process: round.process };

        match LeaseMark::of(context) {
            Some(LeaseMark::Take) => drop(self.granted.insert(grantee, now + READ_LEASE)),
            Some(LeaseMark::Return) => {
                self.granted.remove(&grantee);
                self.forget_heard(replica);
            }
            None => {}
        }
    }

    /// Reads the marks of a peer's message. What a deposed leader has said stays true, because the
    /// barriers of later leaders include all that it has committed.
    pub(crate) fn on_message(&mut self, message: &Message, now: u64) {
        let kind = message.get_msg_type();
        match RaftSignal::of(message) {
            Some(RaftSignal::LeaderKnows(holders)) => {
                self.cover(message.commit, holders);
                if kind == MessageType::MsgHeartbeat {
                    self.hear(holders, now + READ_LEASE);
                }
            }
            Some(RaftSignal::VoterKnows(holders)) => self.hear(holders, now + READ_LEASE),
            _ => {}
        }

        if let (MessageType::MsgReadIndex, [request]) = (kind, message.entries.as_slice()) {
            self.on_request(ReplicaId(message.from), &request.data, now);
        }
    }

    /// Names the holders in votes and in a leader's messages.
    pub(crate) fn mark(&self, messages: &mut [Message], now: u64) {
        for message in messages {
            let signal = match RaftSignal::of(message) {
                Some(RaftSignal::LeaderKnows(_)) => RaftSignal::LeaderKnows(self.holders(now)),
                Some(RaftSignal::VoterKnows(_)) => RaftSignal::VoterKnows(self.holders(now)),
                _ => continue,
            };
            signal.attach_to(message);
        }
    }

    /// On the leader, notes what it would tell its followers now.
    pub(crate) fn cover_as_leader(&mut self, committed: Zxid, now: u64) {
        self.cover(committed, self.holders(now));
    }

    /// Returns each member with the index that all of its leases include.
    pub(super) fn covered(&self) -> impl Iterator<Item = (ReplicaId, Zxid)> {
        self.members.iter().map(|(id, member)| (*id, member.covered))
    }

    fn holders(&self, now: u64) -> Holders {
        let heard = self.heard.iter().filter(|(_, until)| now < **until);
        let heard = heard.fold(Holders::default(), |all, (holders, _)| all.union(*holders));

        let granted = self.granted.iter().filter(|(_, until)| now < **until);
        granted.fold(heard, |holders, (grantee, _)| holders.union(Holders::of(grantee.replica)))
    }

    fn hear(&mut self, holders: Holders, until: u64) {
        let known = self.heard.entry(holders).or_default();
        *known = until.max(*known);
    }

    fn forget_heard(&mut self, replica: ReplicaId) {
        let bit = Holders::of(replica);
        if self.members.keys().any(|other| *other != replica && bit.may_have(*other)) {
            return;
        }

        for (holders, until) in std::mem::take(&mut self.heard) {
            self.hear(holders.without(bit), until);
        }
    }

    fn cover(&mut self, committed: Zxid, holders: Holders) {
        for (_, member) in self.members.iter_mut().filter(|(id, _)| !holders.may_have(**id)) {
            member.covered = member.covered.max(committed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: ReplicaId = ReplicaId(2);

    fn leader() -> PeerLeases {
        let mut leases = PeerLeases::default();
        leases.start(0);
        leases.set_members(&[PEER].into(), 0);
        leases
    }

    fn send(leases: &mut PeerLeases, process: u64, mark: Option<LeaseMark>, now: u64) {
        leases.on_request(PEER, &RoundId { replica: PEER, process, number: 1 }.encode(mark), now);
    }

    #[test]
    fn a_peer_counts_for_one_lease_after_a_start_or_a_marked_request() {
        let mut leases = leader();
        assert!(leases.holders(READ_LEASE - 1).may_have(PEER));

        send(&mut leases, 7, None, READ_LEASE);
        assert!(!leases.holders(READ_LEASE).may_have(PEER));

        send(&mut leases, 7, Some(LeaseMark::Take), READ_LEASE);
        assert!(leases.holders(2 * READ_LEASE - 1).may_have(PEER));
        assert!(!leases.holders(2 * READ_LEASE).may_have(PEER));
    }

    #[test]
    fn a_new_leader_learns_of_a_lease_from_a_voter() {
        let pass = |from: &PeerLeases, kind, now| {
            let mut messages = [Message::default()];
            messages[0].set_msg_type(kind);
            from.mark(&mut messages, now);

            let mut receiver = leader();
            receiver.on_message(&messages[0], now);
            receiver
        };

        let mut old = leader();
        send(&mut old, 7, Some(LeaseMark::Take), READ_LEASE);
        let voter = pass(&old, MessageType::MsgHeartbeat, READ_LEASE);

        for now in [2 * READ_LEASE - 1, 2 * READ_LEASE] {
            let new = pass(&voter, MessageType::MsgRequestVoteResponse, now);
            assert_eq!(new.holders(now).may_have(PEER), now < 2 * READ_LEASE);
        }
    }

    #[test]
    fn a_process_returns_no_lease_of_its_successor() {
        let mut leases = leader();
        send(&mut leases, 8, Some(LeaseMark::Take), 1);
        send(&mut leases, 7, Some(LeaseMark::Return), 2);
        assert!(leases.holders(2).may_have(PEER));

        send(&mut leases, 8, Some(LeaseMark::Return), 3);
        assert!(!leases.holders(3).may_have(PEER));
    }
}
