//! Conditions that need an operator although the cluster can commit.
//!
//! A daemon's monitor (`daemon/health/`) observes them, and the status carries them to `problems`,
//! which judges them. They travel in three groups, by who can know them: [`HostFacts`],
//! [`TreeFacts`], and the [`Health`] of all members. A report that asks several hosts takes each
//! group whole from one of them, so a new field only needs the right group.

pub(crate) mod failed_jobs;
pub(crate) mod failed_watchers;
pub(crate) mod fingerprint;
pub(crate) mod full_tree;
mod host;
pub(crate) mod observers;
pub(crate) mod overdue_jobs;
pub(crate) mod paths;
pub(crate) mod replaced_subtrees;
mod tree;
pub(crate) mod unsafe_locks;
pub(crate) mod unsaved_files;

pub(crate) use host::HostFacts;
pub(crate) use tree::TreeFacts;

use super::disk_stalls::DiskStall;
use super::notifications::{Facts, FailedNotification, Route};
use crate::util::prometheus::Page;
use crate::util::statvfs::statvfs;
use bincode::{Decode, Encode};
use failed_jobs::FailedJob;
use failed_watchers::FailedWatchers;
use observers::MissingObserver;
use overdue_jobs::PeriodicJob;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// A disk is filling up if less than this share is free, and also less than [`AMPLE_BYTES`].
const FREE_PERCENT_MIN: u64 = 10;
const AMPLE_BYTES: u64 = 20 << 30;

/// Why the replicas refuse to run an observer's backups, as its agent has last heard.
pub(crate) type AgentRefusal = Arc<parking_lot::Mutex<Option<String>>>;

/// The provider of a host's [`Health`].
pub(crate) trait HealthSource: Send + Sync {
    /// Returns the latest findings, without waiting for a disk, a mount or the network.
    fn health(&self) -> Health;

    /// Returns the findings that concern only this host, also without waiting.
    fn host_facts(&self) -> HostFacts;

    /// Sends a test message to the operator, and waits for the command.
    fn send_test_message(&self) -> Result<(), crate::error::Error>;

    /// Renews the findings ahead of their interval.
    #[cfg(feature = "testing")]
    fn renew(&self);
}

/// What a monitor finds in the whole cluster: its replicas, observers and jobs. An observer knows
/// nothing of the replicas' disks, links and mounts, and can ask the leader for this group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Health {
    pub disks: Vec<DiskSpace>,
    pub stalled_disks: Vec<DiskStall>,
    /// On an observer, the ids of the members that its replica does not hear from.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable_replicas: Vec<u64>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub blocked_links: BTreeSet<BlockedLink>,
    /// The replicas that are behind this one, and apply nothing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stuck_replicas: Vec<String>,
    /// The replicas that need longer to catch up than a lock survives without a quorum.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub slow_replicas: Vec<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub clones: BTreeSet<ClonedHost>,
    pub lost_mounts: Vec<LostMount>,
    pub wrong_key_files: Vec<WrongKeyFile>,
    /// The replicas that trust both keys of a rotation.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rotating_key: Vec<String>,
    /// The replicas that are at another step of a rotation than this one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differing_keys: Vec<String>,
    /// An observer is told only of those with an older key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_keys: Vec<OtherKey>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differing_settings: Vec<DifferingSetting>,
    pub missing_observers: Vec<MissingObserver>,
    pub failed_jobs: Vec<FailedJob>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_watchers: Vec<FailedWatchers>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub overdue_jobs: Vec<PeriodicJob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old_ensemble: Option<OldEnsemble>,
    /// By replica, for those that can send messages.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub notify_routes: BTreeMap<String, Route>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub failed_notifications: BTreeSet<FailedNotification>,
    /// The problems that only one host can see, as the hosts have passed them on.
    #[serde(skip)]
    pub host_problems: Vec<Facts>,
    /// By replica, for those that have reported it.
    #[serde(skip)]
    pub listeners: BTreeMap<String, ListenerOffer>,
    /// The names of all expected observers.
    #[serde(skip)]
    pub observers: Arc<BTreeSet<String>>,
}

