//! What the operator should do next, while the command waits.

use super::refusal::{Members, Refusal};
use super::replica::View;
use super::witness::Witness;
use crate::cluster::following::FollowPhase;

/// The most transactions that the tree may lack when the operator is told to begin. They are
/// applied while nobody serves.
const BEHIND_MAX: usize = 1000;

/// Returns the advice, or `None` if the last one stands. `logged` are the members whose logs can
/// be read.
pub(super) fn advise(witness: &Witness, view: &View, logged: &[u64]) -> Option<String> {
    if !witness.has_seen_all() {
        return None;
    }
    if let Err(refusal) = witness.check_reachable() {
        return Some(format!("not ready: {refusal}"));
    }

    let following = view.following.as_ref()?;
    let Some(zxid) = following.zxid else {
        return Some(format!("not ready: {}", Refusal::Incomplete));
    };
    let remaining = witness.remaining();
    if !witness.may_have_quorum() {
        return match witness.check_complete(zxid, logged) {
            Ok(()) if witness.awaits_step_down() => Some(
                "do not stop the leader yet: it steps down if the unreachable members are dead"
                    .into(),
            ),
            Ok(()) => Some(format!("ZooKeeper has no quorum any more: now stop {remaining}")),
            // The leader's answer is on its way.
            Err(_) if witness.leader().is_some() && witness.is_confirmed() => None,
            Err(_) => Some(
                "not ready: ZooKeeper has no quorum, and its last writes are unknown; start its \
                 stopped members again"
                    .into(),
            ),
        };
    }

    let Some(leader) = witness.leader().filter(|_| witness.is_confirmed()) else {
        return Some("not ready: looking for ZooKeeper's leader".into());
    };
    if !view.has_quorum {
        return Some(format!("not ready: {}", Refusal::NoQuorum));
    }
    if following.phase != FollowPhase::Live {
        return following.problem().map(|problem| format!("not ready: {problem}"));
    }
    if witness.after(zxid).is_none_or(|mut missing| missing.nth(BEHIND_MAX).is_some()) {
        return Some("not ready: keepfs is catching up".into());
    }

    // The last follower's stop ends the quorum, and the leader may step down before it can answer
    // again. A member whose logs can be read needs no answer, so it goes last.
    let mut others: Members = remaining.0.iter().filter(|member| *member != leader).collect();
    others.0.sort_by_key(|member| logged.contains(&member.id));

    let leader = Members::from_iter([leader]);
    Some(if others.0.is_empty() {
        format!("ready: stop {leader}")
    } else {
        format!("ready: stop {others}, and then the leader, {leader}")
    })
}
