//! The life cycle of a mount: mounting, serving and unmounting.
//!
//! Mounting validates the mount point, subscribes to the change feed and attaches the filesystem.
//! It then starts the threads for invalidation, FUSE requests and inotify replay. Unmounting first
//! stops jobs and fails waiting requests, so that none of them blocks it.
//!
//! A `persistent` mount can instead be left to the next daemon (`hand_over`, `take_over`).

mod absences;
mod attach;
mod chown_root;
mod guarded;
mod hand_over;
mod mountpoint;
pub(crate) mod persistent;
pub(crate) mod seal;
pub(super) mod subtree;
mod take_over;

use crate::cluster::Cluster;
use crate::cluster::cache_control::CacheControl;
use crate::cluster::feed::Reader;
use crate::cluster::mount_host::LostLock;
use crate::error::Error;
use crate::mount::adapter::Adapter;
use crate::mount::guard::Guard;
use crate::mount::invalidate::catch_up::Gap;
use crate::mount::invalidate::{Invalidator, MountSubscriber};
use crate::mount::kernel::device::WRITE_BYTES_MAX;
use crate::mount::kernel::{KernelNotifier, features};
use crate::mount::options::Options;
use crate::mount::pending::request_timeout::{self, TimeLeft};
use crate::mount::uncached::MountCache;
use crate::mount::view::View;
use crate::mount::{Mount, MountConfig, MountCore};
use crate::procfs::mountinfo;
use crate::tree::{Command, Ino, SessionId, Zxid};
use crate::util::threads::ThreadGroup;
use attach::PinnedMount;
use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use fuser::{Config, InitFlags, KernelConfig, Session, SessionACL};
use persistent::{Persistence, Persistent};
use rustix::process::{getegid, geteuid};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub use attach::change as change_flags;
pub use mountpoint::clear_dead;

/// The most inodes in one subscription, which an observer sends as one message.
const FOLLOWED_MAX: usize = 1 << 14;
/// Maximum number of concurrent background (readahead) requests.
const BACKGROUND_MAX: u16 = 64;
/// How long an unmount waits for the inotify helper to exit.
const REPLAY_STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an unmount waits for the kernel to end the FUSE session.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// A mount that is being served. Dropping it unmounts.
pub struct MountHandle {
    mount: Arc<Mount>,
    mountpoint: PathBuf,
    ended: Receiver<()>,
    /// `None` after the unmount.
    threads: Option<ThreadGroup>,
    /// Disconnects when the inotify replay thread has exited.
    replayer: Option<Receiver<()>>,
    /// Whether [`MountHandle::settle`] has closed the session.
    is_settled: bool,
    persistent: Option<Persistent>,
    guard: Option<Guard>,
}

/// A FUSE connection that is past its INIT, and not served yet.
struct Connection {
    session: Session<Adapter>,
    kernel: KernelNotifier,
    /// Set if an earlier daemon has served it.
    gap: Option<Gap>,
}

impl Connection {
    fn new(mount: &Mount, session: Session<Adapter>, device: OwnedFd) -> Connection {
        Connection { session, kernel: KernelNotifier::new(device, mount.core.view.root), gap: None }
    }
}

