//! The `ioctl` with which a job polls the status of its own lock.
//!
//! Unlike an xattr, an `ioctl` identifies the descriptor, so it distinguishes several holders of
//! one lock. It also needs no `.keepfs`, which a directory bind-mounted into a container lacks.
//!
//! A job polls repeatedly and stops its command when told to. So a mount that is about to close its
//! session announces that here, and waits for the jobs.

use super::Locks;
use crate::cluster::Status;
use crate::tree::locks::Owner;
use crate::tree::{SessionId, Zxid};
use fuser::{Errno, ReplyIoctl};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The buffer for a [`LockStatus`] encoded as JSON.
type StatusBuffer = [u8; 512];
const GET_STATUS: Opcode = opcode::read::<StatusBuffer>(b'k', 0xf5);

/// Time for jobs to notice a shutdown, use their [`LockStatus::NOTICE`] period, and exit.
const JOB_EXIT_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The status of one descriptor's lock, and of its host's session.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LockStatus {
    /// The fencing token, while the lock is held in this session.
    pub token: Option<u64>,
    /// The id of the host's session, while its lease is valid.
    pub session: Option<String>,
    /// The time left on the session lease unless it is renewed.
    pub left: Duration,
    /// The time after which the cluster expires a silent session.
    pub timeout: Duration,
    /// Whether the host can reach a quorum.
    pub quorum: bool,
    /// The daemon's pid in its own pid namespace.
    pub daemon: u32,
    /// Whether the session is about to be closed.
    pub is_ending: bool,
}

impl LockStatus {
    /// The grace period for a job when its daemon stops.
    pub const NOTICE: Duration = Duration::from_secs(2);
    /// The grace period plus the time to notice the shutdown and to exit.
    pub const GONE_WITHIN: Duration = Duration::from_secs(3);
    /// The errno of a query while a persistent mount has no daemon. The session may still exist.
    pub(crate) const DAEMON_AWAY: i32 = libc::EHOSTDOWN;

    pub(crate) fn is_query(ioctl: u32) -> bool {
        ioctl as Opcode == GET_STATUS
    }

    /// Builds the status. `held` is the lock's session and fencing token, and must be read before
    /// `status`.
    pub fn new(held: Option<(SessionId, Zxid)>, status: Status) -> LockStatus {
        let held = held.filter(|(session, _)| Some(session.to_string()) == status.session);
        LockStatus {
            token: held.map(|(_, token)| token),
            session: status.session,
            left: Duration::from_millis(status.session_left_ms),
            timeout: Duration::from_millis(status.session_timeout_ms),
            quorum: status.quorum,
            daemon: status.pid,
            is_ending: false,
        }
    }

    /// Queries the mount that contains `file`. Blocks while its daemon is paused.
    pub fn of(file: &File) -> io::Result<LockStatus> {
        let mut buffer: StatusBuffer = [b' '; size_of::<StatusBuffer>()];
        // SAFETY: the opcode encodes the buffer's size, and the kernel writes no more than that.
        unsafe { ioctl(file, Updater::<GET_STATUS, StatusBuffer>::new(&mut buffer)) }?;
        Ok(serde_json::from_slice(&buffer)?)
    }
}

/// The jobs that have polled their lock status.
#[derive(Default)]
pub struct PollingJobs {
    pub(super) handles: BTreeSet<u64>,
    /// The deadline for jobs to exit. Set when shutdown begins.
    exit_deadline: Option<Instant>,
}

impl Locks {
    /// Handles the lock status `ioctl`. The first one on a handle registers the job.
    pub(crate) fn status_ioctl(
        self: &Arc<Self>,
        thread: u32,
        fh: u64,
        code: u32,
        reply: ReplyIoctl,
    ) {
        if !LockStatus::is_query(code) {
            return reply.error(Errno::ENOTTY);
        }
        self.core.handles.record_job(fh);
        if !self.jobs.lock().handles.insert(fh) {
            return self.reply_lock_status(fh, reply);
        }
        let this = Arc::clone(self);
        self.core.pending.pool.run(move || {
            this.jobs.lock().handles.retain(|fh| this.core.handles.get(*fh).is_some());
            if let Some(Err(error)) = this.job_registry.as_ref().map(|roll| roll.register(thread)) {
                log::warn!(
                    "cannot record a running job; if this daemon is killed, its successor will \
                     not wait for the job: {error}"
                );
            }
            this.reply_lock_status(fh, reply);
        });
    }

    fn reply_lock_status(&self, fh: u64, reply: ReplyIoctl) {
        let is_ending = self.jobs.lock().exit_deadline.is_some();
        let tenure = LockStatus::new(self.held_through(fh), self.core.cluster.status());
        reply
            .ioctl(0, &serde_json::to_vec(&LockStatus { is_ending, ..tenure }).unwrap_or_default());
    }

    /// Announces shutdown and waits, with a timeout, until no job holds a lock through this mount.
    /// No job starts afterwards.
    ///
    /// If `is_unmounted`, the jobs have already noticed but cannot unlock, so this waits out their
    /// grace period.
    pub(in crate::mount) fn stop_jobs(&self, is_unmounted: bool) {
        let timeout = if is_unmounted { LockStatus::GONE_WITHIN } else { JOB_EXIT_TIMEOUT };
        let (handles, deadline) = {
            let mut jobs = self.jobs.lock();
            (jobs.handles.clone(), *jobs.exit_deadline.get_or_insert(Instant::now() + timeout))
        };
        while handles.iter().any(|fh| self.held_through(*fh).is_some()) {
            if Instant::now() >= deadline {
                return log::warn!("timed out waiting for jobs to release their locks");
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the session and fencing token of the lock held through a handle.
    pub(super) fn held_through(&self, fh: u64) -> Option<(SessionId, Zxid)> {
        if let Some(ticket) = self.tickets.ticket_of(fh) {
            let ticket = self.core.cluster.tree().ticket(ticket)?;
            return Some((ticket.session, ticket.token?));
        }
        let taken = self.holders.lock().through(fh);
        let tree = self.core.cluster.tree();
        let held = taken.into_iter().filter_map(|(session, (ino, owner))| {
            Some((session, tree.lock_token(ino, Owner { session, owner })?))
        });
        held.min()
    }
}
