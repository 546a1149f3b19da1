//! The state of a replica's process, which ends with it.

use super::check::rounds::Rounds;
use super::env::mounts::Mount;
use crate::replica::Replica;
use crate::tree::{SessionId, Tree, Zxid};
use std::collections::BTreeMap;

pub(super) struct Running {
    pub replica: Replica,
    pub tree: Tree,
    pub session: Option<SessionId>,
    /// The index of its latest snapshot.
    pub snapshot: u64,
    pub snapshotting: bool,
    pub mount: Mount,
    /// The replica's next timer, on the host's clock.
    pub wakes_at: Option<u64>,
    pub ticker: Ticker,
    pub stop: Option<Stop>,
    /// Whether it serves the host's clients. That ends before the process does.
    pub is_mounted: bool,
    pub rounds: Rounds,
    /// The unanswered barriers, by request id.
    pub barriers: BTreeMap<u64, BarrierStart>,
    /// When each host sent the report of its visible index that arrived last.
    pub reports_sent_at: BTreeMap<usize, u64>,
}

pub(super) struct BarrierStart {
    /// The simulated time.
    pub at: u64,
    /// The last entry that any host had committed by then.
    pub committed: Zxid,
}

/// When a replica is ticked. All times are on the host's clock.
#[derive(Default)]
pub(super) struct Ticker {
    pub next_tick: u64,
    pub rest_ends: u64,
    /// Whether the replica has had other work than its peers' messages since the last tick.
    pub is_busy: bool,
    /// The time of the earliest timer that is scheduled.
    pub timer: Option<u64>,
}

impl Ticker {
    pub fn deadline(&self) -> u64 {
        if self.is_busy { self.next_tick } else { self.next_tick.max(self.rest_ends) }
    }
}

/// An orderly stop in progress.
#[derive(Clone, Copy)]
pub(super) struct Stop {
    pub phase: Phase,
    /// The simulated time at which the phase is no longer waited for.
    pub deadline: u64,
}

#[derive(Clone, Copy)]
pub(super) enum Phase {
    HandingOver,
    ClosingSession,
    Resigning,
    OutlastingLeases,
}
