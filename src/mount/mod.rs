//! The FUSE front end, which presents the replicated tree as a filesystem.
//!
//! # Mounting
//!
//! Fill in a [`MountConfig`] and pass it to [`Mount::start`], together with the [`Cluster`]
//! interface of a replica or an observer. Background threads serve the filesystem until
//! [`MountHandle::unmount`] is called or it is unmounted from outside. [`Options`] holds the `-o`
//! options. Backup streams, snapshot browsing and inotify events for remote changes are optional,
//! and each is enabled by a field of the configuration.
//!
//! Every mount has a hidden directory `.keepfs/` with status files. The guarantees that programs
//! can rely on are in `docs/reference/semantics.md`.
//!
//! # Structure
//!
//! `MountCore` holds what every request needs: the cluster interface, the open handles, the record
//! of the kernel's cache and the pending replies. Each feature is a *part* that owns its state and
//! holds the core: locks, tickets, ephemeral entries, inotify, and the four kinds of files under
//! `/backup`. [`Mount`] owns the parts. It implements the POSIX operations, and passes a request to
//! the part that it concerns. No part refers to `Mount`, and the core reaches parts only through
//! the `hooks` module.
//!
//! # Reads and writes
//!
//! A read is served from the local copy of the tree, on the thread that received the request. It
//! needs no network while the mount has a read lease, and otherwise waits for one (`read_lease`).
//!
//! A write becomes a command, which is submitted to the cluster with a callback that owns the FUSE
//! reply. The callback sends the reply once the command is committed and visible, so errors are
//! reported by `write`, not by `close`. Request threads never wait for a commit. Work that may
//! block, such as reading `/proc` or a disk, runs on a separate pool. In an atomic directory, the
//! writes that replace a file are collected, and committed at its last `close` (`ops/atomic`).
//!
//! # Cache coherence
//!
//! The kernel caches names, attributes and pages under that lease, and the mount tracks which
//! inodes it holds. One thread, the invalidator, follows the change feed. For each batch it
//!
//! 1. waits for replies that were built from an older tree,
//! 2. invalidates the affected inodes and names in the kernel,
//! 3. wakes the requests that waited for the batch, such as lock grants and `fsync`, and
//! 4. reports the batch to the cluster as visible.
//!
//! An invalidation can block until other requests are answered, so the invalidator serves no
//! requests and holds no lock that they need. Invalidation raises no inotify events. A helper
//! process raises them by re-enacting remote changes through the mount.
//!
//! # Locks and sessions
//!
//! `flock` and `fcntl` locks, tickets in lock directories and ephemeral entries belong to the
//! mount's session and end with it. A request that waits for a lock keeps its reply in a table and
//! occupies no thread. The wait ends with a grant, a signal or a deadline, and outlasts the session
//! (`blocking_calls`). If a lock is lost, writes through the handle that held it fail with `EIO`. A
//! `guard` process can also pause its holders.
//!
//! # Restarts
//!
//! The `keepfs` daemon can make a mount persistent. A `keeper` process then holds the connection
//! between two daemons. Each part saves its state for the successor (`saved`), and what is needed
//! after a crash is kept current in shared memory (`journal`, `holdings`).

mod adapter;
mod backup;
mod blocking_calls;
mod caching;
mod close_reports;
mod commands;
pub(crate) mod control;
mod drafts;
mod ephemeral;
pub(crate) mod guard;
mod handles;
pub(crate) mod history;
mod holdings;
mod hooks;
mod hosted;
mod in_flight;
pub(crate) mod inotify;
mod invalidate;
mod journal;
pub(crate) mod keeper;
pub(crate) mod kernel;
mod lock_hazards;
mod locks;
mod open_files;
mod ops;
pub mod options;
mod oversized;
mod parking;
mod pending;
mod read_lease;
mod recovery;
mod saved;
mod setup;
mod submit;
mod tickets;
mod uncached;
mod uncommitted;
mod view;

use crate::backup_api::snapshots::SnapshotStore;
use crate::backup_api::streams::StreamStore;
use crate::cluster::Cluster;
use crate::cluster::mount_host::LostLock;
use crate::error::Error;
use crate::procfs::exit_watch::ProcessWatch;
use crate::tree::{Ino, SessionId};
use crate::util::threads::Spawner;
use backup::snapshots;
use backup::spool;
use fuser::Errno;
use options::Options;
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

