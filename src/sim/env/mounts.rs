//! A simulated mount: its visible index, its early acks and its read lease.

use crate::replica::ReadGate;
use crate::session::read_lease::{Barrier, LeaseState};
use crate::sim::MILLISECOND;
use crate::tree::{Ino, Zxid};
use std::cell::RefCell;
use std::collections::BTreeMap;

pub(crate) const VISIBILITY_TIMEOUT: u64 = 200 * MILLISECOND;

/// A host's mount. It is recreated at each start.
#[derive(Default)]
pub(crate) struct Mount {
    /// The maximum delay until an applied change is visible, in nanoseconds.
    pub delay: u64,
    /// The simulated time at which it was mounted.
    pub started_at: u64,
    visible: Zxid,
    /// The file written by each entry that was acknowledged early. Reads are blocked until `until`.
    early_acks: BTreeMap<Zxid, Ino>,
    until: u64,
    pub lease: LeaseState,
    /// The barrier in flight.
    pub barrier: Option<Barrier>,
    /// The barrier that is applied, with the index that must become visible.
    pub applied_barrier: Option<(Barrier, Zxid)>,
}

/// The read gate for one call of `Replica::ready`, which records the early acks given.
pub(crate) struct RecordingGate {
    willing: bool,
    early_acks: RefCell<Vec<(Zxid, Ino)>>,
}

impl ReadGate for RecordingGate {
    fn pledge(&self, zxid: Zxid, files: &[Ino]) -> bool {
        if self.willing {
            let entries = zxid - (files.len() as Zxid - 1)..=zxid;
            self.early_acks.borrow_mut().extend(entries.zip(files.iter().copied()));
        }
        self.willing
    }
}

impl Mount {
    pub fn new(delay: u64, started_at: u64) -> Mount {
        Mount { delay, started_at, ..Mount::default() }
    }

    /// Returns whether the mount can be slower than the visibility timeout.
    pub fn lags(&self) -> bool {
        self.delay > VISIBILITY_TIMEOUT
    }

    pub fn gate(&self, willing: bool) -> RecordingGate {
        RecordingGate { willing, early_acks: RefCell::default() }
    }

    pub fn record_early_acks(&mut self, gate: RecordingGate, now: u64) {
        let acks = gate.early_acks.into_inner();
        if !acks.is_empty() {
            self.early_acks.extend(acks);
            // The host's clock may run fast.
            self.until = now + VISIBILITY_TIMEOUT * 98 / 100;
        }
    }

    pub fn set_visible(&mut self, zxid: Zxid) {
        self.visible = self.visible.max(zxid);
        self.early_acks = self.early_acks.split_off(&(self.visible + 1));
    }

    /// Starts the lease of a barrier that has become visible. `now` is on the host's clock.
    pub fn finish_barrier(&mut self, now: u64) {
        if let Some((barrier, _)) = self.applied_barrier.take_if(|(_, at)| *at <= self.visible) {
            self.lease.on_visible(barrier, now);
        }
    }

    /// Returns whether a plain read would miss the write at `at` without waiting.
    pub fn serves_stale(&self, (at, file): (Zxid, Ino), now: u64) -> bool {
        self.lease.left(now) > 0 && at > self.visible && self.early_acks.get(&at) != Some(&file)
    }

    /// Returns whether a read of `file` now would see the write at index `at`, given the `applied`
    /// index.
    pub fn is_visible(&self, (at, file): (Zxid, Ino), applied: Zxid, now: u64) -> bool {
        let is_acked = self.early_acks.get(&at) == Some(&file);
        at <= self.visible || is_acked && (at <= applied || now < self.until)
    }
}
