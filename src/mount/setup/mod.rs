//! The life cycle of a mount: mounting, serving and unmounting.
//!
//! Mounting validates the mount point, subscribes to the change feed and attaches the filesystem.
//! It then starts the threads for invalidation, FUSE requests and inotify replay. Unmounting first
//! stops jobs and fails waiting requests, so that none of them blocks it.

mod attach;
mod chown_root;
mod mountpoint;
pub(crate) mod seal;
mod subtree;

use crate::cluster::Cluster;
use crate::cluster::cache_control::CacheControl;
use crate::cluster::feed::Reader;
use crate::error::Error;
use crate::mount::adapter::Adapter;
use crate::mount::invalidate::{Invalidator, MountSubscriber};
use crate::mount::kernel::{KernelNotifier, features};
use crate::mount::options::Options;
use crate::mount::pending::interrupts;
use crate::mount::uncached::MountCache;
use crate::mount::view::View;
use crate::mount::{Mount, MountConfig, MountCore};
use crate::procfs::mountinfo;
use crate::tree::{Command, Zxid};
use crate::util::threads::ThreadGroup;
use attach::PinnedMount;
use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use fuser::{Config, InitFlags, KernelConfig, Session, SessionACL};
use rustix::process::{getegid, geteuid};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub use attach::change as change_flags;
pub use mountpoint::clear_dead;

/// Maximum size of a WRITE. This is the kernel's page limit, and also the default maximum file
/// size.
const WRITE_BYTES_MAX: u32 = 1 << 20;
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
}

/// Mounts the filesystem and starts serving it.
pub(crate) fn start(cluster: Arc<dyn Cluster>, config: MountConfig) -> Result<MountHandle, Error> {
    let as_root = is_root();
    let allow_other_users = config.options.allow_other.unwrap_or(as_root);
    features::check_mount(allow_other_users && !config.options.read_only).map_err(|missing| {
        Error::Mount { path: config.mountpoint.clone(), problem: missing.to_string() }
    })?;
    let mountpoint = match config.options.trigger {
        Some(_) => config.mountpoint.clone(),
        None => mountpoint::prepare(&config.mountpoint)?,
    };
    warn_of_request_timeout();
    let failed = |source: io::Error| mount_error(&mountpoint, &source);
    let root = subtree::find(&*cluster, config.options.subtree.as_deref())
        .map_err(|problem| Error::Mount { path: mountpoint.clone(), problem })?;
    let (allow_other, no_inotify) = (Some(allow_other_users), config.replayer.is_none());
    let view = View::new(root, &Options { allow_other, no_inotify, ..config.options.clone() });
    let threads = ThreadGroup::default();
    let mount = Arc::new(Mount::new(cluster, view, &config, &threads).map_err(failed)?);
    let events =
        mount.core.cluster.subscribe(Some(Arc::new(MountSubscriber(Arc::downgrade(&mount)))));
    let (sender, receiver) = bounded::<()>(0);
    mount.core.cluster.follow(vec![root], Box::new(move || drop(sender)));
    // The channel disconnects once the root's state is available on this host.
    let _ = receiver.recv();
    // The kernel has cached nothing yet, so everything applied so far is visible.
    mount.core.invalidation.watermark.advance(mount.core.cluster.tree().zxid());
    mount.spool.resume().map_err(failed)?;
    if !as_root && !config.options.read_only {
        let (uid, gid) = effective_ids();
        chown_root::start(&threads, mount.core.cluster.clone(), uid, gid).map_err(failed)?;
    }
    let device = attach::attach(&mountpoint, allow_other_users, &config.options).map_err(failed)?;
    if let Some(mounted) =
        mountinfo::at(&mountpoint).filter(|mounted| mounted.kind == mountinfo::TYPE)
    {
        let _ = mount.core.channel.device.set(mounted.device);
    }
    let (options, acl) = session_config(&config, allow_other_users);
    let replayer = config.replayer.clone();
    if replayer.is_some() {
        // Queue events from the start, so that early watchers miss nothing before the helper runs.
        mount.inotify.replay.open();
    }
    let served = serve(&mount, &mountpoint, device, acl, options, events, threads);
    let served = served.and_then(|mut handle| {
        if let Some(program) = replayer {
            handle.replayer = mount.inotify.start(program, mountpoint.clone())?;
        }
        Ok(handle)
    });
    served.map_err(|error| {
        if let Some(pinned) = pin(&mount, &mountpoint) {
            let _ = pinned.detach(true);
        }
        failed(error)
    })
}

