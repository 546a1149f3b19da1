//! Chooses the replica through which an observer stores a backup.
//!
//! The data passes through that replica's disk, and a stream cannot be sent twice. So the observer
//! asks before it begins. It stays with the replica that it follows if that has room, or does not
//! say. Otherwise it takes the first that has enough, or else the one that has the most.

use crate::backup::Backup;
use crate::backup::access::{Action, Caller, NodeAction};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::peers::rpc::call::{Call, Dial, DialReplica, Endpoint};
use crate::tree::ReplicaId;
use bincode::{Decode, Encode};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The reply is `None` if the replica would refuse the backup for another reason.
pub(super) const SERVICE: Endpoint<Question, Option<Room>> =
    Endpoint::new("backup-room", Duration::from_secs(10));
/// A replica has enough room if it has this much more than when a backup of the node did not fit.
const MARGIN_BYTES: u64 = 64 << 20;

#[derive(Encode, Decode)]
pub(super) struct Question {
    node: String,
    /// Whether the observer follows another replica, so that this one's tree may be older than its.
    is_stand_in: bool,
}

#[derive(Clone, Copy, Encode, Decode)]
pub(super) struct Room {
    is_enough: bool,
    /// What backups may still write to the disk.
    bytes: u64,
}

/// The client's side. Returns how to reach the replica that is to store a backup of `node`.
pub(super) fn choose(
    cluster: &dyn Cluster,
    followed: &Dial,
    dial_replica: &Arc<DialReplica>,
    node: &str,
) -> Dial {
    let ask = |dial: &Dial, is_stand_in| {
        let question = Question { node: node.to_owned(), is_stand_in };
        SERVICE.call(&**dial, &question).ok().flatten()
    };
    let dial = |replica: ReplicaId| -> Dial {
        let dial_replica = dial_replica.clone();
        Arc::new(move |service| dial_replica(replica, service))
    };

    let replicas = Vec::from_iter(cluster.tree().members().iter().map(|member| member.id));
    if replicas.len() < 2 {
        return followed.clone();
    }

    let Some(room) = ask(followed, false) else { return followed.clone() };
    let others = replicas.into_iter().map(dial).filter_map(|it| Some((ask(&it, true)?, it)));
    best((room, followed.clone()), others)
}

/// Returns the first with enough room, or else the first with the most. Takes no more of `others`
/// than it needs.
fn best<T>(mut best: (Room, T), mut others: impl Iterator<Item = (Room, T)>) -> T {
    while !best.0.is_enough
        && let Some(other) = others.next()
    {
        if other.0.is_enough || other.0.bytes > best.0.bytes {
            best = other;
        }
    }
    best.1
}

/// The replica's side.
pub(super) fn serve(
    backup: Arc<Backup>,
    cluster: Arc<dyn Cluster>,
    mut call: Call,
) -> io::Result<()> {
    let caller = Caller::of(&call)?;
    let Question { node, is_stand_in } = SERVICE.accept(&mut call)?;

    let is_current = !is_stand_in || backup.catalog.now().is_ok();
    let action = Action::OnNode(&node, NodeAction::WriteStream);
    let may_write = is_current && backup.authorize(&*cluster, &caller, action).is_ok();
    call.send(&may_write.then(|| room(&backup, &node).ok()).flatten())
}

/// Fails if this replica lacks the node's key.
fn room(backup: &Backup, node: &str) -> Result<Room, Error> {
    let insufficient = match backup.repositories.of_host(node, &*backup.catalog)? {
        Some(repository) => repository.key().map(|_| repository.store.insufficient_room())?,
        None => 0,
    };

    let bytes = backup.repositories.stores.room()?;
    Ok(Room { is_enough: bytes >= insufficient + MARGIN_BYTES, bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_replica_with_enough_room_is_chosen_or_else_the_one_with_the_most() {
        for (rooms, chosen) in [
            ([(true, 1), (true, 9), (true, 9)], 0),
            ([(false, 0), (true, 1), (true, 9)], 1),
            ([(false, 9), (false, 0), (true, 1)], 2),
            ([(false, 1), (false, 9), (false, 5)], 1),
            ([(false, 0), (false, 0), (false, 0)], 0),
        ] {
            let mut all =
                rooms.iter().map(|&(is_enough, bytes)| Room { is_enough, bytes }).zip(0..);
            assert_eq!(best(all.next().unwrap(), all), chosen, "{rooms:?}");
        }
    }
}
