//! How space is given back by those who lack a repository's key (`key = host`).
//!
//! They cannot see what a snapshot needs. So a host with the key says through the log which files
//! it has removed, once it has seen that all snapshots are whole without them; and the others do
//! the same, each after a grace of its own. That holds for the snapshots there were: once one is
//! rebuilt, it has to be said again.
//!
//! That host may lie. So whatever it says, a file stays for as long as a snapshot does that was
//! made with it (`needs.rs`): also a pack of which it has copied what is used, for nobody can check
//! the copy without the key. Later snapshots are made with the copy, and the pack goes with the
//! last of the earlier ones.

use super::Context;
use super::catalogue::newest_first;
use super::files::FileKind;
use super::ledger::Key;
use super::manifest::{Note, Pruned, State, timestamp};
use super::needs::Needs;
use super::peers::Peer;
use super::prune::REMEMBERED;
use super::repository::Repository;
use crate::error::Error;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// In one record, which is a znode: 100 bytes each.
const FILES_MAX: usize = 500;

/// When the log last took a snapshot that was rebuilt.
fn last_rebuilt(context: &Context, host: &str) -> Result<Option<Timestamp>, Error> {
    let catalogue = &*context.catalogue;
    let mut rebuilt = newest_first(catalogue, host)?.filter(|(_, it)| it.rebuilt);
    rebuilt.try_fold(None, |last, (name, _)| Ok(last.max(Some(catalogue.recorded(host, &name)?))))
}

/// Whether who said so knew of what was `rebuilt` then.
fn holds(done: &Note, rebuilt: Option<Timestamp>) -> bool {
    done.at.parse().ok() > rebuilt
}

/// All that the log says was removed, as far as that holds, by the replicas that say so.
pub fn listed(context: &Context, host: &str) -> Result<BTreeMap<String, BTreeSet<Key>>, Error> {
    let mut records = context.catalogue.pruned(host)?;
    records.retain(|it| !it.removed.is_empty());
    let rebuilt = if records.is_empty() { None } else { last_rebuilt(context, host)? };
    let mut listed = BTreeMap::<_, BTreeSet<_>>::new();
    for record in records.into_iter().filter(|it| holds(&it.done, rebuilt)) {
        let removed = record.removed.into_iter().filter(|(kind, _)| *kind != FileKind::Snapshot);
        listed.entry(record.done.by).or_default().extend(removed);
    }
    Ok(listed)
}

/// With the key: tells the log what it has not heard of from here. Who else said it may be lost.
pub fn publish(
    context: &Context,
    host: &str,
    repository: &Arc<Repository>,
    needs: &Needs,
) -> Result<(), Error> {
    let (catalogue, store, by) = (&*context.catalogue, &repository.store, context.peers.me().name);
    // The others have these still, perhaps for years, and go by the log when that is over.
    store.ledger().remember(&needs.files, REMEMBERED / 2);
    let said = listed(context, host)?.remove(&by).unwrap_or_default();
    let removed = &store.ledger().removed_within(REMEMBERED) - &said;
    let removed = Vec::from_iter(removed.into_iter().filter(|it| it.0 != FileKind::Snapshot));
    if removed.is_empty() {
        return Ok(());
    }
    let done = Note { at: timestamp(catalogue.now()?), by };
    if !holds(&done, last_rebuilt(context, host)?) {
        return Ok(());
    }
    let sound = newest_first(catalogue, host)?.filter(|(_, it)| it.state != State::Bad);
    let sound: Vec<_> = sound.map(|(_, it)| it.snapshot).collect();
    if context.engine.lacks(repository, &sound, &store.files()?)?.iter().any(|lost| *lost > 0) {
        return Err(Error::Backup("not all is here, so the others keep what they have".into()));
    }
    removed.chunks(FILES_MAX).try_for_each(|removed| {
        let pruned =
            Pruned { removed: removed.to_vec(), ..Pruned::new(repository.id(), done.clone()) };
        catalogue.record_pruned(host, &pruned)
    })
}

/// Without the key: removes those of `due` that the host which said so still does without, once all
/// is here that it has instead. So nothing goes while that host is lost. What `needs` names stays.
pub fn carry_out(
    context: &Context,
    host: &str,
    repository: &Repository,
    due: &BTreeSet<Key>,
    needs: &Needs,
) -> Result<(), Error> {
    if due.is_empty() {
        return Ok(());
    }
    let listed = listed(context, host)?;
    let follow = |peer: Peer| {
        let goes = listed.get(&peer.name).map(|said| said & due).unwrap_or_default();
        if goes.is_empty() { Ok(()) } else { follow(context, host, repository, goes, needs, &peer) }
    };
    // The copy does not leave meanwhile: what is fetched for this would be left behind.
    let Some(_tidying) = context.busy.tidy(host) else { return Ok(()) };
    let peers = context.peers.others().into_iter().filter(|_| !repository.store.is_bare());
    // One that is lost keeps no other's word waiting.
    let outcomes: Vec<_> = peers.map(follow).collect();
    outcomes.into_iter().collect()
}

fn follow(
    context: &Context,
    host: &str,
    repository: &Repository,
    mut goes: BTreeSet<Key>,
    needs: &Needs,
    peer: &Peer,
) -> Result<(), Error> {
    let (catalogue, store) = (&*context.catalogue, &repository.store);
    let there = repository.inventory(peer)?;
    let mut sound = newest_first(catalogue, host)?.filter(|(_, it)| it.is_whole());
    if !sound.all(|(_, it)| there.has(&(FileKind::Snapshot, it.snapshot))) {
        return Err(Error::Backup(format!("{} has not all snapshots", peer.name)));
    }
    goes.retain(|file| !there.has(file));
    let instead = there.files().filter(|(kind, _)| *kind != FileKind::Snapshot);
    repository.vouch(&Vec::from_iter(instead.copied()))?;
    // That may have taken long.
    catalogue.now()?;
    let goes = &goes & &listed(context, host)?.remove(&peer.name).unwrap_or_default();
    let mut snapshots: Vec<_> = newest_first(catalogue, host)?.map(|(_, it)| it.snapshot).collect();
    let _alone = store.going().receipts.write();
    snapshots.extend(store.snapshots()?);
    if !snapshots.into_iter().all(|snapshot| needs.knows(snapshot)) {
        return Err(Error::Backup("it is not known yet what all snapshots need".into()));
    }
    let (stay, goes): (Vec<_>, Vec<_>) = goes.into_iter().partition(|it| needs.files.contains(it));
    for (kind, id) in stay {
        if kind == FileKind::Index && store.has(kind, id) && !store.is_spared(kind, id) {
            store.spare(id)?;
        }
    }
    if !goes.is_empty() {
        log::info!("backup of {host}: removing {} files, as {} has", goes.len(), peer.name);
    }
    // An index names nothing that is not there.
    goes.into_iter().rev().try_for_each(|(kind, id)| store.remove(kind, id))
}
