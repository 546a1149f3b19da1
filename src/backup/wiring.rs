//! Builds the parts of the backup service, and hands each the collaborators that it uses.
//!
//! A part refers only to parts that are built before it, and none refers to [`Backup`], so there is
//! no reference cycle. The two callbacks to the scheduler hold only the sender of its inbox.

use super::catalog::Catalog;
use super::departure;
use super::engine::Engine;
use super::engine::catch_panics::CatchPanics;
use super::gc::mark_bad::LossTracker;
use super::gc::prune::Pruner;
use super::gc::refetch::Refetcher;
use super::gc::reindex::Reindexer;
use super::gc::sweeper::Sweeper;
use super::gc::tombstones::Tombstones;
use super::ingest::commit::Committer;
use super::ingest::stream::StreamIngest;
use super::metrics::Metrics;
use super::passwords::Passwords;
use super::read::browse::{BrowseCache, Browser};
use super::read::reader::StreamOpener;
use super::read::verify::Verifier;
use super::repair::mirror::Mirror;
use super::repair::overview::Overview;
use super::repair::rebuild::Rebuilder;
use super::repair::reconciler::evict::Evictor;
use super::repair::reconciler::{Reconciler, ReconcilerState};
use super::repair::scrub::Scrubber;
use super::repair::wake_up::WakeUp;
use super::repository::Repositories;
use super::repository::write_lock::WriteLocks;
use super::restore::TargetOpener;
use super::run::RunsConfig;
use super::run::deletion::Deleter;
use super::run::status::files::BackupDir;
use super::run::tree_backup::TreeBackup;
use super::store::grace::GraceTimers;
use super::transfer::peers::Peers;
use super::transfer::placement::Placer;
use super::transfer::s3::Bucket;
use super::{Backup, BackupConfig, peer_server};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::util::threads::{Shutdown, Spawner, ThreadGroup};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

impl Backup {
    /// Opens the repositories under `root`, serves them to the peers, and starts the background
    /// threads. Does not start the scheduler. Without a `cluster`, the bucket's writer is
    /// unchecked.
    pub(super) fn with_parts(
        root: &Path,
        catalog: Arc<dyn Catalog>,
        peers: Arc<dyn Peers>,
        engine: Arc<dyn Engine>,
        cluster: Option<Arc<dyn Cluster>>,
        config: &BackupConfig,
    ) -> Result<Backup, Error> {
        let metrics = Arc::new(Metrics::default());
        let repositories = Repositories::open(root, config.scrub, peers.clone(), metrics.clone())?;
        config.bucket.iter().for_each(|bucket| bucket.attach(root));
        let repositories = Arc::new(repositories.with_bucket(config.bucket.clone()));
        let threads = ThreadGroup::default();
        let wiring = Wiring {
            placer: Arc::new(Placer::new(catalog.clone(), peers.clone())),
            engine: Arc::new(CatchPanics(engine)),
            write_locks: Arc::default(),
            overview: Arc::default(),
            browse_cache: Arc::default(),
            wake_reconciler: WakeUp::default(),
            wake_mirror: WakeUp::default(),
            catalog,
            peers,
            repositories,
            metrics,
            shutdown: threads.shutdown().clone(),
            threads: threads.spawner(),
            cluster,
            config,
        };
        wiring.peers.serve(Arc::new(wiring.peer_service()));
        let opener = Arc::new(wiring.target_opener());
        let verifier = Arc::new(wiring.verifier(opener.clone()));
        let committer = Arc::new(wiring.committer());
        let passwords = Arc::new(wiring.passwords());
        let reconciler = Arc::new(Mutex::new(wiring.reconciler(root, passwords.clone())));
        let sweeper = Arc::new(Mutex::new(wiring.sweeper(verifier.clone())));
        wiring.start_threads(reconciler.clone(), sweeper.clone())?;
        Ok(Backup {
            streams: Arc::new(wiring.stream_opener()),
            browser: Arc::new(wiring.browser()),
            ingest: Arc::new(wiring.stream_ingest(committer.clone())),
            pruner: Arc::new(wiring.pruner(verifier.clone())),
            rebuilder: wiring.rebuilder(),
            #[cfg(feature = "testing")]
            reconciler,
            sweeper,
            opener,
            verifier,
            committer,
            passwords,
            catalog: wiring.catalog,
            engine: wiring.engine,
            peers: wiring.peers,
            repositories: wiring.repositories,
            write_locks: wiring.write_locks,
            metrics: wiring.metrics,
            overview: wiring.overview,
            wake_reconciler: wiring.wake_reconciler,
            threads,
            runs: None,
            deleter: None,
            inspection: Default::default(),
            rest_url: Mutex::default(),
        })
    }

