//! Mirrors each repository to a bucket, as an additional copy.
//!
//! A bucket is passive, so a replica uploads, scrubs and deletes on its behalf, in a
//! [`BucketSync`]. Among the replicas that store the repository and have this bucket configured,
//! the first by name that is up and can reach the bucket does the work. If its own copy lacks
//! something, the next one joins in. It syncs several nodes at once, and lets a long upload give
//! way to those that wait.
//!
//! Backups never wait for the bucket, and it does not count toward a strategy's `copies`.

mod listed_manifests;
mod locks;
mod plan;
mod records;
mod sync;
mod writer;

use super::rotation::Rotation;
use super::wake_up::{Cause, WakeUp};
use crate::backup::catalog::Catalog;
use crate::backup::engine::Engine;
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
use crate::util::threads::{self, Shutdown};
use crossbeam_channel::{Sender, unbounded};
use locks::{ObjectLocks, Renewal};
use parking_lot::Mutex;
use plan::PlanState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use sync::{BucketSync, Synced};
use writer::Writer;

/// Maximum interval between syncs if nothing has changed locally.
const SYNC_INTERVAL: Duration = Duration::from_secs(3600);
/// Number of reconciler intervals to wait after a failed sync.
const ROUNDS_AFTER_FAILURE: u32 = 6;
/// The number of nodes that are synced at once. Each has one or two packs in memory.
const WORKERS: usize = 8;

/// The background task that keeps the bucket up to date.
pub struct Mirror {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub peers: Arc<dyn Peers>,
    pub repositories: Arc<Repositories>,
    pub placer: Arc<Placer>,
    pub overview: Arc<Overview>,
    pub metrics: Arc<Metrics>,
    pub shutdown: Shutdown,
    /// The shortest pause between rounds.
    pub interval: Duration,
    /// Has the new snapshots queued between two rounds.
    pub wake_up: WakeUp,
    /// The grace period.
    pub grace: Duration,
    /// How long the verification of a file stays valid.
    pub scrub_period: Duration,
    pub bucket: Arc<Bucket>,
    /// The cluster, which must be the writer of a repository. `None` under a custom catalog.
    pub cluster: Option<Arc<dyn Cluster>>,
    /// By node.
    pub last: Mutex<BTreeMap<String, LastSync>>,
    /// The nodes that wait for a worker or have one.
    pub queued: Mutex<BTreeSet<String>>,
}

/// The last sync of one node.
pub struct LastSync {
    repository: FileId,
    state: SyncState,
    /// When the next sync is due regardless of changes.
    due: Instant,
    /// The objects that it left in the bucket. Empty if it failed.
    objects: Vec<String>,
    locks: ObjectLocks,
    plans: PlanState,
}

/// The local state whose change triggers a sync: the latest snapshot, all snapshots, and the
/// metadata files.
type SyncState = (Option<String>, Vec<RepositoryFile>, Vec<String>);

impl Mirror {
    /// Syncs periodically until the backup service stops.
    pub fn run(self) {
        let (queue, queued) = unbounded::<String>();
        let work = || {
            while let Some(node) =
                self.shutdown.recv(&queued).filter(|_| !self.shutdown.is_stopping())
            {
                let newest = || self.overview.local_copy(&node).and_then(|local| local.snapshot);
                let before = newest();
                self.sync_if_due(&node).unwrap_or_else(|error| self.report(&node, &error));
                self.queued.lock().remove(&node);

                // A snapshot that came meanwhile could not be queued.
                if newest() != before {
                    self.wake_up.wake();
                }
            }
        };

        std::thread::scope(|scope| {
            let start = |_| threads::spawn_scoped(scope, "backup upload", work);
            if let Err(error) = (0..WORKERS).try_for_each(start) {
                log::error!("backup: {error}");
            }

            let mut last_writer = None;
            let mut rotation = Rotation::default();
            let mut last_round = Instant::now();
            let pause = |last_round: Instant| self.interval.saturating_sub(last_round.elapsed());
            while let Some(cause) = self.wake_up.sleep(&self.shutdown, pause(last_round)) {
                let writer = self.writer();
                if std::mem::replace(&mut last_writer, writer) != writer {
                    self.last.lock().clear();
                }

                self.last.lock().retain(|node, _| self.catalog.is_registered(node));
                if cause == Cause::Event {
                    self.queue_new_snapshots(&queue);
                }
                if pause(last_round).is_zero() {
                    self.probe();
                    self.queue_nodes(&mut rotation, &queue);
                    last_round = Instant::now();
                }
            }
        });
    }

