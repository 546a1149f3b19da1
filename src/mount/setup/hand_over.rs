//! Leaves a persistent mount to the next daemon, with its open files and its session.
//!
//! The mount stops reading requests, and finishes those that can change the tree, so none is
//! applied twice. The rest are waits and reads. They go back into the kernel's queue for the
//! successor.
//!
//! # Stopping
//!
//! 1. End the inotify helper, whose requests a successor would take for real changes.
//! 2. Park the request threads (`mount/parking.rs`). New requests stay in the kernel's queue.
//! 3. Wait for the requests that can change the tree (`mount/in_flight.rs`), and fail those that
//!    cannot finish.
//! 4. Discard further replies, and have the kernel queue the unanswered requests again
//!    (`FUSE_NOTIFY_RESEND`). Only reads, waits and backup requests are left by then.
//! 5. Save the state, and exit without closing the session.
//!
//! An invalidation can wait for a request that nobody reads, and no signal ends that wait. Names
//! are therefore left to the successor from step 2 on, and pages from step 4 on. If a page blocks
//! in step 3, the mount serves again and starts over.
//!
//! # Between two daemons
//!
//! The keeper invalidates all attributes. The kernel checks a directory's permissions before it
//! uses a cached name, so every path then waits.
//!
//! The keeper answers the closes that have no effect and the questions about the root
//! (`mount/keeper/root.rs`), and holds the other requests. It answers EINTR to a caller that is
//! being killed. When the successor is ready, it has the kernel resend the rest. It resends
//! sparingly, because in many kernels a resend that races with a signal uses freed memory.
//!
//! A resent request keeps its age, and a connection its request timeout. The keeper therefore
//! enforces the deadlines of the waits, and passes them on (`mount/pending/request_timeout.rs`).
//!
//! After `op_timeout` it fails all requests but unlocks, waits for locks and the reads of open
//! files. It enters closes and unlocks in the holdings, which then tell the successor what is left
//! of the saved writers and locks.
//!
//! # Starting
//!
//! The successor resumes the session with a move, as an observer does when it changes its replica.
//! Without saved handles it reopens those of the holdings, and releases whatever else the session
//! has (`mount/recovery.rs`). If there is no session to resume, a new one would end the old one, so
//! the successor first waits for the jobs and the guard (`mount/guard/mod.rs`) to exit.
//!
//! fuser expects an INIT request, which it gets from a socket. The connection then replaces that
//! socket (`mount/kernel/device.rs`). Before it serves, the mount invalidates what has changed, by
//! comparing the saved listings with its tree (`mount/invalidate/catch_up.rs`). The same comparison
//! yields the inotify events. A resent lock request takes up its old place in the queue.

