//! A host's throughput, latency, memory and health, as typed figures.

use super::disk_stalls::DiskHealth;
use super::health::{Health, HostFacts};
use crate::tree::ReplicaId;
use std::collections::BTreeMap;
use std::time::Duration;

/// A reading of a host's counters. They start at zero with the process, so a rate or a mean is
/// computed from two readings.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Activity {
    /// The number of changes that were submitted on this host and answered, with any outcome.
    pub changes: u64,
    /// The sum of their latencies.
    pub change_time: Duration,
    /// The number of log syncs. An observer has no log.
    pub log_syncs: u64,
    /// The sum of their durations.
    pub log_sync_time: Duration,
    /// The network round-trip time to each replica that this host is connected to.
    pub round_trips: BTreeMap<ReplicaId, Duration>,
    /// The resident memory of the process.
    pub resident_bytes: u64,
    /// The number of `changes` that the cluster has made or refused. The others found no quorum,
    /// or have no known outcome.
    pub(crate) decided: u64,
    /// The sum of their latencies.
    pub(crate) decision_time: Duration,
    pub(crate) host: HostFacts,
    pub(crate) disks: DiskHealth,
    pub(crate) health: Health,
}
