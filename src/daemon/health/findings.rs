//! What a health monitor has found.

use super::host_problems::HostProblems;
use super::mount_table::MountTable;
use super::peer_faults::{PeerFaults, Position};
use super::tree_scan::TreeScan;
use crate::backup::transfer::s3::directory_in;
use crate::cluster::Cluster;
use crate::cluster::Status;
use crate::cluster::health::{
    AgentRefusal, BlockedLink, ClonedHost, ClosedListener, DifferingSetting, DiskSpace, Health,
    HealthSource, HostFacts, ListenerOffer, LostMount, OldEnsemble, SharedSettings, WrongKeyFile,
};
use crate::cluster::metrics::MetricSource;
use crate::cluster::notifications::{Facts, FailedNotification, Route};
use crate::daemon::notify::Notifier;
use crate::error::Error;
use crate::report::problems;
use crate::tree::Zxid;
use crate::zookeeper::ListenerState;
use crate::zookeeper::follow::former;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How long a replica's report is valid.
pub(super) const REPORT_LIFETIME: Duration = Duration::from_secs(15);
/// The most cloned observers that a replica names.
const CLONES_MAX: usize = 16;

/// What only a replica itself can see. It travels as JSON.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Report {
    pub disk: Option<DiskSpace>,
    pub lost_mount: Option<LostMount>,
    pub wrong_key_file: Option<WrongKeyFile>,
    pub key_ids: Vec<String>,
    pub listener: Option<ListenerOffer>,
    pub settings: SharedSettings,
    /// The links to and from this replica that carry nothing, also those of stopped peers.
    pub blocked_links: Vec<BlockedLink>,
    pub applied: Option<Zxid>,
    pub clones: Vec<ClonedHost>,
    pub notify_route: Option<Route>,
    #[serde(default)]
    pub failed_notifications: BTreeSet<FailedNotification>,
    /// Those of this replica, and of the observers that have called it.
    #[serde(default)]
    pub host_problems: Vec<Facts>,
}

struct Received {
    report: Report,
    at: Instant,
    faults: PeerFaults,
}

/// The state of a host's ZooKeeper listener.
pub(super) type Listener = Arc<Mutex<ListenerState>>;

pub(super) struct Findings {
    pub cluster: Arc<dyn Cluster>,
    pub wrong_key_file: Mutex<Option<WrongKeyFile>>,
    pub agent_refusal: AgentRefusal,
    pub host_problems: Arc<HostProblems>,
    /// `None` on an observer.
    notifier: Option<Arc<Notifier>>,
    old_ensemble: Mutex<Option<OldEnsemble>>,
    name: String,
    /// How long a lock survives without a quorum: a lease, less a keep-alive and an election.
    lock_survival: Duration,
    mount: Option<PathBuf>,
    mount_table: Mutex<MountTable>,
    was_mount_lost: AtomicBool,
    listener: Option<Listener>,
    scan: Mutex<TreeScan>,
    /// By the replica's name, including this one's.
    reports: Mutex<BTreeMap<String, Received>>,
    /// The cloned observers, and when each has last called.
    clones: Mutex<BTreeMap<ClonedHost, Instant>>,
}

impl Findings {
    pub fn new(
        cluster: Arc<dyn Cluster>,
        mount: Option<PathBuf>,
        listener: Option<Listener>,
        notifier: Option<Arc<Notifier>>,
    ) -> Findings {
        let status = cluster.status();
        Findings {
            name: status.name,
            lock_survival: Duration::from_millis(status.session_timeout_ms / 2),
            cluster,
            wrong_key_file: Mutex::default(),
            agent_refusal: AgentRefusal::default(),
            host_problems: Arc::default(),
            notifier,
            old_ensemble: Mutex::default(),
            mount,
            mount_table: Mutex::new(MountTable::open()),
            was_mount_lost: AtomicBool::new(false),
            listener,
            scan: Mutex::default(),
            reports: Mutex::default(),
            clones: Mutex::default(),
        }
    }

    /// Examines the mount, and the tree if it has changed.
    pub fn refresh(&self) {
        self.was_mount_lost.store(self.examine_mount().is_some(), Ordering::Relaxed);
        if let Some(host) = self.cluster.mount_host() {
            host.0.mounts().all().iter().for_each(|mount| mount.examine_locks());
        }

        let mut scan = self.scan.lock().clone();
        scan.update(&*self.cluster);
        *self.scan.lock() = scan;
    }

    /// Returns this host's mount if it is lost. A loss is confirmed first, so that a new mount
    /// never says that it is not mounted.
    pub fn lost_mount(&self) -> Option<LostMount> {
        self.was_mount_lost.load(Ordering::Relaxed).then(|| self.examine_mount()).flatten()
    }

    /// May block for seconds.
    pub fn look_for_old_ensemble(&self) {
        let before = self.old_ensemble.lock().clone();
        let found = former::find_leader(&*self.cluster, before.is_some())
            .map(|leader| OldEnsemble { leader });

        if let Some(ensemble) = found.as_ref().filter(|_| found != before) {
            log::error!("{ensemble}");
        }
        *self.old_ensemble.lock() = found;
    }

