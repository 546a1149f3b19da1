//! An in-process backup cluster. Each replica has a real store and engine. They share the catalog
//! of one tree in memory, and a fake network replaces the transport.

use super::network::{FakePeers, Network};
use super::tree::SharedTree;
use keepfs::backup::catalog::{Catalog, TreeCatalog};
use keepfs::backup::engine::Engine;
use keepfs::backup::model::credentials::Credentials;
use keepfs::backup::model::manifest::Manifest;
use keepfs::backup::{Backup, BackupConfig, RusticEngine};
use keepfs::backup_api::streams::{StreamSink, StreamStore};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// Maximum size of a FUSE write.
const WRITE_BYTES: usize = 128 << 10;

/// The replicas of a test, with their shared catalog and network.
pub struct BackupCluster {
    pub replicas: Vec<Replica>,
    pub catalog: Arc<TreeCatalog>,
    pub tree: SharedTree,
    pub network: Arc<Network>,
    engine: Arc<dyn Engine>,
    grace: Duration,
    straggler: Duration,
    /// The interval of the reconciler.
    catch_up: Duration,
    directory: tempfile::TempDir,
}

pub struct Replica {
    pub name: &'static str,
    pub backup: Arc<Backup>,
}

impl BackupCluster {
    /// Starts the replicas `a`, `b` and `c`, and registers the host `web1`.
    pub fn new() -> BackupCluster {
        BackupCluster::with_engine(Arc::new(RusticEngine))
    }

    /// Starts three replicas with the given grace period for deletions.
    pub fn with_grace(grace: Duration) -> BackupCluster {
        BackupCluster::start_all(&NAMES[..3], Arc::new(RusticEngine), grace)
    }

    pub fn with_engine(engine: Arc<dyn Engine>) -> BackupCluster {
        BackupCluster::start_all(&NAMES[..3], engine, BackupConfig::default().grace)
    }

    /// Starts five replicas, `a` to `e`, of which `copies` should hold a copy.
    pub fn of_five(copies: usize, grace: Duration) -> BackupCluster {
        let world = BackupCluster::start_all(&NAMES, Arc::new(RusticEngine), grace);
        world.set_copies(copies);
        world
    }

    /// Restarts the replicas so that a commit waits only four seconds for a hung peer.
    pub fn with_short_straggler_limit(mut self) -> BackupCluster {
        self.straggler = Duration::from_secs(4);
        (0..self.replicas.len()).for_each(|number| self.restart(number));
        self
    }

    /// Restarts the replicas so that their reconcilers make no round during the test.
    pub fn without_reconcilers(mut self) -> BackupCluster {
        self.catch_up = Duration::from_secs(3600);
        (0..self.replicas.len()).for_each(|number| self.restart(number));
        self
    }

    /// Sets the requested number of copies.
    pub fn set_copies(&self, copies: usize) {
        self.tree.configure("copies", &copies.to_string());
    }

