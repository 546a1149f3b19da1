//! A deterministic simulator that runs a whole cluster in one thread.
//!
//! It drives the real [`Replica`], [`Tree`] and observer. Time, network, disks, clocks, faults and
//! clients are simulated from one seeded generator, so a seed always reproduces the same run (see
//! [`Report::trace`]). A checker verifies the safety invariants throughout.
//!
//! ```text
//! event queue -> Event -> Replica::step -> Effects -> new events
//!                                             |-> workload -> new requests
//!                                             '-> checker
//! ```
//!
//! [`run`] injects faults for [`Settings::length`], lets the cluster recover, and then requires
//! that operations succeed and that all members end with the same tree.
//!
//! In a *trial*, the seed chooses the kind of cluster: three or five replicas, observers, paused
//! lock holders or ZooKeeper's clients. It also chooses each host's timeouts, and some or all of
//! these faults. Four in ten runs end with one fault that lasts.
//!
//! - Network: Partitions, loss, duplicates and reordering. One direction of a connection is slow,
//!   or is held for up to 5 s and then delivers in order, also after its successor has opened.
//! - Process: Pauses, orderly stops, upgrades, and kills whose unsynced writes stay readable until
//!   a power cut. The next process may resume the session.
//! - Host: Power cuts, clock jumps, and disks that hang, fail, are lost or are rolled back. An
//!   observer may start from a cache of another history.
//! - Cluster: Changes of members, transfers of leadership, and lulls in which the ticks rest.
//!
//! A *slow trial* asserts progress instead, on disks and links that stay slow
//! (`world/progress.rs`).

mod check;
mod env;
mod host;
mod layout;
mod observer;
mod process;
mod rng;
mod trace;
#[cfg(feature = "testing")]
pub mod trials;
mod workload;
mod world;

pub use world::{run, run_with_zookeeper};

#[cfg(doc)]
use crate::{replica::Replica, tree::Tree};

/// The deferred work done per entry. It is small so that session cleanup spans several entries.
pub(crate) const WORK_IN_ONE_ENTRY: usize = 2;

pub(crate) const MICROSECOND: u64 = 1_000;
pub(crate) const MILLISECOND: u64 = 1_000 * MICROSECOND;
pub(crate) const SECOND: u64 = 1_000 * MILLISECOND;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The number of initial members.
    pub replicas: usize,
    /// The number of clients on each host.
    pub clients: usize,
    /// The number of observers, which read, append and take locks.
    pub observers: usize,
    /// The simulated duration of the workload and faults, in nanoseconds, excluding recovery.
    pub length: u64,
    /// Whether to inject kills, power cuts, stops, partitions, delays, pauses and other faults.
    /// Without faults, no operation may fail.
    pub faults: bool,
    /// Whether to inject only one kind of fault: pausing one replica at a time while its client
    /// holds a lock and keeps writing under it.
    pub sleepers: bool,
    /// The number of entries between a host's snapshots.
    pub snapshot_every: u64,
    /// Whether to keep the trace lines as well as their hash.
    pub keep_trace: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            replicas: 3,
            clients: 3,
            observers: 0,
            length: 15 * SECOND,
            faults: true,
            sleepers: false,
            snapshot_every: 100,
            keep_trace: false,
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    /// The hash of the trace. It is equal for equal seeds and settings.
    pub trace: u64,
    /// The trace lines, if [`Settings::keep_trace`] was set.
    pub lines: Vec<String>,
    /// The invariant violations. Empty if the run passed.
    pub violations: Vec<String>,
    pub counts: Counts,
}

/// Event counts, with which a test can check that a run exercised what it was meant to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Log entries applied on at least one host.
    pub entries: u64,
    /// Requests submitted by clients.
    pub asked: u64,
    /// Workload requests that succeeded.
    pub answered: u64,
    /// Files created by migrating clients.
    pub travelled: u64,
    /// Observer reads that were checked for staleness.
    pub looks: u64,
    /// Locks and tickets acquired.
    pub held: u64,
    /// Successful writes under a lock.
    pub guarded: u64,
    pub crashes: u64,
    pub partitions: u64,
    /// Hosts that joined the cluster.
    pub joined: u64,
    /// Hosts that left the cluster.
    pub left: u64,
    /// Restarts with an empty disk.
    pub disks_lost: u64,
    /// Restarts with a rolled-back disk.
    pub disks_put_back: u64,
    /// Increases of the cluster's feature level.
    pub raised: u64,
    /// Hosts that stopped or failed to start because their version was too old.
    pub too_old: u64,
    /// Sessions that were closed, expired, or replaced after a restart.
    pub sessions_ended: u64,
    pub snapshots_taken: u64,
    /// Snapshots installed on lagging replicas.
    pub snapshots_restored: u64,
}

/// The observations of the clients of [`run_with_zookeeper`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZooKeeperCounts {
    /// Successful responses.
    pub responses: u64,
    /// Watch events.
    pub events: u64,
    /// Sessions that were resumed on a new connection.
    pub resumed: u64,
    /// Sessions that expired.
    pub expired: u64,
}
