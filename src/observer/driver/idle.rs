//! Lets the driver skip its ticks while nothing can time out.
//!
//! It then sleeps until its next keep-alive or probe. Every job wakes it, and brings the tick that
//! is overdue.

use super::{Driver, ObserverKind};

/// The longest sleep, in nanoseconds.
const SLEEP_MAX: u64 = 1_000_000_000;

impl Driver {
    /// Returns when the driver must run even if no job arrives.
    pub(super) fn wakes_at(&self) -> u64 {
        let session_due = match self.client.keep_alive_at() {
            Some(at) => at.min(self.client.deadline()),
            None if self.shared.config.guest == ObserverKind::Reader => u64::MAX,
            None => 0,
        };

        let due = session_due.min(self.health.next_probe_at()).min(self.now + SLEEP_MAX);
        if self.is_idle() { due.max(self.next_tick) } else { self.next_tick }
    }

    fn is_idle(&self) -> bool {
        let kind = self.shared.config.guest;
        let has_requests = !self.callbacks.is_empty() || self.client.is_busy();
        let is_current = self.upstream.is_some()
            && self.cluster_status.quorum
            && self.has_caught_up
            && !self.stall.is_behind();
        let is_registered = kind.is_relaxed() || self.interest_requests.registration_id.is_some();
        let caches = self.caching.is_on() && !self.slowness.is_slow(self.now);

        // A process releases its orphans at a tick.
        kind != ObserverKind::Process && !has_requests && is_current && is_registered && caches
    }
}
