//! Mirrors each repository to an S3 bucket, as an additional copy.
//!
//! A bucket is passive, so a replica uploads, scrubs and deletes on its behalf, in a
//! [`BucketSync`]. Among the replicas that store the repository and have this bucket configured,
//! the first by name that is up and can reach the bucket does the work.
//!
//! Backups never wait for the bucket, and it does not count toward a strategy's `copies`.

mod locks;
mod sync;
mod writer;

use crate::backup::catalog::Catalog;
use crate::backup::file_id::{FileId, RepositoryFile};
use crate::backup::metrics::Metrics;
use crate::backup::repair::overview::Overview;
use crate::backup::repository::{Repositories, Repository};
use crate::backup::transfer::peers::{BucketStatus, CopyStatus, Location, Peers};
use crate::backup::transfer::placement::Placer;
use crate::backup::transfer::s3::{Bucket, Fetched, object};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::util::random;
use crate::util::threads::Shutdown;
use locks::{ObjectLocks, Renewal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use sync::{BucketSync, Synced};
use writer::Writer;

/// Maximum interval between syncs if nothing has changed locally.
const SYNC_INTERVAL: Duration = Duration::from_secs(3600);
/// Number of reconciler intervals to wait after a failed sync.
const ROUNDS_AFTER_FAILURE: u32 = 6;

/// The background task that keeps the bucket up to date.
pub struct Mirror {
    pub catalog: Arc<dyn Catalog>,
    pub peers: Arc<dyn Peers>,
    pub repositories: Arc<Repositories>,
    pub placer: Arc<Placer>,
    pub overview: Arc<Overview>,
    pub metrics: Arc<Metrics>,
    pub shutdown: Shutdown,
    /// The shortest pause between rounds.
    pub interval: Duration,
    /// The grace period.
    pub grace: Duration,
    /// How long the verification of a file stays valid.
    pub scrub_period: Duration,
    pub bucket: Arc<Bucket>,
    /// The cluster, which must be the writer of a repository. `None` under a custom catalog.
    pub cluster: Option<Arc<dyn Cluster>>,
    /// By node.
    pub last: BTreeMap<String, LastSync>,
}

/// The last sync of one node.
pub struct LastSync {
    state: SyncState,
    /// When the next sync is due regardless of changes.
    due: Instant,
    /// The objects that it left in the bucket. Empty if it failed.
    objects: Vec<String>,
    locks: ObjectLocks,
}

/// The local state whose change triggers a sync: the latest snapshot, all snapshots, and the
/// metadata files.
type SyncState = (Option<String>, Vec<RepositoryFile>, Vec<String>);

impl Mirror {
    /// Syncs periodically until the backup service stops.
    pub fn run(mut self) {
        let mut last_writer = None;
        while self.shutdown.sleep(self.interval) {
            let writer = self.writer();
            if std::mem::replace(&mut last_writer, writer) != writer {
                self.last.clear();
            }

            let is_passive = self.cluster.is_some() && writer.is_none();
            self.probe();

            let replicas = self.placer.places();
            for (node, status) in self.overview.all() {
                let local = status.local;
                if is_passive
                    || local.elsewhere
                    || replicas.iter().any(|replica| self.yields_to(replica, &node))
                {
                    self.last.remove(&node);
                    self.overview.set_bucket(&node, None);
                } else if let Err(error) = self.sync_if_due(&node, &local) {
                    self.report(&node, &error);
                }
            }
        }
    }

    fn writer(&self) -> Option<Writer> {
        Writer::of(&self.cluster.as_ref()?.tree())
    }

    /// Makes sure that this cluster may write to a repository that has the objects `names`.
    fn claim(&self, repository: FileId, names: &[&str]) -> Result<(), Error> {
        match self.writer() {
            Some(writer) => writer.claim(&self.bucket, repository, names),
            None if self.cluster.is_none() => Ok(()),
            None => Err(Error::Backup("a rehearsal writes nothing to the bucket".into())),
        }
    }

    /// Publishes a node's problem, which lasts until a sync succeeds.
    fn report(&self, node: &str, error: &Error) {
        let before = self.overview.all().remove(node).and_then(|status| status.local.bucket);
        let before = before.unwrap_or_else(|| self.empty_status());

        // Keep the first error, because each change of status costs a Raft log entry.
        if before.problem.is_none() && !self.shutdown.is_stopping() {
            log::error!("backup of {node}: {error}");
            let problem = Some(error.to_string());
            self.overview.set_bucket(node, Some(BucketStatus { problem, ..before }));
        }
    }

    /// Looks for one pack and one other object, so that a failed or emptied bucket shows without a
    /// new snapshot.
    fn probe(&mut self) {
        let error = [true, false].into_iter().find_map(|is_pack| {
            let objects = self.last.values().flat_map(|last| &last.objects);
            let mut objects = objects.filter(|name| name.contains("/data/") == is_pack);
            let number = random::bytes().map_or(0, usize::from_le_bytes);
            let count = objects.clone().count().max(1);
            let sample = objects.nth(number % count)?;

            let gone = || format!("{sample} has disappeared from {}", self.bucket.url());
            self.bucket.has(sample).map_or_else(Some, |has| (!has).then(|| Error::Backup(gone())))
        });

        // No node counts as mirrored until it has been synced again.
        let Some(error) = error else { return };
        self.last.keys().for_each(|node| self.report(node, &error));
        self.last.values_mut().for_each(|last| last.due = Instant::now());
    }

    /// Returns whether `other` takes precedence for mirroring `node`: it is up, mirrors to the same
    /// bucket without errors, and sorts first by name.
    fn yields_to(&self, other: &Location, node: &str) -> bool {
        let bucket = other.has.get(node).and_then(|status| status.bucket.as_ref());
        let is_mirroring =
            bucket.is_some_and(|it| it.url == self.bucket.url() && it.problem.is_none());
        is_mirroring && other.is_here && other.peer.name < self.peers.me().name
    }

    fn empty_status(&self) -> BucketStatus {
        BucketStatus { url: self.bucket.url().to_owned(), ..BucketStatus::default() }
    }

    /// Syncs one node's repository if it has changed or is due, and publishes the result.
    fn sync_if_due(&mut self, node: &str, local: &CopyStatus) -> Result<(), Error> {
        if local.bucket.is_none() {
            // Announce one round before starting, so that other replicas can yield.
            self.overview.set_bucket(node, Some(self.empty_status()));
            return Ok(());
        }
        let repository = self.repositories.existing(node, &*self.catalog)?;
        let store = &repository.store;
        let state = (local.snapshot.clone(), store.counted()?, sync::metadata_files(store)?);
        if self.last.get(node).is_some_and(|last| last.state == state && Instant::now() < last.due)
        {
            return Ok(());
        }

        let locks = self.last.remove(node).map(|last| last.locks).unwrap_or_default();
        let mut last = LastSync { state, due: Instant::now(), objects: Vec::new(), locks };
        let result = self.sync(node, &repository, local, &mut last);

        let pause = result.as_ref().map_or(self.interval * ROUNDS_AFTER_FAILURE, |pause| *pause);
        last.due = Instant::now() + pause;
        self.last.insert(node.to_owned(), last);
        result.map(drop)
    }

    /// Uploads what the bucket lacks, renews its locks, and publishes the success. Returns the
    /// time until the next sync.
    fn sync(
        &mut self,
        node: &str,
        repository: &Repository,
        local: &CopyStatus,
        last: &mut LastSync,
    ) -> Result<Duration, Error> {
        let sync = BucketSync::begin(self, repository)?;
        let lost = sync.lost;
        if lost > 0 {
            let url = self.bucket.url();
            let error = Error::Backup(format!("{lost} objects have disappeared from {url}"));
            self.last
                .keys()
                .map(String::as_str)
                .chain([node])
                .for_each(|it| self.report(it, &error));
        }

        let synced = sync.run(node);
        if lost > 0 {
            // What removed these objects has probably removed those of other nodes.
            self.last.values_mut().for_each(|last| last.due = Instant::now());
        }

        let Synced { verified, objects } = synced?;
        let renewal = last.locks.renew(&self.bucket, &objects, &self.shutdown)?;
        last.objects = objects;

        let snapshot = local.snapshot.clone();
        self.overview
            .set_bucket(node, Some(BucketStatus { snapshot, verified, ..self.empty_status() }));

        // What removed objects may have gone on after the listing.
        let is_settled = lost == 0 && matches!(renewal, Renewal::Finished);
        Ok(if is_settled { SYNC_INTERVAL.min(self.grace) } else { Duration::ZERO })
    }
}

/// Deletes the objects of a deleted node, if this cluster is their writer.
pub(crate) fn delete(
    bucket: &Bucket,
    cluster: &dyn Cluster,
    node: &str,
    repository: FileId,
) -> Result<(), Error> {
    let Some(writer) = Writer::of(&cluster.tree()) else { return Ok(()) };
    let listing = bucket.list_current(repository)?;
    if listing.is_empty() {
        return Ok(());
    }
    writer.claim(bucket, repository, &Vec::from_iter(listing.keys().map(String::as_str)))?;

    let link = format!("node/{node}");
    if matches!(bucket.get_current(&link), Ok(Fetched::Content(id, _)) if id == format!("{repository}\n"))
    {
        bucket.remove(&link)?;
    }
    // The writer's claim sorts last.
    listing.keys().try_for_each(|name| bucket.remove(&object(repository, name)))
}
