//! A mount that outlives its daemon: the first mount, and the upkeep while it is served.

use super::{Connection, MountHandle, allows_other_users, is_root, pin};
use crate::cluster::kept_session::KeepsSession;
use crate::mount::adapter::Adapter;
use crate::mount::guard::Guard;
use crate::mount::journal::Journal;
use crate::mount::keeper::{Description, Keeper, MountRequest, Progress, Shared};
use crate::mount::kernel::device;
use crate::mount::options::Options;
use crate::mount::{Mount, MountConfig};
use crate::procfs;
use crate::tree::Command;
use fuser::Session;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long an inherited place in a lock's queue waits for the kernel to repeat its request.
const RESEND_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of a persistent mount, in addition to its [`MountConfig`].
pub(crate) struct Persistence {
    pub client: Arc<dyn KeepsSession>,
    /// The daemon's data or state directory.
    pub state: PathBuf,
    /// How long requests wait for the next daemon.
    pub patience: Duration,
    /// `None` for the mount in the daemon's settings.
    pub request: Option<MountRequest>,
}

/// What a persistent mount needs for its handover.
pub(super) struct Persistent {
    pub settings: Persistence,
    pub description: Description,
    pub shared: Shared,
    pub keeper: Keeper,
    pub requests: Requests,
    pub root_note: File,
    /// The tree at an earlier tick. It is noted as the progress once it is visible.
    pub next_progress: Option<Progress>,
    pub started: Instant,
}

/// The descriptor from which all request threads read.
pub(super) struct Requests {
    /// A duplicate, which keeps the unanswered requests alive.
    pub file: File,
    /// The number under which fuser has it.
    pub number: RawFd,
    pub threads: usize,
}

impl Requests {
    pub fn new(file: File, session: &Session<Adapter>, config: &MountConfig) -> Requests {
        Requests { file, number: session.as_fd().as_raw_fd(), threads: config.threads.max(1) }
    }
}

impl Persistence {
    /// Answers INIT on a new mount's `device`, and starts the keeper.
    pub(super) fn connect(
        self,
        mount: &Arc<Mount>,
        config: &MountConfig,
        point: &Path,
        device: File,
    ) -> io::Result<(Connection, Persistent)> {
        let shared = Shared::new(device)?;
        let core = &mount.core;
        core.cache.inodes.start_journal(Journal::open(&shared.lookups)?);
        core.handles.start_journal(Journal::open(&shared.readers)?, 0);
        mount.continue_holdings(&shared.holdings);
        shared.notes.set_progress(Progress::of(&core.cluster.tree()))?;

        let requests = device::clone(&shared.device)?;
        let session = super::open_session(mount, config, requests.try_clone()?.into(), false)?;
        let requests = Requests::new(requests, &session, config);
        let connection = Connection::new(mount, session, shared.device.try_clone()?.into());

        let unlisted = || io::Error::other("it is not in the mount table");
        let description = Description {
            point: point.to_owned(),
            device: core.channel.device.get().ok_or_else(unlisted)?.clone(),
            root: core.view.root.0,
            fixed: fixed(&config.options),
            request: self.request.clone(),
            capabilities: core.channel.capabilities.load(Ordering::Relaxed),
            supports_inc_epoch: connection.kernel.supports_inc_epoch,
            generation: 0,
            patience: self.patience,
            request_timeout: core.pending.deadlines.timeout(),
        };
        let root_note = start_root_note(mount)?;
        let keeper = Keeper::start(&self.state, &description, &shared, &requests.file, &root_note)?;
        Ok((connection, Persistent::new(self, description, shared, keeper, requests, root_note)))
    }
}

/// Returns the file from which this daemon's keepers answer for the root.
pub(super) fn start_root_note(mount: &Mount) -> io::Result<File> {
    let file = mount.core.cache.root_note.create()?;
    mount.core.note_root();
    Ok(file)
}

/// Returns what a successor must have in common with this daemon.
pub(super) fn fixed(options: &Options) -> Vec<String> {
    // Requests carry pids of the namespace in which the filesystem was mounted.
    let mut fixed = Vec::from_iter(procfs::pid_scope());
    fixed.extend(options.source.iter().chain(options.contexts()).cloned());

    // Only root can remount.
    let flags = [
        ("allow_other", allows_other_users(options)),
        ("ro", options.read_only && !is_root()),
        ("noexec", options.no_exec && !is_root()),
        ("nosymfollow", options.no_symfollow() && !is_root()),
    ];
    fixed.extend(flags.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_string()));
    fixed
}

impl Persistent {
    pub fn new(
        settings: Persistence,
        description: Description,
        shared: Shared,
        keeper: Keeper,
        requests: Requests,
        root_note: File,
    ) -> Persistent {
        Persistent {
            settings,
            description,
            shared,
            keeper,
            requests,
            root_note,
            next_progress: None,
            started: Instant::now(),
        }
    }

    /// Starts another keeper if the current one cannot be reached.
    pub fn ensure_keeper(&mut self) -> io::Result<()> {
        if !self.keeper.is_reachable() {
            let keeper = Keeper::start(
                &self.settings.state,
                &self.description,
                &self.shared,
                &self.requests.file,
                &self.root_note,
            )?;
            std::mem::replace(&mut self.keeper, keeper).stop();
            log::warn!(
                "{}: its keeper was lost and was replaced",
                self.description.point.display()
            );
        }
        Ok(())
    }

    fn note_progress(&mut self, mount: &Mount) {
        let visible = mount.core.invalidation.watermark.reached();
        if let Some(progress) = self.next_progress.take_if(|next| next.zxid <= visible) {
            let _ = self.shared.notes.set_progress(progress);
        }
        self.next_progress.get_or_insert_with(|| Progress::of(&mount.core.cluster.tree()));
    }
}

impl MountHandle {
    /// Returns how long the next tick can wait, or `None` unless the mount is idle.
    pub(crate) fn idle_time(&self) -> Option<Duration> {
        self.mount.core.idle_time()
    }

    /// Does the periodic work of a persistent or guarded mount. Call it several times a second
    /// unless the mount and the tree are idle.
    pub(crate) fn tick(&mut self) {
        self.guard.iter_mut().for_each(Guard::ensure_running);
        self.mount.try_cleanup();

        let Some(persistent) = &mut self.persistent else { return };
        persistent.note_progress(&self.mount);
        self.mount.core.note_root();

        if persistent.started.elapsed() > RESEND_TIMEOUT {
            self.mount.locks.withdraw_inherited_waits();
            self.mount.tickets.withdraw_inherited_flocks();
        }

        let cluster = &self.mount.core.cluster;
        let abandoned = *self.mount.core.abandoned.lock();
        if let Some(session) = abandoned.filter(|it| cluster.session() == Some(*it)) {
            cluster.submit(session, Command::CloseSession, Box::new(drop));
        }

        if persistent.keeper.has_exited()
            && pin(&self.mount, &self.mountpoint).is_some()
            && let Err(error) = persistent.ensure_keeper()
        {
            log::debug!("cannot start a keeper: {error}");
        }
    }
}
