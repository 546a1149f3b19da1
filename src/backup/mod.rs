//! The backup subsystem: stores each node's backups in a restic repository and replicates it.
//!
//! A *node* is a backed-up host, registered as the directory `/backup/node/NAME`. It has one
//! repository, which stock restic can open. The repository's packs, indexes and snapshot files are
//! named by their SHA-256, so replicas copy and check them without the key. They travel outside the
//! Raft log. The log holds only the [`Catalog`]: encrypted credentials, one signed manifest per
//! snapshot, and prune records. A snapshot exists once its manifest is committed.
//!
//! # Writing a snapshot
//!
//! The input is a stream written to `/backup/node/NAME/backup`, the paths or command of a strategy,
//! or a stock restic that uses the REST API. For streams and paths, the [`Engine`] splits the data
//! into blobs, deduplicates, compresses and encrypts them, and writes packs and indexes; restic
//! does this itself. Each file is synced and read back before it gets its final name.
//! `SnapshotCommit` then does the same for all inputs:
//!
//! 1. It stores the snapshot file in `pending/`, where restic does not see it.
//! 2. It waits until enough replicas have every file that the snapshot needs.
//! 3. It lets the *gate* decide the snapshot's state and time, and commits the manifest.
//! 4. It moves the snapshot file to `snapshots/`. Only then does the writer get its reply.
//!
//! An interrupted backup thus leaves no snapshot, only unused data that is deleted later.
//!
//! A replica accepts one stream per node at a time; a second writer gets `EBUSY`. Two replicas may
//! write for the same node at once. That is safe because both only add content-addressed files, but
//! they do not deduplicate against each other while they run.
//!
//! # Replication
//!
//! `Placement` chooses the *holders*, the replicas that keep a copy of a repository. `Replication`
//! pushes packs and indexes to them while the backup runs. At the end it asks each for a *receipt*:
//! a confirmation that all files of the snapshot, including those shared with earlier snapshots,
//! are durable there and match their hashes. The commit needs receipts from a majority of the
//! replicas, the writer included, or from all holders if these are fewer. A snapshot with fewer
//! copies than its strategy asks for is `pending` until more holders have it.
//!
//! With three replicas, all hold everything. The third copy costs disk space, but two copies would
//! leave only one after a host fails.
//!
//! On every replica, the `Reconciler` compares the disk with the catalog and with the peers, and
//! fetches missing files. One more copy can be kept in a *bucket*: on S3, or in a directory. Before
//! a replica is removed, a `Departure` hands over what only that replica has.
//!
//! # Verification
//!
//! * The `Scrubber` rereads every file once per scrub period and checks its SHA-256. It needs no
//!   key. It moves a damaged file to `damaged/`, and the reconciler fetches a good copy. The
//!   `Ledger` records when each file was last verified.
//! * [`read::verify`] decrypts and reads a whole snapshot, as a restore would, and records the
//!   result in the manifest.
//! * The `LossTracker` marks a snapshot `bad` while it needs blobs that no replica has.
//!
//! # Forget and prune
//!
//! Deletion has two phases. First, the replica that runs the node's backups records its decisions
//! in the catalog, and deletes no file:
//!
//! 1. It marks the snapshots that no retention rule keeps as `going` (pending deletion). They can
//!    still be restored or held.
//! 2. After the grace period it forgets them: their manifests are removed.
//! 3. It prunes: it repacks partly used packs, writes indexes without the unused blobs, and records
//!    the replaced indexes as *obsolete*. New snapshots do not rely on obsolete indexes.
//!
//! Second, each replica's `Sweeper` deletes the files after a grace period that it measures itself,
//! and only after checking that the remaining snapshots do not need them. A replica without the key
//! (`key = host`) cannot check that. It follows the tombstones of a replica that has the key, and
//! keeps every file that a snapshot referenced when it was written.
//!
//! The prune of `rustic_core` would not do: it knows neither the peers nor streams that are being
//! written elsewhere. Indexes are rewritten at once, so that the two grace periods overlap.
//!
//! # Structure
//!
//! Each of these jobs is a type that holds only the collaborators it uses. The `wiring` module
//! builds them, and [`Backup`] passes requests to them.

