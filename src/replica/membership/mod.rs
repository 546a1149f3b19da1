//! The queue of membership requests, which the leader executes one at a time.
//!
//! A host joins as a learner and is promoted once its log has caught up. One entry changes both the
//! Raft configuration and the tree's member list. Decisions depend only on the applied list: a
//! request is re-evaluated until the list satisfies it.
//!
//! A removed replica must keep voting until the others know durably that its removal is committed.
//! The leader therefore dismisses it only after committing an entry that it proposed after applying
//! the removal. Every replica in that quorum wrote the commit index along with the entry. See
//! [`Membership::begin_dismissal`].
//!
//! A replica's id is the index of the entry that added it, so ids are never reused. A new log
//! starts with one membership change per initial member, identical on all of them. A joining
//! replica therefore learns everything from the log, and needs no snapshot of a young cluster.

pub(crate) mod bootstrap;
pub(crate) mod changes;
mod decommission;
pub(crate) mod feature_level;
pub(crate) mod plan;
pub(crate) mod recovery;

use super::MembersAnswer;
use crate::tree::{Incarnation, Level, Member, ReplicaId};
use decommission::Decommission;
use plan::{Decision, MemberChange, MemberRequest, Planner};
use raft::eraftpb::ConfChangeType;
use std::collections::BTreeMap;

/// The maximum number of peer requests queued on the leader. Peers retry dropped ones.
const REQUESTS_MAX: usize = 64;

/// The origin of a membership request, with its request id.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Requester {
    Local { id: u64 },
    Peer { replica: ReplicaId, id: u64 },
}

struct QueuedRequest {
    requester: Requester,
    change: MemberRequest,
    since: u64,
    /// When to forward the request to the leader next.
    retry_at: u64,
}

/// The member list and the pending requests to change it.
#[derive(Default)]
pub(crate) struct Membership {
    /// The applied member list.
    members: Vec<Member>,
    requests: Vec<QueuedRequest>,
    /// The incarnations of the initial members seen so far, including this replica.
    seen_incarnations: BTreeMap<ReplicaId, Incarnation>,
    /// On the leader: each removed replica, and the index that must be applied before it may stop.
    pending_dismissals: Vec<(ReplicaId, u64)>,
    decommission: Decommission,
}

impl Membership {
    pub(super) fn new(local_id: ReplicaId, incarnation: Incarnation) -> Membership {
        Membership {
            seen_incarnations: BTreeMap::from([(local_id, incarnation)]),
            ..Membership::default()
        }
    }

    /// Returns a member's name.
    pub(super) fn name(&self, id: ReplicaId) -> Option<&str> {
        let member = self.members.iter().find(|member| member.id == id);
        member.map(|member| member.name.as_str())
    }

    pub(super) fn set(&mut self, members: &[Member]) {
        self.members = members.to_vec();
    }

    pub(super) fn record_incarnation(&mut self, peer: ReplicaId, incarnation: Incarnation) {
        self.seen_incarnations.insert(peer, incarnation);
    }

    /// Returns the initial members with their incarnations, or `None` until a majority of those are
    /// known.
    fn initial_members(&self, configured: &[Member]) -> Option<Vec<Member>> {
        let mut configured = configured.to_vec();
        self.fill_incarnations(&mut configured);
        let known = configured.iter().filter(|member| member.incarnation != 0).count();
        (known >= raft::majority(configured.len())).then_some(configured)
    }

    /// Fills in unknown incarnations from those seen. Returns the last member updated.
    fn fill_incarnations(&self, members: &mut [Member]) -> Option<ReplicaId> {
        let mut updated = None;
        for member in members.iter_mut().filter(|member| member.incarnation == 0) {
            if let Some(incarnation) = self.seen_incarnations.get(&member.id) {
                member.incarnation = *incarnation;
                updated = Some(member.id);
            }
        }
        updated
    }

    /// Returns whether the votes and acknowledgments of `id` count.
    ///
    /// They do not while the list lacks its incarnation. A wipe of its disk would go undetected, so
    /// no commit may depend on it.
    pub(super) fn counts_toward_quorum(&self, id: ReplicaId) -> bool {
        self.members.iter().all(|member| member.id != id || member.incarnation != 0)
    }

    /// Returns a change that records the incarnations of initial members first seen after
    /// bootstrap.
    ///
    /// The Raft configuration stays the same. Using a configuration change serializes it with the
    /// other changes of the list.
    fn incarnation_update(&self) -> Option<MemberChange> {
        let mut members = self.members.clone();
        let id = self.fill_incarnations(&mut members)?;
        Some(MemberChange { id, change_type: ConfChangeType::AddNode, members })
    }

