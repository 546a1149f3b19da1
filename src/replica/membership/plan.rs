//! Validates a membership request against the applied member list and plans the next change.

use crate::limits::REPLICAS_MAX;
use crate::replica::MembersAnswer;
use crate::tree::{Incarnation, Level, Member, ReplicaId, check_address, check_name};
use raft::eraftpb::ConfChangeType;

/// Phrases of the refusals that last until an operator acts. A refusal travels as text, also to
/// and from the previous release, so these must not change.
const TOO_OLD: &str = "runs an older keepfs";
const ADDRESS_TAKEN: &str = "is the address of";
const NAME_TAKEN: &str = "is a member already";
const CLUSTER_FULL: &str = "a cluster has at most";

/// Returns whether a replica whose request to join has failed with `text` would retry in vain.
pub(crate) fn is_permanent_refusal(text: &str) -> bool {
    [TOO_OLD, ADDRESS_TAKEN, NAME_TAKEN, CLUSTER_FULL].iter().any(|phrase| text.contains(phrase))
}

/// A requested change of the membership or the leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum MemberRequest {
    /// Adds a member. An `incarnation` of 0 reserves the name for the first data directory that
    /// joins with it.
    Join {
        name: String,
        address: String,
        incarnation: Incarnation,
        /// The highest feature level that the new member supports.
        level: Level,
    },
    Leave {
        member: ReplicaId,
    },
    /// Transfers leadership to `member`.
    Lead {
        member: ReplicaId,
    },
}

/// A Raft configuration change, with the resulting member list.
#[derive(Debug, PartialEq)]
pub(crate) struct MemberChange {
    pub id: ReplicaId,
    pub change_type: ConfChangeType,
    pub members: Vec<Member>,
}

/// The leader's next action for a request.
#[derive(Debug, PartialEq)]
pub(crate) enum Decision {
    Answer(MembersAnswer),
    Propose(MemberChange),
    /// Wait for a change that is in progress.
    Wait,
    /// Transfer leadership to this member, or to the best successor. A leader never removes itself.
    TransferLeadership(Option<ReplicaId>),
}

/// The leader's state needed to decide a request.
pub(crate) struct Planner<'a> {
    pub members: &'a [Member],
    pub local_id: ReplicaId,
    /// The next free id.
    pub new_id: ReplicaId,
    /// The cluster's feature level.
    pub level: Level,
    pub is_alive: &'a dyn Fn(ReplicaId) -> bool,
}

impl Planner<'_> {
    pub(super) fn decide(&self, request: &MemberRequest) -> Decision {
        match request {
            // A reservation comes from an existing member, so its level is irrelevant.
            MemberRequest::Join { name, incarnation, level, .. }
                if *incarnation != 0 && *level < self.level =>
            {
                refuse(format!(
                    "{name} {TOO_OLD} (level {level}) than this cluster needs (level \
                     {}): upgrade it to the version that the other members run",
                    self.level
                ))
            }
            MemberRequest::Join { name, address, incarnation, .. } => {
                self.join(name, address, *incarnation)
            }
            MemberRequest::Leave { member } => self.leave(*member),
            MemberRequest::Lead { member } => self.lead(*member),
        }
    }

    fn join(&self, name: &str, address: &str, incarnation: Incarnation) -> Decision {
        if let Err(text) = check_name(name).and_then(|()| check_address(address)) {
            return refuse(text);
        }
        let mut members = self.members.to_vec();
        let holder = members.iter().find(|member| member.address == address);
        if let Some(holder) = holder.filter(|holder| holder.name != name) {
            return refuse(format!("{address} {ADDRESS_TAKEN} {}", holder.name));
        }
        let full = members.len() >= REPLICAS_MAX;
        let named = members.iter_mut().find(|member| member.name == name);
        let mut change_type = ConfChangeType::AddLearnerNode;
        let id = match named {
            // A reservation of a name that is in use. It would have no effect.
            Some(known)
                if incarnation == 0 && (known.incarnation != 0 || known.address != address) =>
            {
                return refuse(format!(
                    "{name} {NAME_TAKEN}, at {}; to replace its data directory, run \
                     `keepfs member replace {name}`; to change its address, restart it with \
                     another --listen",
                    known.address
                ));
            }
            // The member's address has changed. Its Raft role stays the same.
            Some(known) if known.incarnation == incarnation && known.address != address => {
                known.address = address.to_owned();
                if !known.learner {
                    change_type = ConfChangeType::AddNode;
                }
                known.id
            }
            // A retry: the earlier reply was lost, or the requester crashed before it stored it.
            Some(known) if known.incarnation == incarnation => {
                return Decision::Answer(Ok(members));
            }
            // An initial member that has not been seen yet is already in the configuration.
            Some(known) if known.incarnation == 0 && !known.learner => {
                return Decision::Answer(Ok(members));
            }
            Some(known) if known.incarnation == 0 => {
                known.address = address.to_owned();
                known.incarnation = incarnation;
                known.id
            }
            Some(_) => {
                return refuse(format!(
                    "{name} {NAME_TAKEN}, with another data directory; if that one is \
                     lost, run `keepfs member replace {name}` on any host, then join again"
                ));
            }
            None if full => {
                return refuse(format!("{CLUSTER_FULL} {REPLICAS_MAX} replicas"));
            }
            None => {
                let (id, name, address) = (self.new_id, name.to_owned(), address.to_owned());
                members.push(Member { id, name, address, learner: true, incarnation });
                id
            }
        };
        Decision::Propose(MemberChange { id, change_type, members })
    }

    fn leave(&self, id: ReplicaId) -> Decision {
        let Some(known) = self.member(id) else {
            return Decision::Answer(Ok(self.members.to_vec()));
        };
        let voters = || self.members.iter().filter(|member| !member.learner && member.id != id);
        if voters().next().is_none() {
            return refuse(
                "the last replica with a vote is not removed: to end the cluster, just stop or \
                 uninstall keepfs on it"
                    .to_owned(),
            );
        }
        let alive = voters().filter(|voter| self.is_responsive(voter.id)).count();
        if !known.learner && alive < raft::majority(voters().count()) {
            return refuse(format!(
                "{} cannot leave: only {alive} of the {} remaining voters are responding, which \
                 is not a quorum",
                known.name,
                voters().count()
            ));
        }
        if id == self.local_id {
            return Decision::TransferLeadership(None);
        }
        let members = self.members.iter().filter(|member| member.id != id).cloned().collect();
        Decision::Propose(MemberChange { id, change_type: ConfChangeType::RemoveNode, members })
    }

    fn lead(&self, id: ReplicaId) -> Decision {
        match self.member(id) {
            None => refuse(format!("{id} is not a member")),
            Some(member) if member.learner => refuse(format!("{} has no vote yet", member.name)),
            Some(_) if id == self.local_id => Decision::Answer(Ok(self.members.to_vec())),
            Some(member) if !self.is_responsive(id) => {
                refuse(format!("{} is not responding, so it cannot become leader", member.name))
            }
            Some(_) => Decision::TransferLeadership(Some(id)),
        }
    }

    fn member(&self, id: ReplicaId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    fn is_responsive(&self, id: ReplicaId) -> bool {
        id == self.local_id || (self.is_alive)(id)
    }
}

fn refuse(text: String) -> Decision {
    Decision::Answer(Err(text))
}
