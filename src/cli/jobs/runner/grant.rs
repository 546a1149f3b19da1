//! A granted lock, and the monitor that detects its loss.
//!
//! flock(2) returns neither the fencing token nor the session, so both are queried after the grant.
//! If the session lease is not valid at that moment, the lock is requested again in non-blocking
//! mode. That call waits for a session, and succeeds if the lock is still ours or is free.
//!
//! A host's lease lasts two thirds of the session timeout from its last confirmation, while the
//! cluster waits for the full timeout. A holder that loses its lease thus has one third of the
//! timeout to stop the job.

use super::lock_file::Lockable;
use super::lock_request::{AcquireError, LockRequest};
use crate::error::Error;
use crate::mount::LockStatus;
use crate::procfs::processes;
use crate::util::pidfd::wait_for_exit;
use crate::util::threads;
use crossbeam_channel::{Receiver, Sender, unbounded};
use rustix::time::{ClockId, clock_gettime};
use std::io;
use std::time::Duration;

/// The longest interval between two checks of the session.
const SESSION_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The interval between two lookups of the locked file's path.
const PATH_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A lock that was held when its status was queried.
pub struct Grant {
    /// The index of the locked file among the candidates.
    pub index: usize,
    /// The fencing token.
    pub token: u64,
    status: LockStatus,
    /// When the status was queried, on the clock of [`now`].
    queried_at: Duration,
}

/// The reason why a lock was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockLoss {
    /// The session lease has expired, and the cluster will end the session.
    Session,
    /// The host has opened a new session, which ended the old one.
    Superseded,
    /// The daemon is about to close the session, or has died and its successor will close it.
    Daemon,
    /// An operator has broken the lock.
    Broken,
    /// The lock file was removed, renamed or replaced.
    Displaced,
}

/// The result of one check: the time until which the lock is valid, or why it was lost.
type LeaseUpdate = Result<Duration, LockLoss>;

impl Grant {
    /// Acquires one of `files`, calling `on_queued` before it blocks.
    ///
    /// The inner result is `Ok(None)` if the lock was granted and lost immediately.
    pub fn acquire(
        request: &LockRequest,
        files: &[Lockable],
        on_queued: &dyn Fn(),
    ) -> Result<Result<Option<Grant>, AcquireError>, Error> {
        let index = match request.acquire(files, on_queued) {
            Ok(index) => index,
            Err(denied) => return Ok(Err(denied)),
        };
        let (mut queried_at, mut status) = (now(), query_status(&files[index])?);
        if status.session.is_none() && request.reacquire(&files[index]) {
            (queried_at, status) = (now(), query_status(&files[index])?);
        }
        Ok(Ok(status.token.map(|token| Grant { index, token, status, queried_at })))
    }

    /// Starts monitoring the lock on a separate thread, because a mount may be slow to answer.
    ///
    /// With `needs_name`, the lock also counts as lost when its path no longer resolves to the
    /// locked file. With `pauses`, the session can resume. Fails if a thread cannot be spawned.
    pub fn monitor(
        &self,
        locked: &Lockable,
        needs_name: bool,
        pauses: bool,
    ) -> io::Result<LockMonitor> {
        if pauses {
            locked.outlast_lease();
        }

        let (sender, updates) = unbounded();
        if needs_name {
            let (locked, sender) = (locked.clone(), sender.clone());
            let run = move || poll_path(&locked, &sender);
            threads::detach("name", run)?;
        }
        let _ = sender.send(lease_update(&self.status, &self.status, self.queried_at));
        let (locked, granted) = (locked.clone(), self.status.clone());
        let run = move || poll_session(&locked, &granted, pauses, &sender);
        threads::detach("session", run)?;
        Ok(LockMonitor {
            updates,
            valid_until: self.queried_at,
            timeout: self.status.timeout,
            outlasts_lease: false,
            lost: None,
        })
    }
}

fn query_status(locked: &Lockable) -> Result<LockStatus, Error> {
    let status = locked.status().and_then(|it| it.ok_or(io::ErrorKind::TimedOut.into()));
    status.map_err(Error::file("get the fencing token of", locked.path()))
}

/// Compares the `current` status with the one at the time of the grant.
fn lease_update(granted: &LockStatus, current: &LockStatus, queried_at: Duration) -> LeaseUpdate {
    if current.is_ending {
        Err(LockLoss::Daemon)
    } else if current.session.is_none() {
        Err(LockLoss::Session)
    } else if current.session != granted.session {
        Err(LockLoss::Superseded)
    } else if current.token != granted.token {
        Err(LockLoss::Broken)
    } else {
        Ok(queried_at + current.left)
    }
}

