//! Explains the silence of replicas that run, but have another cluster key.

use super::{Kind, MemberStatus, Problem, Status};
use crate::cluster::health::KeyDifference;
use std::collections::BTreeSet;

/// Returns the problem of a member that is not heard, if its key is the cause.
pub(super) fn of_member(status: &Status, member: &MemberStatus) -> Option<Problem> {
    let key = status.health.other_keys.iter().find(|key| key.member == member.id)?;
    let MemberStatus { name, address, .. } = member;
    let missed_by = |name: &str| {
        Kind::MissedRotation.problem(
            format!("replica {name} has missed a key rotation"),
            format!("copy the key file of an up-to-date replica to {name}; it needs no restart"),
        )
    };

    let problem = match key.difference {
        KeyDifference::Older => missed_by(name),
        KeyDifference::Newer => missed_by(&status.name),
        KeyDifference::Unrelated => Kind::OtherKey.problem(
            format!("replica {name} answers at {address} with another cluster key"),
            "give every replica the cluster's key file, and restart the one that had another",
        ),
    };
    Some(problem.of_absent(name))
}

/// Lists this replica's own missed rotation once, although each peer shows it. Replaces the advice
/// for a lost quorum, which is about replicas that are down.
pub(super) fn amend(found: &mut Vec<Problem>) {
    let mut listed = BTreeSet::new();
    found.retain(|it| it.kind != Kind::MissedRotation || listed.insert(it.message.clone()));

    if !found.iter().any(|it| matches!(it.kind, Kind::MissedRotation | Kind::OtherKey)) {
        return;
    }

    for problem in found.iter_mut().filter(|it| it.kind == Kind::NoQuorum) {
        problem.remedy = "give every replica the same key file, and start any that is down".into();
    }
}