/// Starts the invalidator and the FUSE session on `device`.
fn serve(
    mount: &Arc<Mount>,
    mountpoint: &Path,
    device: OwnedFd,
    acl: SessionACL,
    options: Config,
    events: Reader,
    threads: ThreadGroup,
) -> io::Result<MountHandle> {
    let channel = device.try_clone()?;
    let session = Session::from_fd(Adapter(Arc::clone(mount)), device, acl, options)?;
    let kernel = Arc::new(KernelNotifier::new(channel, mount.core.view.root));
    let _ = mount.core.channel.kernel.set(Arc::clone(&kernel));
    let notifier = Invalidator::new(Arc::clone(mount), kernel)?;
    let feed = events.closer();
    threads.on_stop(move || feed.close());
    threads.spawn("mount-notify", move || notifier.run(&events))?;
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
    Ok(MountHandle {
        mount: Arc::clone(mount),
        mountpoint: mountpoint.to_owned(),
        ended,
        threads: Some(threads),
        replayer: None,
        is_settled: false,
    })
}

/// Pins the mount at `mountpoint`, if it is this one and has not been replaced.
fn pin(mount: &Mount, mountpoint: &Path) -> Option<PinnedMount> {
    let pinned = PinnedMount::at(mountpoint)?;
    let is_ours = mount.core.channel.device.get() == Some(&pinned.mounted().device);
    // Check the connection last: the device number of an ended filesystem may have been reused.
    (is_ours && mount.core.channel.kernel.get().is_none_or(|kernel| kernel.is_connected()))
        .then_some(pinned)
}

/// Returns the FUSE session's settings. They contain no mount point, so the session unmounts
/// nothing.
fn session_config(config: &MountConfig, allow_other: bool) -> (Config, SessionACL) {
    let mut options = Config::default();
    options.n_threads = Some(config.threads.max(1));
    // One descriptor per thread avoids a kernel lock that all threads would share.
    options.clone_fd = true;
    (options, if allow_other { SessionACL::All } else { SessionACL::Owner })
}

impl MountCore {
    /// Negotiates capabilities at INIT. Fails if the kernel cannot forward locks, which would make
    /// them local to this host.
    pub(super) fn negotiate(&self, config: &mut KernelConfig) -> io::Result<()> {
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

fn warn_of_request_timeout() {
    if let Some(timeout) = interrupts::request_timeout() {
        log::warn!(
            "fs.fuse.max_request_timeout or default_request_timeout is {} s: the kernel aborts a \
             mount when a request takes longer. Lock waits fail with EINTR before that; set both \
             to 0 to allow unlimited waits",
            timeout.as_secs()
        );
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
        if self.is_settled || !self.has_ended(Duration::ZERO) {
            return;
        }
        self.mount.locks.stop_jobs(true);
        let cluster = &self.mount.core.cluster;
        self.is_settled = cluster.session().is_none_or(|session| {
            let closed = cluster.submit_and_wait(session, Command::CloseSession);
            !closed.is_err_and(|failure| failure.may_take_effect())
        });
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
    pub fn leave_dead(self) {
        self.mount.locks.stop_jobs(self.has_ended(Duration::ZERO));
        self.mount.end_all_waits();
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
        self.mount.end_all_waits();
        self.mount.inotify.replay.close();
        // Wait for the helper, which keeps the filesystem busy.
        if let Some(replayer) = self.replayer.take()
            && replayer.recv_timeout(REPLAY_STOP_TIMEOUT).is_err_and(|error| error.is_timeout())
        {
            log::warn!("timed out waiting for the inotify helper to exit");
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