    fn start_all(
        names: &[&'static str],
        engine: Arc<dyn Engine>,
        grace: Duration,
    ) -> BackupCluster {
        let _ = env_logger::builder().is_test(true).try_init();
        let tree = SharedTree::new();
        let mut world = BackupCluster {
            replicas: Vec::new(),
            catalog: tree.catalog.clone(),
            tree,
            network: Arc::default(),
            engine,
            grace,
            straggler: BackupConfig::default().straggler,
            catch_up: Duration::from_millis(
                std::env::var("KEEPFS_TEST_KEEPER_MS").map_or(50, |millis| millis.parse().unwrap()),
            ),
            directory: tempfile::tempdir().unwrap(),
        };

        // All members are known from the start. They are unreachable until they have started.
        world.network.names.lock().unwrap().extend(names);
        for name in names.iter().copied() {
            let backup = world.start(world.replicas.len());
            world.replicas.push(Replica { name, backup });
        }
        world
    }

    fn start(&self, number: usize) -> Arc<Backup> {
        let me = self.network.peer(number);
        let peers = FakePeers { me: me.clone(), network: self.network.clone() };
        let config = BackupConfig {
            catch_up: self.catch_up,
            straggler: self.straggler,
            grace: self.grace,
            ..BackupConfig::default()
        };
        let root = self.directory.path().join(&me.name).join("backup");
        let engine = self.engine.clone();
        Backup::start_with(&root, self.catalog.clone(), Arc::new(peers), engine, config).unwrap()
    }

    /// Restarts a replica's backup service on the same files.
    pub fn restart(&mut self, number: usize) {
        self.replicas[number].backup.stop();
        self.replicas[number].backup = self.start(number);
    }

    /// Returns the path `DATA/backup/node/web1`, a symlink to the repository.
    pub fn repository(&self, number: usize) -> PathBuf {
        self.directory.path().join(self.replicas[number].name).join("backup/node/web1")
    }

    /// Waits until the reconciler has created the repository's symlink, and returns its target.
    pub fn wait_for_repository(&self, number: usize) -> PathBuf {
        eventually("the repository's symlink exists", || self.repository(number).exists());
        self.repository(number).canonicalize().unwrap()
    }

    /// Waits until every replica has linked the repository and published all recorded snapshots.
    ///
    /// A snapshot whose manifest is deleted before that looks like the remains of a failed writer,
    /// and is kept for a day.
    pub fn settle(&self) {
        let recorded: Vec<_> =
            self.manifests().iter().map(|manifest| manifest.snapshot.to_string()).collect();
        for number in 0..self.replicas.len() {
            let pending = self.wait_for_repository(number).join("pending");
            eventually("no recorded snapshot is pending", || {
                recorded.iter().all(|id| !pending.join(id).exists())
            });
        }
    }

    /// Runs every replica's reconciler and sweeper, and lets `elapsed` pass on their grace timers
    /// before each round.
    ///
    /// The longest deletion takes four rounds: the key holder starts a timer and then publishes a
    /// tombstone, and a replica without the key starts its own timer and then deletes.
    pub fn run_rounds(&self, elapsed: Duration) {
        for _ in 0..4 {
            self.replicas.iter().for_each(|replica| replica.backup.run_rounds(elapsed).unwrap());
        }
    }

    /// Makes the replicas delete whatever they would delete after the grace period.
    pub fn outlast_grace(&self) {
        self.run_rounds(self.grace);
    }

    /// Returns the sorted paths in one of the repository's directories and its subdirectories.
    pub fn files(&self, number: usize, directory: &str) -> Vec<PathBuf> {
        // An eviction can remove a directory at any moment.
        let list = |path: PathBuf| std::fs::read_dir(path).into_iter().flatten().flatten();

        let mut paths = Vec::new();
        for entry in list(self.repository(number).join(directory)) {
            if entry.file_type().unwrap().is_dir() {
                paths.extend(list(entry.path()).map(|file| file.path()));
            } else {
                paths.push(entry.path());
            }
        }
        paths.sort();
        paths
    }

    /// Writes a stream as the mount does, waiting for each reply.
    pub fn write(&self, number: usize, content: &[u8]) -> io::Result<()> {
        let mut sink = self.replicas[number].backup.begin("web1")?;
        put(&mut *sink, 0, content)?;
        wait(|done| sink.finish(done)).map(drop)
    }

    /// Reads the latest stream, as reading the `backup` file does.
    pub fn read(&self, number: usize) -> io::Result<Vec<u8>> {
        let source = self.replicas[number].backup.open("web1")?;
        let mut content = Vec::new();
        loop {
            let bytes = wait(|done| source.read(content.len() as u64, WRITE_BYTES as u32, done))?;
            if bytes.is_empty() {
                assert_eq!(content.len() as u64, source.size());
                return Ok(content);
            }
            content.extend(bytes);
        }
    }

    pub fn manifests(&self) -> Vec<Manifest> {
        let names = self.catalog.snapshots("web1").unwrap();
        let manifest = |name: &String| self.catalog.manifest("web1", name).unwrap();
        names.iter().map(|name| Manifest::from_json(&manifest(name)).unwrap()).collect()
    }

    pub fn password(&self) -> String {
        let json = self.catalog.credentials("web1").unwrap().unwrap();
        Credentials::from_json(&json).unwrap().password
    }
}

impl Drop for BackupCluster {
    fn drop(&mut self) {
        // `stop` joins threads that may be waiting for a hung peer.
        self.network.hung.lock().unwrap().clear();
        self.replicas.iter().for_each(|replica| replica.backup.stop());
    }
}

/// Writes `content` to the stream, starting at `offset`.
pub fn put(sink: &mut dyn StreamSink, offset: u64, content: &[u8]) -> io::Result<()> {
    let mut at = offset;
    for piece in content.chunks(WRITE_BYTES) {
        let written = wait(|done| sink.write(at, piece.to_vec(), done))?;
        assert_eq!(written as usize, piece.len());
        at += piece.len() as u64;
    }
    Ok(())
}

/// Calls `begin` with a callback and waits for it.
pub fn wait<T: Send + 'static>(
    begin: impl FnOnce(Box<dyn FnOnce(io::Result<T>) + Send>),
) -> io::Result<T> {
    let (sender, receiver) = mpsc::channel();
    begin(Box::new(move |result| sender.send(result).unwrap()));
    receiver
        .recv_timeout(Duration::from_secs(120))
        .expect("the callback was not called within two minutes")
}

/// Polls until `condition` holds, and panics after about 30 seconds.
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..600 {
        if condition() {
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    panic!("not within 30 seconds: {what}");
}

/// Returns slightly compressible pseudo-random bytes that depend only on `seed`.
pub fn bytes(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut content = Vec::with_capacity(length + 8);
    while content.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        content.extend_from_slice(&(state & 0x3f3f_3f3f_3f3f_3f3f).to_le_bytes());
    }
    content.truncate(length);
    content
}
