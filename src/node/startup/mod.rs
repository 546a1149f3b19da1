//! Node startup: establishes the identity, recovers the state and spawns the threads.

pub(crate) mod address;
pub(crate) mod cluster_id;
pub(crate) mod identity;
pub(crate) mod lost_disk;
pub(crate) mod new_replica;
pub(crate) mod recovery;
mod same_cluster;
pub(crate) mod single_member;

use super::driver::Driver;
use super::history::{History, HistoryLimits};
use super::shared::{Parts, Shared};
use super::storage::log_writer;
use super::storage::snapshots;
use super::{NodeConfig, Running};
use crate::cluster::kept_session::KeptSession;
use crate::disk::{BootIds, DataDirectory, Disk, FaultInjector, Identity, RaftLog, Snapshots};
use crate::error::Error;
use crate::peers::identity::Keyring;
use crate::peers::{Listener, Peers, PeersConfig};
use crate::replica::{ClientId, LogBounds, Replica, ReplicaConfig};
use crate::tree::NameKey;
use crate::util::random;
use crate::util::threads::{self, ThreadGroup};
use crate::util::waker::Waker;
use cluster_id::Origin;
use log::{info, warn};
use recovery::DiskLogReader;
use std::sync::Arc;
use std::time::Duration;

/// Recovers the data directory and starts the threads. Tests use `faults` to inject log disk
/// errors.
pub fn start(
    config: NodeConfig,
    faults: Option<FaultInjector>,
    history: HistoryLimits,
    kept: Option<KeptSession>,
) -> Result<Running, Error> {
    let directory = DataDirectory::open_unsynced(&config.data)?;
    let listener = Listener::bind(&config.listen)?;
    single_member::adopt_seed(&config, &directory, &listener)?;
    let is_new = directory.identity()?.is_none() || !has_log(&directory);
    if is_new {
        // Peers learn its identity when it asks to join.
        directory.sync_inherited()?;
    }

    let was_member = directory.identity()?.is_some_and(|it| it.cluster.is_some());
    let (identity, keyring) = identity::load_or_create(&config, &directory, &listener)?;
    let inquiry = match was_member {
        true => same_cluster::check(&config, &identity, &keyring, kept.is_some())?,
        false => None,
    };
    let may_be_stale = identity.cluster.is_some() && directory.is_displaced()?;
    let Opened { disk, snapshots, boot_ids } = open(&directory, faults, may_be_stale)?;
    if may_be_stale && !is_new {
        warn!(
            "{} was moved, or is an older copy; this replica will check its state with its peers \
             before it votes",
            directory.path().display()
        );
    }

    let max_level = config.program.level;
    let (recovered, mut tree) = recovery::recover(directory.path(), &*disk, &snapshots, max_level)?;
    let history = History::new(directory.path(), history, &mut tree);
    let reader = Box::new(DiskLogReader(disk.clone()));
    let replica =
        Replica::new(replica_config(&config, &identity, may_be_stale)?, recovered, reader)?;
    let peers = Peers::new(listener, peers_config(&identity, &boot_ids, keyring))?;
    peers.set_hints(address::hints(&config));
    let is_bootstrapping = identity.cluster.is_none();
    let threads = ThreadGroup::default();
    let shared = Arc::new(Shared::new(Parts {
        threads: threads.spawner(),
        config,
        id: identity.id,
        directory,
        disk,
        snapshots,
        peers,
        observers_waker: observers_waker()?,
        tree,
        history,
        status: replica.status(),
        identity,
        boot_ids,
    }));

    // From here on, a failure stops the threads that have started.
    let running = Running { shared: shared.clone(), threads };
    run(&shared, replica, kept, is_bootstrapping)?;
    if let Some(inquiry) = inquiry {
        inquiry.finish_in_background(Arc::downgrade(&shared));
    }
    address::announce_if_changed(&shared)?;
    info!("replica {} runs, listening on {}", shared.config.name, shared.services.peers.address());
    Ok(running)
}

