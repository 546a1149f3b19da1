//! Limits one prune to the space that the replicas have.
//!
//! A prune must repack the used blobs of a pack before the pack can be deleted. On a full disk it
//! repacks only as much as the fullest replica can store. A later prune continues once space is
//! freed.

use crate::backup::engine::WriteObserver;
use crate::backup::file_id::RepositoryFile;
use crate::backup::repository::Repository;
use crate::backup::repository::push::Queue;
use crate::backup::transfer::peers::{Peer, Peers};
use crate::backup::transfer::placement::{Placement, Placer};
use crate::error::Error;
use crate::util::disk_reserve;
use parking_lot::Mutex;
use std::sync::Arc;

/// Unused data that a prune could not free.
#[derive(Clone, Debug)]
pub struct DeferredRepack {
    /// The amount of unused data in bytes.
    pub unused: u64,
    /// The smallest budget that would free some of it.
    pub min_budget: u64,
    pub budget: Budget,
    /// Whether no space is about to be freed, so that a later prune will get no further.
    pub is_stuck: bool,
}

/// The bytes that one prune may write, and the replica that sets this limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Budget {
    pub bytes: u64,
    pub replica: String,
}

impl Budget {
    /// Returns the smallest repack space among this replica and the running holders. A replica that
    /// already lacks files because it is full counts only if its copy is required.
    pub fn of(
        peers: &dyn Peers,
        placer: &Placer,
        node: &str,
        repository: &Repository,
        placement: &Placement,
    ) -> Result<Budget, Error> {
        let (me, places) = (peers.me(), placer.places());
        let place = |peer: &Peer| places.iter().find(|place| place.peer == *peer);
        let mut holders = placement.others(&me);
        holders.retain(|peer| place(peer).is_some_and(|place| place.is_here));
        holders.truncate(placement.copies.saturating_sub(1));
        let has_room = |peer: &Peer| !place(peer).is_some_and(|place| place.is_full(node));
        if 1 + holders.iter().filter(|peer| has_room(peer)).count() >= placement.min_copies {
            holders.retain(has_room);
        }
        let local = Budget {
            bytes: disk_reserve::for_repacking(repository.store.root())?,
            replica: me.name,
        };
        let others = holders.into_iter().filter_map(|peer| {
            let bytes = peers.repack_room(peer.id, repository.id())?;
            Some(Budget { bytes, replica: peer.name })
        });
        Ok(others.fold(local, Budget::min))
    }
}

/// The [`WriteObserver`] of one prune. It supplies the budget and queues new files for replication.
pub struct PruneObserver {
    queue: Arc<Queue>,
    budget: Option<Budget>,
    is_thorough: bool,
    deferred: Mutex<Option<DeferredRepack>>,
}

impl PruneObserver {
    pub fn new(queue: Arc<Queue>, budget: Budget, is_thorough: bool) -> PruneObserver {
        queue.use_for_prune();
        PruneObserver { queue, budget: Some(budget), is_thorough, deferred: Mutex::default() }
    }

    /// Creates an observer for re-indexing, which repacks nothing and has no claim on the peers'
    /// disk reserve.
    pub fn without_budget(queue: Arc<Queue>) -> PruneObserver {
        PruneObserver { queue, budget: None, is_thorough: false, deferred: Mutex::default() }
    }

    pub fn deferred(&self) -> Option<DeferredRepack> {
        self.deferred.lock().clone()
    }
}

impl WriteObserver for PruneObserver {
    fn stored(&self, file: RepositoryFile) {
        self.queue.push(file);
    }

    fn lost(&self, error: Error) {
        log::error!("backup: {error}");
    }

    fn repack_budget(&self) -> u64 {
        self.budget.as_ref().map_or(u64::MAX, |budget| budget.bytes)
    }

    fn is_thorough(&self) -> bool {
        self.is_thorough
    }

    fn repack_deferred(&self, unused: u64, min_budget: u64) {
        let Some(budget) = self.budget.clone() else { return };
        *self.deferred.lock() =
            Some(DeferredRepack { unused, min_budget, budget, is_stuck: false });
    }
}
