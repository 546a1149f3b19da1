//! Marks snapshots `bad` when they need files that no replica has, without waiting for a read to
//! fail. Restores their previous state when the files return.

use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::engine::Engine;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::model::manifest::{Manifest, State, Verified, timestamp};
use crate::backup::model::progress::ProgressTracker;
use crate::backup::read::verify::{Verifier, VerifyOptions};
use crate::backup::repository::Repository;
use crate::backup::restore::Target;
use crate::backup::store::ledger::FileKey;
use crate::backup::transfer::peers::Peers;
use crate::error::Error;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The end of such a snapshot's `reason`.
const LOSS_REASON: &str = "in files that no replica has";

/// Records in `manifest` that `replica` found `lost` of its blobs on no replica.
pub fn record_loss(manifest: &mut Manifest, replica: String, lost: u64) {
    let at = timestamp(Timestamp::now());
    manifest.note(Verified { at, replica, lost, before: None }, LOSS_REASON);
}

/// The inputs of an evaluation. It is repeated only when they change.
#[derive(Default, PartialEq)]
struct LossEvidence {
    /// The files that no replica has, and the files named in manifests that this replica lacks.
    files: BTreeSet<FileKey>,
    /// The snapshots whose last verification, by any replica, found losses.
    snapshots: BTreeSet<FileId>,
    /// The local indexes, if `snapshots` is not empty. A new index may list blobs that were stored
    /// again.
    indexes: BTreeSet<FileId>,
    /// The snapshots that are marked for deletion, if files are missing.
    going: BTreeSet<FileId>,
}

impl LossEvidence {
    fn of(
        catalog: &dyn Catalog,
        host: &str,
        repository: &Repository,
    ) -> Result<LossEvidence, Error> {
        let (store, obsolete) = (&repository.store, repository.store.going().obsolete_indexes());
        let mut evidence = LossEvidence { files: store.ledger().lost(), ..LossEvidence::default() };
        for (_, manifest) in newest_first(catalog, host)? {
            let own = manifest.files.iter().filter(|file| !obsolete.contains(&file.id));
            let own = own.map(|file| (file.kind, file.id));
            evidence.files.extend(own.filter(|(kind, id)| !store.has(*kind, *id)));
            if manifest.verified.is_some_and(|verified| verified.lost > 0) {
                evidence.snapshots.insert(manifest.snapshot);
            }
            evidence.going.extend(manifest.going.map(|_| manifest.snapshot));
        }

        if evidence.files.is_empty() {
            evidence.going.clear();
        }
        if !evidence.snapshots.is_empty() {
            evidence.indexes = store.indexes()?;
        }
        Ok(evidence)
    }
}

/// The result of this replica's last evaluation of one repository.
#[derive(Default)]
pub struct Evaluation {
    evidence: LossEvidence,
    /// The number of lost blobs per snapshot.
    lost_blobs: BTreeMap<FileId, u64>,
}

/// Marks snapshots `bad` while they need blobs that no replica has.
pub struct LossTracker {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub peers: Arc<dyn Peers>,
    pub verifier: Arc<Verifier>,
    /// The last evaluation of each repository.
    pub evaluations: BTreeMap<FileId, Evaluation>,
}

impl LossTracker {
    /// Updates the manifests' states if the evidence has changed since the last call.
    ///
    /// # Errors
    /// Fails if a peer that may have the files is unreachable.
    pub fn update(&mut self, host: &str, repository: &Arc<Repository>) -> Result<(), Error> {
        let evidence = LossEvidence::of(&*self.catalog, host, repository)?;
        let last = self.evaluations.get(&repository.id());
        if evidence == LossEvidence::default() {
            self.evaluations.remove(&repository.id());
        } else if last.is_none_or(|last| last.evidence != evidence) {
            let lost_blobs = self.evaluate(host, repository, &evidence)?;
            self.evaluations.insert(repository.id(), Evaluation { evidence, lost_blobs });
        }
        Ok(())
    }

    /// Counts the lost blobs of each snapshot and returns the counts. Marks affected snapshots
    /// `bad`, and verifies those that seem to have recovered.
    fn evaluate(
        &self,
        host: &str,
        repository: &Arc<Repository>,
        evidence: &LossEvidence,
    ) -> Result<BTreeMap<FileId, u64>, Error> {
        // Read the manifests first: files are stored before their manifest is committed.
        let manifests: Vec<_> = newest_first(&*self.catalog, host)?.collect();
        let mut files = &repository.store.files()? | &repository.in_bucket()?;
        for inventory in repository.inventories() {
            files.extend(inventory?.files());
        }
        if evidence.snapshots.is_empty() && evidence.files.is_subset(&files) {
            return Ok(BTreeMap::new());
        }
        let snapshots: Vec<_> = manifests.iter().map(|(_, recorded)| recorded.snapshot).collect();
        let lacks = self.engine.lacks(repository, &snapshots, &files)?;
        let me = self.peers.me().name;
        let last = self.evaluations.get(&repository.id());
        for ((name, manifest), &lost) in manifests.iter().zip(&lacks) {
            // Another replica has since read the whole snapshot, by salvaging its own damaged pack.
            let is_refuted = last.and_then(|last| last.lost_blobs.get(&manifest.snapshot))
                == Some(&lost)
                && manifest.verified.as_ref().is_some_and(|verified| verified.replica != me);
            if lost > 0 && manifest.state != State::Bad && !is_refuted {
                log::error!(
                    "backup of {host}: {name} is bad: {lost} parts of it are {LOSS_REASON}"
                );
                self.catalog
                    .amend(host, name, &|current| record_loss(current, me.clone(), lost))?;
            } else if lost == 0 && evidence.snapshots.contains(&manifest.snapshot) {
                let whole = Target::whole(host, name);
                let (options, progress) = (VerifyOptions::default(), ProgressTracker::default());
                self.verifier.verify(&whole, &options, &progress)?;
            }
        }

        let mut kept = snapshots.iter().zip(&lacks).filter(|(id, _)| !evidence.going.contains(id));
        if !evidence.going.is_empty() && kept.all(|(_, lost)| *lost == 0) {
            give_up(repository, &(&evidence.files - &files));
        }
        Ok(snapshots.into_iter().zip(lacks).collect())
    }
}

/// Stops expecting lost files that no retained snapshot needs. A prune does that for packs, but it
/// cannot replace an index that it cannot read. Nothing is deleted.
fn give_up(repository: &Repository, lost: &BTreeSet<FileKey>) {
    if lost.iter().any(|(kind, _)| *kind == FileKind::Index) {
        lost.iter().for_each(|file| repository.store.ledger().forget(*file));
    }
}