    /// Queues the nodes that have a new snapshot or are due, and some others to look for changes.
    fn queue_nodes(&self, rotation: &mut Rotation, queue: &Sender<String>) {
        let is_passive = self.is_passive();
        let replicas = self.placer.places();
        let nodes = self.overview.local_copies();
        rotation.advance(nodes.len());

        for (position, (node, local)) in nodes.into_iter().enumerate() {
            let is_current =
                |it: &LastSync| it.state.0 == local.snapshot && Instant::now() < it.due;
            let is_current = self.last.lock().get(&node).is_some_and(is_current);
            let files = self.last.lock().get(&node).map_or(0, |it| it.objects.len());

            if is_passive || self.is_for_others(&replicas, &node, &local) {
                self.last.lock().remove(&node);
                local.bucket.inspect(|_| self.overview.set_bucket(&node, None));
            } else if local.bucket.is_none() {
                // Announce one round before starting, so that other replicas can yield.
                self.overview.set_bucket(&node, Some(self.empty_status()));
            } else if !is_current || rotation.includes(position, files) {
                self.enqueue(node, queue);
            }
        }
    }

    /// Queues the nodes that have a new snapshot. One that this replica does not mirror yet is left
    /// to the rounds if another replica mirrors it, or could take precedence.
    fn queue_new_snapshots(&self, queue: &Sender<String>) {
        if self.is_passive() {
            return;
        }

        let replicas = self.placer.places();
        let me = self.peers.me().name;
        let is_rival = |other: &Location, node: &str| {
            let mirrors = other.has.get(node).is_some_and(|copy| copy.bucket.is_some());
            other.is_here && other.peer.name != me && (mirrors || other.peer.name < me)
        };

        for (node, local) in self.overview.local_copies() {
            let is_new = self.last.lock().get(&node).map(|last| last.state.0 != local.snapshot);
            let is_due = is_new.unwrap_or_else(|| !replicas.iter().any(|it| is_rival(it, &node)));
            if !is_due || self.is_for_others(&replicas, &node, &local) {
                continue;
            }

            if local.bucket.is_none() {
                self.overview.set_bucket(&node, Some(self.empty_status()));
            }
            self.enqueue(node, queue);
        }
    }

    fn enqueue(&self, node: String, queue: &Sender<String>) {
        if self.queued.lock().insert(node.clone()) {
            let _ = queue.send(node);
        }
    }

    /// Returns whether this cluster writes nothing to the bucket.
    fn is_passive(&self) -> bool {
        self.cluster.is_some() && self.writer().is_none()
    }

    /// Returns whether it is for other replicas to mirror `node`.
    fn is_for_others(&self, replicas: &[Location], node: &str, local: &CopyStatus) -> bool {
        local.elsewhere || replicas.iter().any(|other| self.yields_to(other, node, local))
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
        if !self.catalog.is_registered(node) {
            return;
        }

        let before = self.overview.local_copy(node).and_then(|local| local.bucket);
        let before = before.unwrap_or_else(|| self.empty_status());

        // Each change of status costs a Raft log entry, and each error of S3 has another text.
        let differs = |last: &String| self.bucket.s3().is_none() && *last != error.to_string();
        if before.problem.as_ref().is_none_or(differs) && !self.shutdown.is_stopping() {
            log::error!("backup of {node}: {error}");
            let problem = Some(error.to_string());
            self.overview.set_bucket(node, Some(BucketStatus { problem, ..before }));
        }
    }

    /// Looks for one pack and one other object, so that a failed or emptied bucket shows without a
    /// new snapshot.
    fn probe(&self) {
        let error = [true, false].into_iter().find_map(|is_pack| {
            let last = self.last.lock();
            let (node, synced) = any_of(last.iter().filter(|(_, it)| !it.objects.is_empty()))?;
            let objects = synced.objects.iter().filter(|name| name.contains("/data/") == is_pack);
            let sample = any_of(objects)?.clone();
            let node = node.clone();
            drop(last);

            // A sync may delete the object meanwhile, and so may the deletion of its node.
            let is_kept = || {
                let repository = self.repositories.existing(&node, &*self.catalog);
                let is_same = |it: &LastSync| repository.is_ok_and(|now| now.id() == it.repository);
                self.last
                    .lock()
                    .get(&node)
                    .filter(|it| it.objects.contains(&sample))
                    .is_some_and(is_same)
            };
            let gone = || format!("{sample} has disappeared from {}", self.bucket.url());
            self.bucket
                .has(&sample)
                .map_or_else(Some, |has| (!has && is_kept()).then(|| Error::Backup(gone())))
        });

        if let Some(error) = error {
            self.doubt_all(&error);
        }
    }

