//! Fetches repository files that this replica lost or missed while it was down.

use crate::backup::engine::Engine;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::repository::Repository;
use crate::backup::store::Residency;
use crate::backup::store::ledger::FileKey;
use crate::backup::transfer::receipt::Inventory;
use crate::error::Error;
use std::collections::BTreeSet;

/// The result of [`fetch_missing`].
#[derive(Default)]
pub struct RepairResult {
    /// The number of files that are still missing.
    pub missing: usize,
    /// The missing files that neither a replica nor the bucket has.
    pub lost: Vec<FileKey>,
    /// The first error that kept one of the other files from being fetched.
    pub problem: Option<Error>,
}

/// Fetches the packs and indexes that the ledger expects but the disk lacks, from peers or the
/// bucket. Fetches no more once `must_yield` returns `true`.
pub fn fetch_missing(
    repository: &Repository,
    engine: &dyn Engine,
    must_yield: &dyn Fn() -> bool,
) -> RepairResult {
    let missing = missing_and_needed(repository, engine);
    if missing.is_empty() {
        return RepairResult::default();
    }
    let (inventories, problem) = peer_inventories(repository);
    let mut result = RepairResult { problem, ..RepairResult::default() };
    let is_at_peer = |file: &FileKey| inventories.iter().any(|inventory| inventory.has(file));
    let in_bucket = match missing.iter().all(is_at_peer) {
        true => Ok(BTreeSet::new()),
        false => repository.in_bucket(),
    };
    let in_bucket = in_bucket.map_err(|error| result.problem = Some(error)).unwrap_or_default();
    for (kind, id) in missing {
        // The file may have arrived or been deleted during earlier fetches.
        if !repository.store.lacks(&(kind, id)) {
            continue;
        }
        let fetched = match is_at_peer(&(kind, id)) || in_bucket.contains(&(kind, id)) {
            true if must_yield() => Err(interrupted()),
            true => repository.fetch(kind, id),
            // Without the key, this replica cannot tell whether the file is needed. A replica that
            // has the key will report the loss.
            false if result.problem.is_none() && repository.key().is_err() => {
                repository.store.ledger().forget((kind, id));
                continue;
            }
            // A file counts as lost only if every peer has replied.
            false if result.problem.is_none() => {
                result.lost.push((kind, id));
                result.missing += 1;
                continue;
            }
            false => Err(Error::Backup(format!("no reachable peer has {} {id}", kind.name()))),
        };
        if let Err(error) = fetched {
            result.missing += 1;
            result.problem.get_or_insert(error);
        }
    }
    result
}

/// Counts the snapshots whose files are on no replica and not in the bucket. None counts as lost
/// while one of those does not answer.
pub(crate) fn count_lost_snapshots(repository: &Repository, snapshots: Vec<FileId>) -> usize {
    let mut lost = Vec::from_iter(snapshots.into_iter().map(|id| (FileKind::Snapshot, id)));
    lost.retain(|(kind, id)| !repository.store.has(*kind, *id));
    if lost.is_empty() {
        return 0;
    }

    let (inventories, None) = peer_inventories(repository) else { return 0 };
    lost.retain(|file| !inventories.iter().any(|inventory| inventory.has(file)));
    if lost.is_empty() {
        return 0;
    }

    repository.in_bucket().map_or(0, |all| lost.iter().filter(|it| !all.contains(it)).count())
}

fn interrupted() -> Error {
    Error::Backup("the other files are fetched later".into())
}