/// Mounts the filesystem and starts serving it. It grants no lock in the session `abandoned`.
///
/// `lost_lock` is `None` in a program that embeds the library. Its mount has no guard and no seal.
pub(crate) fn start(
    cluster: Arc<dyn Cluster>,
    config: MountConfig,
    lost_lock: Option<LostLock>,
    persistence: Option<Persistence>,
    abandoned: Option<SessionId>,
) -> Result<MountHandle, Error> {
    let allow_other_users = allows_other_users(&config.options);
    check_features(&config.mountpoint, &config.options)?;
    let mountpoint = match config.options.trigger {
        Some(_) => config.mountpoint.clone(),
        None => mountpoint::prepare(&config.mountpoint)?,
    };
    let failed = |source: io::Error| mount_error(&mountpoint, &source);
    let root = subtree::find(&*cluster, config.options.subtree.as_deref())
        .map_err(|problem| Error::Mount { path: mountpoint.clone(), problem })?;

    let threads = ThreadGroup::default();
    let mount = create(cluster, &config, root, &threads).map_err(failed)?;
    *mount.core.abandoned.lock() = abandoned;
    mount.core.pending.deadlines.start(request_timeout::current(), TimeLeft::default());
    let events = subscribe(&mount, &config).map_err(failed)?;
    // The kernel has cached nothing yet, so everything applied so far is visible.
    let applied = mount.core.cluster.tree().zxid();
    mount.core.invalidation.watermark.advance(applied);

    let attach = || attach::attach(&mountpoint, allow_other_users, &config.options);
    let seals = lost_lock.is_some() && config.options.trigger.is_none();
    let device = if seals { seal::seal_while_mounting(&mountpoint, attach) } else { attach() };
    let device = device.map_err(failed)?;
    if let Some(mounted) =
        mountinfo::at(&mountpoint).filter(|mounted| mounted.kind == mountinfo::TYPE)
    {
        let _ = mount.core.channel.device.set(mounted.device);
    }

    let lost_lock = lost_lock.unwrap_or(LostLock::Ignore);
    let connect_and_serve = || {
        let Some(persistence) = persistence else {
            let session = open_session(&mount, &config, device.try_clone()?, true)?;
            let connection = Connection::new(&mount, session, device);
            return serve(&mount, &config, lost_lock, &mountpoint, connection, events, threads);
        };

        let (connection, persistent) =
            persistence.connect(&mount, &config, &mountpoint, device.into())?;
        let mut handle =
            serve(&mount, &config, lost_lock, &mountpoint, connection, events, threads)?;
        handle.persistent = Some(persistent);
        Ok(handle)
    };
    connect_and_serve().map_err(|error| {
        if let Some(pinned) = pin(&mount, &mountpoint) {
            let _ = pinned.detach(true);
        }
        failed(error)
    })
}

/// Finds what this host lacks for a mount at the resolved path `point`. Changes nothing.
pub(crate) fn check_mountable(
    point: &Path,
    options: &Options,
    is_restart: bool,
) -> Result<(), Error> {
    check_features(point, options)?;
    mountpoint::check(point, is_restart)
}

fn check_features(point: &Path, options: &Options) -> Result<(), Error> {
    features::check_mount(allows_other_users(options) && !options.read_only)
        .map_err(|missing| Error::Mount { path: point.to_owned(), problem: missing.to_string() })
}

fn allows_other_users(options: &Options) -> bool {
    options.allow_other.unwrap_or_else(is_root)
}

/// Creates the state of a mount of the directory `root`.
fn create(
    cluster: Arc<dyn Cluster>,
    config: &MountConfig,
    root: Ino,
    threads: &ThreadGroup,
) -> io::Result<Arc<Mount>> {
    let allow_other = Some(allows_other_users(&config.options));
    let no_inotify = config.replayer.is_none();
    let view = View::new(root, &Options { allow_other, no_inotify, ..config.options.clone() });
    Mount::new(cluster, view, config, threads).map(Arc::new)
}

/// Subscribes to the changes of all that the kernel holds, and starts the work that needs no
/// request.
fn subscribe(mount: &Arc<Mount>, config: &MountConfig) -> io::Result<Reader> {
    let core = &mount.core;
    let events = core.cluster.subscribe(Some(Arc::new(MountSubscriber(Arc::downgrade(mount)))));

    // The channel disconnects once the state of these inodes is available on this host.
    let (sender, receiver) = bounded::<()>(0);
    for inodes in core.cache.inodes.all().chunks(FOLLOWED_MAX) {
        let sender = sender.clone();
        core.cluster.follow(inodes.to_vec(), Box::new(move || drop(sender)));
    }
    core.cluster.follow(vec![core.view.root], Box::new(move || drop(sender)));
    let _ = receiver.recv();

    mount.spool.resume();
    if !is_root() && !config.options.read_only {
        let (uid, gid) = effective_ids();
        chown_root::start(&core.threads, core.cluster.clone(), uid, gid)?;
    }
    Ok(events)
}

