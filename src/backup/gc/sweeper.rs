//! The sweeper: the second phase of deletion. It runs on its own thread on every replica.
//!
//! The catalog says what to delete, but the sweeper applies its own safeguards:
//! 1. Every file waits for a grace period that this replica measures itself, unless an operator
//!    ends it with `keepfs backup free`.
//! 2. A snapshot file is deleted only after its manifest and with proof of a prune, and never if
//!    the node would be left without a complete snapshot.
//! 3. Indexes and packs are deleted only if no local snapshot loses readable data by it. This
//!    includes snapshots that are not recorded yet.
//! 4. Key files are deleted only if the catalog lists them as revoked. Unknown ones are kept.
//!
//! A replica without the repository's key cannot check rule 3, and follows tombstones instead.
//!
//! Writers rely on receipts for local files. No receipt is therefore given during a deletion, and a
//! snapshot that arrived after the check cancels the deletion.

use super::mark_bad::LossTracker;
use super::references::References;
use super::refetch::Refetcher;
use super::reindex::Reindexer;
use super::tombstones::{self, Tombstones};
use super::unlisted::Unlisted;
use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::engine::Engine;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::model::credentials::KeyFileKind;
use crate::backup::model::manifest::Manifest;
use crate::backup::model::writer::shown_stream;
use crate::backup::repository::Repositories;
use crate::backup::repository::Repository;
use crate::backup::repository::write_lock::WriteLocks;
use crate::backup::restic::uncache_indexes;
use crate::backup::store::Residency;
use crate::backup::store::ledger::FileKey;
use crate::error::Error;
use crate::util::disk_reserve;
use crate::util::threads::Shutdown;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The number of rounds per grace period.
const ROUNDS_PER_GRACE: u32 = 500;
/// The longest pause between rounds, unless `interval` is longer.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// The minimum age at which a pack that no index lists is an orphan. A younger one may belong to a
/// running backup.
pub const ORPHAN_AGE: Duration = Duration::from_secs(24 * 3600);
/// Like `ORPHAN_AGE`, when the disk cannot take another `LOW_SPACE_BYTES`.
const ORPHAN_AGE_IF_FULL: Duration = Duration::from_secs(600);
const LOW_SPACE_BYTES: u64 = 64 << 20;

/// Deletes this replica's unused files.
pub struct Sweeper {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub repositories: Arc<Repositories>,
    pub write_locks: Arc<WriteLocks>,
    pub shutdown: Shutdown,
    /// The shortest pause between rounds.
    pub interval: Duration,
    /// The grace period.
    pub grace: Duration,
    pub reindexer: Reindexer,
    pub losses: LossTracker,
    pub tombstones: Tombstones,
    pub refetcher: Refetcher,
    /// The reference lists of each repository; empty without `key = host`.
    pub references: BTreeMap<FileId, References>,
    /// The errors of the last round, so that each is logged only once.
    pub logged_errors: BTreeSet<String>,
}

/// The local files that the catalog wants deleted.
#[derive(Default)]
struct Garbage {
    /// The snapshot files whose manifests a prune has removed.
    snapshots: BTreeSet<FileId>,
    /// Files whose timers run but that cannot be deleted yet: snapshots marked for deletion, and
    /// tombstoned files that a snapshot still references.
    upcoming: BTreeSet<FileId>,
    /// The obsolete indexes.
    indexes: BTreeSet<FileId>,
    /// The revoked key files.
    keys: BTreeSet<FileId>,
    /// On a replica without the key, the files that a replica with the key has deleted.
    tombstoned: BTreeSet<FileKey>,
}

/// How long pruned data waits for its deletion.
#[derive(Clone, Copy, PartialEq)]
enum Wait {
    GracePeriod,
    None,
}

impl Sweeper {
    /// Runs rounds until the subsystem stops. Holds the lock only during a round.
    pub fn run(shared: &Mutex<Sweeper>) {
        let shutdown = shared.lock().shutdown.clone();
        let pause = shared.lock().pause();
        while shutdown.sleep(pause) {
            shared.lock().round();
        }
    }

    fn pause(&self) -> Duration {
        (self.grace / ROUNDS_PER_GRACE).clamp(self.interval, PAUSE_MAX.max(self.interval))
    }