pub(crate) use backup::is_snapshot_directory;
pub(crate) use backup::spool::emptying::{Start, StoreFlag};
pub(crate) use backup::spool::store_run::RunSnapshot;
pub(crate) use backup::spool::store_runs::{Obstacle, OtherRun};
pub(crate) use inotify::likely_watchers::WATCHING_XATTR;
pub(crate) use locks::job_ioctl::{make_job_directory, register_job};
pub use locks::{JobRegistry, LockStatus};
pub(crate) use ops::{abort_stream, attach_to_run, begin_run, end_run, plan_run};
pub(crate) use setup::persistent::Persistence;
pub use setup::{MountHandle, change_flags, clear_dead};
pub(crate) use setup::{check_mountable, seal};

/// The configuration of a mount, passed to [`Mount::start`].
#[derive(Clone)]
pub struct MountConfig {
    /// The directory to mount on. It is created if it does not exist.
    pub mountpoint: PathBuf,
    /// The mount options (`-o`).
    pub options: Options,
    /// The number of threads that receive FUSE requests. They never wait for a commit, so a few are
    /// enough.
    pub threads: usize,
    /// The store for backup streams. If `None`, opening a `backup` file fails with `ENOTSUP`.
    pub streams: Option<Arc<dyn StreamStore>>,
    /// The local directory that stages files copied into a `backup` directory. If `None`, such
    /// copies fail with `EPERM`.
    pub spool: Option<PathBuf>,
    /// The store that serves the contents of backup snapshots. If `None`, only their manifests are
    /// shown.
    pub snapshots: Option<Arc<dyn SnapshotStore>>,
    /// The path of the `keepfs` binary, which is run as `keepfs replay` to raise inotify events for
    /// remote changes. If `None`, watchers see local changes only.
    pub replayer: Option<PathBuf>,
    /// The registry of running jobs. If `None`, a restarted daemon cannot wait for the jobs of its
    /// predecessor.
    pub roll: Option<JobRegistry>,
}

impl MountConfig {
    /// Returns a configuration with default options and all optional features off.
    pub fn new(mountpoint: impl Into<PathBuf>) -> MountConfig {
        MountConfig {
            mountpoint: mountpoint.into(),
            options: Options::default(),
            threads: request_threads(),
            streams: None,
            spool: None,
            snapshots: None,
            replayer: None,
            roll: None,
        }
    }
}

/// Returns the default number of request threads: one per two cores, at most four.
///
/// Requests do not block in these threads, so more of them only add wake-ups. On two cores, `open`
/// of a cached file takes 50 % longer with four threads than with one.
fn request_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(1, 4))
}

/// A mounted filesystem. Create one with [`Mount::start`].
///
/// It is shared by the request threads, the cluster's thread (in reply callbacks) and the
/// invalidator.
pub struct Mount {
    core: Arc<MountCore>,
    inotify: Arc<inotify::Inotify>,
    locks: Arc<locks::Locks>,
    tickets: Arc<tickets::Tickets>,
    ephemerals: Arc<ephemeral::Ephemerals>,
    listings: control::Listings,
    streams: Arc<ops::Streams>,
    spool: Arc<spool::SpooledBackups>,
    snapshots: Arc<snapshots::Snapshots>,
    backup_controls: Arc<ops::BackupControls>,
    past_views: Arc<history::views::Views>,
    history_requests: history::requests::Requests,
    exit_watch: Arc<ProcessWatch>,
    parking: parking::Parking,
}

/// The state that [`Mount`] and all of its parts share.
///
/// Its methods submit commands (`submit`), keep replies coherent with the kernel's cache
/// (`caching`) and track open files (`open_files`).
pub(crate) struct MountCore {
    cluster: Arc<dyn Cluster>,
    view: Arc<view::View>,
    mountpoint: PathBuf,
    handles: Arc<handles::Handles>,
    commands: commands::Commands,
    orphans: handles::orphans::Orphans,
    close_reports: close_reports::CloseReports,
    drafts: drafts::Drafts,
    scratch_files: drafts::scratch::ScratchFiles,
    versions: drafts::versions::Versions,
    deferred_unlinks: drafts::deferred_unlinks::DeferredUnlinks,
    channel: kernel::FuseChannel,
    cache: kernel::KernelCache,
    invalidation: invalidate::Invalidation,
    read_lease: read_lease::ReadLease,
    pending: pending::PendingRequests,
    lock_hazards: lock_hazards::LockHazards,
    oversized: oversized::Oversized,
    /// A resumed session whose locks no handle knows of. It grants nothing, and is closed once it
    /// is confirmed.
    abandoned: Mutex<Option<SessionId>>,
    /// Set until the leftovers of a resumed session are released. It takes no new lock meanwhile.
    cleanup: Mutex<Option<recovery::Cleanup>>,
    /// The group that the [`MountHandle`] owns.
    threads: Spawner,
    /// Set once the parts exist, before the first request.
    hooks: OnceLock<hooks::Hooks>,
}

