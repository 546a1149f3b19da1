//! Getting files here that peers have and this replica has not: it was away, or lost them.

use super::engine::Engine;
use super::files::{FileId, FileKind};
use super::ledger::Key;
use super::receipt::Inventory;
use super::repository::Repository;
use super::store::Holding;
use crate::error::Error;
use std::collections::BTreeSet;

/// What became of files that were missing here.
#[derive(Default)]
pub struct Mended {
    /// Still missing.
    pub missing: usize,
    /// Of these, the ones that no replica has.
    pub lost: Vec<Key>,
    /// Why the rest did not come: the first reason.
    pub problem: Option<Error>,
}

/// Fetches what is missing here of what should be, from whoever has it, until `is_stopping`.
pub fn mend(
    repository: &Repository,
    engine: &dyn Engine,
    is_stopping: &dyn Fn() -> bool,
) -> Mended {
    let missing = needed(repository, engine);
    if missing.is_empty() {
        return Mended::default();
    }
    let (inventories, problem) = known(repository);
    let mut mended = Mended { problem, ..Mended::default() };
    let is_at_peer = |file: &Key| inventories.iter().any(|inventory| inventory.has(file));
    let in_bucket = match missing.iter().all(is_at_peer) {
        true => Ok(BTreeSet::new()),
        false => repository.in_bucket(),
    };
    let in_bucket = in_bucket.map_err(|error| mended.problem = Some(error)).unwrap_or_default();
    for (kind, id) in missing {
        if is_stopping() {
            break;
        }
        // It came, or was removed, while others were fetched.
        if !repository.store.lacks(&(kind, id)) {
            continue;
        }
        let fetched = match is_at_peer(&(kind, id)) || in_bucket.contains(&(kind, id)) {
            true => repository.fetch(kind, id),
            // Without the key nobody knows whether it is needed: whoever has that misses it too.
            false if mended.problem.is_none() && repository.key().is_err() => {
                repository.store.ledger().forget((kind, id));
                continue;
            }
            // Nobody can say so while a peer is silent.
            false if mended.problem.is_none() => {
                mended.lost.push((kind, id));
                mended.missing += 1;
                continue;
            }
            false => Err(Error::Backup(format!("no peer that answers has {} {id}", kind.name()))),
        };
        if let Err(error) = fetched {
            mended.missing += 1;
            mended.problem.get_or_insert(error);
        }
    }
    mended
}

/// What is missing here and still of use. What only condemned indexes name is not; a reader who
/// wants it all the same asks the peers himself.
fn needed(repository: &Repository, engine: &dyn Engine) -> Vec<Key> {
    let (store, condemned) = (&repository.store, repository.store.going().condemned());
    let mut missing = store.missing(&[FileKind::Pack, FileKind::Index]);
    if missing.is_empty() || condemned.is_empty() {
        return missing;
    }
    let mut forgotten = BTreeSet::new();
    let goes =
        missing.iter().filter(|(kind, id)| *kind == FileKind::Index && condemned.contains(id));
    forgotten.extend(goes.copied());
    // An index that is missing may name any pack.
    if missing.iter().all(|file| file.0 == FileKind::Pack || forgotten.contains(file)) {
        match only_condemned(repository, engine) {
            Ok(packs) => forgotten.extend(packs.into_iter().map(|pack| (FileKind::Pack, pack))),
            Err(error) => log::debug!("backup: {error}"),
        }
    }
    missing.retain(|file| {
        !forgotten.contains(file) || {
            store.ledger().forget(*file);
            false
        }
    });
    missing
}

/// The packs that condemned indexes name and no others.
fn only_condemned(repository: &Repository, engine: &dyn Engine) -> Result<BTreeSet<FileId>, Error> {
    let condemned = repository.store.going().condemned();
    let (mut goes, mut stays) = (BTreeSet::new(), BTreeSet::new());
    for index in repository.store.list(FileKind::Index)? {
        let into = if condemned.contains(&index.id) { &mut goes } else { &mut stays };
        into.extend(engine.packs(repository, index.id)?.iter().copied());
    }
    Ok(goes.difference(&stays).copied().collect())
}

/// Fetches all packs and indexes, or indexes only, that a peer has and this replica has not heard
/// of. How many came; an error if a file did not, or a peer is silent, once all were tried. Who has
/// the `snapshot` has all that it needs: then it does not matter who is silent.
pub fn gather(
    repository: &Repository,
    kinds: &[FileKind],
    snapshot: Option<FileId>,
    is_stopping: &dyn Fn() -> bool,
) -> (usize, Result<(), Error>) {
    let (inventories, mut problem) = known(repository);
    let has_it = |id| inventories.iter().any(|it| it.has(&(FileKind::Snapshot, id)));
    if snapshot.is_some_and(has_it) {
        problem = None;
    }
    let condemned = repository.store.going().condemned();
    // A peer may have what is removed already here, and soon there.
    let goes =
        |file: &Key| condemned.contains(&file.1) || repository.store.ledger().is_removed(file);
    let mut count = 0;
    for kind in kinds {
        let files = inventories.iter().flat_map(Inventory::files).filter(|(of, _)| of == kind);
        for (kind, id) in files {
            if is_stopping() {
                return (count, Err(Error::Backup("keepfs is stopping".into())));
            }
            // In this order: what is removed meanwhile is known to be.
            if !repository.store.has(*kind, *id) && !goes(&(*kind, *id)) {
                match repository.fetch(*kind, *id) {
                    Ok(()) => count += 1,
                    Err(error) => drop(problem.get_or_insert(error)),
                }
            }
        }
    }
    (count, problem.map_or(Ok(()), Err))
}

/// Where others hold the repository, this is how its readers find everything: gets the indexes that
/// peers have, and lets go of those that nobody has any more. Those of a stream that was written
/// here may be here alone.
pub fn follow(repository: &Repository) -> Result<(), Error> {
    let store = &repository.store;
    if store.holding() != Holding::Elsewhere {
        return Ok(());
    }
    // In this order: what comes here meanwhile is not in what peers said before.
    let before = store.list(FileKind::Index)?;
    let (inventories, problem) = known(repository);
    let files = inventories.iter().flat_map(Inventory::files);
    let there: BTreeSet<Key> =
        files.filter(|(kind, _)| *kind == FileKind::Index).copied().collect();
    for (kind, id) in there.iter().filter(|(kind, id)| !store.has(*kind, *id)) {
        // One that goes just now is not needed.
        if let Err(error) = repository.fetch(*kind, *id) {
            log::debug!("{error}");
        }
    }
    // A writer's snapshot is here before he ends, and until then he is one: in this order.
    let is_written = || -> Result<bool, Error> {
        let writes = store.holding() != Holding::Elsewhere;
        Ok(writes || !store.list(FileKind::Snapshot)?.is_empty())
    };
    if problem.is_some() || is_written()? {
        return Ok(());
    }
    for file in before.iter().filter(|file| !there.contains(&(file.kind, file.id))) {
        store.remove(file.kind, file.id)?;
    }
    Ok(())
}

/// The inventories of the peers that answer, and why one does not.
fn known(repository: &Repository) -> (Vec<Inventory>, Option<Error>) {
    let mut problem = None;
    let mut inventories = Vec::new();
    for inventory in repository.inventories() {
        match inventory {
            Ok(inventory) => inventories.push(inventory),
            Err(error) => drop(problem.get_or_insert(error)),
        }
    }
    (inventories, problem)
}
