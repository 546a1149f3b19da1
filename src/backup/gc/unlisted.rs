//! Tells a pruned snapshot from one of unknown origin, among the local ones that the catalog lacks.
//!
//! That the catalog lacks a snapshot proves nothing: the catalog may have been set back, and the
//! file copied from a newer disk. A snapshot counts as pruned only on one of these grounds:
//!
//! 1. Its newest manifest in the local sidecar is marked for deletion.
//! 2. This replica's prune has removed its manifest.
//! 3. A peer has one of these grounds, or has deleted its own file. That serves a replica which was
//!    away while the manifest had its mark.

use crate::backup::catalog::Catalog;
use crate::backup::catalog::sidecar::{self, short_id};
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::model::manifest::Manifest;
use crate::backup::repository::Repository;
use crate::backup::store::Store;
use crate::backup::store::ledger::FileKey;
use crate::error::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;

/// The local snapshots that the catalog lacks, except those of running and failed backups.
pub struct Unlisted {
    pub pruned: BTreeSet<FileId>,
    pub unknown: BTreeSet<FileId>,
}

impl Unlisted {
    /// Goes by what this replica knows already.
    pub fn of(catalog: &dyn Catalog, node: &str, store: &Store) -> Result<Unlisted, Error> {
        // Read in this order: a manifest is committed before its snapshot counts as recorded.
        let mut unlisted = once_recorded(store)?;
        let names = catalog.shared_snapshots(node)?;
        let listed = BTreeSet::from_iter(names.iter().map(|name| short_id(name)));
        unlisted.retain(|id| !listed.contains(id.short().as_str()));

        let pruned = known_as_pruned(store, &unlisted)?;
        Ok(Unlisted { unknown: &unlisted - &pruned, pruned })
    }

    /// Like [`Unlisted::of`], but asks the peers before it calls a snapshot unknown.
    pub fn with_peers(
        catalog: &dyn Catalog,
        node: &str,
        repository: &Repository,
    ) -> Result<Unlisted, Error> {
        let store = &repository.store;
        let ask = |unknown: &BTreeSet<FileId>| {
            let files = Vec::from_iter(unknown.iter().map(|id| (FileKind::Snapshot, *id)));
            repository.pruned_at_peers(&files).iter().for_each(|(_, id)| store.note_pruned(*id));

            // After a start, the local catalog can be older than the files.
            catalog.now().map(drop)
        };

        Unlisted::after_asking(|| Unlisted::of(catalog, node, store), ask)
    }

    /// Looks again until the peers were asked about each unknown snapshot. A running prune removes
    /// further manifests while they answer.
    fn after_asking(
        mut look: impl FnMut() -> Result<Unlisted, Error>,
        mut ask: impl FnMut(&BTreeSet<FileId>) -> Result<(), Error>,
    ) -> Result<Unlisted, Error> {
        let mut asked = BTreeSet::new();
        loop {
            let unlisted = look()?;
            if unlisted.unknown.is_subset(&asked) {
                return Ok(unlisted);
            }

            ask(&unlisted.unknown)?;
            asked.extend(unlisted.unknown);
        }
    }
}

/// Answers a peer that asks which of `files` are pruned snapshots.
pub fn answer(store: &Store, mut files: Vec<FileKey>) -> Result<Vec<FileKey>, Error> {
    let pruned = known_as_pruned(store, &files.iter().map(|(_, id)| *id).collect())?;

    files.retain(|file| pruned.contains(&file.1) || store.ledger().is_removed(file));
    Ok(files)
}

/// Returns the local snapshots that have or had a manifest. One that was never whole here is still
/// in `pending/`, and only the sidecar tells it from that of a running or failed backup.
pub fn once_recorded(store: &Store) -> Result<BTreeSet<FileId>, Error> {
    let mut pending = store.pending()?;
    if !pending.is_empty() {
        let manifests = newest_manifests(store)?;
        pending.retain(|file| manifests.contains_key(&file.id.short()));
    }

    Ok(pending.into_iter().chain(store.counted()?).map(|file| file.id).collect())
}

/// Returns those of `snapshots` whose prune this replica has heard of, or has in its sidecar.
fn known_as_pruned(store: &Store, snapshots: &BTreeSet<FileId>) -> Result<BTreeSet<FileId>, Error> {
    if snapshots.is_empty() {
        return Ok(BTreeSet::new());
    }

    let manifests = newest_manifests(store)?;
    let is_marked = |id: FileId| {
        let json = manifests.get(&id.short()).and_then(|it| fs::read(store.root().join(it)).ok());
        let manifest = json.and_then(|json| Manifest::from_json(&json).ok());
        manifest.is_some_and(|it| it.snapshot == id && it.going.is_some())
    };
    Ok(snapshots.iter().copied().filter(|id| store.is_pruned(*id) || is_marked(*id)).collect())
}

/// Returns the path of each snapshot's newest manifest in the sidecar, by the snapshot's short id.
fn newest_manifests(store: &Store) -> Result<BTreeMap<String, String>, Error> {
    let mut paths = Vec::from_iter(sidecar::names(store)?);
    paths.sort_by_key(|path| sidecar::parse(path).map(|(_, changed)| changed));

    let key = |path: &str| Some(short_id(sidecar::parse(path)?.0).to_owned());
    Ok(paths.into_iter().filter_map(|path| Some((key(&path)?, path))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(names: &str) -> BTreeSet<FileId> {
        names.bytes().map(|name| FileId::of(&[name])).collect()
    }

    #[test]
    fn a_snapshot_is_unknown_only_after_the_peers_were_asked_about_it() {
        // What each look finds unknown, the number of questions, and the result.
        for (looks, expected_questions, unknown) in
            [("", 0, ""), ("a,", 1, ""), ("a,a", 1, "a"), ("a,b,", 2, ""), ("a,ab,a", 2, "a")]
        {
            let mut rest = looks.split(',').map(ids);
            let look = || Ok(Unlisted { pruned: ids(""), unknown: rest.next().unwrap() });
            let mut questions = 0;
            let ask = |_: &BTreeSet<FileId>| {
                questions += 1;
                Ok(())
            };

            let result = Unlisted::after_asking(look, ask).unwrap();
            assert_eq!((questions, result.unknown), (expected_questions, ids(unknown)), "{looks}");
        }
    }
}
