//! Starts and stops a replica's daemon. In between, it runs `life_cycle`, as an observer does.
//!
//! The daemon starts the HTTP port, the node, the backup service, the ZooKeeper listener, the admin
//! socket and the mounts, in that order. On a stop signal it transfers leadership and stops them.

mod check_ports;
pub(crate) mod check_settings;
pub(crate) mod default_address;
pub(crate) mod health;
pub(crate) mod http;
mod json_log;
mod key_watch;
pub(crate) mod life_cycle;
mod log_queue;
pub(crate) mod logging;
pub(crate) mod loopback;
pub(crate) mod malloc_trim;
mod notify;
pub(crate) mod reload;
pub(crate) mod renewal;
mod sd_notify;
pub(crate) mod signals;
mod unused_limits;
mod zookeeper;

use super::admin::AdminSocket;
use super::admin::served_mounts::{self, ServedMounts};
use crate::admin::find_mount;
use crate::admin::starting::StartingDaemon;
use crate::backup::rest::RestListener;
use crate::backup::transfer::peers::{Peer, Replicas};
use crate::backup::{Backup, BackupConfig, run};
use crate::cluster::Cluster;
use crate::cluster::Status;
use crate::config::Config;
use crate::console::member_view;
use crate::disk::{DataDirectory, permissions};
use crate::error::Error;
use crate::migration;
use crate::mount::MountHandle;
use crate::mount::keeper::Predecessors;
use crate::node::{Node, Start, founders};
use crate::tree::Program;
use crate::util::atomic_file;
use crate::util::{daemon_directory, host_names, panics};
use crossbeam_channel::{Receiver, never};
use health::HealthMonitor;
use http::HttpPort;
use key_watch::KeyWatch;
use life_cycle::{LifeCycle, POLL_INTERVAL};
use malloc_trim::HeapTrimmer;
use reload::Settings;
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit,
};
use std::cell::Cell;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::OnceLock;
use unused_limits::UnusedLimits;
use zookeeper::ZooKeeperService;

/// The build that this process reports, if it overrides [`Program::this`].
pub static PROGRAM: OnceLock<Program> = OnceLock::new();

/// Soft limit on open file descriptors that a replica requests.
const FD_LIMIT: u64 = 32_768;
/// The same for a host with a ZooKeeper listener, which needs one for each client.
const LISTENER_FD_LIMIT: u64 = 131_072;

/// Runs a replica until a stop signal (`Ok`) or a fatal error. Calls `announce` once the tree is
/// mounted.
pub fn run(mut settings: Settings<'_>, announce: impl Fn()) -> Result<(), Error> {
    init_process(&settings.current);
    served_mounts::options(&settings.current)?;
    check_settings::check_paths(&settings.current)?;
    let mut memory = HeapTrimmer::new();
    raise_fd_limit(&settings.current);
    let stop = signals::subscribe(settings.loader.is_some())?;
    settings.current.data.iter().for_each(|data| host_names::recall(data));
    let port = HttpPort::open(&settings.current).or_else(|error| {
        // The port may belong to a daemon that runs with these settings already.
        DataDirectory::check_unused(&settings.current.node()?.data).and(Err(error))
    })?;

    let Config { data, mount, run, .. } = &settings.current;
    let starting = |data| StartingDaemon::replica(settings.current.name(), data, mount.as_deref());
    let notice = Cell::new(data.as_deref().and_then(|data| starting(data).publish(run.as_deref())));
    let announce = || {
        drop(notice.take());
        announce();
    };

    let outcome = match run_once(&mut settings, &port, &stop, &mut memory, announce) {
        // The other initial members may have bootstrapped the cluster without this replica. It can
        // then join them.
        Err(RunError::Bootstrap(error)) => {
            log::warn!("{error}; trying to join the other replicas instead");
            run_once(&mut settings, &port, &stop, &mut memory, announce)
        }
        other => other,
    };
    outcome.map_err(|(RunError::Bootstrap(error) | RunError::Fatal(error))| error)
}

/// Runs a replica in this process with the settings in `file`, like `keepfs serve`.
#[cfg(feature = "testing")]
pub fn run_daemon(file: &Path, announce: impl Fn()) -> Result<(), Error> {
    run(Settings::fixed(Config::of_daemon(Some(file), Default::default())?), announce)
}

