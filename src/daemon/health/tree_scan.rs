//! The findings in the tree: missing observers, their lost mounts, and failed jobs and watchers.
//!
//! Every host keeps them, so each part is read again only when its own inputs have changed.

use crate::cluster::Cluster;
use crate::cluster::health::fingerprint::Fingerprint;
use crate::cluster::health::observers::{self, Expected};
use crate::cluster::health::overdue_jobs::{self, PeriodicJob};
use crate::cluster::health::{Health, LostMount, failed_jobs, failed_watchers};
use crate::tree::Zxid;
use crate::util::escape;
use std::sync::Arc;

#[derive(Clone, Default)]
pub(super) struct TreeScan {
    zxid: Zxid,
    observers: Option<Fingerprint>,
    jobs: Option<Fingerprint>,
    watchers: Option<Fingerprint>,
    periodic_jobs: Arc<[PeriodicJob]>,
    pub health: Health,
}

impl TreeScan {
    pub fn update(&mut self, cluster: &dyn Cluster) {
        self.read_tree(cluster);

        // Without a quorum, the tree may lack the latest runs.
        if cluster.has_quorum() {
            self.find_overdue_jobs();
        }
    }

    fn find_overdue_jobs(&mut self) {
        let now = jiff::Timestamp::now();
        let overdue = self.periodic_jobs.iter().filter(|job| job.is_overdue(now)).cloned();
        let known = std::mem::replace(&mut self.health.overdue_jobs, overdue.collect());

        if known != self.health.overdue_jobs {
            let new = self.health.overdue_jobs.iter().filter(|job| !known.contains(job));
            new.for_each(|job| log::warn!("{}", escape::line(format!("{job}; {}", job.remedy()))));
        }
    }

    fn read_tree(&mut self, cluster: &dyn Cluster) {
        let zxid = cluster.tree().zxid();
        if std::mem::replace(&mut self.zxid, zxid) == zxid {
            return;
        }

        let jobs = failed_jobs::fingerprint(&cluster.tree());
        if self.jobs.replace(jobs) != Some(jobs) {
            self.health.failed_jobs = failed_jobs::find(cluster);
            self.periodic_jobs = overdue_jobs::periodic(cluster).into();
            self.jobs.take_if(|_| failed_jobs::fingerprint(&cluster.tree()) != jobs);
        }

        // Any change may make the path of a failure private.
        let watchers = failed_watchers::fingerprint(&cluster.tree());
        let has_changed = self.watchers.replace(watchers) != Some(watchers);
        if has_changed || !self.health.failed_watchers.is_empty() {
            self.health.failed_watchers = failed_watchers::find(cluster);
        }

        let records = observers::fingerprint(&cluster.tree());
        if self.observers.replace(records) != Some(records) {
            self.set_observers(&observers::expected(cluster));
            // The scan may have seen a later state, after which the tree returns to this one.
            self.observers.take_if(|_| observers::fingerprint(&cluster.tree()) != records);
        }
    }

    fn set_observers(&mut self, expected: &[Expected]) {
        let health = &mut self.health;
        health.observers = Arc::new(expected.iter().map(|it| it.record.host.clone()).collect());
        health.missing_observers.clear();
        health.lost_mounts.clear();

        for Expected { record, has_session } in expected {
            if !has_session {
                health.missing_observers.push(record.to_missing());
            } else if !record.mounted {
                let lost = LostMount { host: record.host.clone(), path: record.path.clone() };
                health.lost_mounts.push(lost);
            }
        }
    }
}