/// Starts the threads and the transport.
fn run(
    shared: &Arc<Shared>,
    replica: Replica,
    kept: Option<KeptSession>,
    is_bootstrapping: bool,
) -> Result<(), Error> {
    shared.history.start()?;
    snapshots::offer(shared);

    if is_bootstrapping {
        shared.services.peers.run(shared.clone())?;
        lost_disk::listen(shared)?;
        spawn_threads(shared, replica, kept)
    } else {
        spawn_threads(shared, replica, kept)?;
        shared.services.peers.run(shared.clone())
    }
}

fn peers_config(identity: &Identity, boot_ids: &BootIds, keyring: Keyring) -> PeersConfig {
    PeersConfig {
        id: identity.id,
        name: identity.name.clone(),
        incarnation: identity.incarnation,
        start: boot_ids.newest(),
        bootstrap: identity::bootstrap_hash(identity),
        cluster: identity.cluster,
        members: identity.members.clone(),
        keyring,
    }
}

/// The parts of a data directory that a start makes durable before it contacts a peer.
struct Opened {
    disk: Arc<dyn Disk>,
    snapshots: Snapshots,
    boot_ids: BootIds,
}

/// Opens them at the same time. Each takes up to two syncs, and a restart has only as long as its
/// session's lease.
fn open(
    directory: &DataDirectory,
    faults: Option<FaultInjector>,
    may_be_stale: bool,
) -> Result<Opened, Error> {
    let settle = || if may_be_stale { Ok(()) } else { directory.settle() };
    let record = || threads::both("sync", settle, || directory.note_start());
    let open_log = || RaftLog::open_with_faults(&directory.log(), faults);
    let sync_rest = || directory.sync_inherited().and_then(|()| directory.snapshots());
    let open_state = || threads::both("sync", sync_rest, open_log);
    let ((settled, boot_ids), (snapshots, log)) = threads::both("sync", record, open_state);

    let disk = Arc::new(log?);
    let snapshots = snapshots?;
    settled?;
    Ok(Opened { disk, snapshots, boot_ids: boot_ids? })
}

/// Starts the driver, the writers of the log and snapshots, and the observers' threads.
fn spawn_threads(
    shared: &Arc<Shared>,
    replica: Replica,
    kept: Option<KeptSession>,
) -> Result<(), Error> {
    super::history_calls::connect(shared)?;
    let mut driver = Driver::new(shared.clone(), replica);
    driver.resume_session(ClientId::OWN, kept);

    shared.spawn(crate::util::threads::DRIVER, move |_| {
        driver.initialize();
        driver.run();
    })?;
    shared.spawn("disk", |shared| log_writer::run(shared))?;
    shared.spawn("snapshot", snapshots::run_writer)?;
    super::disk_watch::start(shared)?;
    shared.spawn("gather", |shared| shared.queues.send_queues.run_flusher())?;
    super::observer_link::start(shared)
}

/// `keepfs init --join` leaves a directory with an identity, but without a log.
fn has_log(directory: &DataDirectory) -> bool {
    directory.log().read_dir().is_ok_and(|mut files| files.next().is_some())
}

fn observers_waker() -> Result<Waker, Error> {
    Waker::new().map_err(|error| Error::Other(format!("cannot create an eventfd: {error}")))
}

fn replica_config(
    config: &NodeConfig,
    identity: &Identity,
    may_be_stale: bool,
) -> Result<ReplicaConfig, Error> {
    let nanos = |duration: Duration| duration.as_nanos() as u64;
    let is_bootstrapping = identity.cluster.is_none();
    let name_key = NameKey::new(random::bytes()?);
    let origin = if identity.members.len() == 1 { Origin::Alone } else { Origin::Several };
    let cluster = origin.new_id()?;
    Ok(ReplicaConfig {
        id: identity.id,
        incarnation: identity.incarnation,
        program: config.program.clone(),
        name: config.name.clone(),
        heartbeat: nanos(config.heartbeat),
        election_timeout: nanos(config.election_timeout),
        session_timeout: nanos(config.session_timeout),
        op_timeout: nanos(config.op_timeout),
        visibility_timeout: nanos(config.visibility_timeout),
        log: LogBounds::default(),
        seed: u64::from_le_bytes(random::bytes()?),
        with_session: true,
        doubtful: may_be_stale,
        found: is_bootstrapping
            .then(|| (cluster, identity.members.clone(), config.limits, name_key)),
    })
}
