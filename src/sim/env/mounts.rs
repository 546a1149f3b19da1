//! A simulated mount: its visible index and its read lease.

use crate::session::read_lease::{Barrier, LeaseState};
use crate::tree::Zxid;

/// A host's mount. It is recreated at each start.
#[derive(Default)]
pub(crate) struct Mount {
    /// The maximum delay until an applied change is visible, in nanoseconds.
    pub delay: u64,
    /// The simulated time at which it was mounted.
    pub started_at: u64,
    visible: Zxid,
    /// Whether it has dropped its cache, and serves no more reads.
    pub has_ended: bool,
    pub lease: LeaseState,
    /// The barrier in flight.
    pub barrier: Option<Barrier>,
    /// The barrier that is applied, with the index that must become visible.
    pub applied_barrier: Option<(Barrier, Zxid)>,
}

impl Mount {
    pub fn new(delay: u64, started_at: u64) -> Mount {
        Mount { delay, started_at, ..Mount::default() }
    }

    pub fn end(&mut self) {
        self.has_ended = true;
    }

    pub fn set_visible(&mut self, zxid: Zxid) {
        self.visible = self.visible.max(zxid);
    }

    /// Starts the lease of a barrier that has become visible. `now` is on the host's clock.
    pub fn finish_barrier(&mut self, now: u64) {
        if let Some((barrier, _)) = self.applied_barrier.take_if(|(_, at)| *at <= self.visible) {
            self.lease.on_visible(barrier, now);
        }
    }

    /// Returns whether a plain read would miss the write at `at` without waiting.
    pub fn serves_stale(&self, at: Zxid, now: u64) -> bool {
        !self.has_ended && self.lease.left(now) > 0 && at > self.visible
    }

    /// Returns whether a read would see the write at index `at`.
    pub fn is_visible(&self, at: Zxid) -> bool {
        at <= self.visible
    }
}
