//! An observer's status.

use super::shared::{ClusterView, Readiness, Shared};
use crate::cluster::disk_stalls::DiskHealth;
use crate::cluster::{MemberStatus, Status, clock};
use crate::tree::{Member, ReplicaId};
use std::sync::atomic::Ordering;

/// Builds the status from local state. Never waits for a replica.
pub fn gather(shared: &Shared) -> Status {
    let view = shared.seen.lock().clone();
    let tree = shared.tree.read();
    let members = tree.members().to_vec();
    let name_of = |id: ReplicaId| {
        let named = members.iter().find(|member| member.id == id);
        named.map_or_else(|| id.to_string(), |member| member.name.clone())
    };
    let member_status = |member: &Member| {
        let build = tree.program(member.id);
        let is_followed = view.replica == Some(member.id);
        MemberStatus {
            id: member.id.0,
            name: member.name.clone(),
            address: member.address.clone(),
            learner: member.learner,
            level: build.map(|program| program.level),
            version: build.map(|program| program.version.clone()),
            is_self: false,
            reachable: is_followed,
            heard_secs_ago: is_followed.then_some(0.0),
            clock_off_secs: None,
            behind: None,
        }
    };
    let since = clock::now().saturating_sub(view.since);
    let quorum = has_quorum(&view) && !shared.has_failed();
    Status {
        name: shared.config.certificate.subject().name.clone(),
        id: 0,
        pid: std::process::id(),
        data: std::path::absolute(&shared.config.data).unwrap_or_default(),
        key: None,
        mounted: shared.mounted.load(Ordering::Relaxed),
        cluster: tree.cluster().map(|cluster| format!("{cluster:032x}")),
        level: tree.level(),
        role: match view.replica {
            Some(replica) => format!("observer of {}", name_of(replica)),
            None => "observer of nobody".into(),
        },
        term: view.status.term,
        leader: view.status.leader.filter(|_| view.replica.is_some()).map(name_of),
        leader_since_secs: clock::now().saturating_sub(view.leader_since) / 1_000_000_000,
        quorum,
        reason: if quorum { None } else { reason(shared, &view, since) },
        applied: tree.zxid(),
        commit: view.status.applied.max(tree.zxid()),
        log_first: 0,
        snapshot: 0,
        digest: format!("{:016x}", tree.digest()),
        session: shared.lease.session().map(|session| session.to_string()),
        session_left_ms: shared.lease.left() / 1_000_000,
        session_timeout_ms: shared.lease.timeout_ms(&tree, shared.config.session_timeout),
        reached: shared.limit_hits.still_in_force(&tree.usage()),
        members: members.iter().map(member_status).collect(),
        alarms: Status::backup_problems(&tree),
        ..Status::default()
    }
}

/// Returns the `quorum` field of [`gather`].
pub(super) fn can_commit(shared: &Shared) -> bool {
    !shared.has_failed() && has_quorum(&shared.seen.lock())
}

/// Returns the outage that the followed replica reports despite its quorum, if any.
pub(super) fn disk_health(shared: &Shared) -> DiskHealth {
    let view = shared.seen.lock();
    let outage = view.status.reason.clone().filter(|_| has_quorum(&view));
    DiskHealth { stalls: Vec::new(), outage }
}

fn has_quorum(view: &ClusterView) -> bool {
    view.replica.is_some() && view.status.quorum
}

/// Returns the explanation of why writes cannot commit.
fn reason(shared: &Shared, view: &ClusterView, since: u64) -> Option<String> {
    if let Err(error) = shared.check() {
        return Some(error.to_string());
    }
    let cause = if view.replica.is_some() {
        view.status.reason.clone().unwrap_or_else(|| "the replica has not reported yet".into())
    } else {
        let seconds = since / 1_000_000_000;
        let detail =
            shared.connect_error().map(|trouble| format!("; {trouble}")).unwrap_or_default();
        format!("no replica answers this mount (for {seconds} s){detail}")
    };
    let tree = if shared.readiness() == Readiness::Current { "tree" } else { "cached tree" };
    Some(match tree_age_secs(shared) {
        Some(age) => format!("{cause}; the {tree} on this host is {age} s old"),
        None => cause,
    })
}

/// Returns the time since the tree was last known to be current, if it ever was.
pub fn tree_age_secs(shared: &Shared) -> Option<u64> {
    shared.current_at.lock().map(|at| at.elapsed().unwrap_or_default().as_secs())
}
