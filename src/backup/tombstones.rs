//! How space is given back by those who lack a repository's key (`key = host`).
//!
//! They cannot see what a snapshot needs. So a host with the key says through the log which files
//! it has removed, once it has seen that all snapshots are whole without them; and the others do
//! the same, each after a grace of its own.

use super::Context;
use super::catalogue::newest_first;
use super::files::FileKind;
use super::ledger::Key;
use super::manifest::{Note, Packs, Pruned, State, timestamp};
use super::prune::REMEMBERED;
use super::repository::Repository;
use crate::error::Error;
use std::collections::BTreeSet;
use std::sync::Arc;

/// In one record, which is a znode: 100 bytes each.
const FILES_MAX: usize = 500;

/// All that the log says was removed.
pub fn listed(context: &Context, host: &str) -> Result<BTreeSet<Key>, Error> {
    let removed = context.catalogue.pruned(host)?.into_iter().flat_map(|pruned| pruned.removed);
    Ok(removed.filter(|(kind, _)| *kind != FileKind::Snapshot).collect())
}

/// With the key: tells the log what it has not heard of.
pub fn publish(context: &Context, host: &str, repository: &Arc<Repository>) -> Result<(), Error> {
    let (catalogue, store) = (&*context.catalogue, &repository.store);
    let removed = &store.ledger().removed_within(REMEMBERED) - &listed(context, host)?;
    let removed = Vec::from_iter(removed.into_iter().filter(|it| it.0 != FileKind::Snapshot));
    if removed.is_empty() {
        return Ok(());
    }
    let done = Note { at: timestamp(catalogue.now()?), by: context.peers.me().name };
    let sound = newest_first(catalogue, host)?.filter(|(_, it)| it.state != State::Bad);
    let sound: Vec<_> = sound.map(|(_, it)| it.snapshot).collect();
    if context.engine.lacks(repository, &sound, &store.files()?)?.iter().any(|lost| *lost > 0) {
        return Err(Error::Backup("not all is here, so the others keep what they have".into()));
    }
    removed.chunks(FILES_MAX).try_for_each(|removed| {
        let pruned = Pruned {
            version: 1,
            repository: repository.id(),
            done: done.clone(),
            replaced: Vec::new(),
            indexes: Vec::new(),
            goes: Packs::default(),
            removed: removed.to_vec(),
        };
        catalogue.record_pruned(host, &pruned)
    })
}

/// Without the key: removes those of `due` that the host which said so still does without, once all
/// is here that it has instead. So nothing goes while that host is lost.
pub fn carry_out(
    context: &Context,
    host: &str,
    repository: &Repository,
    due: &BTreeSet<Key>,
) -> Result<(), Error> {
    let (records, store) = (context.catalogue.pruned(host)?, &repository.store);
    for peer in context.peers.others() {
        let said = records.iter().filter(|it| it.done.by == peer.name).flat_map(|it| &it.removed);
        let mut goes: BTreeSet<_> = said.filter(|file| due.contains(file)).collect();
        if goes.is_empty() {
            continue;
        }
        let there = repository.inventory(&peer)?;
        let mut sound = newest_first(&*context.catalogue, host)?.filter(|(_, it)| it.is_whole());
        if !sound.all(|(_, it)| there.has(&(FileKind::Snapshot, it.snapshot))) {
            return Err(Error::Backup(format!("{} has not all snapshots", peer.name)));
        }
        goes.retain(|file| !there.has(file));
        let instead = there.files().filter(|(kind, _)| *kind != FileKind::Snapshot);
        repository.vouch(&Vec::from_iter(instead.copied()))?;
        log::info!("backup of {host}: removing {} files, as {} has", goes.len(), peer.name);
        let _alone = store.going().receipts.write();
        // An index names nothing that is not there.
        goes.into_iter().rev().try_for_each(|(kind, id)| store.remove(*kind, *id))?;
    }
    Ok(())
}