/// The space in the filesystem of a replica's data directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DiskSpace {
    pub member: String,
    pub free_bytes: u64,
    /// The used and the free bytes. As in the percentage of `df`, root's reserve does not count.
    pub size_bytes: u64,
    pub filling: bool,
    /// While it is filling, the size of the files of `backup` directories on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spool_bytes: Option<u64>,
}

/// Two running replicas, of which one cannot send to the other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct BlockedLink {
    pub from: String,
    pub to: String,
}

/// A machine that runs with a copy of another's data or state directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClonedHost {
    /// Its host name or address.
    pub machine: String,
    pub original: String,
    pub is_replica: bool,
}

impl fmt::Display for ClonedHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClonedHost { machine, original, is_replica } = self;
        match is_replica {
            true => write!(f, "{machine} runs a clone of replica {original}, which is refused"),
            false => write!(f, "{machine} is a clone of observer {original}, and makes no backups"),
        }
    }
}

impl ClonedHost {
    pub fn remedy(&self) -> &'static str {
        if self.is_replica {
            return "stop keepfs on the clone, and remove its data directory";
        }
        "stop keepfs on the clone, remove its state directory, and enroll it under its own name; \
         if it replaces the original, remove only the file `machine` there"
    }
}

/// A mount point at which a running daemon should serve the tree, and does not.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LostMount {
    pub host: String,
    pub path: String,
}

/// A mount of this host that has not been current for `op_timeout`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OfflineMount {
    pub path: String,
    pub fails_reads: bool,
    /// Whether reads of contents wait.
    #[serde(default)]
    pub holds_reads: bool,
}

impl fmt::Display for OfflineMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let effect = match () {
            () if self.fails_reads => "fail",
            () if self.holds_reads => "wait",
            () => "may be stale",
        };
        write!(f, "{} is offline: reads {effect} until it is current again", self.path)
    }
}

/// A process of this host that ran under a lock when the session's lease ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SignaledProcess {
    pub pid: u32,
    pub name: String,
    pub effect: SignalEffect,
    /// The path of the lock in the tree.
    pub lock: Option<String>,
    /// Whether the freezer has paused it, and not SIGSTOP.
    #[serde(default)]
    pub frozen: bool,
    /// Whether a kill is for a SIGTERM during the pause, and not for a lost lock.
    #[serde(default)]
    pub was_told_to_stop: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, Encode, Decode)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SignalEffect {
    Stopped,
    Continued,
    Killed,
    Warned,
    Refused,
}

impl fmt::Display for SignaledProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lock = self.lock.as_ref().map_or("its lock".into(), |it| format!("its lock on {it}"));
        let method = if self.frozen { "the freezer" } else { "SIGSTOP" };

        write!(f, "process {} ({}) ", self.pid, self.name)?;
        match self.effect {
            SignalEffect::Stopped => {
                write!(f, "is stopped until the cluster confirms {lock} (paused with {method})")
            }
            SignalEffect::Continued => write!(f, "continues: {lock} is confirmed"),
            SignalEffect::Killed if self.was_told_to_stop => write!(
                f,
                "was killed: it got SIGTERM while it was paused, and the cluster did not confirm \
                 {lock} in time for it to handle that"
            ),
            SignalEffect::Killed => write!(f, "was killed because it has lost {lock}"),
            SignalEffect::Warned => {
                write!(f, "is an interactive shell, and was warned about {lock}")
            }
            SignalEffect::Refused => {
                write!(f, "may have lost {lock}, and this daemon may not signal it")
            }
        }
    }
}

/// A replica's values of the settings on which all replicas should agree, by name.
pub(crate) type SharedSettings = BTreeMap<String, String>;

/// One of the [`SharedSettings`], for which `host` has another value than this replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DifferingSetting {
    pub host: String,
    pub setting: String,
}

/// A member that answers, but has no key in common with this replica.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct OtherKey {
    /// Its id.
    pub member: u64,
    pub difference: KeyDifference,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum KeyDifference {
    /// This replica has retired the member's key.
    Older,
    /// The member has retired this replica's key.
    Newer,
    Unrelated,
}