    /// Sweeps every node once.
    pub(in crate::backup) fn round(&mut self) {
        let mut errors = BTreeSet::new();
        // Without the catalog there is nothing to do. The reconciler logs that error.
        for host in self.catalog.hosts().unwrap_or_default() {
            if self.shutdown.is_stopping() {
                return;
            }
            self.process_node(&host, &mut errors);
        }

        for message in errors.difference(&self.logged_errors) {
            log::warn!("{message}");
        }
        self.logged_errors = errors;
    }

    /// Deletes a node's pruned data without a grace period.
    pub(in crate::backup) fn free(&mut self, host: &str) -> Result<(), Error> {
        // A snapshot that was written during the prune may need some of that data.
        self.reindex_and_mark_bad(host)?;
        self.sweep(host, Wait::None)
    }

    fn process_node(&mut self, host: &str, errors: &mut BTreeSet<String>) {
        let mut report = |attempt: &str, outcome: Result<(), Error>| {
            errors
                .extend(outcome.err().map(|error| format!("backup of {host}: {attempt}: {error}")));
        };
        // A node that was just removed has no manifests.
        let manifests = newest_first(&*self.catalog, host).into_iter().flatten();
        let manifests: Vec<_> = manifests.map(|(_, manifest)| manifest).collect();
        report(
            "cannot point `backup` at the newest stream",
            self.update_latest_stream(host, &manifests),
        );
        report("cannot check for lost data", self.reindex_and_mark_bad(host));
        report("cannot delete unused files", self.sweep(host, Wait::GracePeriod));
        report("cannot refetch files marked for deletion", self.refetch(host, &manifests));
    }

    /// Points the `backup` file at the newest whole stream if it reads as another.
    fn update_latest_stream(&self, host: &str, newest_first: &[Manifest]) -> Result<(), Error> {
        let catalog = &self.catalog;
        match shown_stream(newest_first.iter()) {
            Some(newest) if catalog.latest(host)? != Some(newest.name()) => {
                catalog.show_newest(host)
            }
            _ => Ok(()),
        }
    }

    fn refetch(&self, host: &str, manifests: &[Manifest]) -> Result<(), Error> {
        let repository = self.repositories.of_host(host, &*self.catalog)?;
        match repository.and_then(|found| Some((self.references.get(&found.id())?, found))) {
            Some((needs, repository)) => {
                self.refetcher.refetch(host, &repository, manifests, needs)
            }
            None => Ok(()),
        }
    }

    /// Re-indexes data that is needed again and marks snapshots with lost data. It precedes the
    /// sweep, because deletion depends on which snapshots are complete.
    fn reindex_and_mark_bad(&mut self, host: &str) -> Result<(), Error> {
        let repository = self.repositories.of_host(host, &*self.catalog)?;
        let Some(repository) = repository.filter(|found| is_holder_with_key(found)) else {
            return Ok(());
        };
        let reindexed = self.reindexer.update(host, &repository);
        self.losses.update(host, &repository).and(reindexed)
    }

    /// Deletes a node's orphan packs and garbage, and publishes tombstones if other replicas need
    /// them.
    fn sweep(&mut self, host: &str, wait: Wait) -> Result<(), Error> {
        let (catalog, repositories) = (&self.catalog, &self.repositories);
        let Some(repository) = repositories.of_host(host, &**catalog)? else { return Ok(()) };
        repository.store.ledger().shrink();

        let unlisted = Unlisted::with_peers(&**catalog, host, &repository)?;
        repository.store.set_unknown_snapshot(unlisted.unknown.first().copied());

        let needs = self.references.entry(repository.id()).or_default();
        needs.refresh(&repository.store, &catalog.snapshots(host)?)?;
        let needs = &self.references[&repository.id()];
        let orphans_removed = self.remove_orphan_packs(host, &repository);
        self.remove_garbage(host, &repository, needs, wait).and(orphans_removed)?;
        if repository.credentials.are_hosts() && is_holder_with_key(&repository) {
            self.tombstones.publish(host, &repository, needs)?;
        }
        Ok(())
    }