    pub fn add_report(&self, member: &str, report: Report) {
        let applied_here = self.cluster.tree().zxid();
        let status = (!report.blocked_links.is_empty()).then(|| self.cluster.status());
        let members = status.map_or(Vec::new(), |status| status.members);
        let runs = |name: &str| members.iter().any(|it| it.name == name && it.reachable);
        let blocked = report.blocked_links.iter().filter(|it| runs(&it.from) && runs(&it.to));

        let mut reports = self.reports.lock();
        let mut faults = reports.remove(member).map(|it| it.faults).unwrap_or_default();
        faults.note_links(blocked.cloned());
        faults.note_progress(report.applied, applied_here);

        let at = Instant::now();
        if let Some(applied) = report.applied {
            let others = reports.values().filter_map(|other| other.report.applied);
            let newest = others.fold(applied_here, Zxid::max);
            faults.note_position(Position { at, applied, newest }, self.lock_survival);
        }
        reports.insert(member.to_owned(), Received { report, at, faults });
    }

    pub fn add_clone(&self, clone: ClonedHost) {
        let mut clones = self.clones.lock();
        clones.insert(clone, Instant::now());
        if clones.len() > CLONES_MAX {
            clones.pop_last();
        }
    }

    pub fn clones(&self) -> Vec<ClonedHost> {
        let mut clones = self.clones.lock();
        clones.retain(|_, at| at.elapsed() < REPORT_LIFETIME);
        clones.keys().cloned().collect()
    }

    /// Asks the mount table, because a call on the mount could block. The FUSE connection alone
    /// does not tell: it outlives `umount` while a container holds the filesystem.
    fn examine_mount(&self) -> Option<LostMount> {
        let point = self.mount.as_ref()?;
        let is_displaced = self.mount_table.lock().is_displaced(point);

        (is_displaced || !self.cluster.status().mounted)
            .then(|| LostMount { host: self.name.clone(), path: point.display().to_string() })
    }
}

impl HealthSource for Findings {
    #[cfg(feature = "testing")]
    fn renew(&self) {
        self.refresh();
    }

    fn send_test_message(&self) -> Result<(), Error> {
        let none = || Error::Other("an observer sends no messages".into());
        self.notifier.as_ref().ok_or_else(none)?.send_test()
    }

    fn host_facts(&self) -> HostFacts {
        let closed_listener = match self.listener.as_ref().map(|it| it.lock().clone()) {
            Some(ListenerState::Retrying(reason)) => {
                Some(ClosedListener { host: self.name.clone(), reason })
            }
            _ => None,
        };

        let is_own_mount_lost = self.lost_mount().is_some();
        let refused_backups = self.agent_refusal.lock().clone();
        let is_behind = self.reports.lock().get(&self.name).is_some_and(|it| it.faults.is_behind());
        HostFacts {
            closed_listener,
            refused_backups,
            is_own_mount_lost,
            is_behind,
            ..HostFacts::default()
        }
    }

    fn health(&self) -> Health {
        let mut health = self.scan.lock().health.clone();
        health.clones.extend(self.clones());
        health.old_ensemble = self.old_ensemble.lock().clone();

        let mut reports = self.reports.lock();
        reports.retain(|_, received| received.at.elapsed() < REPORT_LIFETIME);
        let own = |setting: &str| reports.get(&self.name)?.report.settings.get(setting);
        let own_keys = reports.get(&self.name).map(|it| &it.report.key_ids);
        for (member, Received { report, faults, .. }) in reports.iter() {
            faults.report(member, &mut health);
            health.clones.extend(report.clones.iter().cloned());
            health.listeners.extend(report.listener.clone().map(|it| (member.clone(), it)));
            health.disks.extend(report.disk.clone());
            health.lost_mounts.extend(report.lost_mount.clone());
            health.wrong_key_files.extend(report.wrong_key_file.clone());
            health.notify_routes.extend(report.notify_route.map(|it| (member.clone(), it)));
            health.failed_notifications.extend(report.failed_notifications.iter().cloned());
            health.host_problems.extend(report.host_problems.iter().cloned());

            let differs = own_keys.is_some_and(|own| *own != report.key_ids);
            health.rotating_key.extend((report.key_ids.len() > 1).then(|| member.clone()));
            health.differing_keys.extend(differs.then(|| member.clone()));

            for (setting, value) in &report.settings {
                if own(setting).is_some_and(|own| conflict(setting, own, value)) {
                    let found = DifferingSetting { host: member.clone(), setting: setting.clone() };
                    health.differing_settings.push(found);
                }
            }
        }
        health
    }
}

/// Returns whether two replicas' values of a setting conflict. A bucket that is a directory may be
/// a disk that only one replica has.
fn conflict(setting: &str, one: &str, other: &str) -> bool {
    let has_directory = directory_in(one).or(directory_in(other)).is_some();
    one != other && !(setting == "bucket" && has_directory)
}

impl MetricSource for Findings {
    fn render(&self) -> String {
        let status = Status::examine(&*self.cluster);
        let page = problems::metrics(&problems::find(&status));

        if status.is_of_observer() { page } else { page + &status.health.metrics() }
    }
}
