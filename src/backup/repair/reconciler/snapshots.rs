//! Decides which recorded snapshots this replica has whole, and fetches what the others lack.
//!
//! A manifest names no packs, and a snapshot may rely on any earlier backup, even a failed one. A
//! snapshot is therefore promoted, reported and acknowledged only on one of these grounds:
//!
//! 1. This replica gave the writer a receipt for all that the snapshot needs, and promoted it then.
//! 2. With the key: each blob of its trees is in a local pack that a local index lists.
//! 3. Without the key: each file of its reference list is here, or what has replaced that file.
//!
//! The snapshots that an earlier process promoted are checked once more. A bad snapshot is promoted
//! so that restic can read what is left of it, but is never reported or acknowledged.

use super::Reconciler;
use crate::backup::file_id::{FileId, FileKind, RepositoryFile};
use crate::backup::gc::{references, tombstones};
use crate::backup::model::manifest::{Holder, Manifest, State};
use crate::backup::read::fetch::{fetch_missing, fetch_unknown_indexes};
use crate::backup::repair::whole_snapshots;
use crate::backup::repository::Repository;
use crate::backup::store::Store;
use crate::backup::store::ledger::FileKey;
use crate::backup::transfer::receipt::{self, Receipt};
use crate::error::Error;
use std::collections::BTreeSet;
use std::sync::Arc;

/// What is known about the snapshots of one repository that are not known to be whole.
#[derive(Default)]
pub(super) struct Checks {
    /// The snapshots whose place in `snapshots/` proves nothing.
    unchecked: BTreeSet<FileId>,
    /// The hash of the list of local files at the last check with the key.
    files: Option<FileId>,
    /// The snapshots that those files did not cover.
    uncovered: BTreeSet<FileId>,
}

impl Checks {
    fn of(store: &Store) -> Result<Checks, Error> {
        let unchecked = store.counted()?.iter().map(|file| file.id).collect();
        Ok(Checks { unchecked, ..Checks::default() })
    }
}

impl Reconciler {
    /// Returns the manifests among `names` whose snapshots are not known to be whole here.
    pub(super) fn absent(
        &self,
        host: &str,
        names: &[String],
    ) -> impl Iterator<Item = Result<Manifest, Error>> {
        let is_absent =
            move |name: &&String| !self.state.present.contains_key(&(host.into(), (*name).clone()));
        let read = move |name: &String| Manifest::from_json(&self.catalog.manifest(host, name)?);
        names.iter().filter(is_absent).map(read)
    }

    /// Forgets that a snapshot was whole if its file is gone. A replica without the key cannot tell
    /// who needs another missing file, so it then checks all snapshots again.
    pub(super) fn doubt_snapshots(
        &mut self,
        host: &str,
        repository: &Repository,
        names: &[String],
    ) -> Result<(), Error> {
        let store = &repository.store;
        let doubts_all = repository.key().is_err()
            && !store.missing(&[FileKind::Pack, FileKind::Index]).is_empty();
        if doubts_all || !self.state.checks.contains_key(&repository.id()) {
            self.state.checks.insert(repository.id(), Checks::of(store)?);
        }

        for name in names {
            let key = (host.to_owned(), name.clone());
            if self.state.present.get(&key).is_some_and(|id| doubts_all || !store.counts(*id)) {
                self.state.present.remove(&key);
            }
        }
        Ok(())
    }

    /// Promotes the snapshots among `names` that are whole, and fetches nothing for the others.
    pub(super) fn admit_local(
        &mut self,
        host: &str,
        repository: &Arc<Repository>,
        names: &[String],
    ) -> Result<(), Error> {
        let mut absent = Vec::from_iter(self.absent(host, names).flatten());
        let whole = self.whole(repository, &absent)?;

        absent.retain(|manifest| whole.contains(&manifest.snapshot));
        absent.iter().try_for_each(|manifest| self.admit(host, repository, manifest, false))
    }

    /// Fetches the absent snapshots among `names`, and promotes those that are then whole. A
    /// failure on one does not block the others.
    ///
    /// `fetched_all` says whether this round has compared the repository with the peers'.
    pub(super) fn fetch_and_admit(
        &mut self,
        host: &str,
        repository: &Arc<Repository>,
        names: &[String],
        mut fetched_all: bool,
    ) -> Result<(), Error> {
        let mut outcome = Ok(());
        let mut absent = Vec::new();
        for manifest in self.absent(host, names) {
            if self.is_turn_over() {
                return outcome;
            }
            outcome = outcome.and(manifest.and_then(|manifest| {
                let fetched = self.fetch_own_files(repository, &manifest, &mut fetched_all);
                absent.push(manifest);
                fetched
            }));
        }
        outcome = outcome.and(self.fetch_prune_indexes(host, repository));
        if absent.is_empty() || self.is_turn_over() {
            return outcome;
        }

        let mut whole = self.whole(repository, &absent)?;
        let is_lacking = |it: &&Manifest| it.state != State::Bad && !whole.contains(&it.snapshot);
        let lacking = Vec::from_iter(absent.iter().filter(is_lacking).cloned());
        if repository.key().is_err() {
            for manifest in &lacking {
                let fetched = self.fetch_listed(host, repository, manifest.snapshot);
                whole.extend(fetched.is_ok().then_some(manifest.snapshot));
                outcome = outcome.and(if manifest.is_kept() { fetched } else { Ok(()) });
            }
        } else if let Some(first) = lacking.iter().find(|manifest| manifest.is_kept()) {
            outcome = outcome.and(self.fetch_shared(repository, first.snapshot, fetched_all));
            whole.extend(self.whole(repository, &lacking)?);
        }

        for manifest in &absent {
            if whole.contains(&manifest.snapshot) {
                outcome = outcome.and(self.admit(host, repository, manifest, true));
            } else if manifest.is_kept() {
                let problem = format!("this replica lacks part of snapshot {}", manifest.name());
                outcome = outcome.and(Err(Error::Backup(problem)));
            } else if manifest.state == State::Bad {
                outcome = outcome.and(self.promote_bad(repository, manifest.snapshot));
            }
        }
        outcome
    }