    /// Advances the grace timers and deletes the garbage whose timers have expired.
    fn remove_garbage(
        &self,
        host: &str,
        repository: &Repository,
        references: &References,
        wait: Wait,
    ) -> Result<(), Error> {
        let Sweeper { catalog, repositories, .. } = self;
        let Garbage { snapshots, upcoming, indexes, keys, tombstoned } =
            self.find_garbage(host, repository, references)?;
        let tombstoned = BTreeSet::from_iter(tombstoned.into_iter().map(|(_, id)| id));
        let pruned = &(&snapshots | &indexes) | &tombstoned;
        repository.store.set_tombstoned(tombstoned);

        let files = &pruned | &keys;
        let mut due = repository.store.going().advance(&(&files | &upcoming), self.grace);
        if wait == Wait::None {
            due.extend(pruned);
        }
        if due.is_disjoint(&files) {
            return Ok(());
        }
        // Catch up with the log first: a deletion may have been canceled, or a file may be needed
        // again.
        catalog.now()?;
        let Some(repository) = repositories.of_host(host, &**catalog)? else { return Ok(()) };
        let Garbage { snapshots, indexes, keys, mut tombstoned, .. } =
            self.find_garbage(host, &repository, references)?;
        tombstoned.retain(|(_, id)| due.contains(id));
        for key in keys.intersection(&due) {
            log::info!("backup of {host}: removing key file {}", key.short());
            repository.store.remove_key(*key)?;
        }
        let snapshots: Vec<_> = snapshots.intersection(&due).collect();
        if snapshots.len() + tombstoned.len() > 0 && !self.has_complete(host)? {
            return Err(Error::Backup("no complete snapshot would be left".into()));
        }
        for snapshot in snapshots {
            log::info!("backup of {host}: removing snapshot {}", snapshot.short());
            repository.store.forget_pending(*snapshot)?;
            repository.store.remove(FileKind::Snapshot, *snapshot)?;
        }
        self.tombstones.apply(host, &repository, &tombstoned, references)?;
        let indexes: BTreeSet<_> = indexes.intersection(&due).copied().collect();
        if indexes.is_empty() { Ok(()) } else { self.remove_indexes(host, &repository, &indexes) }
    }

    fn find_garbage(
        &self,
        host: &str,
        repository: &Repository,
        references: &References,
    ) -> Result<Garbage, Error> {
        let (catalog, store) = (&self.catalog, &repository.store);
        let mut garbage = Garbage::default();
        let names = catalog.snapshots(host)?;
        for name in &names {
            let manifest = catalog.manifest(host, name);
            if let Ok(manifest) = manifest.and_then(|json| Manifest::from_json(&json))
                && manifest.going.is_some()
            {
                garbage.upcoming.insert(manifest.snapshot);
            }
        }
        garbage.snapshots = Unlisted::of(&**catalog, host, store)?.pruned;
        let local = store.list(FileKind::Index)?.into_iter().map(|file| file.id);
        let obsolete = store.going().obsolete_indexes();
        if repository.key().is_ok() {
            garbage.indexes.extend(local.filter(|id| obsolete.contains(id)));
        } else if store.residency().current() != Residency::Elsewhere {
            let listed = tombstones::listed(&*self.catalog, host)?.into_values().flatten();
            for (kind, id) in listed.filter(|(kind, id)| store.has(*kind, *id)) {
                let is_in_place = kind == FileKind::Pack || store.is_spared(kind, id);
                match is_in_place && references.files.contains(&(kind, id)) {
                    true => garbage.upcoming.insert(id),
                    false => garbage.tombstoned.insert((kind, id)),
                };
            }
        }
        let revoked =
            repository.credentials.others.iter().filter(|file| file.of == KeyFileKind::Ended);
        let local = store.keys()?;
        garbage.keys.extend(revoked.map(|file| file.id).filter(|id| local.contains(id)));
        Ok(garbage)
    }

    fn has_complete(&self, host: &str) -> Result<bool, Error> {
        Ok(newest_first(&*self.catalog, host)?.any(|(_, it)| it.is_complete() || it.is_partial()))
    }

    /// Deletes `indexes` and the packs that only they list, unless a snapshot still needs them.
    fn remove_indexes(
        &self,
        host: &str,
        repository: &Arc<Repository>,
        indexes: &BTreeSet<FileId>,
    ) -> Result<(), Error> {
        let seen = snapshots(repository)?;
        let packs = self.engine.covers(repository, &seen, indexes)?;
        let Some(packs) = packs else {
            // The snapshot is still recoverable, or was recovered. The next prune resolves this.
            log::debug!("backup of {host}: a snapshot still needs data marked for deletion");
            return Ok(());
        };
        // A local writer may have deduplicated against these packs.
        let Some(_gc_guard) = self.write_locks.try_lock_gc(host) else { return Ok(()) };
        if self.remove_now(repository, &seen, indexes, &packs)? {
            log::info!("backup of {host}: removed {} unused packs", packs.len());
        }
        Ok(())
    }

