//! Takes over the mount that an earlier daemon has left with its keeper.
//!
//! If that daemon had no session, this one waits three seconds for the old guard. Calls can fail
//! meanwhile, but open files stay usable.

use super::persistent::{Persistence, Persistent, Requests, fixed, start_root_note};
use super::{Connection, MountHandle, attach, is_root, subtree};
use crate::cluster::Cluster;
use crate::cluster::mount_host::LostLock;
use crate::error::Error;
use crate::mount::invalidate::catch_up::Gap;
use crate::mount::journal::Journal;
use crate::mount::keeper::{Description, Keeper, Predecessor, Retired, Shared};
use crate::mount::kernel::{KernelNotifier, device};
use crate::mount::saved::SavedMount;
use crate::mount::{JobRegistry, Mount, MountConfig, guard};
use crate::procfs::{self, fd_scan, mountinfo, processes};
use crate::tree::{Command, Ino, SessionId, Time};
use crate::util::oneshot;
use crate::util::threads::ThreadGroup;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a mount without a session to resume waits for a new one, and so for a current tree.
const NEW_SESSION_TIMEOUT: Duration = Duration::from_secs(2);

impl Persistence {
    /// Takes over the mount of `predecessor` if that is possible, and otherwise mounts anew. The
    /// client must have been started with the predecessor's session.
    pub(crate) fn mount(
        self,
        config: MountConfig,
        lost_lock: LostLock,
        predecessor: Option<Predecessor>,
    ) -> Result<MountHandle, Error> {
        let client = Arc::clone(&self.client);
        let Some(predecessor) = predecessor else {
            return super::start(client, config, Some(lost_lock), Some(self), None);
        };

        let point = predecessor.mount().point.clone();
        let failed = |error| Error::Mount {
            path: point.clone(),
            problem: format!("cannot take it over: {error}"),
        };
        wait_for_session(&*client, &predecessor);
        let root = subtree::find(&*client, config.options.subtree.as_deref())
            .map_err(|problem| Error::Mount { path: point.clone(), problem })?;

        let mounted = match obstacle(&*client, &config, root, &predecessor).map_err(failed)? {
            None => take_over(self, &config, lost_lock, predecessor).map_err(failed)?,
            Some(obstacle) => {
                log::warn!("{}: {obstacle}; its users get errors", point.display());
                predecessor.contact.unmount().map_err(failed)?;
                let abandoned = predecessor.session.map(|kept| abandon(&self, kept.session));

                super::start(client.clone(), config, Some(lost_lock), Some(self), abandoned)?
            }
        };
        client.close_session_at_stop();
        Ok(mounted)
    }
}

/// Waits for a session, because the tree then has everything that the predecessor has shown.
/// Without a quorum, the mount is served anyway before its requests would fail.
fn wait_for_session(cluster: &dyn Cluster, predecessor: &Predecessor) {
    let timeout = match predecessor.time_left() {
        Some(left) if predecessor.session.is_some() => left,
        Some(left) => left.min(NEW_SESSION_TIMEOUT),
        None => NEW_SESSION_TIMEOUT,
    };

    let _ = oneshot::call(|done| cluster.await_session(done)).recv_timeout(timeout);
}

/// Returns why the mount cannot be taken over, if there is a reason.
fn obstacle(
    cluster: &dyn Cluster,
    config: &MountConfig,
    root: Ino,
    predecessor: &Predecessor,
) -> io::Result<Option<&'static str>> {
    let kept = predecessor.mount();
    let shown = predecessor.contact.shared.notes.progress()?.cluster;

    Ok(if !predecessor.is_mounted() {
        Some("the previous mount was unmounted")
    } else if shown.zip(cluster.tree().cluster()).is_some_and(|(old, new)| old != new) {
        Some("the previous mount shows another cluster and is replaced")
    } else if kept.fixed != fixed(&config.options) {
        Some("the previous mount has other options or another PID namespace, and is replaced")
    } else if kept.root != root.0 {
        Some("the previous mount has other options or a replaced `subtree`, and is replaced")
    } else {
        None
    })
}

/// Ends a resumed session whose mount has failed, once its jobs have stopped. Returns the session,
/// because it cannot be closed before it is confirmed.
fn abandon(settings: &Persistence, session: SessionId) -> SessionId {
    JobRegistry::within(&settings.state).wait_for_all();
    guard::log_earlier_kills(&settings.state);
    if settings.client.session() == Some(session) {
        let _ = settings.client.submit_and_wait(session, Command::CloseSession);
    }
    session
}

