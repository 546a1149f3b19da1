//! Letting go of a repository that others shall hold.
//!
//! A copy goes only when as many others as there shall be copies say that they have all of it, read
//! back, and that they mean to stay. One that is about to leave itself does not say so: whoever
//! changes his mind waits for a grace first. So two that ask each other both stay.
//!
//! That goes for what waits to be removed, too, for it may be wanted back: the others wait as well.

use crate::backup::Context;
use crate::backup::files::{FileId, FileKind, RepositoryFile};
use crate::backup::ledger::Key;
use crate::backup::peers::Peer;
use crate::backup::placement::Placement;
use crate::backup::prune::is_named;
use crate::backup::repository::Repository;
use crate::backup::store::Holding;
use crate::backup::sweeper::UNNAMED;
use crate::backup::tombstones;
use crate::error::Error;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What this replica is to a repository that is held by this placement.
pub fn holding(
    context: &Context,
    repository: &Repository,
    placement: &Placement,
) -> Result<Holding, Error> {
    if placement.has(&context.peers.me()) {
        return Ok(Holding::Stays);
    }
    match repository.store.list(FileKind::Snapshot)?.is_empty() {
        true => Ok(Holding::Elsewhere),
        false => Ok(Holding::Leaves),
    }
}

/// Removes what is here of a node's repository, if it is held by others. Whether it went.
pub fn leave(context: &Context, node: &str, repository: &Arc<Repository>) -> Result<bool, Error> {
    // Who holds it may have changed, and not been heard of here.
    context.catalogue.now()?;
    let placement = context.placement(node, repository.id(), None, context.places())?;
    let store = &repository.store;
    match holding(context, repository, &placement)? {
        Holding::Stays => return Ok(false),
        Holding::Leaves => {}
        // Perhaps a stream is on its way here, in place of one that has no room.
        Holding::Elsewhere => {
            for pack in store.list(FileKind::Pack)? {
                if store.age(pack.kind, pack.id)? < UNNAMED {
                    return Ok(false);
                }
            }
        }
    }
    let seen = store.list(FileKind::Snapshot)?;
    let Some(files) = needed(context, node, repository)? else { return Ok(false) };
    // A host with the key does without what others keep for want of it. It excuses only itself.
    let removed = match repository.key() {
        Ok(_) => BTreeMap::new(),
        Err(_) => tombstones::listed(context, node)?,
    };
    let files_of = |peer: &Peer| {
        let is_asked = |file: &&Key| removed.get(&peer.name).is_none_or(|it| !it.contains(file));
        Vec::from_iter(files.iter().filter(is_asked).copied())
    };
    let stays = |peer: &&Peer| match repository.stays_at(peer, &files_of(peer)) {
        Ok(stays) => stays,
        Err(error) => {
            log::debug!("backup of {node}: its copy stays here: {error}");
            false
        }
    };
    if placement.holders().iter().filter(stays).count() < placement.copies {
        return Ok(false);
    }
    let Some(_tidying) = context.busy.tidy(node) else { return Ok(false) };
    if !leave_now(context, node, repository, &seen)? {
        return Ok(false);
    }
    // What readers left is not worth a word.
    if !seen.is_empty() {
        let holders: Vec<_> = placement.holders().iter().map(|peer| peer.name.as_str()).collect();
        log::info!("backup of {node}: its copy has left this replica; on {}", holders.join(", "));
    }
    Ok(true)
}

/// False if somebody writes, or a snapshot has come since these were seen.
fn leave_now(
    context: &Context,
    node: &str,
    repository: &Repository,
    seen: &[RepositoryFile],
) -> Result<bool, Error> {
    let store = &repository.store;
    let _alone = store.going().receipts.write();
    if store.holding() == Holding::Stays || store.list(FileKind::Snapshot)? != seen {
        return Ok(false);
    }
    context.repositories.unlink(node, repository.id())?;
    store.leave().map(|()| true)
}

/// What others must have of what is here; `None` while a snapshot is here that the tree has not.
fn needed(
    context: &Context,
    node: &str,
    repository: &Repository,
) -> Result<Option<Vec<Key>>, Error> {
    let store = &repository.store;
    let names = context.catalogue.snapshots(node)?;
    let mut files: Vec<Key> = Vec::new();
    for snapshot in store.list(FileKind::Snapshot)? {
        if !is_named(snapshot.id, &names) {
            return Ok(None);
        }
        files.push((FileKind::Snapshot, snapshot.id));
    }
    // Without the key, nobody here knows which packs are of use: all count.
    let has_key = repository.key().is_ok();
    if !has_key {
        files.extend(store.list(FileKind::Pack)?.iter().map(|pack| (pack.kind, pack.id)));
    }
    for index in store.list(FileKind::Index)? {
        files.push((FileKind::Index, index.id));
        if !has_key {
            continue;
        }
        let packs = context.engine.packs(repository, index.id)?;
        let here = |pack: &&FileId| store.has(FileKind::Pack, **pack);
        files.extend(packs.iter().filter(here).map(|pack| (FileKind::Pack, *pack)));
    }
    files.sort();
    files.dedup();
    Ok(Some(files))
}
