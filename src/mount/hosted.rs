//! A mount's side of [`crate::cluster::mount_host`], and the thread that tends its leases.

use crate::cluster::clock;
use crate::cluster::health::paths::{full_path, public_path};
use crate::cluster::health::replaced_subtrees::ReplacedSubtree;
use crate::cluster::health::{HostFacts, SignalEffect};
use crate::cluster::kept_session::KeptSession;
use crate::cluster::mount_host::HostedMount;
use crate::mount::holdings::holders::Census;
use crate::mount::holdings::{FileLock, GuardAction, HoldingsFile, LockKind};
use crate::mount::setup::subtree::resolve_directory;
use crate::mount::{MountCore, read_lease};
use crate::procfs::open_files::FileSet;
use crate::procfs::processes;
use crate::tree::{LockView, SessionId};
use crate::util::escape;
use crate::util::threads::Shutdown;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The nanoseconds for which the status names a process that was killed or warned.
const SIGNAL_SHOWN_FOR: u64 = 600_000_000_000;
const IDLE_TIME_MAX: Duration = Duration::from_secs(1);

impl MountCore {
    /// Registers a mount that has subscribed to the change feed, and starts its thread.
    pub(super) fn join_host(self: &Arc<Self>) -> io::Result<()> {
        let Some(host) = self.cluster.mount_host() else { return Ok(()) };
        let core = Arc::downgrade(self);
        host.0.mounts().add(core.clone());
        host.0.outlast_lease();

        let sleep_while_idle = self.read_lease.sleeper();
        let run = move || {
            while let Some(core) = core.upgrade() {
                core.tick_read_lease();
                core.publish_lease();
                core.repeat_blocking_calls();
                core.log_signals();
                let idle_time = core.idle_time();
                drop(core);

                idle_time.into_iter().for_each(&sleep_while_idle);
                let rest = if idle_time.is_some() { Duration::ZERO } else { read_lease::TICK };
                if !Shutdown::current().sleep(rest) {
                    break;
                }
            }
        };
        Ok(self.threads.spawn("mount-leases", run)?)
    }

    /// Returns how long periodic work can wait, or `None` if the mount is in use or in trouble.
    ///
    /// The guard's copy of the session's deadline is then late by a small part of the lease.
    pub(super) fn idle_time(&self) -> Option<Duration> {
        let lease_left = Duration::from_nanos(self.cluster.mount_host()?.0.session_lease().left());
        let time = IDLE_TIME_MAX.min(lease_left / 8);

        let is_idle = self.cluster.has_quorum()
            && self.read_lease.is_idle()
            && self.handles.holdings().is_idle();
        (is_idle && time > read_lease::TICK).then_some(time)
    }

    /// Returns the session that owns this mount's locks, even while it has no lease. A change in it
    /// then waits until it has resumed or ended.
    pub(super) fn last_session(&self) -> Option<SessionId> {
        match self.cluster.mount_host() {
            Some(host) => host.0.session_lease().last_session(),
            None => self.cluster.session(),
        }
    }

    pub(super) fn holdings_file(&self) -> Option<Arc<HoldingsFile>> {
        self.handles.holdings().file.clone()
    }

    /// Tells the guard and the next daemon of the session and its lease. Returns `false` once the
    /// holders are being killed, and a new one would be missed.
    pub(super) fn publish_lease(&self) -> bool {
        let Some((host, file)) = self.cluster.mount_host().zip(self.holdings_file()) else {
            return true;
        };
        let lease = host.0.session_lease();
        let deadline = lease.deadline();
        let kept = lease.last_session().and_then(|session| {
            Some(KeptSession { session, nonce: self.cluster.tree().session_nonce(session)? })
        });

        let mut is_ending = false;
        file.update_header(|header| {
            is_ending = header.is_ending;
            let known = header.session.map(|known| (known.session, header.deadline));
            if kept.map(|kept| (kept.session, deadline)) > known {
                header.session = kept;
                header.deadline = deadline;
                header.late_starts = 0;
            }
        });
        !is_ending
    }

