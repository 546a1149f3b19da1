//! Builds the status that a node reports to operators and observers.

use crate::cluster::disk_stalls::{DiskHealth, DiskStall};
use crate::cluster::health::{KeyDifference, OtherKey};
use crate::cluster::{MemberStatus, Status};
use crate::node::client_state::ClientState;
use crate::node::clock;
use crate::node::shared::Shared;
use crate::peers::identity::MissedRotation;
use crate::peers::rpc::observer::Standing;
use crate::peers::wire::tls_stream::AuthenticationError;
use crate::replica::ReplicaStatus;
use crate::tree::{Member, Program, ReplicaId};
use crate::util::escape;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// Returns the node's status with the session of one client. Never waits for the driver.
pub fn gather(shared: &Shared, state: &ClientState) -> Status {
    let replica = shared.published.status.lock().clone();
    let (members, cluster, (applied, digest), level, programs, alarms) = {
        let tree = shared.tree.read();
        let members = tree.members().to_vec();
        let programs: Vec<_> = members.iter().map(|m| tree.program(m.id).cloned()).collect();
        let alarms = Status::backup_problems(&tree);
        (members, tree.cluster(), (tree.zxid(), tree.digest()), tree.level(), programs, alarms)
    };
    let listed = members.iter().zip(programs);
    let name_of = |id| members.iter().find(|m| m.id == id).map(|m| m.name.clone());
    let since = clock::now().monotonic.saturating_sub(replica.leader_since);
    let session_timeout_ms =
        state.lease.timeout_ms(&shared.tree.read(), shared.config.session_timeout);
    let usage = shared.tree.read().usage();
    Status {
        name: shared.config.name.clone(),
        id: shared.id.0,
        pid: std::process::id(),
        data: shared.data.clone(),
        key: match &shared.config.key {
            Some(key) => std::path::absolute(key).ok(),
            None => Some(shared.data.join(crate::node::KEY_FILE)),
        },
        mounted: shared.published.mounted.load(Ordering::Relaxed) > 0,
        cluster: cluster.map(|cluster| format!("{cluster:032x}")),
        level,
        role: replica.role.to_string(),
        term: replica.term,
        leader: replica.leader.map(|id| name_of(id).unwrap_or_else(|| id.to_string())),
        leader_since_secs: since / 1_000_000_000,
        quorum: has_quorum(shared, &replica),
        reason: no_quorum_reason(shared, &replica, &members),
        applied,
        commit: replica.commit.max(applied),
        log_first: replica.log_first,
        snapshot: replica.snapshot,
        digest: format!("{digest:016x}"),
        session: state.lease.session().map(|session| session.to_string()),
        session_left_ms: state.lease.left() / 1_000_000,
        session_timeout_ms,
        reached: shared.published.limit_hits.still_in_force(&usage),
        members: listed
            .map(|(member, program)| member_status(shared, &replica, member, program))
            .collect(),
        alarms,
        ..Status::default()
    }
}

/// Returns the `quorum` field of [`gather`].
pub(crate) fn can_commit(shared: &Shared) -> bool {
    has_quorum(shared, &shared.published.status.lock())
}

fn member_status(
    shared: &Shared,
    replica: &ReplicaStatus,
    member: &Member,
    build: Option<Program>,
) -> MemberStatus {
    let is_self = member.id == shared.id;
    let since_contact = if is_self { None } else { shared.services.peers.heard(member.id) };
    let clock_offset = replica.clocks.iter().find(|(id, _)| *id == member.id);
    let matched = replica.matched.iter().find(|(id, _)| *id == member.id);
    // A new leader assumes index 0 until a member answers, which only a learner can really have.
    let matched = matched.filter(|(_, index)| *index > 0 || member.learner);
    MemberStatus {
        id: member.id.0,
        name: member.name.clone(),
        address: member.address.clone(),
        learner: member.learner,
        level: build.as_ref().map(|program| program.level),
        version: build.map(|program| program.version),
        is_self,
        reachable: is_self || is_reachable(shared, member),
        heard_secs_ago: since_contact.map(|heard| heard.as_secs_f64()),
        clock_off_secs: clock_offset.map(|(_, nanos)| *nanos as f64 / 1e9),
        behind: matched.map(|(_, index)| replica.log_last.saturating_sub(*index)),
    }
}

/// Returns the short status that is sent to observers. A reason despite a quorum is a
/// [`DiskHealth::outage`].
pub fn for_observer(shared: &Shared) -> Standing {
    let replica = shared.published.status.lock().clone();
    let quorum = has_quorum(shared, &replica);
    let members = if quorum { Vec::new() } else { shared.tree.read().members().to_vec() };
    Standing {
        term: replica.term,
        leader: replica.leader,
        quorum,
        reason: if quorum {
            disk_health(shared).outage
        } else {
            no_quorum_reason(shared, &replica, &members)
        },
        applied: shared.queues.send_queues.published(),
    }
}