    pub(super) fn start_deleter(
        &mut self,
        backup_dir: BackupDir,
        root: &Path,
        config: &BackupConfig,
    ) -> Result<(), Error> {
        let deleter = Arc::new(Deleter {
            backup_dir,
            catalog: self.catalog.clone(),
            repositories: self.repositories.clone(),
            bucket: config.bucket.clone(),
            timers: GraceTimers::open(root.join("deletions")),
            grace: self.pruner.grace,
            me: self.peers.me().name,
        });
        self.deleter = Some(Arc::clone(&deleter));

        let shutdown = self.threads.shutdown().clone();
        Ok(self.threads.spawn_blocking("backup delete", move || deleter.run(&shutdown))?)
    }

    /// Starts to back up the tree once per `period`, unless that is zero.
    pub(crate) fn back_up_tree(&self, period: Duration) -> Result<(), Error> {
        let Some(runs) = self.runs.as_ref().filter(|_| !period.is_zero()) else { return Ok(()) };
        let tree_backup = TreeBackup {
            backup_dir: runs.backup_dir(),
            catalog: self.catalog.clone(),
            ingest: self.ingest.clone(),
            verifier: self.verifier.clone(),
            shutdown: self.threads.shutdown().clone(),
            me: self.peers.me().name,
            period,
        };
        let watcher = tree_backup.clone();
        self.threads.spawn_blocking("backup tree watch", move || watcher.watch())?;
        // It may be reading a large snapshot back.
        Ok(self.threads.spawn_blocking("backup tree", move || tree_backup.run())?)
    }

    pub(super) fn runs_config(&self, config: &BackupConfig, key_file: PathBuf) -> RunsConfig {
        RunsConfig {
            catalog: self.catalog.clone(),
            engine: self.engine.clone(),
            peers: self.peers.clone(),
            write_locks: self.write_locks.clone(),
            committer: self.committer.clone(),
            ingest: self.ingest.clone(),
            opener: self.opener.clone(),
            verifier: self.verifier.clone(),
            pruner: self.pruner.clone(),
            passwords: self.passwords.clone(),
            overview: self.overview.clone(),
            location: config.location.clone(),
            bucket: config.bucket.as_ref().map(|bucket| bucket.url().to_owned()),
            on_snapshot: config.bucket.is_some().then(|| self.wake_reconciler.clone()),
            key_file,
        }
    }
}

/// The resources from which the parts are built. It exists only during startup.
struct Wiring<'a> {
    catalog: Arc<dyn Catalog>,
    engine: Arc<dyn Engine>,
    peers: Arc<dyn Peers>,
    repositories: Arc<Repositories>,
    placer: Arc<Placer>,
    write_locks: Arc<WriteLocks>,
    metrics: Arc<Metrics>,
    overview: Arc<Overview>,
    browse_cache: Arc<BrowseCache>,
    wake_reconciler: WakeUp,
    wake_mirror: WakeUp,
    shutdown: Shutdown,
    threads: Spawner,
    cluster: Option<Arc<dyn Cluster>>,
    config: &'a BackupConfig,
}

