//! Forget and prune, the first phase of deletion. It runs on the replica that owns the node.
//!
//! Each of the three steps is committed through the log and is useful without the others:
//!
//! 1. `mark_for_deletion` marks the snapshots that no rule keeps as `going`. They can still be
//!    restored or held during the grace period.
//! 2. `forget_expired` removes their manifests after the grace period.
//! 3. `rewrite_indexes` writes indexes without the blobs that only marked or forgotten snapshots
//!    need, and records the old indexes as obsolete. New snapshots do not rely on those.
//!
//! No file is deleted here. Each replica's `Sweeper` does that after its own grace period, and only
//! if no snapshot that it knows needs the file. A false prune record therefore cannot destroy data.

use super::prune_budget::{Budget, DeferredRepack, PruneObserver};
use super::retention::{RetentionPlan, candidates};
use super::unlisted::Unlisted;
use crate::backup::catalog::{Catalog, directories, newest_first, sidecar};
use crate::backup::engine::{Engine, PrunePlan};
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::io::priority;
use crate::backup::model::manifest::{Manifest, Note, PruneRecord, timestamp};
use crate::backup::model::progress::ProgressTracker;
use crate::backup::model::rank::Rank;
use crate::backup::read::verify::{Verifier, VerifyOptions};
use crate::backup::repository::Repositories;
use crate::backup::repository::Repository;
use crate::backup::repository::push::Replication;
use crate::backup::restore::Target;
use crate::backup::store::Store;
use crate::backup::strategy::task::Task;
use crate::backup::transfer::peers::Peers;
use crate::backup::transfer::placement::Placer;
use crate::error::Error;
use crate::tree::TrustedHosts;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The minimum time for which the catalog keeps prune records for absent replicas. A replica that
/// is absent for longer keeps the pruned data until the next prune.
pub const RECORD_RETENTION: Duration = Duration::from_secs(100 * 24 * 3600);

/// The result of one prune.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The number of snapshots newly marked for deletion.
    pub going: usize,
    /// The number of snapshots whose mark was removed.
    pub back: usize,
    /// The number of snapshots forgotten.
    pub gone: usize,
    /// The changes to packs and indexes; `None` if that step was skipped or there is no repository.
    pub leaner: Option<PrunePlan>,
}

/// Which packs a prune rewrites.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Repack {
    /// None, unless files are lost.
    AfterLosses,
    /// Those that are mostly unused.
    Sparse,
    /// All that have an unused blob. That can copy much more than it frees.
    Thorough,
}

/// Applies retention rules and prunes, for the nodes that this replica owns.
pub struct Pruner {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub peers: Arc<dyn Peers>,
    pub repositories: Arc<Repositories>,
    pub placer: Arc<Placer>,
    pub verifier: Arc<Verifier>,
    /// The grace period.
    pub grace: Duration,
    /// How long to wait for slower peers once enough replicas have the new files.
    pub straggler: Duration,
}

impl Pruner {
    /// Applies a node's retention rules, and prunes as `repack` says. Pruning reads the trees of
    /// all snapshots.
    ///
    /// Also returns the unused data that could not be freed for lack of space.
    pub fn prune(
        &self,
        node: &str,
        rules: &[Task],
        trusted: &TrustedHosts,
        repack: Repack,
    ) -> Result<(Outcome, Option<DeferredRepack>), Error> {
        self.verify_newest(node)?;
        let plan = RetentionPlan::new(rules, candidates(&*self.catalog, node, trusted)?);
        let now = self.catalog.now()?;
        let mut outcome = Outcome::default();
        self.mark_for_deletion(node, &plan, now, &mut outcome)?;
        outcome.gone = self.forget_expired(node, now)?;
        let mut deferred = None;
        if (repack != Repack::AfterLosses || self.has_losses(node)?)
            && let Some(repository) = self.repositories.of_host(node, &*self.catalog)?
        {
            let prune_plan;
            (prune_plan, deferred) = self.rewrite_indexes(node, &repository, repack, now)?;
            outcome.leaner = Some(prune_plan);
            self.clean_up_catalog(node, now)?;
        }
        Ok((outcome, deferred))
    }