    /// Queues a request, unless it is a duplicate or a peer's request finds the queue full.
    pub(super) fn request(&mut self, requester: Requester, change: MemberRequest, now: u64) {
        let has_room =
            matches!(requester, Requester::Local { .. }) || self.requests.len() < REQUESTS_MAX;
        if has_room && !self.requests.iter().any(|request| request.requester == requester) {
            self.requests.push(QueuedRequest { requester, change, since: now, retry_at: 0 });
        }
    }

    /// Resets the queue after a leader change. Peers resend their own requests. Replicas removed in
    /// an earlier term may stop once the new leader has applied an entry of its term.
    pub(super) fn leader_changed(&mut self) {
        self.pending_dismissals.clear();
        self.requests.retain(|request| matches!(request.requester, Requester::Local { .. }));
        self.requests.iter_mut().for_each(|request| request.retry_at = 0);
    }

    /// Returns the local requests to forward to the leader now.
    fn due(&mut self, now: u64, retry_interval: u64) -> Vec<(u64, MemberRequest)> {
        let mut due = Vec::new();
        for request in &mut self.requests {
            if let Requester::Local { id } = request.requester
                && now >= request.retry_at
            {
                request.retry_at = now + retry_interval;
                due.push((id, request.change.clone()));
            }
        }
        due
    }

    /// Removes a local request that the leader has answered. Returns `false` if it was not pending.
    fn answered(&mut self, id: u64) -> bool {
        let before = self.requests.len();
        self.requests.retain(|request| request.requester != Requester::Local { id });
        self.requests.len() < before
    }

    /// Returns the ids of the local requests to remove this replica, which its dismissal completes,
    /// and the member list without it.
    fn dismissed(&mut self, local_id: ReplicaId) -> (Vec<u64>, Vec<Member>) {
        let own = |request: &mut QueuedRequest| match (&request.change, request.requester) {
            (MemberRequest::Leave { member }, Requester::Local { id }) if *member == local_id => {
                Some(id)
            }
            _ => None,
        };
        let request_ids = self.requests.iter_mut().filter_map(own).collect();
        (request_ids, self.members.iter().filter(|member| member.id != local_id).cloned().collect())
    }

    /// Returns whether a request to remove `id` is queued on this replica.
    fn is_leaving(&self, id: ReplicaId) -> bool {
        self.requests.iter().any(|request| request.change == MemberRequest::Leave { member: id })
    }

    /// Records that this leader has removed `id`, which may stop once the entry at `index` is
    /// applied. That entry must not be appended yet.
    pub(super) fn begin_dismissal(&mut self, id: ReplicaId, index: u64) {
        self.pending_dismissals.push((id, index));
    }

    /// Returns the index that must be applied before all removed replicas may stop, or `None` if
    /// none is waiting.
    fn dismissal_index(&self) -> Option<u64> {
        self.pending_dismissals.iter().map(|(_, index)| *index).max()
    }

    /// Returns whether `id` is removed but may not stop yet.
    fn awaits_dismissal(&self, id: ReplicaId) -> bool {
        self.pending_dismissals.iter().any(|(removed, _)| *removed == id)
    }

    /// Returns, once each, the removed replicas that may stop now that `applied` is applied.
    fn take_dismissable(&mut self, applied: u64) -> Vec<ReplicaId> {
        let due = self.pending_dismissals.extract_if(.., |(_, index)| *index <= applied);
        due.map(|(id, _)| id).collect()
    }

    /// Removes the requests that have waited for `limit` nanoseconds and returns their requesters.
    fn expire(&mut self, now: u64, limit: u64) -> Vec<Requester> {
        let late = |request: &mut QueuedRequest| now.saturating_sub(request.since) >= limit;
        self.requests.extract_if(.., late).map(|request| request.requester).collect()
    }

    /// Evaluates all requests on the leader. Returns the replies to finished ones, and the next
    /// action for the rest.
    ///
    /// The leader's own removal comes last. Otherwise two departing replicas could pass leadership
    /// back and forth. `new_id` is the next free id, `level` the cluster's feature level, and
    /// `is_alive` whether a member was active recently.
    fn evaluate(
        &mut self,
        local_id: ReplicaId,
        new_id: ReplicaId,
        level: Level,
        is_alive: impl Fn(ReplicaId) -> bool,
    ) -> (Vec<(Requester, MembersAnswer)>, Option<Decision>) {
        let (mut answers, mut next) = (Vec::new(), None);
        let view = Planner { members: &self.members, local_id, new_id, level, is_alive: &is_alive };
        let dismissals = &self.pending_dismissals;
        self.requests.retain(|request| {
            let decision = match &request.change {
                MemberRequest::Leave { member }
                    if dismissals.iter().any(|(id, _)| id == member) =>
                {
                    Decision::Wait
                }
                change => view.decide(change),
            };
            match decision {
                Decision::Answer(answer) => {
                    answers.push((request.requester, answer));
                    return false;
                }
                step if matches!(next, None | Some(Decision::TransferLeadership(_))) => {
                    next = Some(step)
                }
                _ => {}
            }
            true
        });
        (answers, next)
    }