use super::persistent::{Persistent, Requests};
use super::{MountHandle, REPLAY_STOP_TIMEOUT, pin};
use crate::mount::adapter;
use crate::mount::keeper::Progress;
use crate::mount::kernel::{KernelNotifier, device};
use crate::mount::pending::waiters::WaiterInfo;
use crate::tree::Zxid;
use crate::util::threads;
use crossbeam_channel::{RecvTimeoutError, bounded};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How long the requests in progress may take, if the host has no quorum, before they are failed.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// The time that the failed requests get to end.
const FAILING_TIME: Duration = Duration::from_secs(1);
/// How long the requests in progress may take in any case.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A page invalidation that takes this long probably waits for a request that is not being read.
const BLOCKED_AFTER: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl MountHandle {
    /// Leaves a persistent mount to the next daemon, and unmounts any other. The process must exit
    /// afterward. If the handover fails, the successor continues as after a crash.
    pub(crate) fn hand_over(mut self) {
        let is_mounted = pin(&self.mount, &self.mountpoint).is_some();
        let Some(mut persistent) = self.persistent.take_if(|_| is_mounted) else {
            return self.unmount();
        };

        let point = self.mountpoint.display();
        let waiters = match persistent.ensure_keeper().and_then(|()| self.drain(&persistent)) {
            Ok(waiters) => waiters,
            Err(error) => {
                log::warn!("{point}: cannot hand over its writers: {error}");
                self.mount.parking.release();
                self.persistent = Some(persistent);
                return self.leave_dead();
            }
        };

        match self.save(&persistent, &waiters) {
            Ok(()) => log::info!("{point} waits for the next start; `keepfs stop` unmounts it"),
            Err(error) => log::warn!("{point}: cannot save its writers: {error}"),
        }
        self.mount.core.note_root();
        persistent.keeper.leave(&self.mount.closes(&waiters));
        self.mount.core.cluster.made_visible(Zxid::MAX);
        std::mem::forget(self);
    }

    fn kernel(&self) -> &KernelNotifier {
        self.mount.core.channel.kernel.get().expect("the mount is served")
    }

    /// Stops serving, and returns the waits that remain.
    fn drain(&self, persistent: &Persistent) -> io::Result<Vec<WaiterInfo>> {
        self.stop_replay()?;
        self.mount.exit_watch.suspend();

        let kernel = self.kernel();
        let is_unclean = self.mount.core.cleanup.lock().is_some();
        persistent.shared.holdings.update_header(|header| header.needs_cleanup = is_unclean);

        let started = Instant::now();
        let deadline = started + DRAIN_TIMEOUT + FAILING_TIME;
        while Instant::now() < deadline {
            let Some(entries) = kernel.entries.wait_until_idle(deadline) else { break };
            self.park(&persistent.requests, deadline)?;
            // No stale name is used: its directory's attributes are invalidated, and not served.
            entries.defer();

            if let Some(waiters) = self.finish_requests(persistent, started, deadline) {
                return Ok(waiters);
            }
            self.serve_again();
            drop(kernel.pages.wait_until_idle(deadline));
        }
        Err(io::Error::other("requests are still in progress"))
    }

    /// Ends the inotify helper. The successor would take its requests for real changes.
    fn stop_replay(&self) -> io::Result<()> {
        let Some(replayer) = &self.replayer else { return Ok(()) };
        let exits = |timeout| replayer.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected);

        self.mount.inotify.replay.suspend();
        if !exits(REPLAY_STOP_TIMEOUT) {
            self.mount.inotify.replay.kill_helper();
        }
        if !exits(DRAIN_TIMEOUT) {
            return Err(io::Error::other("the inotify helper does not exit"));
        }
        Ok(())
    }

    fn park(&self, requests: &Requests, deadline: Instant) -> io::Result<()> {
        let pinned = pin(&self.mount, &self.mountpoint).ok_or(io::ErrorKind::NotConnected)?;
        let mount = Arc::clone(&self.mount);
        let round = mount.parking.round();
        let count = requests.threads;

        let (sender, parked) = bounded(1);
        threads::detach("mount-park", move || {
            let _ = sender.send(mount.parking.park(round, count, &pinned.root()));
        })?;
        parked.recv_deadline(deadline).or(Err(io::ErrorKind::TimedOut))?
    }

    /// Waits for the requests in progress, and then takes the waits out of their table. Returns
    /// `None` at the deadline, or if an invalidation needs further requests to be served.
    fn finish_requests(
        &self,
        persistent: &Persistent,
        started: Instant,
        deadline: Instant,
    ) -> Option<Vec<WaiterInfo>> {
        let pending = &self.mount.core.pending;
        let cluster = &self.mount.core.cluster;

        while Instant::now() < deadline {
            // A call that cannot finish fails alone. The successor releases what it leaves behind.
            let patience = if cluster.has_quorum() { DRAIN_TIMEOUT } else { QUORUM_TIMEOUT };
            let gives_up = started.elapsed() >= patience;
            if gives_up {
                self.mount.core.drafts.is_stopping.store(true, Ordering::Relaxed);
                persistent.shared.holdings.update_header(|header| header.needs_cleanup = true);
                cluster.mount_host().into_iter().for_each(|host| host.0.fail_pending());
            }

            // Steps and releases start each other, so the count is read on both sides.
            let is_idle = || {
                pending.in_flight.is_zero()
                    && (gives_up || pending.releases.is_idle())
                    && pending.in_flight.is_zero()
            };
            let pages = self.kernel().pages.wait_until_idle(Instant::now() + BLOCKED_AFTER)?;
            let abandon_reads = || self.mount.core.read_lease.abandon_if(is_idle);
            if let Some(waiters) = pending.waiters.abandon_if(abandon_reads) {
                pages.defer();
                return Some(waiters);
            }

            drop(pages);
            std::thread::sleep(POLL_INTERVAL);
        }
        None
    }

    fn serve_again(&self) {
        let kernel = self.kernel();
        let deferred = kernel.entries.resume();
        let is_current = deferred.is_empty() || self.mount.core.try_invalidate_all_entries();

        self.mount.parking.release();
        for (directory, name) in deferred.iter().filter(|_| !is_current) {
            let _ = kernel.invalidate_entry(*directory, name);
        }
    }

    /// Returns the unanswered requests to the kernel, and writes the state for the successor.
    fn save(&self, persistent: &Persistent, waiters: &[WaiterInfo]) -> io::Result<()> {
        // Whatever fails below, the session stays open: jobs can no longer be told of its end.
        let session = persistent.settings.client.keep_session();
        let session =
            session.filter(|kept| Some(kept.session) != *self.mount.core.abandoned.lock());

        // SAFETY: the parked threads keep the number open. Late replies are discarded.
        unsafe { device::discard(persistent.requests.number) }?;
        let resent = adapter::notifier(&persistent.shared.device).and_then(|it| it.resend());
        if resent.is_err() && !waiters.is_empty() {
            log::warn!("{} waiting calls fail; they carry on from Linux 6.9 on", waiters.len());
        }

        let core = &self.mount.core;
        let tree = core.cluster.frozen();
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while !core.invalidation.has_processed(tree.zxid()) {
            if Instant::now() >= deadline {
                return Err(io::Error::other("changes are still being invalidated"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }

        core.publish_lease();
        let state = self.mount.save(session, &tree, waiters).encode();
        persistent.shared.notes.set_state(&state)?;
        persistent.shared.notes.set_progress(Progress::of(&tree))
    }
}