/// Returns the missing files that are still needed.
///
/// Obsolete indexes, and packs listed only in them, are dropped from the ledger. A reader that
/// still wants one fetches it on demand.
fn missing_and_needed(repository: &Repository, engine: &dyn Engine) -> Vec<FileKey> {
    let (store, obsolete) = (&repository.store, repository.store.going().obsolete_indexes());
    let mut missing = store.missing(&[FileKind::Pack, FileKind::Index]);
    if missing.is_empty() || obsolete.is_empty() {
        return missing;
    }
    let mut forgotten = BTreeSet::new();
    let obsolete_indexes =
        missing.iter().filter(|(kind, id)| *kind == FileKind::Index && obsolete.contains(id));
    forgotten.extend(obsolete_indexes.copied());
    // A missing live index could list any pack, so no pack is dropped until all are present.
    if missing.iter().all(|file| file.0 == FileKind::Pack || forgotten.contains(file)) {
        match store.indexes().and_then(|local| obsolete_packs(repository, engine, local)) {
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

/// Returns the packs that only obsolete indexes list, among these `indexes`.
pub(crate) fn obsolete_packs(
    repository: &Repository,
    engine: &dyn Engine,
    indexes: impl IntoIterator<Item = FileId>,
) -> Result<BTreeSet<FileId>, Error> {
    let marked = repository.store.going().obsolete_indexes();
    let (obsolete, live): (Vec<_>, Vec<_>) =
        indexes.into_iter().partition(|index| marked.contains(index));

    let mut packs = BTreeSet::new();
    for index in obsolete {
        packs.extend(engine.packs(repository, index)?.iter().copied());
    }
    for index in live {
        for pack in engine.packs(repository, index)?.iter() {
            packs.remove(pack);
        }
    }
    Ok(packs)
}

/// Fetches every file of the given `kinds` that a peer has and this replica lacks, whether or not
/// the ledger expects it.
///
/// Tries all files, then returns the number fetched and the first error. An unreachable peer is an
/// error unless another peer has `snapshot`, and with it every file that the snapshot needs.
pub fn fetch_all_from_peers(
    repository: &Repository,
    kinds: &[FileKind],
    snapshot: Option<FileId>,
    must_yield: &dyn Fn() -> bool,
) -> (usize, Result<(), Error>) {
    let (inventories, mut problem) = peer_inventories(repository);
    let peer_has_snapshot = |id| inventories.iter().any(|peer| peer.has(&(FileKind::Snapshot, id)));
    if snapshot.is_some_and(peer_has_snapshot) {
        problem = None;
    }
    let obsolete = repository.store.going().obsolete_indexes();
    // A peer may still have files that this replica has already deleted.
    let is_deleted =
        |file: &FileKey| obsolete.contains(&file.1) || repository.store.ledger().is_removed(file);
    let mut count = 0;
    let mut has_failed = false;
    for kind in kinds {
        // Without the key, nothing would show later that an index lacks its packs.
        if has_failed && repository.key().is_err() {
            break;
        }
        let files = inventories.iter().flat_map(Inventory::files).filter(|(of, _)| of == kind);
        for (kind, id) in files {
            // Check in this order: the ledger records a deletion before the file disappears.
            if !repository.store.has(*kind, *id) && !is_deleted(&(*kind, *id)) {
                if must_yield() {
                    return (count, Err(interrupted()));
                }
                match repository.fetch(*kind, *id) {
                    Ok(()) => count += 1,
                    Err(error) => {
                        has_failed = true;
                        problem.get_or_insert(error);
                    }
                }
            }
        }
    }
    (count, problem.map_or(Ok(()), Err))
}

/// Fetches the peers' indexes that this replica lacks, for a blob that it cannot find. That
/// includes those which it has rolled back, but not those which it has deleted after a prune.
///
/// Returns their number. Fails if a peer is unreachable, or the disk has no room for one of them.
pub fn fetch_unknown_indexes(repository: &Repository) -> Result<usize, Error> {
    let store = &repository.store;
    let obsolete = store.going().obsolete_indexes();
    let is_pruned = |file: &FileKey| obsolete.contains(&file.1) && store.ledger().is_removed(file);
    let (inventories, mut problem) = peer_inventories(repository);
    let files = inventories.iter().flat_map(Inventory::files);

    let mut count = 0;
    for file in files.filter(|(kind, id)| *kind == FileKind::Index && !store.has(*kind, *id)) {
        if is_pruned(file) {
            continue;
        }
        match repository.fetch(file.0, file.1) {
            Ok(()) => count += 1,
            Err(error @ Error::File { .. }) => drop(problem.get_or_insert(error)),
            // The peer's copy is damaged, or has just been deleted.
            Err(error) => log::debug!("backup: {error}"),
        }
    }
    problem.map_or(Ok(count), Err)
}

/// Fetches what may have kept `snapshot` from opening with `error`: its file, and the indexes that
/// this replica does not know about. Unreachable peers are ignored.
pub fn repair_for_reopening(repository: &Repository, snapshot: FileId, error: &Error) {
    log::debug!("backup: {error}; looking for what is missing or damaged");
    let _ = fetch_unknown_indexes(repository);
    repository.heal([(FileKind::Snapshot, snapshot)]);
}

/// Keeps the local indexes in step with the peers' on a replica that holds no copy, so that its
/// readers can locate every blob.
///
/// Fetches the peers' indexes, and deletes the obsolete ones that no peer has any more. Any other
/// may be the last copy of one that the holders have lost. Deletes nothing if a peer is unreachable
/// or a snapshot was written here, because its indexes may exist only here.
pub fn sync_indexes(repository: &Repository) -> Result<(), Error> {
    let store = &repository.store;
    if store.residency().current() != Residency::Elsewhere {
        return Ok(());
    }
    // List first: an index that arrives later may be missing from the inventories.
    let before = store.list(FileKind::Index)?;
    let (inventories, problem) = peer_inventories(repository);
    let files = inventories.iter().flat_map(Inventory::files);
    let at_peers: BTreeSet<FileKey> =
        files.filter(|(kind, _)| *kind == FileKind::Index).copied().collect();
    for (kind, id) in at_peers.iter().filter(|(kind, id)| !store.has(*kind, *id)) {
        // The fetch fails if the peer is deleting the index, which is then not needed.
        if let Err(error) = repository.fetch(*kind, *id) {
            log::debug!("{error}");
        }
    }
    // Check in this order: a writer stores its snapshot file before it stops being a writer.
    let is_written = || -> Result<bool, Error> {
        let writes = store.residency().current() != Residency::Elsewhere;
        Ok(writes || !store.list(FileKind::Snapshot)?.is_empty())
    };
    if problem.is_some() || is_written()? {
        return Ok(());
    }

    let obsolete = store.going().obsolete_indexes();
    let only_here = before.iter().filter(|file| !at_peers.contains(&(file.kind, file.id)));
    for file in only_here.filter(|file| obsolete.contains(&file.id)) {
        store.remove(file.kind, file.id)?;
    }
    Ok(())
}

/// Returns the inventories of the reachable peers, and the first error from the others.
fn peer_inventories(repository: &Repository) -> (Vec<Inventory>, Option<Error>) {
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
