//! Judges which of the replicas that answer could also form a quorum.

use super::{Kind, LAG_MAX, MemberStatus, Problem, Status};
use crate::cluster::health::{BlockedLink, Health};
use serde::Serialize;

/// How far the cluster is from losing its quorum.
#[derive(Clone, Copy, Serialize)]
pub(crate) struct Margin {
    pub voters: usize,
    /// The number of [`working_voters`].
    pub working: usize,
    /// How many of those may fail before writes stop.
    pub spare: usize,
}

impl Margin {
    /// Returns `None` if this host has no quorum, or does not know the state of the members.
    pub fn of(status: &Status) -> Option<Margin> {
        if !status.quorum || !status.knows_members() {
            return None;
        }

        let voters = status.members.iter().filter(|member| !member.learner).count();
        let working = working_voters(status).len();
        Some(Margin { voters, working, spare: working.saturating_sub(voters / 2 + 1) })
    }
}

/// Returns the names of the voters that make progress and all reach each other.
pub(crate) fn working_voters(status: &Status) -> Vec<&String> {
    let works = |member: &&MemberStatus| {
        let Health { stuck_replicas, slow_replicas, .. } = &status.health;
        let keeps_up = !stuck_replicas.iter().chain(slow_replicas).any(|it| *it == member.name);
        keeps_up && seems_to_work(status, member)
    };
    let mut names = Vec::from_iter(status.members.iter().filter(works).map(|it| &it.name));

    loop {
        let mut links = Vec::from_iter(&status.health.blocked_links);
        links.retain(|link| names.contains(&&link.from) && names.contains(&&link.to));

        let ends = || links.iter().flat_map(|link| [&link.from, &link.to]);
        match ends().max_by_key(|name| ends().filter(|end| end == name).count()) {
            Some(worst) => names.retain(|name| *name != worst),
            None => return names,
        }
    }
}

/// Returns whether a member votes, and has no problem apart from those of this module.
fn seems_to_work(status: &Status, member: &MemberStatus) -> bool {
    let is_stalled = status.health.stalled_disks.iter().any(|stall| stall.member == member.name);
    let is_current = member.behind.is_none_or(|lag| lag <= LAG_MAX);

    member.reachable && !member.learner && !is_stalled && is_current
}

pub(super) fn add(found: &mut Vec<Problem>, status: &Status) {
    for member in status.members.iter().filter(|member| member.reachable) {
        let MemberStatus { name, address, .. } = member;
        let inbound = status.health.blocked_links.iter().filter(|link| link.to == *name);
        let senders = Vec::from_iter(inbound.map(|BlockedLink { from, .. }| &**from)).join(", ");

        if !senders.is_empty() {
            let problem = Kind::Unreachable.problem(
                format!("connections from {senders} to replica {name} at {address} are blocked"),
                "check the firewalls and the routes in that direction",
            );
            found.push(problem.of_absent(name));
        } else if status.health.stuck_replicas.contains(name) && seems_to_work(status, member) {
            let message = format!("replica {name} answers, but applies no changes");
            found.push(Kind::Lagging.problem(message, "if this lasts, read its log").on(name));
        } else if status.health.slow_replicas.contains(name) && seems_to_work(status, member) {
            found.push(Kind::Lagging.problem(
                format!(
                    "replica {name} is behind, and needs longer to catch up than a lock survives"
                ),
                "stop no other replica until it has caught up; if this lasts, check its link",
            ).on(name));
        }
    }
}