/// Polls the lock's status and sends updates. Continues after `LockLoss::Session`, because a later
/// loss of another kind can bring the kill deadline forward.
fn poll_session(
    locked: &Lockable,
    granted: &LockStatus,
    pauses: bool,
    updates: &Sender<LeaseUpdate>,
) {
    // The pidfd reports the daemon's exit at once. In another pid namespace the pid may name an
    // unrelated process, whose exit only causes an extra check.
    let mut daemon = processes::pidfd(granted.daemon).ok();
    loop {
        if wait_for_exit(daemon.as_ref(), SESSION_POLL_INTERVAL.min(granted.timeout / 12)) {
            daemon = None;
        }
        let queried_at = now();
        let update = match locked.status() {
            Ok(Some(current)) => lease_update(granted, &current, queried_at),
            // The daemon is paused. Its last answer stays valid until the lease it reported
            // expires.
            Ok(None) => continue,
            // It has crashed during the call. The next call shows whether the mount is kept.
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) if pauses && error.raw_os_error() == Some(LockStatus::DAEMON_AWAY) => {
                Err(LockLoss::Session)
            }
            Err(_) => Err(LockLoss::Daemon),
        };
        if updates.send(update).is_err() || update.is_err_and(|loss| loss != LockLoss::Session) {
            return;
        }
    }
}

/// Polls the lock's path. Runs on its own thread, because a lookup can block on the kernel's
/// directory lock.
fn poll_path(locked: &Lockable, updates: &Sender<LeaseUpdate>) {
    loop {
        std::thread::sleep(PATH_POLL_INTERVAL);
        if locked.is_at_path() == Some(false) {
            let _ = updates.send(Err(LockLoss::Displaced));
            return;
        }
    }
}

/// Tracks whether a granted lock is still held.
pub struct LockMonitor {
    updates: Receiver<LeaseUpdate>,
    /// The expiry of the session lease, on the clock of [`now`].
    valid_until: Duration,
    /// The session timeout.
    timeout: Duration,
    /// Whether an expired lease is no loss, because the job is paused instead.
    outlasts_lease: bool,
    /// The cause of the loss, and when it was detected.
    lost: Option<(LockLoss, Duration)>,
}

impl LockMonitor {
    /// Returns the cause if the lock is lost or may be lost. If the daemon does not answer, the
    /// lock counts as lost when the lease expires. A loss is permanent.
    pub fn loss(&mut self) -> Option<LockLoss> {
        for update in self.updates.try_iter() {
            match update {
                Ok(until) if self.lost.is_none() => self.valid_until = until,
                Ok(_) => {}
                Err(LockLoss::Session) if self.outlasts_lease => {
                    self.valid_until = self.valid_until.min(now());
                }
                Err(LockLoss::Displaced) if self.lost.is_some() => {}
                Err(loss) => self.lost = Some((loss, now())),
            }
        }
        if now() >= self.valid_until && !self.outlasts_lease {
            self.lost.get_or_insert((LockLoss::Session, self.valid_until));
        }
        self.lost.map(|(loss, _)| loss)
    }

    pub fn set_outlasts_lease(&mut self, outlasts_lease: bool) {
        self.outlasts_lease = outlasts_lease;
    }

    /// Returns when the job must stop running, unless its session is confirmed again. A pause comes
    /// early, so that no write of the job fails for the lease.
    pub fn expires(&self) -> Duration {
        let margin = if self.outlasts_lease { self.timeout / 50 } else { Duration::ZERO };
        self.valid_until.saturating_sub(margin)
    }

    /// Returns the time by which the job must be killed.
    ///
    /// When the lease expires, this leaves one twelfth of the session timeout for SIGKILL to take
    /// effect before another host can get the lock. It is earlier if the session is closed or
    /// replaced.
    pub fn kill_deadline(&self) -> Duration {
        let deadline = self.valid_until + self.timeout / 4;
        match self.lost {
            Some((LockLoss::Daemon, detected_at)) => deadline.min(detected_at + LockStatus::NOTICE),
            Some((LockLoss::Superseded, detected_at)) => detected_at,
            _ => deadline,
        }
    }
}

/// Returns the time since boot, including time spent suspended.
pub fn now() -> Duration {
    let now = clock_gettime(ClockId::Boottime);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_not_confirmed_in_time_counts_as_lost() {
        let (sender, updates) = unbounded();
        let monitor = |valid_until| LockMonitor {
            updates: updates.clone(),
            valid_until,
            timeout: Duration::from_secs(3),
            outlasts_lease: false,
            lost: None,
        };
        let (past, future) = (now(), now() + Duration::from_secs(60));
        assert_eq!(monitor(past).loss(), Some(LockLoss::Session));
        assert_eq!(monitor(future).loss(), None);
        sender.send(Ok(future)).unwrap();
        assert_eq!(monitor(past).loss(), None);
        sender.send(Err(LockLoss::Session)).unwrap();
        let mut lost = monitor(future);
        assert_eq!(lost.loss(), Some(LockLoss::Session));
        sender.send(Ok(future)).unwrap();
        assert_eq!(lost.loss(), Some(LockLoss::Session), "a loss is permanent");
        assert!(lost.kill_deadline() > future);
        sender.send(Err(LockLoss::Superseded)).unwrap();
        assert!(lost.loss().is_some() && lost.kill_deadline() <= now(), "no time is left");
    }
}
