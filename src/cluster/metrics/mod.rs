//! The metrics that replicas and observers have in common.
//!
//! A host's page consists of its own figures, those of `HostMetrics`, and those of each
//! [`MetricSource`] that runs on it. The page is served without a login, so it holds no path,
//! content, command line or address, and no reader can make it expensive.

mod latency;
mod locks;

pub(crate) use latency::LatencyHistogram;

use super::activity::Activity;
use super::health::HealthSource;
use super::mount_host::HostedMounts;
use super::{Answer, Failure, Status};
use crate::tree::{Program, ReplicaId, Tree};
use crate::util::memory::resident_bytes;
use crate::util::prometheus::Page;
use locks::LockMetrics;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::{Duration, UNIX_EPOCH};

/// Upper bounds of the buckets for the latency of a change, in microseconds.
const CHANGE_BOUNDS: &[u64] = &[
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

/// A service that adds its metrics to its host's page.
pub trait MetricSource: Send + Sync {
    /// Returns metrics in the Prometheus text format, without waiting for a disk or the network.
    fn render(&self) -> String;
}

/// The state behind the common metrics.
pub(crate) struct HostMetrics {
    /// The times from the submission of a change to its answer.
    changes: LatencyHistogram,
    /// The same for the changes that the cluster has made or refused.
    decided: LatencyHistogram,
    pub mounts: HostedMounts,
    locks: LockMetrics,
    /// The start of this host, as time since the Unix epoch.
    started: Duration,
    sources: Mutex<Vec<Weak<dyn MetricSource>>>,
    health: Mutex<Option<Weak<dyn HealthSource>>>,
}

/// The current state of a host, from which the common metrics are rendered.
pub(crate) struct HostState<'a> {
    pub status: &'a Status,
    pub program: &'a Program,
    pub activity: Activity,
    pub tree: &'a RwLock<Tree>,
}

impl Default for HostMetrics {
    fn default() -> HostMetrics {
        HostMetrics {
            changes: LatencyHistogram::new(CHANGE_BOUNDS),
            decided: LatencyHistogram::new(&[]),
            mounts: HostedMounts::default(),
            locks: LockMetrics::default(),
            started: UNIX_EPOCH.elapsed().unwrap_or_default(),
            sources: Mutex::default(),
            health: Mutex::default(),
        }
    }
}

impl HostMetrics {
    /// Records the answer to a change, and the time that it took.
    pub fn record_change(&self, answer: &Answer, took: Duration) {
        self.changes.record(took);
        if matches!(answer, Ok(_) | Err(Failure::Refused(_))) {
            self.decided.record(took);
        }
    }

    pub fn add_source(&self, source: Weak<dyn MetricSource>) {
        let mut sources = self.sources.lock();
        sources.retain(|known| known.strong_count() > 0);
        sources.push(source);
    }

    pub fn set_health_source(&self, source: Weak<dyn HealthSource>) {
        *self.health.lock() = Some(source);
    }

    pub fn health_source(&self) -> Option<std::sync::Arc<dyn HealthSource>> {
        self.health.lock().as_ref().and_then(Weak::upgrade)
    }

    #[cfg(feature = "testing")]
    pub(crate) fn refresh_health(&self) {
        self.health_source().iter().for_each(|source| source.renew());
    }

    /// Returns the activity of a host without a log.
    pub fn activity(&self, round_trips: BTreeMap<ReplicaId, Duration>) -> Activity {
        let source = self.health_source();
        let health = source.as_ref().map(|source| source.health()).unwrap_or_default();
        let mut host = source.map(|source| source.host_facts()).unwrap_or_default();
        self.mounts.all().iter().for_each(|mount| mount.report(&mut host));

        Activity {
            host,
            health,
            decided: self.decided.count(),
            decision_time: self.decided.sum(),
            changes: self.changes.count(),
            change_time: self.changes.sum(),
            round_trips,
            resident_bytes: resident_bytes().unwrap_or_default(),
            ..Activity::default()
        }
    }

    /// Appends the common metrics and those of the sources to `page`, and returns its text. The
    /// caller must not hold the tree's lock.
    pub fn finish(&self, mut page: Page, host: HostState<'_>) -> String {
        let HostState { status, program, activity, tree } = host;
        let kind = if status.is_of_observer() { "observer" } else { "replica" };
        page.info(
            "build_info",
            "Always 1. The labels give this host's version, name and kind (replica or observer).",
            &[("version", &program.version), ("name", &status.name), ("kind", kind)],
        );
        page.gauge("start_time_seconds", "Unix time of the start.", self.started.as_secs());
        page.gauge("resident_memory_bytes", "Resident memory.", activity.resident_bytes);
        let is_mounted = status.mounted && !activity.host.is_own_mount_lost;
        page.gauge("is_mounted", "1 while the tree is mounted here.", u8::from(is_mounted));
        let is_offline = !activity.host.offline_mounts.is_empty();
        page.gauge(
            "is_offline",
            "1 while reads here wait, fail or are stale.",
            u8::from(is_offline),
        );
        let can_commit = status.quorum && activity.disks.outage.is_none();
        page.gauge("has_quorum", "1 while changes can commit.", u8::from(can_commit));
        let help = "Time from the submission of a change on this host to its answer.";
        self.changes.render(&mut page, "change_duration_seconds", help);
        let round_trips = status.members.iter().filter_map(|member| {
            Some((&*member.name, activity.round_trips.get(&ReplicaId(member.id))?.as_secs_f64()))
        });
        let help = "TCP round-trip time to a replica: the recent mean, or minimum on an observer.";
        page.gauges("peer_round_trip_seconds", help, "member", round_trips);
        self.locks.render(&mut page, tree);
        let mut text = page.finish();
        let sources = self.sources.lock().clone();
        text.extend(sources.iter().filter_map(Weak::upgrade).map(|source| source.render()));
        text
    }
}
