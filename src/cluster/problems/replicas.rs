//! Judges which of the replicas that answer could also form a quorum.

use super::{FullStatus, Kind, LAG_MAX, MemberStatus, Problem};
use crate::cluster::health::BlockedLink;

/// Returns the number of voters that make progress and all reach each other.
pub(crate) fn working_voters(full: &FullStatus) -> usize {
    let works = |member: &&MemberStatus| {
        seems_to_work(full, member) && !full.health.stuck_replicas.contains(&member.name)
    };
    let mut names = Vec::from_iter(full.status.members.iter().filter(works).map(|it| &it.name));

    loop {
        let mut links = Vec::from_iter(&full.health.blocked_links);
        links.retain(|link| names.contains(&&link.from) && names.contains(&&link.to));

        let ends = || links.iter().flat_map(|link| [&link.from, &link.to]);
        match ends().max_by_key(|name| ends().filter(|end| end == name).count()) {
            Some(worst) => names.retain(|name| *name != worst),
            None => return names.len(),
        }
    }
}

/// Returns whether a member votes, and has no problem apart from those of this module.
fn seems_to_work(full: &FullStatus, member: &MemberStatus) -> bool {
    let is_stalled = full.stalled_disks.iter().any(|stall| stall.member == member.name);
    let is_current = member.behind.is_none_or(|lag| lag <= LAG_MAX);

    member.reachable && !member.learner && !is_stalled && is_current
}

pub(super) fn add(found: &mut Vec<Problem>, full: &FullStatus) {
    for member in full.status.members.iter().filter(|member| member.reachable) {
        let MemberStatus { name, address, .. } = member;
        let inbound = full.health.blocked_links.iter().filter(|link| link.to == *name);
        let senders = Vec::from_iter(inbound.map(|BlockedLink { from, .. }| &**from)).join(", ");

        if !senders.is_empty() {
            found.push(Kind::Unreachable.problem(
                format!("connections from {senders} to replica {name} at {address} are blocked"),
                "check the firewalls and the routes in that direction",
            ));
        } else if full.health.stuck_replicas.contains(name) && seems_to_work(full, member) {
            let message = format!("replica {name} answers, but applies no changes");
            found.push(Kind::Lagging.problem(message, "if this lasts, read its log"));
        }
    }
}
