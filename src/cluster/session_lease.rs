//! A client's local view of its session lease.
//!
//! Each read compares the deadline with the clock. A host that was paused therefore sees its lease
//! as expired at once, before the thread that renews it has run.

use super::clock;
use crate::tree::{SessionId, Tree};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The current session and the deadline of its lease. Any thread may read it; only one may write.
#[derive(Default)]
pub struct SessionLease {
    /// The session id, or 0 if there is none.
    session: AtomicU64,
    /// The end of the lease, in nanoseconds of `CLOCK_BOOTTIME`.
    deadline: AtomicU64,
}

impl SessionLease {
    /// Returns the session, or `None` if there is none or its lease has expired.
    pub fn session(&self) -> Option<SessionId> {
        self.session_at(clock::now())
    }

    /// Returns the session until it is known to have ended, even if its lease has expired.
    pub(crate) fn last_session(&self) -> Option<SessionId> {
        Some(SessionId(self.session.load(Ordering::Acquire))).filter(|it| *it != SessionId::NONE)
    }

    pub(crate) fn deadline(&self) -> u64 {
        self.deadline.load(Ordering::Acquire)
    }

    /// Returns the nanoseconds until the lease expires unless it is renewed; 0 without a valid
    /// lease.
    pub fn left(&self) -> u64 {
        let now = clock::now();
        let deadline = self.deadline.load(Ordering::Acquire);
        self.session_at(now).map_or(0, |_| deadline.saturating_sub(now))
    }

    /// Returns the session's timeout in milliseconds, or the `configured` one if there is no
    /// session. They differ if the session was resumed after a change of the setting.
    pub(crate) fn timeout_ms(&self, tree: &Tree, configured: Duration) -> u64 {
        let own = self.session().and_then(|session| tree.session_timeout_ms(session));
        own.map_or(configured.as_millis() as u64, u64::from)
    }

    pub(crate) fn session_at(&self, now: u64) -> Option<SessionId> {
        // Load the deadline first. The session loaded after it is then the one that the deadline
        // belongs to, or a newer one whose own deadline is later.
        let deadline = self.deadline.load(Ordering::Acquire);
        let session = self.session.load(Ordering::Acquire);
        (session != 0 && now < deadline).then_some(SessionId(session))
    }

    /// Starts the lease of a new session. `deadline` is on the scale of [`clock::now`].
    pub fn begin(&self, session: SessionId, deadline: u64) {
        if self.session.load(Ordering::Acquire) != session.0 {
            self.end();
        }
        self.deadline.store(deadline, Ordering::Release);
        self.session.store(session.0, Ordering::Release);
    }

    /// Renews the current session's lease until `deadline`.
    pub fn extend(&self, deadline: u64) {
        self.deadline.store(deadline, Ordering::Release);
    }

    /// Ends the lease immediately.
    pub fn end(&self) {
        self.session.store(0, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_valid_until_its_deadline() {
        let lease = SessionLease::default();
        assert_eq!(lease.session_at(0), None);
        lease.begin(SessionId(7), 100);
        assert_eq!(lease.session_at(99), Some(SessionId(7)));
        assert_eq!(lease.session_at(100), None);
        lease.extend(200);
        assert_eq!(lease.session_at(100), Some(SessionId(7)));
        lease.end();
        assert_eq!(lease.session_at(100), None);
    }
}