/// Sets up logging, panic handling and core dump protection, for a replica or an observer.
pub fn init_process(config: &Config) {
    logging::start(&config.log);
    check_settings::unknown_variable_warnings().for_each(|warning| log::warn!("{warning}"));
    panics::end_the_process();
    disable_core_dumps();
}

/// The failure of one run of the replica.
enum RunError {
    /// The replica is an initial member, and failed before it had finished bootstrapping.
    Bootstrap(Error),
    Fatal(Error),
}

/// Starts the node, serves, and stops it.
fn run_once(
    settings: &mut Settings<'_>,
    port: &HttpPort,
    stop: &Receiver<i32>,
    memory: &mut HeapTrimmer,
    announce: impl Fn(),
) -> Result<(), RunError> {
    let start = settings.current.node().and_then(|mut node| {
        migration::run(&node)?;
        match (DataDirectory::identity_in(&node.data), &node.start) {
            (Ok(Some(known)), _) => logging::register_members(known.members),
            (_, Start::Bootstrap(list)) => logging::register_members(founders(list)),
            _ => {}
        }
        node.program = PROGRAM.get().cloned().unwrap_or(node.program);

        let point = settings.current.mount.as_deref().map(find_mount::resolved).transpose()?;
        let kept =
            Predecessors::find(&node.data, settings.current.persistent_mount, point.as_deref())?;
        Ok((Node::start_resuming(node, settings.current.history_limits(), kept.session())?, kept))
    });
    let (node, kept) = start.map_err(RunError::Fatal)?;
    host_names::keep_in(node.data());
    if let Ok(Some(joined)) = DataDirectory::identity_in(node.data()) {
        logging::register_members(joined.members);
    }
    if node.tree().is_rehearsal() {
        log::warn!("{}", Status::REHEARSAL);
    }

    let outcome = serve(settings, &node, kept, port, stop, memory, announce);
    node.stop();
    outcome.map_err(if node.is_founding() { RunError::Bootstrap } else { RunError::Fatal })
}

/// Runs the backup service, the admin socket and the mounts on a started node until it must stop.
fn serve(
    settings: &mut Settings<'_>,
    node: &Node,
    kept: Predecessors,
    port: &HttpPort,
    stop: &Receiver<i32>,
    memory: &mut HeapTrimmer,
    announce: impl Fn(),
) -> Result<(), Error> {
    let config = &settings.current;
    let _pid_file = PidFile::write(node.data())?;
    let backup = start_backup(config, node)?;
    member_view::offer(node.bulk(), Arc::new(node.clone()));
    renewal::offer(node);
    let http = port.attach(node.data(), || Ok(http::replica_host(node, &backup)))?;
    let mut zookeeper = ZooKeeperService::start(node, &backup, config)?;
    let is_persistent = config.persistent_mount;
    let mounts = ServedMounts::new(node, &backup, config, is_persistent, config.lost_lock);
    let admin_socket =
        AdminSocket::open(node, &backup, &mounts, zookeeper.listener(), config.run.as_deref())?;
    let outcome = mounts.start_all(config, kept).and_then(|()| {
        let health = HealthMonitor::of_replica(
            node,
            mounts.primary_point(),
            zookeeper.listener(),
            zookeeper.offer.clone(),
            settings.shared(),
            notify::Notifier::new(node, &backup, &settings.current),
        )?;
        backup.start_abandoned_hooks()?;

        let mut spare_key = migration::SpareKey::in_directory(node.data());
        let mut key = KeyWatch::new(node);
        let mut unused_limits = UnusedLimits::new(&settings.current);
        let tick = || {
            check(node)?;
            logging::register_members(node.members());
            mounts.sweep();
            unused_limits.poll(node);
            health.set_wrong_key_file(key.poll());
            spare_key.remove_after(|| node.tree().zxid());
            zookeeper.tick(node).map(|()| POLL_INTERVAL)
        };

        let stalled_for = &|| node.silent_for();
        let life =
            LifeCycle { cluster: node, http: &http, memory, stop, ended: never(), stalled_for };
        let outcome = life.run(settings, announce, |new| mounts.apply_config(new, None), tick);

        // A script can overwrite the key and restart the daemon between two ticks.
        key.poll();
        if is_persistent && outcome.as_ref().is_ok_and(|it| it.is_some_and(signals::is_restart)) {
            node.prepare_restart();
        }
        if outcome.is_ok() {
            // Hooks may use the mount, so the runs end while it still serves.
            backup.stop();
            node.hand_over();
            node.drain_observers();
        }
        outcome
    });
    drop(zookeeper);
    stop_mounts(&mounts, node, &outcome);
    drop(admin_socket);
    backup.stop();
    outcome.map(drop)
}