/// Returns the other members that this replica does not hear from.
pub(crate) fn unreachable_peers(shared: &Shared) -> BTreeSet<ReplicaId> {
    let members = shared.tree.read().members().to_vec();
    let peers = members.iter().filter(|member| member.id != shared.id);
    peers.filter(|peer| !is_reachable(shared, peer)).map(|peer| peer.id).collect()
}

/// Returns the members that answer, but have no key in common with this replica.
pub(crate) fn other_keys(shared: &Shared) -> Vec<OtherKey> {
    let examine = |peer: ReplicaId| {
        let difference = match shared.services.peers.key_refusal(peer)? {
            AuthenticationError::Rotated(MissedRotation::There) => KeyDifference::Older,
            AuthenticationError::Rotated(MissedRotation::Here) => KeyDifference::Newer,
            AuthenticationError::UnknownIssuer => KeyDifference::Unrelated,
            _ => return None,
        };
        Some(OtherKey { member: peer.0, difference })
    };
    unreachable_peers(shared).into_iter().filter_map(examine).collect()
}

/// Returns the stalls of this replica and of those that report to it.
pub(crate) fn disk_health(shared: &Shared) -> DiskHealth {
    let mut stalls = Vec::from_iter(shared.disk_stall());
    stalls.extend(shared.published.peer_stalls.lock().values().cloned());
    if stalls.is_empty() {
        return DiskHealth::default();
    }

    let members = shared.tree.read().members().to_vec();
    stalls.retain(|stall| members.iter().any(|member| member.name == stall.member));
    DiskHealth { outage: outage(shared, &members, &stalls), stalls }
}

/// Explains why nothing commits, if it takes a stalled disk to make a majority.
fn outage(shared: &Shared, members: &[Member], stalls: &[DiskStall]) -> Option<String> {
    let voters = || members.iter().filter(|member| !member.learner);
    let present = || voters().filter(|it| it.id == shared.id || is_reachable(shared, it));
    let stalled = present().filter_map(|voter| stalls.iter().find(|it| it.member == voter.name));
    let names = Vec::from_iter(stalled.map(|it| format!("{} ({})", it.member, it.data)));

    let all = voters().count();
    let needed = raft::majority(all);
    (needed..needed + names.len()).contains(&present().count()).then(|| {
        let names = escape::line(names.join(", "));
        format!("{needed} of {all} replicas are needed; stalled disks: {names}")
    })
}

/// Returns whether the member is connected, and was heard from within two election timeouts. All
/// members report to each other once per heartbeat.
pub(super) fn is_reachable(shared: &Shared, member: &Member) -> bool {
    shared.services.peers.is_reachable(member.id, shared.config.election_timeout * 2)
}

fn has_quorum(shared: &Shared, replica: &ReplicaStatus) -> bool {
    replica.quorum && replica.dispute.is_none() && shared.failed().is_none()
}

/// Explains why there is no quorum, or returns `None` if there is one.
fn no_quorum_reason(
    shared: &Shared,
    replica: &ReplicaStatus,
    members: &[Member],
) -> Option<String> {
    if let Some(message) = shared.failed() {
        return Some(message.clone());
    }
    if let Some(message) = &replica.dispute {
        return Some(message.clone());
    }
    if replica.quorum {
        return None;
    }
    if let Some(message) = &replica.doubt {
        return Some(message.clone());
    }
    if shared.published.health.lock().cannot_apply {
        let problem = "this replica cannot apply the cluster's changes";
        return Some(match shared.disk_stall() {
            Some(stall) => format!("{problem}: {}", escape::line(stall)),
            None => problem.to_owned(),
        });
    }
    if let Some(outage) = disk_health(shared).outage {
        return Some(outage);
    }

    if let Some(refusal) =
        members.iter().find_map(|it| shared.services.peers.release_refusal(it.id))
    {
        return Some(refusal.to_string());
    }

    let voters = || members.iter().filter(|member| !member.learner);
    let unreachable: Vec<&str> = voters()
        .filter(|member| member.id != shared.id && !is_reachable(shared, member))
        .map(|member| member.name.as_str())
        .collect();
    let needed = voters().count() / 2 + 1;
    Some(match (members.is_empty(), unreachable.is_empty()) {
        (true, _) => {
            "the cluster has not been bootstrapped yet: too few of its replicas are running".into()
        }
        (_, true) => "no leader is elected yet".into(),
        _ => format!(
            "{} of {} replicas are needed; not heard from: {}",
            needed,
            voters().count(),
            unreachable.join(", ")
        ),
    })
}