impl Wiring<'_> {
    fn start_threads(
        &self,
        reconciler: Arc<Mutex<Reconciler>>,
        sweeper: Arc<Mutex<Sweeper>>,
    ) -> Result<(), Error> {
        let scrubber = self.scrubber();
        self.threads.spawn("backup keeper", move || Reconciler::run(&reconciler))?;
        self.threads.spawn("backup scrub", move || scrubber.run())?;
        self.threads.spawn("backup sweep", move || Sweeper::run(&sweeper))?;
        if let Some(bucket) = self.config.bucket.clone() {
            // It may be blocked on a slow remote request.
            let mirror = self.mirror(bucket);
            self.threads.spawn_blocking("backup bucket", move || mirror.run())?;
        }
        Ok(())
    }

    fn peer_service(&self) -> peer_server::Service {
        peer_server::Service {
            stores: self.repositories.stores.clone(),
            metrics: self.metrics.clone(),
            catalog: Arc::downgrade(&self.catalog),
            repositories: Arc::downgrade(&self.repositories),
        }
    }

    fn target_opener(&self) -> TargetOpener {
        TargetOpener {
            catalog: self.catalog.clone(),
            engine: self.engine.clone(),
            repositories: self.repositories.clone(),
        }
    }

    fn verifier(&self, opener: Arc<TargetOpener>) -> Verifier {
        Verifier {
            catalog: self.catalog.clone(),
            peers: self.peers.clone(),
            repositories: self.repositories.clone(),
            opener,
        }
    }

    fn stream_opener(&self) -> StreamOpener {
        StreamOpener {
            catalog: self.catalog.clone(),
            engine: self.engine.clone(),
            repositories: self.repositories.clone(),
            metrics: self.metrics.clone(),
        }
    }

    fn browser(&self) -> Browser {
        Browser {
            catalog: self.catalog.clone(),
            engine: self.engine.clone(),
            repositories: self.repositories.clone(),
            cache: self.browse_cache.clone(),
        }
    }

    fn committer(&self) -> Committer {
        Committer {
            catalog: self.catalog.clone(),
            engine: self.engine.clone(),
            peers: self.peers.clone(),
            repositories: self.repositories.clone(),
            placer: self.placer.clone(),
            straggler: self.config.straggler,
        }
    }

    fn stream_ingest(&self, committer: Arc<Committer>) -> StreamIngest {
        StreamIngest {
            catalog: self.catalog.clone(),
            engine: self.engine.clone(),
            write_locks: self.write_locks.clone(),
            metrics: self.metrics.clone(),
            threads: self.threads.clone(),
            committer,
            on_abort: OnceLock::new(),
            bulk: OnceLock::new(),
        }
    }

    fn passwords(&self) -> Passwords {
        Passwords {
            catalog: self.catalog.clone(),
            engine: self.engine.clone(),
            peers: self.peers.clone(),
            repositories: self.repositories.clone(),
            shutdown: self.shutdown.clone(),
        }
    }

    fn pruner(&self, verifier: Arc<Verifier>) -> Pruner {
        Pruner {
            catalog: self.catalog.clone(),
            engine: self.engine.clone(),
            peers: self.peers.clone(),
            repositories: self.repositories.clone(),
            placer: self.placer.clone(),
            grace: self.config.grace,
            straggler: self.config.straggler,
            verifier,
        }
    }

    fn rebuilder(&self) -> Rebuilder {
        Rebuilder {
            engine: self.engine.clone(),
            peers: self.peers.clone(),
            repositories: self.repositories.clone(),
        }
    }

    fn reconciler(&self, root: &Path, passwords: Arc<Passwords>) -> Reconciler {
        let backup_dir = self.cluster.clone().map(BackupDir::new);

        Reconciler {
            catalog: self.catalog.clone(),
            engine: self.engine.clone(),
            peers: self.peers.clone(),
            repositories: self.repositories.clone(),
            placer: self.placer.clone(),
            overview: self.overview.clone(),
            metrics: self.metrics.clone(),
            browse_cache: self.browse_cache.clone(),
            shutdown: self.shutdown.clone(),
            interval: self.config.catch_up,
            wake_up: self.wake_reconciler.clone(),
            mirror: self.wake_mirror.clone(),
            grace: self.config.grace,
            passwords,
            evictor: Evictor {
                catalog: self.catalog.clone(),
                engine: self.engine.clone(),
                peers: self.peers.clone(),
                repositories: self.repositories.clone(),
                placer: self.placer.clone(),
                write_locks: self.write_locks.clone(),
                is_removing: Box::new(move || backup_dir.iter().any(departure::is_in_progress)),
            },
            state: ReconcilerState::open(root),
        }
    }

    fn scrubber(&self) -> Scrubber {
        Scrubber {
            shutdown: self.shutdown.clone(),
            interval: self.config.catch_up,
            scrub_period: self.config.scrub,
            stores: self.repositories.stores.clone(),
        }
    }

    fn sweeper(&self, verifier: Arc<Verifier>) -> Sweeper {
        Sweeper {
            catalog: self.catalog.clone(),
            engine: self.engine.clone(),
            repositories: self.repositories.clone(),
            write_locks: self.write_locks.clone(),
            shutdown: self.shutdown.clone(),
            interval: self.config.catch_up,
            grace: self.config.grace,
            reindexer: Reindexer {
                catalog: self.catalog.clone(),
                engine: self.engine.clone(),
                peers: self.peers.clone(),
                placer: self.placer.clone(),
                straggler: self.config.straggler,
                checks: BTreeMap::new(),
            },
            losses: LossTracker {
                catalog: self.catalog.clone(),
                engine: self.engine.clone(),
                peers: self.peers.clone(),
                verifier,
                evaluations: BTreeMap::new(),
            },
            tombstones: Tombstones {
                catalog: self.catalog.clone(),
                engine: self.engine.clone(),
                peers: self.peers.clone(),
                write_locks: self.write_locks.clone(),
            },
            refetcher: Refetcher {
                catalog: self.catalog.clone(),
                engine: self.engine.clone(),
                shutdown: self.shutdown.clone(),
            },
            references: BTreeMap::new(),
            logged_errors: Default::default(),
        }
    }

    fn mirror(&self, bucket: Arc<Bucket>) -> Mirror {
        Mirror {
            catalog: self.catalog.clone(),
            engine: self.engine.clone(),
            peers: self.peers.clone(),
            repositories: self.repositories.clone(),
            placer: self.placer.clone(),
            overview: self.overview.clone(),
            metrics: self.metrics.clone(),
            shutdown: self.shutdown.clone(),
            interval: self.config.catch_up,
            wake_up: self.wake_mirror.clone(),
            grace: self.config.grace,
            scrub_period: self.config.scrub,
            bucket,
            cluster: self.cluster.clone(),
            last: Mutex::default(),
            queued: Mutex::default(),
        }
    }
}