/// Starts the invalidator, the request threads and the inotify replay.
fn serve(
    mount: &Arc<Mount>,
    config: &MountConfig,
    lost_lock: LostLock,
    mountpoint: &Path,
    Connection { session, kernel, gap }: Connection,
    events: Reader,
    threads: ThreadGroup,
) -> io::Result<MountHandle> {
    if config.replayer.is_some() {
        // Queue events from the start, so that early watchers miss nothing before the helper runs.
        mount.inotify.replay.open();
    }

    let kernel = Arc::new(kernel);
    let _ = mount.core.channel.kernel.set(Arc::clone(&kernel));
    let mut notifier = Invalidator::new(Arc::clone(mount), kernel)?;
    if let Some(gap) = gap {
        notifier.begin_catch_up(gap);
    }
    let feed = events.closer();
    threads.on_stop(move || feed.close());
    threads.spawn("mount-notify", move || notifier.run(&events))?;

    let guard = guarded::start(mount, config, lost_lock, mountpoint)?;
    mount.core.join_host()?;

    let (ended_sender, ended) = bounded(1);
    let mounted = Arc::clone(mount);
    mounted.core.cluster.set_mounted(true);
    let serve = move || {
        if let Err(error) = session.run() {
            log::error!("the mount ended: {error}");
        }
        mounted.inotify.replay.close();
        mounted.core.cluster.set_mounted(false);
        let _ = ended_sender.send(());
    };
    threads.spawn_blocking("mount-session", serve)?;
    absences::test_kernel(&mount.core, mountpoint.to_owned());

    let mut handle = MountHandle {
        mount: Arc::clone(mount),
        mountpoint: mountpoint.to_owned(),
        ended,
        threads: Some(threads),
        replayer: None,
        is_settled: false,
        persistent: None,
        guard,
    };
    if let Some(program) = config.replayer.clone() {
        handle.replayer = mount.inotify.start(program, mountpoint.to_owned())?;
    }
    Ok(handle)
}

/// Pins the mount at `mountpoint`, if it is this one and has not been replaced.
fn pin(mount: &Mount, mountpoint: &Path) -> Option<PinnedMount> {
    let pinned = PinnedMount::at(mountpoint)?;
    let is_ours = mount.core.channel.device.get() == Some(&pinned.mounted().device);
    // Check the connection last: the device number of an ended filesystem may have been reused.
    (is_ours && mount.core.channel.kernel.get().is_none_or(|kernel| kernel.is_connected()))
        .then_some(pinned)
}

/// Answers INIT on `device`. The session knows no mount point, so it unmounts nothing.
///
/// With `clone_fd`, each thread gets a descriptor of its own, which avoids a shared kernel lock.
fn open_session(
    mount: &Arc<Mount>,
    config: &MountConfig,
    device: OwnedFd,
    clone_fd: bool,
) -> io::Result<Session<Adapter>> {
    let mut options = Config::default();
    options.n_threads = Some(config.threads.max(1));
    options.clone_fd = clone_fd;

    let acl = if allows_other_users(&config.options) { SessionACL::All } else { SessionACL::Owner };
    Session::from_fd(Adapter(Arc::clone(mount)), device, acl, options)
}