pub(crate) mod access;
pub mod catalog;
pub(crate) mod departure;
pub mod engine;
mod error;
mod excludes;
pub mod file_id;
pub(crate) mod free;
mod gc;
mod ingest;
pub(crate) mod inspect;
pub(crate) mod io;
mod keepalive;
mod metrics;
pub mod model;
mod mount_api;
mod passwords;
mod peer_server;
pub mod read;
pub(crate) mod recovery;
pub mod remote;
pub mod repair;
pub mod repository;
pub mod rest;
mod restic;
pub mod restore;
pub mod run;
pub(crate) mod shell;
#[cfg(feature = "testing")]
mod stepping;
pub mod store;
pub mod strategy;

mod tar;
#[cfg(test)]
mod tests;
pub mod transfer;
mod truncation;
mod wiring;

use crate::cluster::Cluster;
use crate::error::Error;
use crate::util::threads::ThreadGroup;
use catalog::Catalog;
use engine::Engine;
use gc::prune::Pruner;
use ingest::commit::Committer;
use ingest::stream::StreamIngest;
use metrics::Metrics;
use model::progress;
use parking_lot::Mutex;
use passwords::Passwords;
use read::browse::Browser;
use read::reader::StreamOpener;
use read::verify::Verifier;
use repair::overview::Overview;
use repair::rebuild::Rebuilder;
use repository::Repositories;
use repository::write_lock::WriteLocks;
use restore::TargetOpener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use transfer::peers::{Peers, Replicas};
use transfer::s3;

pub(crate) use catalog::vault::NewKey;
pub(crate) use gc::forget::{ForgetMode, Forgotten};
pub use passwords::NewSecret;
pub use rest::login::Login;
pub use restic::RusticEngine;

/// The backup settings of one replica.
#[derive(Clone, Debug)]
pub struct BackupConfig {
    /// The interval at which the replica looks for recorded snapshots that are incomplete on its
    /// disk.
    pub catch_up: Duration,
    /// How long a commit waits for slower peers once enough replicas have the snapshot. If the
    /// backup itself took longer than this, its duration is the limit.
    pub straggler: Duration,
    /// The scrub period: every file is reread this often, and a verification is valid this long.
    pub scrub: Duration,
    /// The grace period: how long data marked for deletion stays recoverable, and how long a
    /// replica may be absent before its copies are placed elsewhere.
    pub grace: Duration,
    /// This replica's failure domain, such as `paris/rack3`; see [`transfer::peers::Location`].
    pub location: String,
    /// The bucket that keeps an additional, off-site copy.
    pub bucket: Option<Arc<s3::Bucket>>,
}

impl Default for BackupConfig {
    fn default() -> BackupConfig {
        BackupConfig {
            catch_up: Duration::from_secs(5),
            straggler: Duration::from_secs(30),
            scrub: Duration::from_secs(30 * 24 * 3600),
            grace: Duration::from_secs(7 * 24 * 3600),
            location: String::new(),
            bucket: None,
        }
    }
}