/// After a failure, leaves dead mounts, so that scripts get errors instead of using the underlying
/// directory. A replica that failed to bootstrap is about to start again, so its mounts must also
/// stop their threads.
fn stop_mounts(mounts: &ServedMounts, node: &Node, outcome: &Result<Option<i32>, Error>) {
    mounts.shutdown(match outcome {
        Ok(Some(signal)) if signals::is_restart(*signal) => MountHandle::hand_over,
        Ok(_) => MountHandle::unmount,
        Err(_) if node.is_founding() => MountHandle::leave_dead_for_the_next,
        Err(_) => MountHandle::leave_dead,
    });
}

/// Starts the backup service, with the tree's own backup and the listener for restic.
fn start_backup(config: &Config, node: &Node) -> Result<Arc<Backup>, Error> {
    let backup_config = BackupConfig {
        scrub: config.scrub.0,
        grace: config.grace.0,
        location: config.location.clone().unwrap_or_default(),
        bucket: check_settings::bucket(config)?.map(Arc::new),
        ..BackupConfig::default()
    };

    daemon_directory::mark(node.data(), daemon_directory::Purpose::Data);
    let backup =
        Backup::start_with_key_file(replicas(node), node.data(), backup_config, node.key_file())?;

    node.add_metrics(Arc::<Backup>::downgrade(&backup));
    backup.back_up_tree(config.tree_backup.0)?;
    if let Some(address) = &config.restic_listen {
        backup.serve_restic(RestListener::bind(address, config.restic_certificate.as_deref())?)?;
    }
    Ok(backup)
}

/// Fails if the node has failed.
fn check(node: &Node) -> Result<(), Error> {
    let Some(reason) = node.failed() else { return Ok(()) };
    Err(if node.was_refused() { Error::Refused(reason) } else { Error::Other(reason) })
}

/// Disables core dumps and tracing by other processes of the same user (root is exempt). The
/// daemon's memory holds the cluster key and every user's files.
fn disable_core_dumps() {
    // The first call makes rustix load the auxiliary vector, where it finds the vDSO's fast clocks.
    // Before Linux 6.4, only root could do that afterwards.
    crate::cluster::clock::now();
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
}

/// Raises the soft descriptor limit. The usual 1,024 is less than the number of observers that a
/// replica can serve.
pub fn raise_fd_limit(config: &Config) {
    let wanted = if config.zookeeper_listener().is_some() { LISTENER_FD_LIMIT } else { FD_LIMIT };
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let current = current.map(|now| now.max(wanted.min(maximum.unwrap_or(u64::MAX))));
    let _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });
}

/// The file `DATA/pid`, which is removed on drop.
struct PidFile(PathBuf);

impl PidFile {
    fn write(data: &Path) -> Result<PidFile, Error> {
        let path = data.join("pid");
        let pid = format!("{}\n", std::process::id());

        // A pid means nothing after a power cut, so a restart does not wait for a sync of it.
        let temporary = path.with_extension(atomic_file::EXTENSION);
        let _ = fs::remove_file(&temporary);
        permissions::write(&temporary, pid.as_bytes())
            .and_then(|()| fs::rename(&temporary, &path))
            .map_err(Error::file("write", &path))?;
        Ok(PidFile(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            log::warn!("cannot remove {}: {error}", self.0.display());
        }
    }
}

/// Returns the backup service's view of the cluster.
fn replicas(node: &Node) -> Replicas {
    Replicas {
        me: Peer { id: node.id(), name: node.name().to_owned() },
        cluster: Arc::new(node.clone()),
        runs: Arc::new(node.attach(run::CLIENT)),
        bulk: node.bulk().clone(),
    }
}