impl MountCore {
    /// Negotiates capabilities at INIT. Fails if the kernel cannot forward locks, which would make
    /// them local to this host.
    pub(super) fn negotiate(&self, config: &mut KernelConfig) -> io::Result<()> {
        // fuser asks for these by itself. The first sends the parts of one write at once and out of
        // order. The second changes the layout of SETXATTR, which every daemon that takes over the
        // connection would have to know. It only serves ACLs, which keepfs does not have.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO | InitFlags::FUSE_SETXATTR_EXT);

        let locks = InitFlags::FUSE_FLOCK_LOCKS | InitFlags::FUSE_POSIX_LOCKS;
        config.add_capabilities(locks).map_err(|lacking| {
            io::Error::other(format!("locks need {lacking:?}, which this kernel's FUSE lacks"))
        })?;
        let wanted = [
            InitFlags::FUSE_BIG_WRITES,
            InitFlags::FUSE_DO_READDIRPLUS,
            InitFlags::FUSE_READDIRPLUS_AUTO,
            InitFlags::FUSE_PARALLEL_DIROPS,
            // File handles stay resolvable after the kernel has evicted the inode.
            InitFlags::FUSE_EXPORT_SUPPORT,
            InitFlags::FUSE_NO_OPENDIR_SUPPORT,
            // The write or truncate itself clears set-id bits, so the kernel need not query file
            // capabilities before each write.
            InitFlags::FUSE_HANDLE_KILLPRIV_V2,
            // Only the daemon's explicit invalidations drop cached data.
            InitFlags::FUSE_EXPLICIT_INVAL_DATA,
            InitFlags::FUSE_CACHE_SYMLINKS,
            InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP,
        ];
        let granted = wanted.into_iter().fold(locks, InitFlags::union) & config.capabilities();
        self.channel.capabilities.store(granted.bits(), Ordering::Relaxed);
        for flag in wanted {
            let is_supported = config.add_capabilities(flag).is_ok();
            if flag == InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP {
                self.channel.maps_direct_files.store(is_supported, Ordering::Relaxed);
            } else if !is_supported {
                log::warn!("this kernel's FUSE lacks {flag:?}");
            }
        }
        let in_bounds = config.set_max_write(WRITE_BYTES_MAX).is_ok()
            && config.set_max_background(BACKGROUND_MAX).is_ok();
        debug_assert!(in_bounds);
        Ok(())
    }
}

/// Wraps a mount failure in an error with advice for its likely cause.
fn mount_error(mountpoint: &Path, source: &io::Error) -> Error {
    let problem = if source.kind() == ErrorKind::PermissionDenied {
        format!(
            "{}; only root may set `allow_other`, unless /etc/fuse.conf has `user_allow_other`",
            source.to_string().trim()
        )
    } else if is_root() {
        format!(
            "{source}; in a container, mounting requires `--cap-add SYS_ADMIN --device /dev/fuse`"
        )
    } else {
        format!(
            "{}; mounting as a non-root user requires fusermount3 (package fuse3)",
            source.to_string().trim()
        )
    };
    Error::Mount { path: mountpoint.to_owned(), problem }
}

fn is_root() -> bool {
    effective_ids().0 == 0
}

/// Returns this process's effective uid and gid.
fn effective_ids() -> (u32, u32) {
    (geteuid().as_raw(), getegid().as_raw())
}

impl MountHandle {
    /// Returns the handle with which an observer suspends caching while it is slow.
    pub(crate) fn cache_control(&self) -> Box<dyn CacheControl> {
        Box::new(MountCache(Arc::downgrade(&self.mount)))
    }

    /// Returns a channel that fires once when the mount ends, by [`MountHandle::unmount`] or by an
    /// external `umount`. After the latter, the replica keeps running without a mount.
    pub fn ended(&self) -> &Receiver<()> {
        &self.ended
    }

    /// Closes the session if the mount has ended, after the grace period for jobs.
    ///
    /// Without a mount, no close or process exit would release the session's locks, tickets and
    /// ephemeral entries. Call this periodically if the process outlives the mount. May block for
    /// `op_timeout`.
    pub fn settle(&mut self) {
        self.tick();
        if self.is_settled || !self.has_ended(Duration::ZERO) {
            return;
        }
        self.mount.locks.stop_jobs(true);
        self.end_holders();
        let cluster = &self.mount.core.cluster;
        self.is_settled = match self.mount.core.last_session() {
            Some(session) => {
                let closed = cluster.submit_and_wait(session, Command::CloseSession);
                !closed.is_err_and(|failure| failure.may_take_effect())
            }
            // An inherited session can be closed only after it has resumed.
            None => {
                let inherited = self.mount.core.holdings_file().and_then(|it| it.header().session);
                inherited.is_none_or(|it| cluster.tree().session_nonce(it.session).is_none())
            }
        };
    }

