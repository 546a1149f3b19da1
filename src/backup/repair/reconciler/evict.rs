//! Evicts the local copy of a repository that is placed on other replicas.
//!
//! A copy is deleted only after the required number of other replicas confirm that they have
//! verified all its files and intend to keep them. A replica that is about to evict its own copy
//! does not confirm, and one that has confirmed waits for a grace period before it evicts. Two
//! replicas that query each other therefore both keep their copies.
//!
//! Files pending deletion must be confirmed too, because they may still be restored.
//!
//! Nothing is evicted while a replica is being removed, because the removal counts on every copy.

use crate::backup::catalog::Catalog;
use crate::backup::engine::Engine;
use crate::backup::file_id::{FileId, FileKind, RepositoryFile};
use crate::backup::gc::prune::has_manifest;
use crate::backup::gc::sweeper::ORPHAN_AGE;
use crate::backup::gc::tombstones;
use crate::backup::repository::Repositories;
use crate::backup::repository::Repository;
use crate::backup::repository::write_lock::WriteLocks;
use crate::backup::store::Residency;
use crate::backup::store::ledger::FileKey;
use crate::backup::transfer::peers::{Peer, Peers};
use crate::backup::transfer::placement::{Placement, Placer};
use crate::error::Error;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Decides whether this replica keeps a copy, and deletes those that it does not keep.
pub struct Evictor {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub peers: Arc<dyn Peers>,
    pub repositories: Arc<Repositories>,
    pub placer: Arc<Placer>,
    pub write_locks: Arc<WriteLocks>,
    /// Returns whether the removal of a replica is announced.
    pub is_removing: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Evictor {
    /// Returns this replica's role for `repository` under `placement`.
    pub fn residency(
        &self,
        repository: &Repository,
        placement: &Placement,
    ) -> Result<Residency, Error> {
        if placement.is_holder(&self.peers.me()) {
            return Ok(Residency::Stays);
        }
        match repository.store.list(FileKind::Snapshot)?.is_empty() {
            true => Ok(Residency::Elsewhere),
            false => Ok(Residency::Leaves),
        }
    }

    /// Deletes the local copy of a node's repository if enough other replicas have it. Returns
    /// whether it was deleted.
    pub fn evict(&self, node: &str, repository: &Arc<Repository>) -> Result<bool, Error> {
        // Catch up first, because the placement may have changed.
        self.catalog.now()?;
        let placement = self.placer.placement(node, repository.id(), None, self.placer.places())?;
        let store = &repository.store;
        match self.residency(repository, &placement)? {
            Residency::Stays => return Ok(false),
            Residency::Leaves => {}
            // Recent packs may belong to a stream that is being sent here because another replica
            // is full.
            Residency::Elsewhere => {
                for pack in store.list(FileKind::Pack)? {
                    if store.age(pack.kind, pack.id)? < ORPHAN_AGE {
                        return Ok(false);
                    }
                }
            }
        }
        let snapshots = store.list(FileKind::Snapshot)?;
        let Some(files) = self.required_files(node, repository)? else { return Ok(false) };
        // A replica with the key deletes files that replicas without it must keep. Its tombstones
        // exempt only that replica from having them.
        let removed = match repository.key() {
            Ok(_) => BTreeMap::new(),
            Err(_) => tombstones::listed(&*self.catalog, node)?,
        };
        let files_of = |peer: &Peer| {
            let is_required =
                |file: &&FileKey| removed.get(&peer.name).is_none_or(|it| !it.contains(file));
            Vec::from_iter(files.iter().filter(is_required).copied())
        };
        let confirms = |peer: &&Peer| match repository.stays_at(peer, &files_of(peer)) {
            Ok(is_confirmed) => is_confirmed,
            Err(error) => {
                log::debug!("backup of {node}: keeping the local copy: {error}");
                false
            }
        };
        if placement.holders().iter().filter(confirms).count() < placement.copies {
            return Ok(false);
        }
        let Some(_guard) = self.write_locks.try_lock_gc(node) else { return Ok(false) };
        if !self.evict_if_unchanged(node, repository, &snapshots, &placement)? {
            return Ok(false);
        }
        // Do not log if only files cached by readers were deleted.
        if !snapshots.is_empty() {
            let holders: Vec<_> =
                placement.holders().iter().map(|peer| peer.name.as_str()).collect();
            log::info!(
                "backup of {node}: evicted the local copy; the repository is stored on {}",
                holders.join(", ")
            );
        }
        Ok(true)
    }

    /// Deletes the local copy. Returns `false` instead if it is to be kept, as during a write or
    /// a removal, or if `snapshots` or the holders in `placement` have changed.
    fn evict_if_unchanged(
        &self,
        node: &str,
        repository: &Repository,
        snapshots: &[RepositoryFile],
        placement: &Placement,
    ) -> Result<bool, Error> {
        let store = &repository.store;
        let _guard = store.going().receipts.write();
        if store.residency().current() == Residency::Stays
            || store.list(FileKind::Snapshot)? != snapshots
        {
            return Ok(false);
        }

        // A removal that is announced after this point gets no receipt until the copy is gone. One
        // that has ended has changed the holders, if it took one of them.
        self.catalog.now()?;
        let is_removing = (self.is_removing)();
        let current = self.placer.placement(node, repository.id(), None, self.placer.places())?;
        if is_removing || current.holders() != placement.holders() {
            return Ok(false);
        }

        self.repositories.unlink(node, repository.id())?;
        store.leave().map(|()| true)
    }

    /// Returns the local files that other replicas must have before eviction. Returns `None` while
    /// a local snapshot is not in the catalog.
    fn required_files(
        &self,
        node: &str,
        repository: &Repository,
    ) -> Result<Option<Vec<FileKey>>, Error> {
        let store = &repository.store;
        let names = self.catalog.snapshots(node)?;
        let mut files: Vec<FileKey> = Vec::new();
        for snapshot in store.list(FileKind::Snapshot)? {
            if !has_manifest(snapshot.id, &names) {
                return Ok(None);
            }
            files.push((FileKind::Snapshot, snapshot.id));
        }
        // Without the key, the indexes cannot be read, so all packs are required.
        let has_key = repository.key().is_ok();
        if !has_key {
            files.extend(store.list(FileKind::Pack)?.iter().map(|pack| (pack.kind, pack.id)));
        }
        for index in store.list(FileKind::Index)? {
            files.push((FileKind::Index, index.id));
            if !has_key {
                continue;
            }
            let packs = self.engine.packs(repository, index.id)?;
            let is_local = |pack: &&FileId| store.has(FileKind::Pack, **pack);
            files.extend(packs.iter().filter(is_local).map(|pack| (FileKind::Pack, *pack)));
        }
        files.sort();
        files.dedup();
        Ok(Some(files))
    }
}