/// The credentials of the thread that made a FUSE request, as the kernel reports them.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    /// The filesystem user id.
    pub uid: u32,
    /// The filesystem group id.
    pub gid: u32,
    /// The thread id in the daemon's pid namespace, or 0 if the thread is outside it.
    pub pid: u32,
}

impl Caller {
    /// The caller of work that no process waits for, such as write-back by the kernel.
    const KERNEL: Caller = Caller { uid: 0, gid: 0, pid: 0 };
}

impl Mount {
    /// Mounts the tree and serves it on background threads, until [`MountHandle::unmount`] or an
    /// external `umount`.
    pub fn start(cluster: Arc<dyn Cluster>, config: MountConfig) -> Result<MountHandle, Error> {
        setup::start(cluster, config, None, None, None)
    }

    /// Like [`Mount::start`], for the `keepfs` program, which seals and guards its mounts.
    pub(crate) fn start_with(
        cluster: Arc<dyn Cluster>,
        config: MountConfig,
        lost_lock: LostLock,
    ) -> Result<MountHandle, Error> {
        setup::start(cluster, config, Some(lost_lock), None, None)
    }

    /// Creates the state and starts its worker threads. Fails if the process is out of threads or
    /// file descriptors.
    fn new(
        cluster: Arc<dyn Cluster>,
        view: view::View,
        config: &MountConfig,
        threads: &Spawner,
    ) -> io::Result<Mount> {
        let core = Arc::new(MountCore::new(cluster, view, config, threads)?);
        handles::orphans::start(&core)?;
        close_reports::start(&core)?;
        let exit_watch = Arc::new(ProcessWatch::start_in(threads)?);
        let listings = control::Listings::for_view(
            threads,
            Arc::clone(&core.cluster),
            Arc::clone(&core.view),
        )?;
        let tickets = tickets::Tickets::new(&core, &exit_watch);
        let ephemerals = ephemeral::Ephemerals::new(&core, &exit_watch, config);
        let locks = locks::Locks::new(&core, &tickets, config.roll.clone());
        let spool = spool::SpooledBackups::new(&core, config);
        core.hooks.get_or_init(|| hooks::Hooks::new(&spool, &ephemerals, &locks));
        Ok(Mount {
            inotify: inotify::Inotify::new(&core),
            streams: ops::Streams::new(&core, config.streams.clone()),
            snapshots: snapshots::Snapshots::new(&core, config.snapshots.clone()),
            backup_controls: ops::BackupControls::new(
                &core,
                &locks,
                &spool,
                config.streams.clone(),
            ),
            past_views: Arc::new(history::views::Views::new(threads)),
            history_requests: Default::default(),
            parking: Default::default(),
            exit_watch,
            core,
            locks,
            tickets,
            ephemerals,
            listings,
            spool,
        })
    }
}

impl MountCore {
    fn new(
        cluster: Arc<dyn Cluster>,
        view: view::View,
        config: &MountConfig,
        threads: &Spawner,
    ) -> io::Result<MountCore> {
        let in_flight = in_flight::InFlight::default();

        Ok(MountCore {
            mountpoint: config.mountpoint.clone(),
            handles: Arc::default(),
            commands: Default::default(),
            orphans: Default::default(),
            close_reports: Default::default(),
            drafts: drafts::Drafts::new(),
            scratch_files: Default::default(),
            versions: Default::default(),
            deferred_unlinks: Default::default(),
            channel: Default::default(),
            cache: kernel::KernelCache::new(view.root),
            invalidation: invalidate::Invalidation::new(in_flight.clone()),
            read_lease: read_lease::ReadLease::new(&*cluster, config),
            pending: pending::PendingRequests::start(threads, Arc::clone(&cluster), in_flight)?,
            lock_hazards: Default::default(),
            oversized: Default::default(),
            threads: threads.clone(),
            hooks: OnceLock::new(),
            abandoned: Mutex::default(),
            cleanup: Mutex::default(),
            view: Arc::new(view),
            cluster,
        })
    }
}

/// Returns whether the inode is synthesized by the mount: a control file or part of a backup
/// snapshot or of the history.
fn is_virtual(ino: Ino) -> bool {
    control::is_control(ino) || snapshots::is_snapshot_inode(ino) || history::is_history_inode(ino)
}

fn reply_empty<T>(reply: fuser::ReplyEmpty, result: Result<T, Errno>) {
    match result {
        Ok(_) => reply.ok(),
        Err(errno) => reply.error(errno),
    }
}