    /// While files are missing, verifies the complete snapshots of each series, newest first, until
    /// one is readable. The unreadable ones become `bad`, so that they do not displace older
    /// snapshots.
    fn verify_newest(&self, node: &str) -> Result<(), Error> {
        let repository = self.repositories.of_host(node, &*self.catalog)?;
        if repository
            .is_none_or(|local| local.store.missing(&[FileKind::Pack, FileKind::Index]).is_empty())
        {
            return Ok(());
        }
        let mut readable = BTreeSet::new();
        for (name, manifest) in newest_first(&*self.catalog, node)? {
            let group = manifest.group();
            if manifest.rank() < Rank::Doubtful && !readable.contains(&group) {
                let whole = Target::whole(node, &name);
                let report = self.verifier.verify(
                    &whole,
                    &VerifyOptions::default(),
                    &ProgressTracker::default(),
                )?;
                readable.extend(report.lost.is_empty().then_some(group));
            }
        }
        Ok(())
    }

    /// Returns whether the repository has lost files, which a prune may find to be unneeded.
    fn has_losses(&self, node: &str) -> Result<bool, Error> {
        let repository = self.repositories.of_host(node, &*self.catalog)?;
        Ok(repository.is_some_and(|repository| !repository.store.ledger().lost().is_empty()))
    }

    /// Returns what a prune would free now, without writing anything, or `None` if the node has no
    /// repository.
    pub fn estimate(
        &self,
        node: &str,
        rules: &[Task],
        trusted: &TrustedHosts,
    ) -> Result<Option<PrunePlan>, Error> {
        let repository = self.repositories.of_host(node, &*self.catalog)?;
        let Some(repository) = repository else { return Ok(None) };
        let obsolete = repository.store.going().obsolete_indexes();

        let plan = RetentionPlan::new(rules, candidates(&*self.catalog, node, trusted)?);
        let unwanted = BTreeSet::from_iter(plan.decisions().filter(|it| it.1).map(|it| it.0));
        let retained =
            self.retained_snapshots(node, &repository, |it| unwanted.contains(&*it.name()))?;
        self.engine.slim(&repository, &retained, &obsolete, None).map(Some)
    }

    /// Sets or clears each snapshot's deletion mark according to `plan`. Held snapshots are never
    /// marked, and an operator's mark stays unless `backup` reads as that snapshot.
    fn mark_for_deletion(
        &self,
        node: &str,
        plan: &RetentionPlan,
        now: Timestamp,
        outcome: &mut Outcome,
    ) -> Result<(), Error> {
        let note = Note { at: timestamp(now), by: self.peers.me().name };
        let latest = self.catalog.latest(node)?;
        for (name, is_unwanted) in plan.decisions() {
            let was_marked = std::cell::Cell::new(false);
            let manifest = self.catalog.amend(node, name, &|manifest| {
                was_marked.set(manifest.going.is_some());
                if is_unwanted && manifest.held.is_none() {
                    manifest.going.get_or_insert_with(|| note.clone());
                } else if !manifest.is_forgotten() || latest.as_deref() == Some(name) {
                    manifest.going = None;
                }
            });
            let manifest = match manifest {
                // A concurrent prune has already forgotten the snapshot.
                Err(error) if error.errno() == libc::ENOENT => continue,
                other => other?,
            };
            outcome.going += usize::from(manifest.going.is_some() && !was_marked.get());
            outcome.back += usize::from(manifest.going.is_none() && was_marked.get());
        }
        Ok(())
    }

    /// Forgets the snapshots whose grace period has passed, and returns their number.
    fn forget_expired(&self, node: &str, now: Timestamp) -> Result<usize, Error> {
        let grace = SignedDuration::try_from(self.grace).unwrap_or(SignedDuration::MAX);
        self.forget_marked(node, &|manifest| {
            let since =
                manifest.going.as_ref().and_then(|going| going.at.parse::<Timestamp>().ok());
            since.is_some_and(|since| now.duration_since(since) >= grace)
        })
    }