    /// Promotes a bad snapshot whose file is here, without taking it for whole.
    fn promote_bad(&mut self, repository: &Repository, snapshot: FileId) -> Result<(), Error> {
        let store = &repository.store;
        if store.has(FileKind::Snapshot, snapshot) && !store.counts(snapshot) {
            self.state.checks.entry(repository.id()).or_default().unchecked.insert(snapshot);
            store.promote(snapshot)?;
        }
        Ok(())
    }

    /// Returns those of the snapshots that the local files cover. A bad one is never among them.
    fn whole(
        &mut self,
        repository: &Arc<Repository>,
        manifests: &[Manifest],
    ) -> Result<BTreeSet<FileId>, Error> {
        let store = &repository.store;
        let checks = self.state.checks.entry(repository.id()).or_default();
        let sound = manifests.iter().filter(|it| it.state != State::Bad).map(|it| it.snapshot);
        let (mut whole, mut open): (BTreeSet<_>, BTreeSet<_>) =
            sound.partition(|id| store.counts(*id) && !checks.unchecked.contains(id));
        open.retain(|id| store.has(FileKind::Snapshot, *id));
        if open.is_empty() {
            return Ok(whole);
        }

        // A deletion that begins after this listing spares what these snapshots need.
        let no_deletion = store.going().receipts.read();
        let files = store.files()?;
        drop(no_deletion);

        if repository.key().is_err() {
            let is_covered = |list: BTreeSet<FileKey>| list.is_subset(&files);
            open.retain(|id| references::read(store, *id).is_ok_and(is_covered));
            return Ok(&whole | &open);
        }

        // Reading the trees is costly, and gives the same result for the same files.
        let list = receipt::encode_file_list(&Vec::from_iter(files.iter().copied()));
        let hash = FileId::of(list.as_bytes());
        if checks.files.replace(hash) != Some(hash) {
            checks.uncovered.clear();
        }
        let open = Vec::from_iter(&open - &checks.uncovered);
        for (id, is_whole) in whole_snapshots::judge(&*self.engine, repository, &open, files) {
            let verdicts = if is_whole { &mut whole } else { &mut checks.uncovered };
            verdicts.insert(id);
        }
        Ok(whole)
    }

    /// Records that a snapshot is whole here. If it waits for more copies and this replica `stays`,
    /// that becomes one of its holders.
    fn admit(
        &mut self,
        host: &str,
        repository: &Repository,
        manifest: &Manifest,
        stays: bool,
    ) -> Result<(), Error> {
        repository.store.promote(manifest.snapshot)?;
        let checks = self.state.checks.entry(repository.id()).or_default();
        checks.unchecked.remove(&manifest.snapshot);

        if stays && manifest.state == State::Pending {
            self.join_holders(repository, host, manifest)?;
        }
        self.state.present.insert((host.to_owned(), manifest.name()), manifest.snapshot);
        Ok(())
    }

    /// Fetches the files that a manifest names.
    ///
    /// A missing one means that this replica was down or lost more than its ledger shows. It then
    /// fetches everything that the peers have, at most once per round (`fetched_all`). The named
    /// files are fetched even if that fails, because a prune on a full disk needs them.
    fn fetch_own_files(
        &self,
        repository: &Repository,
        manifest: &Manifest,
        fetched_all: &mut bool,
    ) -> Result<(), Error> {
        let Manifest { host, snapshot, files, .. } = manifest;
        let obsolete = repository.store.going().obsolete_indexes();
        let live = || files.iter().filter(|file| !obsolete.contains(&file.id));
        let is_missing = |file: &&RepositoryFile| !repository.store.has(file.kind, file.id);

        let mut outcome = Ok(());
        if live().any(|file| is_missing(&file)) {
            if !std::mem::replace(fetched_all, true) {
                log::info!("backup of {host}: fetching the files that this replica missed");
                outcome = self.fetch_all(repository, Some(*snapshot));
            }
            if self.is_turn_over() {
                return outcome;
            }
            for file in live().filter(is_missing) {
                if let Err(error) = repository.fetch(file.kind, file.id) {
                    return outcome.and(Err(error));
                }
            }
            log::info!("backup of {host}: fetched snapshot {}", snapshot.short());
        }

        // Reading an index makes the ledger expect each of its packs.
        let mut indexes =
            live().filter(|it| it.kind == FileKind::Index && repository.key().is_ok());
        outcome.and(indexes.try_for_each(|it| self.engine.packs(repository, it.id).map(drop)))
    }