fn take_over(
    settings: Persistence,
    config: &MountConfig,
    lost_lock: LostLock,
    predecessor: Predecessor,
) -> io::Result<MountHandle> {
    let Predecessor { contact, saved, session, .. } = predecessor;
    let kept = contact.greeting.mount.clone();
    let description =
        Description { generation: kept.generation + 1, patience: settings.patience, ..kept };

    let threads = ThreadGroup::default();
    let mount = super::create(settings.client.clone(), config, Ino(description.root), &threads)?;
    let _ = mount.core.channel.device.set(description.device.clone());
    let (mut connection, requests) = reconnect(&mount, config, &description, &contact.shared)?;

    // Locks cannot be checked against a tree that is older than they are. After a crash, only a
    // session rules that out.
    let is_behind = mount.core.cluster.tree().zxid() < contact.shared.notes.progress()?.zxid
        || saved.is_none() && mount.core.cluster.session().is_none();
    if is_behind && session.is_some() {
        contact.expire()?;
    }

    let root_note = start_root_note(&mount)?;
    let keeper =
        Keeper::start(&settings.state, &description, &contact.shared, &requests.file, &root_note)?;
    let Retired { shared, time_left } = contact.retire()?;
    mount.core.pending.deadlines.start(description.request_timeout, time_left);
    let is_expired = shared.notes.is_expired();
    let session = session.map(|kept| kept.session);

    let point = description.point.clone();
    match &saved {
        Some(_) if is_expired => {
            log::warn!("{}: taken over late; calls may have failed meanwhile", point.display())
        }
        Some(_) => log::info!("{}: taken over with its open files", point.display()),
        None => {}
    }

    mount.core.cache.inodes.start_journal(Journal::open(&shared.lookups)?);
    mount.core.invalidation.is_catching_up.store(true, Ordering::SeqCst);
    let events = super::subscribe(&mount, config)?;
    connection.gap = Some(restore(&mount, &shared, saved, session, description.generation)?);
    mount.try_cleanup();

    let mut mounted = super::serve(&mount, config, lost_lock, &point, connection, events, threads)?;

    let sets_flags = settings.request.is_none() && is_root();
    let persistent = Persistent::new(settings, description, shared, keeper, requests, root_note);
    mounted.persistent = Some(persistent);
    close_inherited(&mount)?;
    if sets_flags {
        attach::change(&point, &config.options)?;
    }
    Ok(mounted)
}

/// Closes the files of this mount that the daemon has inherited from the script that started it.
/// They would keep that script's locks.
fn close_inherited(mount: &Mount) -> io::Result<()> {
    let mut mounts = mountinfo::all();
    mounts.retain(|it| Some(&it.device) == mount.core.channel.device.get());
    let is_inherited = |info: String| {
        let id = processes::field(&info, "mnt_id:").and_then(|id| id.parse().ok());
        mounts.iter().any(|it| Some(it.id) == id)
            && fd_scan::open_flags(&info).is_some_and(|flags| flags & libc::O_CLOEXEC == 0)
    };

    for descriptor in procfs::descriptors(std::process::id()).into_iter().flatten() {
        if descriptor.info().is_some_and(is_inherited) {
            // SAFETY: this process opens its own files with O_CLOEXEC, so nothing closes this one.
            unsafe { device::discard(descriptor.number) }?;
        }
    }
    Ok(())
}

/// Opens a FUSE session on a connection that is past its INIT.
fn reconnect(
    mount: &Arc<Mount>,
    config: &MountConfig,
    kept: &Description,
    shared: &Shared,
) -> io::Result<(Connection, Requests)> {
    let open = |socket| super::open_session(mount, config, socket, false);
    let session = device::with_init(kept.capabilities, open)?;
    let requests = Requests::new(device::clone(&shared.device)?, &session, config);
    // SAFETY: `session` owns the number, and reads requests and writes replies through it.
    unsafe { device::redirect(requests.number, &requests.file) }?;

    let device = shared.device.try_clone()?.into();
    let kernel = KernelNotifier::resume(device, mount.core.view.root, kept.supports_inc_epoch);
    Ok((Connection { session, kernel, gap: None }, requests))
}

/// Restores all that is still valid, and returns what the cache has missed.
fn restore(
    mount: &Mount,
    shared: &Shared,
    saved: Option<SavedMount>,
    session: Option<SessionId>,
    generation: u64,
) -> io::Result<Gap> {
    let core = &mount.core;
    let progress = shared.notes.progress()?;
    let is_expired = shared.notes.is_expired();
    shared.notes.clear()?;

    let time = Time::of(progress.stamp);
    let mut gap = Gap { zxid: progress.zxid, time, saved: None, session };
    let mut files = None;
    if let Some(saved) = saved {
        mount.snapshots.inodes.restore(saved.snapshot_inodes);
        mount.past_views.restore(saved.past_views);
        gap.saved = Some(saved.cache);
        files = Some(saved.files);
    }

    let header = shared.holdings.header();
    let needs_cleanup = files.is_none() || is_expired || header.needs_cleanup;
    let inherited = mount.continue_holdings(&shared.holdings);
    let readers = Journal::open(&shared.readers)?;
    match files {
        Some(files) if !is_expired => mount.restore_files(files),
        files => {
            match files {
                Some(files) => mount.restore_remaining_files(files, progress.zxid),
                None => mount.recover_locks(),
            }
            if is_expired {
                gap.saved.iter_mut().for_each(|cache| cache.add_mapped_files(mount));
            }
            if !is_expired || header.keeps_waits {
                mount.recover_waits(&inherited.waits);
            }

            let untruncated = core.handles.recover(&readers, &core.cluster.frozen(), session);
            untruncated.into_iter().for_each(|ino| core.report_untruncated(ino));
            core.recover_versions();
            mount.close_lost_flocks(&inherited.waits);
        }
    }

    if let Some(session) = session.filter(|_| needs_cleanup) {
        mount.plan_cleanup(session, inherited.owners);
    }

    core.handles.start_journal(readers, generation);

    for name in core.cluster.tree().names(core.view.root) {
        core.cache.inodes.mark_entry_cached(core.view.root, name);
    }
    Ok(gap)
}