    /// Logs what the guard has done since the last call.
    pub(super) fn log_signals(&self) {
        let Some(file) = self.holdings_file() else { return };
        let mut actions = file.actions();
        let Some(newest) = actions.iter().map(|action| action.signal.at).max() else { return };

        file.update_header(|header| {
            actions.retain(|action| action.signal.at > header.logged_until);
            header.logged_until = header.logged_until.max(newest);
        });
        for action in actions {
            let process = action.describe(|lock| Some(full_path(&self.cluster.tree(), lock)));
            log::warn!("{}", escape::line(process));
        }
    }

    /// Returns `None` while mounting the same path again would give the same directory.
    fn replaced_subtree(&self) -> Option<ReplacedSubtree> {
        let subtree = self.view.subtree.as_ref()?;
        let found = resolve_directory(&self.cluster.tree(), subtree).ok();

        (found != Some(self.view.root)).then(|| ReplacedSubtree {
            path: self.mountpoint.display().to_string(),
            has_successor: found.is_some(),
        })
    }

    /// Returns the record of a whole-file lock that this mount holds through a descriptor.
    fn record_of(&self, view: &LockView) -> Option<FileLock> {
        view.token?;
        let subject = view.ticket.as_ref().map_or(view.ino, |(_, ticket)| *ticket);
        let is_same = |lock: &FileLock| match lock.kind {
            LockKind::Range(owner) => owner == view.owner,
            LockKind::Ticket { .. } => view.ticket.is_some(),
        };

        let found = self.handles.holdings().about(subject).filter_map(|it| it.lock()).find(is_same);
        found.filter(|lock| lock.is_whole && lock.session == view.session && lock.locker != 0)
    }
}

impl HostedMount for MountCore {
    fn revoke_read_lease(&self) {
        self.read_lease.revoke();
    }

    fn on_download(&self) {
        self.read_lease.note_download();
    }

    fn on_quorum_lost(&self) {
        self.read_lease.wake();
    }

    fn is_ready(&self) -> bool {
        self.read_lease.is_ready()
    }

    fn report(&self, facts: &mut HostFacts) {
        facts.offline_mounts.extend(self.read_lease.offline());
        facts.is_behind |= self.read_lease.is_behind();
        facts.replaced_subtrees.extend(self.replaced_subtree());

        let is_shown = |action: &GuardAction| match action.signal.effect {
            SignalEffect::Stopped => true,
            SignalEffect::Continued => false,
            _ => clock::now() < action.signal.at + SIGNAL_SHOWN_FOR,
        };
        let path_of = |lock| Some(public_path(&self.cluster.tree(), lock));
        let actions = self.holdings_file().into_iter().flat_map(|file| file.actions());
        facts.signaled_processes.extend(actions.filter(is_shown).map(|it| it.describe(path_of)));

        self.lock_hazards.report(facts);
        self.oversized.report(facts);
        self.report_drafts(facts);
        self.report_spilled(facts);
    }

    fn examine_locks(&self) {
        self.find_lock_hazards();
    }

    fn name_holders(&self, locks: &mut [LockView]) {
        let mut own =
            Vec::from_iter(locks.iter_mut().filter_map(|it| Some((self.record_of(it)?, it))));
        let Some(device) = self.channel.device.get().filter(|_| !own.is_empty()) else { return };
        let inodes = own.iter().map(|(lock, _)| lock.ino.0).collect();
        let files = Arc::new(FileSet { device: device.clone(), inodes });

        let open = files.open_in(own.iter().map(|(_, view)| view.pid).collect());
        let open = BTreeSet::from_iter(open.iter().map(|it| (it.process, it.ino)));
        own.retain(|(lock, view)| !open.contains(&(view.pid, lock.ino.0)));
        if own.is_empty() {
            return;
        }

        let census = Census::take(&files, std::process::id(), || self.handles.holdings().all());
        for (lock, view) in own {
            let holders = census.holders(&lock).into_iter();
            if let Some(eldest) = holders.min_by_key(|pid| processes::with_ancestors(*pid).count())
            {
                view.pid = eldest;
                view.command = processes::command_line(eldest);
            }
        }
    }
}