    /// Fetches what a snapshot may share with other backups, with the key. That includes the files
    /// which this replica has deleted as the remains of a failed backup.
    fn fetch_shared(
        &self,
        repository: &Repository,
        snapshot: FileId,
        fetched_all: bool,
    ) -> Result<(), Error> {
        let compared =
            if fetched_all { Ok(()) } else { self.fetch_all(repository, Some(snapshot)) };

        // The ledger then expects their packs, even deleted ones. The caller reports what is left.
        let _ = fetch_unknown_indexes(repository);
        for index in repository.store.indexes()? {
            let _ = self.engine.packs(repository, index);
        }

        let fetched = fetch_missing(repository, &*self.engine, &|| self.must_yield());
        compared.and(fetched.problem.map_or(Ok(()), Err))
    }

    /// Fetches the files of a snapshot's reference list, without the key. Succeeds if the snapshot
    /// is then whole.
    ///
    /// A prune may have replaced some that no replica has kept. All packs and indexes of a replica
    /// with the key then stand in. That is one which has published tombstones for them, or else the
    /// node's host, provided that a prune is on record and the host reports no missing file.
    fn fetch_listed(
        &self,
        host: &str,
        repository: &Repository,
        snapshot: FileId,
    ) -> Result<(), Error> {
        let store = &repository.store;
        let own_file = (FileKind::Snapshot, snapshot);
        let mut absent = references::read(store, snapshot)?;
        absent.insert(own_file);
        absent.retain(|(kind, id)| !store.has(*kind, *id));

        let peers = self.peers.others();
        let inventories = Vec::from_iter(peers.iter().map(|peer| repository.inventory(peer)));
        let is_at_peer = |file: &FileKey| inventories.iter().flatten().any(|it| it.has(file));
        let (at_peers, replaced): (BTreeSet<_>, BTreeSet<_>) =
            absent.into_iter().partition(is_at_peer);
        self.fetch_each(repository, at_peers.iter())?;
        if replaced.is_empty() {
            return Ok(());
        }

        let tombstones = tombstones::listed(&*self.catalog, host)?;
        let may_be_pruned =
            inventories.iter().all(Result::is_ok) && !self.catalog.pruned(host)?.is_empty();
        let lacks_nothing = |name: &String| {
            let replica = self.state.replicas.iter().find(|it| it.peer.name == *name);
            replica.and_then(|it| it.has.get(host)).is_none_or(|copy| copy.missing == 0)
        };
        let judge = self.catalog.terms(host)?.host.filter(|it| may_be_pruned && lacks_nothing(it));
        for (peer, inventory) in peers.iter().zip(&inventories) {
            let has_pruned = tombstones.get(&peer.name).is_some_and(|it| replaced.is_subset(it));
            if let Ok(inventory) = inventory
                && inventory.has(&own_file)
                && (has_pruned || judge.as_ref() == Some(&peer.name))
            {
                let data = inventory.files().filter(|(kind, _)| *kind != FileKind::Snapshot);
                return self.fetch_each(repository, data);
            }
        }

        // The bucket may have them.
        self.fetch_each(repository, replaced.iter())
    }

    /// Fetches those of `files` that are not here, and stops at the first failure.
    fn fetch_each<'a>(
        &self,
        repository: &Repository,
        files: impl Iterator<Item = &'a FileKey>,
    ) -> Result<(), Error> {
        for (kind, id) in files.filter(|(kind, id)| !repository.store.has(*kind, *id)) {
            if self.must_yield() {
                return Err(Error::Backup("the other files are fetched later".into()));
            }
            repository.fetch(*kind, *id)?;
        }
        Ok(())
    }

    /// Adds this replica to the holders of a snapshot that it has whole, and that is waiting for
    /// more copies. The receipt covers all local files, among which are those that it needs.
    fn join_holders(
        &self,
        repository: &Repository,
        host: &str,
        pending: &Manifest,
    ) -> Result<(), Error> {
        let replica = self.peers.me().name;
        let is_holder = |of: &Manifest| of.holders.iter().any(|known| known.replica == replica);
        if is_holder(pending) {
            return Ok(());
        }

        let mut files = repository.store.missing(&[FileKind::Pack, FileKind::Index]);
        files.extend(repository.store.files()?);
        let Receipt { at, verified } = repository.issue_receipt(&files)?;

        let holder = Holder { replica: replica.clone(), at, verified };
        let join = |manifest: &mut Manifest| {
            if let Some(wanted) = manifest.wanted.filter(|_| !is_holder(manifest)) {
                manifest.holders.push(holder.clone());
                manifest.want(wanted);
            }
        };
        self.catalog.amend(host, &pending.name(), &join).map(drop)
    }
}