    /// Returns a change that promotes a caught-up learner to voter, if there is one.
    fn promote(&self, has_caught_up: impl Fn(ReplicaId) -> bool) -> Option<MemberChange> {
        let ready = |member: &&Member| {
            member.learner && member.incarnation != 0 && has_caught_up(member.id)
        };
        let id = self.members.iter().find(ready)?.id;
        let mut members = self.members.clone();
        members.iter_mut().filter(|member| member.id == id).for_each(|m| m.learner = false);
        Some(MemberChange { id, change_type: ConfChangeType::AddNode, members })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, learner: bool) -> Member {
        let (name, address) = (format!("n{id}"), format!("h{id}:1"));
        Member { id: ReplicaId(id), name, address, learner, incarnation: 10 + id }
    }

    fn join(name: &str, address: &str, incarnation: Incarnation) -> MemberRequest {
        MemberRequest::Join {
            name: name.to_owned(),
            address: address.to_owned(),
            incarnation,
            level: 3,
        }
    }

    fn evaluate(membership: &mut Membership, change: MemberRequest) -> Result<String, Decision> {
        membership.requests.clear();
        membership.request(Requester::Local { id: 1 }, change, 0);
        let (answers, next) = membership.evaluate(ReplicaId(1), ReplicaId(50), 3, |id| id.0 < 5);
        match (answers.into_iter().next(), next) {
            (Some((_, Ok(members))), None) => Ok(format!("{} members", members.len())),
            (Some((_, Err(text))), None) => Ok(text),
            (None, Some(decision)) => Err(decision),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_the_same_data_directory_joins_again_under_its_name() {
        let mut membership = Membership::default();
        membership.set(&[member(1, false), member(2, true)]);
        assert_eq!(evaluate(&mut membership, join("n2", "h2:1", 12)), Ok("2 members".to_owned()));
        let refused = evaluate(&mut membership, join("n2", "h2:1", 13)).unwrap();
        assert!(refused.contains("keepfs member replace n2"), "{refused}");
        let refused = evaluate(&mut membership, join("new", "h2:1", 14)).unwrap();
        assert!(refused.contains("is the address of n2"), "{refused}");
    }

    #[test]
    fn address_change_keeps_the_members_role() {
        let mut membership = Membership::default();
        for (learner, change_type) in
            [(false, ConfChangeType::AddNode), (true, ConfChangeType::AddLearnerNode)]
        {
            let before = [member(1, false), member(2, learner), member(3, false)];
            membership.set(&before);
            let Err(Decision::Propose(step)) = evaluate(&mut membership, join("n2", "new:1", 12))
            else {
                panic!("the address change must be proposed");
            };
            assert_eq!((step.id, step.change_type), (ReplicaId(2), change_type));
            let moved = Member { address: "new:1".to_owned(), ..before[1].clone() };
            assert_eq!(step.members, [before[0].clone(), moved, before[2].clone()]);
            membership.set(&step.members);
            assert_eq!(evaluate(&mut membership, join("n2", "new:1", 12)), Ok("3 members".into()));
            // A different incarnation, another member's address, and an invalid address.
            for (address, incarnation) in [("other:1", 13), ("h3:1", 12), ("nonsense", 12)] {
                let refused = evaluate(&mut membership, join("n2", address, incarnation));
                assert!(refused.is_ok_and(|text| !text.ends_with(" members")), "{address}");
            }
        }
    }

    #[test]
    fn rejects_invalid_names_and_addresses() {
        let mut membership = Membership::default();
        membership.set(&[member(1, false), Member { incarnation: 0, ..member(2, true) }]);
        for (name, address) in [("", "h:1"), ("bad name/x", "h:1"), ("a\nb", "h:1")] {
            let refused = evaluate(&mut membership, join(name, address, 9)).unwrap();
            assert!(refused.contains("cannot name a replica"), "{refused}");
        }
        for address in ["nonsense", "localhost:99999", "a\u{1b}:1"] {
            let refused = evaluate(&mut membership, join("new", address, 0)).unwrap();
            assert!(refused.contains("is not HOST:PORT"), "{refused}");
        }
        // Reserving a name that has already joined, or is reserved at another address.
        for (name, address) in [("n1", "h1:1"), ("n1", "other:1"), ("n2", "other:1")] {
            let refused = evaluate(&mut membership, join(name, address, 0)).unwrap();
            assert!(refused.contains("is a member already, at"), "{refused}");
        }
        assert_eq!(evaluate(&mut membership, join("n2", "h2:1", 0)), Ok("2 members".to_owned()));
    }

    #[test]
    fn initial_member_counts_once_its_incarnation_is_recorded() {
        let mut membership = Membership::default();
        let configured = [member(1, false), member(2, false), member(3, false)]
            .map(|member| Member { incarnation: 0, ..member });
        membership.record_incarnation(ReplicaId(1), 11);
        assert_eq!(membership.initial_members(&configured), None);
        membership.record_incarnation(ReplicaId(2), 12);
        membership.set(&membership.initial_members(&configured).expect("a majority is known"));
        assert_eq!(
            [1, 2, 3].map(|id| membership.counts_toward_quorum(ReplicaId(id))),
            [true, true, false]
        );
        assert_eq!(membership.incarnation_update(), None);
        membership.record_incarnation(ReplicaId(3), 13);
        let step = membership.incarnation_update().expect("the third incarnation is known");
        membership.set(&step.members);
        assert!(
            membership.counts_toward_quorum(ReplicaId(3))
                && membership.incarnation_update().is_none()
        );
    }

    #[test]
    fn rejects_a_version_below_the_cluster_level() {
        let mut membership = Membership::default();
        membership.set(&[member(1, false)]);
        let older = |incarnation| MemberRequest::Join {
            name: "new".to_owned(),
            address: "h:2".to_owned(),
            incarnation,
            level: 2,
        };
        let refused = evaluate(&mut membership, older(9)).unwrap();
        assert!(refused.contains("new runs an older keepfs (level 2)"), "{refused}");
        assert!(evaluate(&mut membership, older(0)).is_err(), "a name can still be reserved");
    }

    #[test]
    fn a_new_host_joins_as_a_learner() {
        let mut membership = Membership::default();
        membership.set(&[member(1, false)]);
        let Err(Decision::Propose(step)) = evaluate(&mut membership, join("new", "h:2", 9)) else {
            panic!("the join must be proposed");
        };
        assert_eq!((step.id, step.change_type), (ReplicaId(50), ConfChangeType::AddLearnerNode));
        assert!(step.members[1].learner);
    }

    #[test]
    fn neither_the_last_voter_nor_the_leader_is_removed() {
        let mut membership = Membership::default();
        membership.set(&[member(1, false), member(2, true)]);
        let refused = evaluate(&mut membership, MemberRequest::Leave { member: ReplicaId(1) });
        assert!(refused.unwrap().contains("is not removed"));
        membership.set(&[member(1, false), member(2, false)]);
        let decided = evaluate(&mut membership, MemberRequest::Leave { member: ReplicaId(1) });
        assert_eq!(decided, Err(Decision::TransferLeadership(None)));
    }

    #[test]
    fn removal_needs_a_live_quorum_of_the_rest() {
        let mut membership = Membership::default();
        // Ids from 5 upward are down.
        membership.set(&[member(1, false), member(2, false), member(7, false)]);
        let refused = evaluate(&mut membership, MemberRequest::Leave { member: ReplicaId(2) });
        assert!(refused.unwrap().contains("only 1 of the 2"));
        let Err(Decision::Propose(step)) =
            evaluate(&mut membership, MemberRequest::Leave { member: ReplicaId(7) })
        else {
            panic!("a dead member can be removed");
        };
        assert_eq!((step.id, step.change_type), (ReplicaId(7), ConfChangeType::RemoveNode));
    }

    #[test]
    fn reserved_member_gets_its_incarnation_on_join() {
        let mut membership = Membership::default();
        membership.set(&[member(1, false), Member { incarnation: 0, ..member(2, true) }]);
        assert_eq!(membership.promote(|_| true), None, "the learner has not joined yet");
        let Err(Decision::Propose(step)) = evaluate(&mut membership, join("n2", "h2:9", 12)) else {
            panic!("the join must be proposed");
        };
        assert_eq!((step.id, step.change_type), (ReplicaId(2), ConfChangeType::AddLearnerNode));
        assert_eq!((step.members[1].incarnation, &*step.members[1].address), (12, "h2:9"));
    }

    #[test]
    fn transfers_leadership_only_to_a_live_voter() {
        let mut membership = Membership::default();
        membership.set(&[member(1, false), member(2, false), member(3, true), member(7, false)]);
        let mut lead =
            |id| evaluate(&mut membership, MemberRequest::Lead { member: ReplicaId(id) });
        assert_eq!(lead(2), Err(Decision::TransferLeadership(Some(ReplicaId(2)))));
        assert_eq!(lead(1), Ok("4 members".to_owned()));
        assert!(lead(3).unwrap().contains("no vote yet"));
        assert!(lead(7).unwrap().contains("is not responding"));
        assert!(lead(9).unwrap().contains("not a member"));
    }
}