    /// Returns the marked snapshots that are due and may go, by name. None may go unless a
    /// complete, unmarked snapshot remains.
    pub(crate) fn removable(
        &self,
        node: &str,
        is_due: &dyn Fn(&Manifest) -> bool,
    ) -> Result<BTreeMap<String, Manifest>, Error> {
        let mut manifests = self.manifests(node)?;
        let is_retained =
            |it: &&Manifest| (it.is_complete() || it.is_partial()) && it.going.is_none();
        if !manifests.values().any(|manifest| is_retained(&manifest)) {
            return Ok(BTreeMap::new());
        }

        let in_use = directories::in_use(&*self.catalog, node)?;
        manifests.retain(|name, it| is_released(it) && is_due(it) && !in_use.contains(name));
        Ok(manifests)
    }

    /// Forgets the [removable](Self::removable) snapshots, and returns their number.
    pub(crate) fn forget_marked(
        &self,
        node: &str,
        is_due: &dyn Fn(&Manifest) -> bool,
    ) -> Result<usize, Error> {
        let manifests = self.removable(node, is_due)?;
        if manifests.is_empty() {
            return Ok(0);
        }

        // A full disk must not stop a prune.
        let store = &self.repositories.existing(node, &*self.catalog)?.store;
        if let Err(error) = self.keep_marks(node, store, &manifests) {
            log::warn!("backup of {node}: {error}");
        }

        let mut forgotten = 0;
        for (name, manifest) in &manifests {
            if self.catalog.forget(node, name, &|it| is_released(it) && is_due(it))? {
                store.note_pruned(manifest.snapshot);
                forgotten += 1;
            }
        }
        Ok(forgotten)
    }

    /// Adds the `marked` manifests to the sidecar, where they prove the prune after a restart. With
    /// a short grace period, the reconciler may not have seen the marks.
    fn keep_marks(
        &self,
        node: &str,
        store: &Store,
        marked: &BTreeMap<String, Manifest>,
    ) -> Result<(), Error> {
        if store.is_bare() {
            return Ok(());
        }

        let names = Vec::from_iter(marked.keys().cloned());
        sidecar::add(store, &self.catalog.originals_of(node, &names)?)
    }

    /// Returns the readable manifests by snapshot name.
    fn manifests(&self, node: &str) -> Result<BTreeMap<String, Manifest>, Error> {
        Ok(newest_first(&*self.catalog, node)?.collect())
    }

    /// Repacks and writes new indexes, replicates them, and commits the prune record.
    fn rewrite_indexes(
        &self,
        node: &str,
        repository: &Arc<Repository>,
        repack: Repack,
        now: Timestamp,
    ) -> Result<(PrunePlan, Option<DeferredRepack>), Error> {
        let Pruner { catalog, engine, peers, repositories, .. } = self;
        let obsolete = repository.store.going().obsolete_indexes();
        let in_use = directories::in_use(&**catalog, node)?;
        let is_going = |it: &Manifest| it.going.is_some() && !in_use.contains(&it.name());
        let retained = self.retained_snapshots(node, repository, is_going)?;
        let me = peers.me();
        let placement =
            self.placer.placement(node, repository.id(), Some(&me), self.placer.places())?;
        let budget = Budget::of(&*self.peers, &self.placer, node, repository, &placement)?;
        let replication = Replication::start(repository, &placement, &me)?;
        let is_thorough = repack == Repack::Thorough;
        let observer = Arc::new(PruneObserver::new(replication.queue(), budget, is_thorough));
        let plan = priority::in_background(|| {
            engine.slim(repository, &retained, &obsolete, Some(observer.clone()))
        });
        let plan = plan.inspect_err(|error| replication.roll_back(error))?;
        if plan.replaced.is_empty() && plan.indexes.is_empty() {
            let is_stuck = repository.store.indexes()?.is_disjoint(&obsolete);
            return Ok((
                plan,
                observer.deferred().map(|deferred| DeferredRepack { is_stuck, ..deferred }),
            ));
        }
        let written = plan.packs.iter().chain(&plan.indexes);
        let files: Vec<_> = written.map(|file| (file.kind, file.id)).collect();
        repository.issue_receipt(&files)?;
        let min_copies = placement.min_copies;
        let copies = replication.finish(files, min_copies, self.straggler);
        if 1 + copies.iter().filter(|copy| copy.receipt.is_ok()).count() < min_copies {
            return Err(Error::Backup("too few replicas stored the new indexes".into()));
        }
        let pruned = PruneRecord {
            replaced: plan.replaced.clone(),
            indexes: plan.indexes.clone(),
            goes: plan.goes,
            ..PruneRecord::new(repository.id(), Note { at: timestamp(now), by: me.name })
        };
        catalog.record_pruned(node, &pruned)?;
        // Reload the obsolete indexes, so that the next local backup does not rely on them.
        repositories.of_host(node, &**catalog)?;
        Ok((plan, observer.deferred()))
    }

