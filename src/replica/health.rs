//! Decides what a replica does when its disk stalls, or when it cannot follow the log.
//!
//! A stall alone stops nothing, because committed entries are applied from memory. Both reactions
//! need evidence that the other replicas make progress. If all disks stall, nothing changes.
//!
//! * A stalled leader transfers leadership, once the followers have shown that they commit without
//!   it.
//! * A replica that stays behind its leader stops renewing sessions, so that their locks pass on.
//!
//! A log write that takes a second is a stall. A stalled follower takes entries until 64 MiB wait
//! for its disk, or until the term changes. A stalled leader appends an empty entry per heartbeat,
//! and transfers once ten have committed without its disk. A replica stays behind if it has applied
//! nothing for a second of a stall, or else for `session_timeout`.
//!
//! Applying from memory has these consequences:
//!
//! - Membership changes, a cluster's first entries and entries after a received snapshot wait for
//!   the local disk.
//! - A follower's visible index opens the leader's window and ends probing, as an acknowledgment
//!   does.
//! - A Raft snapshot can be ahead of the log. After a crash, the log then restarts after it.
//! - Observers get such entries from memory (`node/unsynced.rs`).

use super::context::Context;
use super::log::persistence::STALL;
use crate::session::signals::Position;
use crate::tree::{ReplicaId, Zxid};
use std::time::Duration;

/// The number of entries, one per heartbeat, that must commit in a row without a stalled leader's
/// disk. One is not enough: disks on shared storage do not stop or resume at the same instant.
const PROBES: u32 = 10;

/// A download counts as going on for this many nanoseconds after its last bytes.
const DOWNLOAD_GAP_MAX: u64 = 2_000_000_000;

/// A replica's ability to store and to apply the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    /// The age of the oldest unfinished log write, if it is a stall.
    pub disk_stalled_for: Option<Duration>,
    /// Whether the cluster commits entries that this replica does not apply.
    pub cannot_apply: bool,
}

/// Watches the applied index, and compares it with the leader's.
#[derive(Default)]
pub(super) struct HealthMonitor {
    health: Health,
    /// The visible index that the leader last reported.
    leader_index: Zxid,
    /// The applied index at the last update.
    applied: Zxid,
    /// Since when this replica is behind and has applied nothing.
    stuck_since: Option<u64>,
    /// The highest index that a barrier has had to wait for. Unlike `leader_index`, it does not
    /// travel behind the entries.
    read_index: Zxid,
    /// When this replica last applied an entry, or got a part of a message or snapshot.
    downloaded_at: Option<u64>,
    probes: Option<Probes>,
}

/// The empty entries with which a stalled leader tests its followers' disks.
struct Probes {
    term: u64,
    first: Zxid,
    last: Zxid,
    count: u32,
}

/// The next step of a leader whose disk has stalled.
pub(super) enum StallAction {
    /// Append an empty entry.
    Probe,
    TransferLeadership,
}

impl HealthMonitor {
    pub(super) fn health(&self) -> Health {
        self.health
    }

    /// Records a peer's visible index.
    pub(super) fn record_peer(&mut self, ctx: &Context, from: ReplicaId, visible: Zxid) {
        if ctx.leadership.leader == Some(from)
            && let Position::At(visible) = Position::decode(visible)
        {
            self.leader_index = visible;
        }
    }

    pub(super) fn record_read_index(&mut self, index: Zxid) {
        self.read_index = self.read_index.max(index);
    }

    pub(super) fn record_download(&mut self, now: u64) {
        self.downloaded_at = Some(now);
    }

    pub(super) fn downloaded_at(&self) -> Option<u64> {
        self.downloaded_at
    }

    fn is_downloading(&self, ctx: &Context) -> bool {
        self.downloaded_at.is_some_and(|at| ctx.now.monotonic < at + DOWNLOAD_GAP_MAX)
    }

    /// Returns whether this replica lacks committed entries, and is getting them.
    pub(super) fn is_catching_up(&self, ctx: &Context) -> bool {
        let is_held_up = self.health.cannot_apply && self.health.disk_stalled_for.is_some();
        let is_behind = ctx.applied < self.read_index.max(self.leader_index);

        is_behind && self.is_downloading(ctx) && !is_held_up
    }

    /// Updates the health. `stall` is the duration of the current stall, if there is one.
    pub(super) fn update(&mut self, ctx: &Context, stall: Option<u64>) {
        let now = ctx.now.monotonic;
        let is_behind = ctx.applied < self.leader_index.max(ctx.raw.raft.raft_log.committed);
        let is_stuck = is_behind && ctx.applied == self.applied;
        self.stuck_since = is_stuck.then(|| self.stuck_since.unwrap_or(now));
        if std::mem::replace(&mut self.applied, ctx.applied) < ctx.applied {
            self.record_download(now);
        }

        // With a working disk, a large entry or a snapshot may still be on its way.
        let limit = if stall.is_some() { STALL } else { ctx.config.session_timeout };
        self.health = Health {
            disk_stalled_for: stall.map(Duration::from_nanos),
            cannot_apply: self.stuck_since.is_some_and(|since| now - since >= limit),
        };
    }

    /// Returns what this replica must do if it leads with a stalled disk. Call once per heartbeat.
    pub(super) fn poll_leader(&mut self, ctx: &Context) -> Option<StallAction> {
        if !ctx.leadership.is_local || self.health.disk_stalled_for.is_none() {
            self.probes = None;
            return None;
        }

        let term = ctx.leadership.term;
        let log = &ctx.raw.raft.raft_log;
        let next = log.last_index() + 1;
        self.probes.take_if(|probes| probes.term != term || probes.first <= log.persisted);
        let probes = self.probes.get_or_insert(Probes { term, first: next, last: 0, count: 0 });
        if log.committed < probes.last || ctx.raw.raft.lead_transferee.is_some() {
            return None;
        }

        if probes.count == PROBES {
            self.probes = None;
            return Some(StallAction::TransferLeadership);
        }
        probes.last = next;
        probes.count += 1;
        Some(StallAction::Probe)
    }
}