/// The backup service of one replica. Dropping it stops the service.
///
/// It owns the parts of the subsystem and passes each request to the one that handles it.
pub struct Backup {
    ingest: Arc<StreamIngest>,
    committer: Arc<Committer>,
    streams: Arc<StreamOpener>,
    browser: Arc<Browser>,
    opener: Arc<TargetOpener>,
    verifier: Arc<Verifier>,
    pruner: Arc<Pruner>,
    passwords: Arc<Passwords>,
    rebuilder: Rebuilder,
    #[cfg(feature = "testing")]
    reconciler: Arc<Mutex<repair::reconciler::Reconciler>>,
    sweeper: Arc<Mutex<gc::sweeper::Sweeper>>,
    catalog: Arc<dyn Catalog>,
    engine: Arc<dyn Engine>,
    peers: Arc<dyn Peers>,
    repositories: Arc<Repositories>,
    write_locks: Arc<WriteLocks>,
    metrics: Arc<Metrics>,
    overview: Arc<Overview>,
    wake_reconciler: repair::wake_up::WakeUp,
    inspection: inspect::Inspection,
    threads: ThreadGroup,
    runs: Option<Arc<run::Runs>>,
    deleter: Option<Arc<run::deletion::Deleter>>,
    /// The base URL of the restic REST server, if one is listening.
    rest_url: Mutex<Option<String>>,
}

impl Backup {
    /// Starts the service for the replica whose data directory is `data`. It serves the
    /// repositories under `DATA/backup` to the mount and to peers. Backups of paths exclude the
    /// cluster's `key_file`. [`Backup::start_abandoned_hooks`] must follow.
    pub(crate) fn start_with_key_file(
        replicas: Replicas,
        data: &Path,
        config: BackupConfig,
        key_file: PathBuf,
    ) -> Result<Arc<Backup>, Error> {
        // The node's own session is also the mount's, which raises no events for its changes.
        let catalog =
            Arc::new(catalog::TreeCatalog::new(replicas.runs.clone(), replicas.bulk.clone()));
        let (client, root) = (replicas.runs.clone(), data.join("backup"));
        let (bulk, cluster) = (replicas.bulk.clone(), replicas.cluster.clone());
        let engine = Arc::new(RusticEngine);
        let mut backup = Backup::with_parts(
            &root,
            catalog.clone(),
            Arc::new(replicas),
            engine,
            Some(cluster.clone()),
            &config,
        )?;
        backup.ingest.bulk.get_or_init(|| bulk.clone());
        let runs_config = backup.runs_config(&config, key_file);
        let runs = Arc::new(run::Runs::start(runs_config, catalog, client, &root)?);
        runs.serve_agents(&bulk);
        backup.start_deleter(runs.backup_dir(), &root, &config)?;
        backup.runs = Some(runs);
        let backup = Arc::new(backup);
        remote::register_service(&bulk, &backup, cluster);
        inspect::register_service(&bulk, &backup);
        free::register_service(&bulk, &backup);
        Ok(backup)
    }

    /// Returns the `notify` commands of the strategies, with what each is to be told.
    pub(crate) fn subscriptions(&self) -> run::subscriptions::SharedSubscriptions {
        self.runs.as_ref().map(|runs| runs.subscriptions.clone()).unwrap_or_default()
    }

    /// Returns the client in whose session backups run, if they do.
    pub(crate) fn client(&self) -> Option<Arc<dyn Cluster>> {
        self.runs.as_ref().map(|runs| runs.client())
    }

    /// Starts the grace period of a node's deletion, or takes that back.
    pub(crate) fn delete(
        &self,
        node: &str,
        mode: ForgetMode,
    ) -> Result<run::deletion::Deleted, Error> {
        self.deleter()?.request(node, mode)
    }

    fn deleter(&self) -> Result<&run::deletion::Deleter, Error> {
        let unable = || Error::Backup("this replica schedules no backups".into());
        self.deleter.as_deref().ok_or_else(unable)
    }

    /// Starts the `after` hooks of the runs that a crash has interrupted. They may use the mount.
    pub(crate) fn start_abandoned_hooks(&self) -> Result<(), Error> {
        self.runs.iter().try_for_each(|runs| runs.start_abandoned_hooks())
    }

    /// Stops the service and joins its threads. Running streams are aborted and leave no snapshot.
    /// Runs fail, and their hooks get a few seconds.
    pub fn stop(&self) {
        if let Some(runs) = &self.runs {
            runs.cancel();
        }

        // Runs wait for their streams, so those must end first.
        self.threads.stop();
        self.runs.iter().for_each(|runs| runs.stop());
    }

