//! Tracks the identities of the other members in the identity file.
//!
//! The file records each peer's incarnation and latest boot id, so that a wiped, copied or
//! rolled-back data directory is detected at the next handshake. This module also stops the replica
//! when its peers reject it permanently.

use super::queues::Job;
use super::shared::Shared;
use crate::disk::Identity;
use crate::peers::{Reason, TurnedAway};
use crate::replica::{IncarnationCheck, Input, merge_incarnations};
use crate::tree::{Incarnation, Member, ReplicaId};
use log::error;

/// Checks a peer's incarnation and durably records it together with its boot id.
///
/// Fails if the member is known under another incarnation. Ignores ids that are not members.
pub fn record_peer(
    shared: &Shared,
    id: ReplicaId,
    incarnation: Incarnation,
    boot_id: u64,
) -> Result<(), String> {
    let _writing = shared.services.identity_writer.lock();
    let mut identity = shared.services.identity.lock().clone();
    let Some(member) = identity.members.iter_mut().find(|member| member.id == id) else {
        return Ok(());
    };
    let is_first_contact = match IncarnationCheck::of(member.incarnation, incarnation) {
        IncarnationCheck::Known => false,
        IncarnationCheck::First => true,
        IncarnationCheck::Stranger => {
            return Err(format!("{} is another data directory", member.name));
        }
    };
    member.incarnation = incarnation;
    identity.heard.insert(id, boot_id);
    shared.published.foreign_members.lock().remove(&id);
    store_if_changed(shared, identity)?;
    if is_first_contact {
        shared.services.peers.keep_met(id, incarnation);
        let _ = shared.queues.inbox.send(Job::Input(Input::Met { peer: id, incarnation }));
    }
    Ok(())
}

/// Stores the tree's membership and cluster id in the identity file.
///
/// Returns `members`, completed with the incarnations of initial members that were learned in
/// handshakes but are not in the tree yet. A failed write stops the replica.
pub fn store_membership(
    shared: &Shared,
    cluster: Option<u128>,
    mut members: Vec<Member>,
) -> Vec<Member> {
    let _writing = shared.services.identity_writer.lock();
    let stored = shared.services.identity.lock().clone();
    let mut identity = stored.clone();
    identity.cluster = cluster.or(identity.cluster);
    merge_incarnations(&mut members, &identity.members);
    if !members.is_empty() {
        // A boot id is only valid for the incarnation that it was recorded for.
        identity.heard.retain(|id, _| {
            let incarnation_in =
                |list: &[Member]| list.iter().find(|m| m.id == *id).map(|m| m.incarnation);
            incarnation_in(&members) == incarnation_in(&stored.members)
        });
        identity.members = members.clone();
    }
    if let Err(error) = store_if_changed(shared, identity) {
        shared.fail(error);
    }
    members
}

/// Writes `identity` to disk if it has changed. The caller holds `identity_writer`.
fn store_if_changed(shared: &Shared, identity: Identity) -> Result<(), String> {
    let has_changed = *shared.services.identity.lock() != identity;
    if has_changed {
        shared.services.directory.write_identity(&identity).map_err(|error| error.to_string())?;
        *shared.services.identity.lock() = identity;
    }
    Ok(())
}

/// Handles a peer's rejection of this replica's handshake.
///
/// The replica stops if only an operator can fix the cause: the cluster knows it under another
/// incarnation, or so many voters belong to another cluster that the rest cannot form a quorum.
pub fn handle_rejection(shared: &Shared, peer: ReplicaId, rejection: &TurnedAway) {
    match rejection.reason {
        Reason::Forgotten => shared.fail_as_rejected(rejection.text.clone()),
        Reason::Cluster => {
            let members = shared.services.identity.lock().members.clone();
            let voters = members.iter().filter(|member| !member.learner).count();
            let mut foreign = shared.published.foreign_members.lock();
            if foreign.insert(peer) {
                error!("{}", rejection.text);
            }
            if voters - foreign.len().min(voters) < raft::majority(voters) {
                shared.fail_as_rejected(format!(
                    "this replica's cluster no longer exists: {}. Its data is unchanged. Keep \
                     its data directory: it may hold the only copy of acknowledged changes. If \
                     the others are a healthy majority with the right tree, join them with a new \
                     directory; otherwise see `keepfs recover --help`",
                    rejection.text
                ));
            }
        }
        Reason::Other => {}
    }
}