    /// Returns whether the filesystem was unmounted externally and its session is closed.
    ///
    /// An aborted mount does not count. It stays in place and returns ENOTCONN until the daemon
    /// stops, so that no process writes into the underlying directory.
    pub fn has_left(&self) -> bool {
        self.is_settled && !mountpoint::is_stale(&self.mountpoint)
    }

    /// Returns the path of the mount point.
    pub fn mountpoint(&self) -> &Path {
        &self.mountpoint
    }

    /// Fails waiting requests, unmounts and stops serving. A busy mount is unmounted by force, and
    /// its descriptors fail with ENOTCONN. Never hangs.
    pub fn unmount(mut self) {
        self.shut_down();
    }

    /// Fails waiting requests and leaves the mount in place. After this process exits it returns
    /// ENOTCONN, so that no process writes into the underlying directory.
    pub fn leave_dead(mut self) {
        self.mount.locks.stop_jobs(self.has_ended(Duration::ZERO));
        self.mount.end_all_waits();

        match &self.persistent {
            Some(persistent) => _ = persistent.settings.client.keep_session(),
            None => {
                self.end_holders();
                self.mount.core.pending.waiters.close();
            }
        }
        std::mem::forget(self);
    }

    /// Unmounts and releases all resources, then leaves an unserved mount in place. That returns
    /// ENOTCONN until the next mount, by this process or another, clears it.
    pub fn leave_dead_for_the_next(self) {
        let mountpoint = self.mountpoint.clone();
        self.unmount();
        if let Err(error) = attach::attach(&mountpoint, false, &Options::default()) {
            log::warn!("nothing is mounted at {} now: {error}", mountpoint.display());
        }
    }

    fn shut_down(&mut self) {
        let Some(threads) = self.threads.take() else { return };
        self.mount.locks.stop_jobs(self.has_ended(Duration::ZERO));
        self.end_holders();
        self.mount.core.keep_all_scratch();
        self.mount.core.pending.waiters.close();
        self.mount.end_all_waits();
        self.mount.inotify.replay.close();
        // Wait for the helper, which keeps the filesystem busy.
        if let Some(replayer) = self.replayer.take()
            && replayer.recv_timeout(REPLAY_STOP_TIMEOUT).is_err_and(|error| error.is_timeout())
        {
            log::warn!("timed out waiting for the inotify helper to exit");
        }
        if let Some(persistent) = self.persistent.take() {
            persistent.keeper.stop();
        }
        self.detach();
        self.mount.core.cluster.made_visible(Zxid::MAX);
        threads.stop();
    }

    fn detach(&self) {
        if self.has_ended(Duration::ZERO) {
            // If the connection was aborted rather than unmounted, the mount is still there.
            return mountpoint::clear_dead(
                &self.mountpoint,
                self.mount.core.channel.device.get().map(|d| &**d),
            );
        }
        // Check before pinning, which would make the mount busy.
        let is_busy = attach::is_busy(&self.mountpoint);
        match pin(&self.mount, &self.mountpoint) {
            None => log::warn!("{}: unmounted or covered by others", self.mountpoint.display()),
            Some(pinned) => {
                if is_busy {
                    log::warn!("{}: in use; unmounted with force", self.mountpoint.display());
                }
                if let Err(error) = pinned.detach(is_busy) {
                    log::warn!("{}: cannot be unmounted: {error}", self.mountpoint.display());
                }
            }
        }
        if !self.has_ended(UNMOUNT_TIMEOUT) {
            log::warn!(
                "{}: timed out waiting for the kernel to release the mount",
                self.mountpoint.display()
            );
        }
    }

    /// Returns whether the FUSE session has ended or ends within `timeout`, even if the
    /// notification was already consumed.
    fn has_ended(&self, timeout: Duration) -> bool {
        self.ended.recv_timeout(timeout) != Err(RecvTimeoutError::Timeout)
    }
}

impl Drop for MountHandle {
    fn drop(&mut self) {
        self.shut_down();
    }
}