    /// Holds the snapshot named in `request`, which exempts it from the retention rules, or
    /// releases the hold if `request` starts with `release`. Returns the snapshot's full name.
    pub fn hold(&self, node: &str, request: &str) -> Result<String, Error> {
        let missing =
            || Error::Backup("cannot hold a snapshot: the backup scheduler is not running".into());
        self.runs.as_ref().ok_or_else(missing)?.hold(node, request)
    }

    /// Accepts that sources have shrunk, have lost a disk, or are no longer saved. Returns the
    /// names of their newest snapshots.
    pub(crate) fn accept(&self, target: &restore::Target) -> Result<Vec<String>, Error> {
        let mut accepted = ingest::acceptance::accept(&*self.catalog, &*self.peers, target)?;
        if let Some(runs) = &self.runs {
            accepted.extend(runs.confirm_dropped_sources(target)?);
        }

        match accepted.is_empty() {
            true => Err(ingest::acceptance::refusal(&*self.catalog, target)),
            false => Ok(accepted),
        }
    }

    /// See [`run::Runs::tick`].
    pub(crate) fn await_scheduler(&self) -> Result<(), Error> {
        self.runs.iter().try_for_each(|runs| runs.tick())
    }

    /// Holds a recovered node, if there is a scheduler to report and end that.
    fn hold_writers(&self, catalog: &catalog::TreeCatalog, node: &str) -> Result<(), Error> {
        self.runs.as_ref().map_or(Ok(()), |_| run::status::pause::hold_writers(catalog, node))
    }

    /// See [`run::Runs::preview`].
    pub(crate) fn preview(&self, node: Option<&str>, may_search: bool) -> Vec<run::TaskPreview> {
        self.runs.as_ref().map(|runs| runs.preview(node, may_search)).unwrap_or_default()
    }

    /// Returns a closure that verifies the snapshots that `target` selects. It stops at the first
    /// one with lost data.
    pub fn verifier(
        &self,
        target: restore::Target,
    ) -> impl FnOnce(&progress::ProgressTracker) -> Result<read::verify::Report, Error> + Send + use<>
    {
        let verifier = self.verifier.clone();
        move |progress| verifier.verify_each(&target, progress)
    }

    /// Returns whether only the node's own host has the key of its repository (`key = host`).
    pub fn is_private(&self, node: &str) -> bool {
        let repository = self.repositories.existing(node, &*self.catalog);
        repository.is_ok_and(|repository| repository.credentials.are_hosts())
    }

    /// Decides whether another host may do `action`; see [`access::decide`].
    pub(crate) fn authorize(
        &self,
        cluster: &dyn Cluster,
        caller: &access::Caller,
        action: access::Action<'_>,
    ) -> Result<(), access::Denial> {
        let is_private = action.node_to_read().is_some_and(|node| self.is_private(node));
        access::decide(&cluster.tree(), caller, action, is_private)
    }

    /// Returns the copy matrix: the state of each node's backups on each replica.
    pub fn matrix(&self) -> Vec<run::status::matrix::Row> {
        self.survey().map(|survey| survey.matrix()).unwrap_or_default()
    }

    /// Returns the current status of one node or of all, sorted by name.
    pub(crate) fn assess(&self, node: Option<&str>) -> Result<Vec<run::NodeStatus>, Error> {
        let missing = || Error::Backup("the backup scheduler is not running".into());
        Ok(run::status::summary::assess(&self.survey().ok_or_else(missing)?, node))
    }

    /// Returns `None` without a scheduler.
    fn survey(&self) -> Option<run::status::record::Survey> {
        let backup_dir = self.runs.as_ref()?.backup_dir();
        let survey =
            run::status::record::Survey::take(backup_dir, self.catalog.clone(), &self.overview);
        Some(survey.seen_from_here())
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        self.stop();
    }
}