    /// Lets no node count as mirrored until it has been synced again.
    fn doubt_all(&self, error: &Error) {
        for (node, last) in self.last.lock().iter_mut() {
            self.report(node, error);
            last.due = Instant::now();
        }
    }

    /// Returns whether `other` takes precedence for mirroring `node`: it is up, mirrors to the same
    /// bucket without errors, sorts first by name, and its copy is whole if the `local` one is.
    fn yields_to(&self, other: &Location, node: &str, local: &CopyStatus) -> bool {
        let is_whole = |copy: &CopyStatus| copy.snapshot.is_some() && copy.missing == 0;
        let copy = other.has.get(node).filter(|copy| is_whole(copy) || !is_whole(local));
        let bucket = copy.and_then(|status| status.bucket.as_ref());
        let is_mirroring =
            bucket.is_some_and(|it| it.url == self.bucket.url() && it.problem.is_none());
        is_mirroring && other.is_here && other.peer.name < self.peers.me().name
    }

    fn empty_status(&self) -> BucketStatus {
        BucketStatus { url: self.bucket.url().to_owned(), ..BucketStatus::default() }
    }

    /// Syncs one node's repository if it has changed or is due, and publishes the result.
    fn sync_if_due(&self, node: &str) -> Result<(), Error> {
        let Some(local) = &self.overview.local_copy(node).filter(|it| it.bucket.is_some()) else {
            return Ok(());
        };
        // Without a quorum, the catalog may still have snapshots that were deleted.
        if self.cluster.as_ref().is_some_and(|cluster| !cluster.status().quorum) {
            return Ok(());
        }

        let repository = self.repositories.existing(node, &*self.catalog)?;
        let store = &repository.store;
        let state = (local.snapshot.clone(), store.counted()?, sync::metadata_files(store)?);
        if self
            .last
            .lock()
            .get(node)
            .is_some_and(|last| last.state == state && Instant::now() < last.due)
        {
            return Ok(());
        }

        let before = self.last.lock().remove(node).filter(|it| it.repository == repository.id());
        let (locks, plans) = before.map(|last| (last.locks, last.plans)).unwrap_or_default();
        let mut last = LastSync {
            repository: repository.id(),
            state,
            due: Instant::now(),
            objects: Vec::new(),
            locks,
            plans,
        };
        let result = self.sync(node, &repository, local, &mut last);

        let pause = result.as_ref().map_or(self.interval * ROUNDS_AFTER_FAILURE, |pause| *pause);
        last.due = Instant::now() + pause;
        self.last.lock().insert(node.to_owned(), last);
        result.map(drop)
    }

    /// Uploads what the bucket lacks, renews its locks, and publishes the success. Returns the
    /// time until the next sync.
    fn sync(
        &self,
        node: &str,
        repository: &Arc<Repository>,
        local: &CopyStatus,
        last: &mut LastSync,
    ) -> Result<Duration, Error> {
        let sync = BucketSync::begin(self, node, repository, local, &mut last.plans)?;
        let lost = sync.lost;
        if lost > 0 {
            let url = self.bucket.url();
            let error = Error::Backup(format!("{lost} objects have disappeared from {url}"));
            self.report(node, &error);
            // What removed these objects has probably removed those of other nodes.
            self.doubt_all(&error);
        }

        let Some(Synced { snapshot, verified, objects, unknown }) =
            sync.run(&|| self.queued.lock().len() > WORKERS)?
        else {
            return Ok(Duration::ZERO);
        };
        let renewal = match self.bucket.s3() {
            Some(bucket) => last.locks.renew(bucket, &objects, &self.shutdown)?,
            None => Renewal::Finished,
        };
        last.objects = objects;
        self.overview.set_unknown_in_bucket(node, unknown);

        // A peer whose own copy is not whole takes over only from one that reports a problem.
        if local.full && local.snapshot.is_none() && !self.overview.lacking(node).is_empty() {
            let me = self.peers.me().name;
            return Err(Error::Backup(format!("{me} has no room for the snapshots to upload")));
        }

        let is_behind = snapshot != local.snapshot;
        self.overview
            .set_bucket(node, Some(BucketStatus { snapshot, verified, ..self.empty_status() }));

        if is_behind {
            return Ok(self.interval * ROUNDS_AFTER_FAILURE);
        }

        // What removed objects may have gone on after the listing.
        let is_settled = lost == 0 && matches!(renewal, Renewal::Finished);
        Ok(if is_settled { SYNC_INTERVAL.min(self.grace) } else { Duration::ZERO })
    }
}

fn any_of<T>(mut all: impl Iterator<Item = T> + Clone) -> Option<T> {
    let number = random::bytes().map_or(0, usize::from_le_bytes);
    all.nth(number % all.clone().count().max(1))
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