/// A key file that does not hold the cluster's key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WrongKeyFile {
    pub host: String,
    pub path: String,
    pub reason: String,
}

impl fmt::Display for WrongKeyFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WrongKeyFile { host, path, reason } = self;
        write!(f, "the key file {path} of {host} is wrong: {reason}")
    }
}

/// The ZooKeeper listener of this host, which cannot open its ports after a cut-over.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClosedListener {
    pub host: String,
    pub reason: String,
}

impl fmt::Display for ClosedListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} serves no ZooKeeper clients, and keeps trying: {}", self.host, self.reason)
    }
}

/// What a ZooKeeper listener lets its clients do, or what they need of one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ListenerOffer {
    pub features: BTreeSet<ListenerFeature>,
    pub request_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ListenerFeature {
    Serves,
    Tls,
    Sasl,
    Kerberos,
    ShortPrincipals,
    X509,
    SuperDigest,
    SkipAcl,
    Ttl,
    ReadOnly,
}

/// The ZooKeeper ensemble that this cluster has replaced, and that serves again.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct OldEnsemble {
    /// The quorum address of its leader.
    pub leader: String,
}

impl fmt::Display for OldEnsemble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the old ZooKeeper ensemble serves again, led by {}: stop it", self.leader)
    }
}

impl Health {
    /// Renders a replica's metrics. The name of a job is a path in the tree, so it is left out.
    pub fn metrics(&self) -> String {
        let mut page = Page::new("keepfs");

        let mut per_disk = |name, help, value: fn(&DiskSpace) -> u64| {
            let values = self.disks.iter().map(|disk| (&*disk.member, value(disk)));
            page.gauges(name, help, "member", values);
        };
        per_disk("disk_free_bytes", "Free space for a member's data.", |it| it.free_bytes);
        per_disk("disk_size_bytes", "Used and free space of that disk.", |it| it.size_bytes);
        per_disk("disk_filling", "1 while that disk is filling up.", |it| it.filling.into());

        let lost = BTreeSet::from_iter(self.lost_mounts.iter().map(|mount| &mount.host));
        let mut hosts = lost.clone();
        hosts.extend(self.disks.iter().map(|disk| &disk.member).chain(self.observers.iter()));
        let values = hosts.into_iter().map(|host| (host.as_str(), u8::from(lost.contains(host))));
        page.gauges("mount_lost", "1 while a running host has lost its mount.", "host", values);

        let missing = BTreeSet::from_iter(self.missing_observers.iter().map(|it| &it.host));
        let values = self.observers.iter().map(|it| (it.as_str(), u8::from(missing.contains(it))));
        let help = "1 while an expected observer has no session.";
        page.gauges("observer_missing", help, "host", values);

        let help = "Replicas whose key file lacks the cluster's key.";
        page.gauge("wrong_key_files", help, self.wrong_key_files.len());

        let help = "1 while the ZooKeeper ensemble from before the cut-over serves again.";
        page.gauge("old_ensemble_serving", help, u8::from(self.old_ensemble.is_some()));

        page.gauge("failed_jobs", "Jobs in /once whose last run failed.", self.failed_jobs.len());
        page.finish()
    }
}

impl DiskSpace {
    pub fn new(member: String, used_bytes: u64, free_bytes: u64) -> DiskSpace {
        let size_bytes = used_bytes.saturating_add(free_bytes);
        let filling = free_bytes < AMPLE_BYTES.min(size_bytes / 100 * FREE_PERCENT_MIN);
        DiskSpace { member, free_bytes, size_bytes, filling, spool_bytes: None }
    }

    /// Measures the filesystem of `path`.
    pub fn of(member: String, path: &Path) -> Option<DiskSpace> {
        let stats = statvfs(path).ok()?;
        let used = stats.f_blocks.saturating_sub(stats.f_bfree).saturating_mul(stats.f_frsize);
        let free = stats.f_bavail.saturating_mul(stats.f_frsize);
        Some(DiskSpace::new(member, used, free))
    }

    pub fn is_filling(path: &Path) -> bool {
        DiskSpace::of(String::new(), path).is_some_and(|it| it.filling)
    }
}