    /// Removes obsolete indexes from the manifests' file lists, and drops old prune records.
    fn clean_up_catalog(&self, node: &str, now: Timestamp) -> Result<(), Error> {
        let Pruner { catalog, repositories, .. } = self;
        let Some(repository) = repositories.of_host(node, &**catalog)? else { return Ok(()) };
        let obsolete = repository.store.going().obsolete_indexes();
        for (name, manifest) in self.manifests(node)? {
            if manifest.files.iter().any(|file| obsolete.contains(&file.id)) {
                let replace = |manifest: &mut Manifest| {
                    manifest.files.retain(|file| !obsolete.contains(&file.id));
                };
                catalog.amend(node, &name, &replace)?;
            }
        }
        let retention = RECORD_RETENTION.max(self.grace * 8);
        match SignedDuration::try_from(retention).ok().and_then(|ago| now.checked_sub(ago).ok()) {
            Some(before) => catalog.forget_pruned(node, before),
            None => Ok(()),
        }
    }

    /// Returns the snapshots whose blobs a prune must keep: the local ones that are not pruned
    /// or marked for deletion. Fails if a retained snapshot has not been fetched yet.
    fn retained_snapshots(
        &self,
        node: &str,
        repository: &Repository,
        is_marked: impl Fn(&Manifest) -> bool,
    ) -> Result<Vec<FileId>, Error> {
        let store = &repository.store;
        let manifests = self.manifests(node)?;
        let local: BTreeSet<FileId> =
            store.list(FileKind::Snapshot)?.iter().map(|file| file.id).collect();
        let marked: BTreeSet<FileId> = manifests
            .values()
            .filter(|manifest| is_marked(manifest))
            .map(|manifest| manifest.snapshot)
            .collect();
        for (name, manifest) in &manifests {
            if !marked.contains(&manifest.snapshot) && !local.contains(&manifest.snapshot) {
                return Err(Error::Backup(format!(
                    "snapshot {name} has not been fetched to this replica yet"
                )));
            }
        }
        let pruned = Unlisted::of(&*self.catalog, node, store)?.pruned;
        let stays = |id: &FileId| !marked.contains(id) && !pruned.contains(id);

        // The sweeper may have deleted a pruned snapshot since the listing.
        Ok(local.into_iter().filter(|id| stays(id) && store.has(FileKind::Snapshot, *id)).collect())
    }
}

fn is_released(manifest: &Manifest) -> bool {
    manifest.going.is_some() && manifest.held.is_none()
}

/// Returns whether one of the manifest `names` belongs to `snapshot`, without reading the manifest.
pub fn has_manifest(snapshot: FileId, names: &[String]) -> bool {
    let short = snapshot.short();
    names.iter().any(|name| name.ends_with(&short))
}