    /// Deletes the files. Returns `false` without deleting if the local snapshots differ from
    /// `seen`.
    fn remove_now(
        &self,
        repository: &Repository,
        seen: &[FileId],
        indexes: &BTreeSet<FileId>,
        packs: &BTreeSet<FileId>,
    ) -> Result<bool, Error> {
        let store = &repository.store;
        let _exclusive = store.going().receipts.write();
        if snapshots(repository)? != seen {
            return Ok(false);
        }
        // Delete indexes before packs, so that no index lists a missing pack.
        indexes.iter().try_for_each(|index| store.remove(FileKind::Index, *index))?;
        uncache_indexes(indexes);
        packs.iter().try_for_each(|pack| store.remove(FileKind::Pack, *pack))?;
        Ok(true)
    }

    /// Deletes old packs that no index lists, which interrupted backups leave behind. A backup that
    /// is in fact still running pushes them again.
    ///
    /// Packs that an operator copies here can be old, and precede their indexes. So a pack must
    /// also have been on this disk for a while, and none goes beside an unknown snapshot.
    fn remove_orphan_packs(&self, host: &str, repository: &Repository) -> Result<(), Error> {
        let (engine, store) = (&self.engine, &repository.store);
        let may_be_needed = store.residency().has_writers() || store.unknown_snapshot().is_some();
        if repository.key().is_err() || store.is_bare() || may_be_needed {
            return Ok(());
        }
        let is_full = disk_reserve::check(store.root(), LOW_SPACE_BYTES).is_err();
        let min_age = if is_full { ORPHAN_AGE_IF_FULL } else { ORPHAN_AGE.max(self.grace) };
        let mut orphans: BTreeSet<_> =
            store.list(FileKind::Pack)?.iter().map(|file| file.id).collect();
        orphans.retain(|pack| store.age(FileKind::Pack, *pack).is_ok_and(|age| age > min_age));
        let min_seconds = min_age.min(self.grace).as_secs();
        orphans.retain(|pack| store.seconds_here(*pack).is_ok_and(|it| it >= min_seconds));
        let indexes = store.indexes()?;
        for index in &indexes {
            if !orphans.is_empty() {
                engine.packs(repository, *index)?.iter().for_each(|pack| _ = orphans.remove(pack));
            }
        }
        if orphans.is_empty() || !self.has_all_indexes(host, repository, &indexes)? {
            return Ok(());
        }
        let _exclusive = store.going().receipts.write();
        if store.indexes()? == indexes {
            log::info!("backup of {host}: removing {} packs of interrupted backups", orphans.len());
            orphans.into_iter().try_for_each(|pack| store.remove(FileKind::Pack, pack))?;
        }
        Ok(())
    }

    /// Returns whether `local` has every live index that the catalog and the ledger know. A missing
    /// index could list any pack.
    fn has_all_indexes(
        &self,
        host: &str,
        repository: &Repository,
        local: &BTreeSet<FileId>,
    ) -> Result<bool, Error> {
        let (catalog, store) = (&*self.catalog, &repository.store);
        catalog.now()?;
        let mut files = newest_first(catalog, host)?
            .flat_map(|(_, manifest)| manifest.files)
            .chain(catalog.pruned(host)?.into_iter().flat_map(|pruned| pruned.indexes))
            .filter(|file| file.kind == FileKind::Index);
        let obsolete = store.going().obsolete_indexes();
        Ok(files.all(|index| local.contains(&index.id) || obsolete.contains(&index.id))
            && store.missing(&[FileKind::Index]).is_empty())
    }
}

/// Returns whether this replica has the key and is a holder that keeps its copy.
fn is_holder_with_key(repository: &Repository) -> bool {
    repository.key().is_ok() && repository.store.residency().current() == Residency::Stays
}

/// Returns the ids of all local snapshot files, recorded or not.
fn snapshots(repository: &Repository) -> Result<Vec<FileId>, Error> {
    let files = repository.store.list(FileKind::Snapshot)?;
    Ok(files.into_iter().map(|file| file.id).collect())
}
