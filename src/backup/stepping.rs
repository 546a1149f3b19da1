//! Lets tests start the service, run and pause its background work, and keep a catalog in memory.

use super::catalog::{Catalog, TreeCatalog};
use super::engine::Engine;
use super::gc::prune::{Outcome, Repack};
use super::recovery::offline::OfflineCluster;
use super::transfer::peers::{Peers, Replicas};
use super::{Backup, BackupConfig, strategy};
use crate::cluster::{Cluster, Failure};
use crate::error::Error;
use crate::peers::identity::{Keyring, Secret};
use crate::tree::{Command, Stamp, Tree, TrustedHosts};
use crate::util::clock::wall_clock;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

impl Backup {
    /// Starts the service as a daemon does, with the key file `DATA/key`.
    pub fn start(
        replicas: Replicas,
        data: &Path,
        config: BackupConfig,
    ) -> Result<Arc<Backup>, Error> {
        let backup = Backup::start_with_key_file(replicas, data, config, data.join("key"))?;
        backup.start_abandoned_hooks()?;
        Ok(backup)
    }

    /// Like [`Backup::start`], with a custom catalog, network and engine. Schedules no backups.
    pub fn start_with(
        root: &Path,
        catalog: Arc<dyn Catalog>,
        peers: Arc<dyn Peers>,
        engine: Arc<dyn Engine>,
        config: BackupConfig,
    ) -> Result<Arc<Backup>, Error> {
        Backup::with_parts(root, catalog, peers, engine, None, &config).map(Arc::new)
    }

    /// Forgets and prunes a node's snapshots by the retention rules in `strategy`, which is the
    /// text of a strategy file.
    pub fn prune(&self, node: &str, strategy: &[u8]) -> Result<Outcome, Error> {
        let rules: Vec<_> =
            strategy::parse_tasks(strategy, &|_| None).into_iter().filter_map(Result::ok).collect();

        // A prune reads packs that another replica's prune may have made obsolete meanwhile.
        let _pause = self.write_locks.pause_gc(node);
        self.pruner
            .prune(node, &rules, &TrustedHosts::default(), Repack::Sparse)
            .map(|(outcome, _)| outcome)
    }

    /// Does what `keepfs backup accept NODE` does.
    pub fn accept_newest(&self, node: &str) -> Result<Vec<String>, Error> {
        self.accept(&node.parse().map_err(Error::Backup)?)
    }

    /// Adds `elapsed` to every running grace timer. Then runs one round of the reconciler and one
    /// of the sweeper, on the calling thread.
    pub fn run_rounds(&self, elapsed: Duration) -> Result<(), Error> {
        let mut reconciler = self.reconciler.lock();
        let mut sweeper = self.sweeper.lock();

        reconciler.state.timers.skip(elapsed);
        self.repositories.stores.all()?.iter().for_each(|store| store.going().skip(elapsed));

        reconciler.round();
        sweeper.round();
        Ok(())
    }

    /// Passes a read barrier. Then runs the rounds, and lets the scheduler publish their results.
    pub(crate) fn catch_up(&self) -> Result<(), Error> {
        self.catalog.now()?;
        self.run_rounds(Duration::ZERO)?;

        self.await_scheduler()
    }

    /// Waits for the running rounds to end. No round starts until the result is dropped.
    pub fn pause_rounds(&self) -> impl Sized {
        (self.reconciler.lock(), self.sweeper.lock())
    }
}

impl TreeCatalog {
    /// Returns the catalog of a new tree, and the cluster that changes it. `clock` gives each
    /// command its time, or fails it.
    pub fn in_memory(
        clock: impl Fn(&Command) -> Result<Stamp, Failure> + Send + Sync + 'static,
    ) -> Result<(TreeCatalog, Arc<dyn Cluster>), Error> {
        let mut cluster = OfflineCluster::new(Tree::new(), wall_clock());
        cluster.clock = Box::new(clock);

        let cluster = Arc::new(cluster);
        let keyring = Keyring::new(Secret::generate()?, None);
        Ok((TreeCatalog::with_keyring(cluster.clone(), keyring), cluster))
    }
}
