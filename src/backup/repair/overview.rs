//! This replica's view of every node's backups. The reconciler updates it, and the metrics and
//! `/backup/matrix` report it.

use super::copy_survey::CopySurvey;
use crate::backup::catalog::Catalog;
use crate::backup::engine::Engine;
use crate::backup::file_id::FileId;
use crate::backup::model::manifest::Manifest;
use crate::backup::repository::Repository;
use crate::backup::store::Residency;
use crate::backup::transfer::peers::{BucketStatus, CopyStatus, Location};
use crate::backup_api::backups::Space;
use crate::error::Error;
use crate::util::disk_reserve;
use crate::util::prometheus::Page;
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

/// The number of recent snapshots that are searched for a good one.
const FAILURES_MAX: usize = 100;

/// The backup state of all nodes.
#[derive(Default)]
pub struct Overview {
    nodes: Mutex<BTreeMap<String, NodeOverview>>,
    on_change: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

/// The backup state of one node.
#[derive(Clone, Debug, Default)]
pub struct NodeOverview {
    /// The newest whole snapshot.
    pub last_good: Option<LastGood>,
    /// The number of later snapshots, which are all suspect, bad or unreadable.
    pub failures: usize,
    /// The number of replicas that should hold the repository.
    pub copies: usize,
    /// The number of replicas that have the newest snapshot; `None` until counted.
    current_copies: Option<usize>,
    /// The state of this replica's copy.
    pub local: CopyStatus,
    /// A snapshot of unknown origin in the bucket that this replica uploads to.
    pub(crate) unknown_in_bucket: Option<FileId>,
    /// See [`ReconcileStatus::lacking`].
    lacking: Arc<BTreeSet<String>>,
    survey: Option<CopySurvey>,
}

impl NodeOverview {
    /// Returns whether the reports on the node are the same with `other`.
    pub(crate) fn has_state_of(&self, other: &NodeOverview) -> bool {
        let [own, others] = [self, other].map(|it| it.last_good.as_ref().map(|it| &it.manifest));
        own == others
            && self.copies == other.copies
            && self.local == other.local
            && self.unknown_in_bucket == other.unknown_in_bucket
            && self.last_written() == other.last_written()
    }

    /// See [`CopySurvey::last_written`].
    pub(crate) fn last_written(&self) -> BTreeMap<&'static str, Timestamp> {
        self.survey.as_ref().map(|it| it.last_written.clone()).unwrap_or_default()
    }

    fn set_survey(&mut self, survey: CopySurvey) {
        self.local.verified = survey.verified.clone();
        self.local.bytes = survey.space.stored_bytes;
        self.local.waiting_bytes = survey.space.waiting_bytes;
        self.survey = Some(survey);
    }
}

/// The reconciler's findings on one repository.
pub struct ReconcileStatus {
    /// The number of expected files that are missing locally.
    pub missing: usize,
    /// The number of replicas that should hold the repository.
    pub copies: usize,
    pub holding: Residency,
    /// Whether the disk has no space for the missing files.
    pub is_full: bool,
    /// The names of the snapshots that are not known to be whole here.
    pub lacking: BTreeSet<String>,
}

/// A node's newest whole snapshot.
#[derive(Clone, Debug)]
pub struct LastGood {
    /// The snapshot's name under `snapshots/`.
    pub snapshot: String,
    pub manifest: Manifest,
}

impl Overview {
    pub fn all(&self) -> BTreeMap<String, NodeOverview> {
        self.nodes.lock().clone()
    }

    /// Returns the state of this replica's copy of each node.
    pub(crate) fn local_copies(&self) -> Vec<(String, CopyStatus)> {
        self.nodes.lock().iter().map(|(node, known)| (node.clone(), known.local.clone())).collect()
    }

    pub(crate) fn local_copy(&self, node: &str) -> Option<CopyStatus> {
        self.nodes.lock().get(node).map(|known| known.local.clone())
    }

    /// Returns the names of a node's snapshots that the reconciler has not found whole here.
    pub(crate) fn lacking(&self, node: &str) -> Arc<BTreeSet<String>> {
        self.nodes.lock().get(node).map(|known| known.lacking.clone()).unwrap_or_default()
    }

    /// Registers the callback that runs when the status of a local copy changes. Only the first
    /// registration takes effect.
    pub fn on_change(&self, callback: impl Fn() + Send + Sync + 'static) {
        self.on_change.get_or_init(|| Box::new(callback));
    }

    /// Records the state of a node's copy in the bucket.
    pub fn set_bucket(&self, node: &str, bucket: Option<BucketStatus>) {
        self.update(node, |known| {
            known.unknown_in_bucket = known.unknown_in_bucket.filter(|_| bucket.is_some());
            known.local.bucket = bucket;
        });
    }

    pub(crate) fn set_unknown_in_bucket(&self, node: &str, snapshot: Option<FileId>) {
        self.update(node, |known| known.unknown_in_bucket = snapshot);
    }

    fn update(&self, node: &str, change: impl FnOnce(&mut NodeOverview)) {
        let mut nodes = self.nodes.lock();
        let overview = nodes.entry(node.to_owned()).or_default();
        let before = overview.clone();
        change(overview);
        if let Some(callback) = self.on_change.get().filter(|_| !overview.has_state_of(&before)) {
            callback();
        }
    }

    /// Forgets nodes that are not registered any more.
    pub fn retain_nodes(&self, nodes: &[String]) {
        let registered = BTreeSet::from_iter(nodes);
        let mut known = self.nodes.lock();
        let before = known.len();
        known.retain(|node, _| registered.contains(node));

        self.on_change.get().filter(|_| known.len() < before).inspect(|callback| callback());
    }

    /// Scans this replica's copy of a node now, and returns its space.
    pub(crate) fn measure(
        &self,
        catalog: &dyn Catalog,
        engine: &dyn Engine,
        node: &str,
        repository: &Repository,
    ) -> Result<Space, Error> {
        let survey = CopySurvey::renew(None, catalog, engine, node, repository)?;
        let space = survey.space;

        // Only the reconciler knows the rest of an overview.
        if self.nodes.lock().contains_key(node) {
            self.update(node, |known| known.set_survey(survey));
        }
        Ok(space)
    }

    /// Recomputes a node's overview. `has_snapshot` returns whether a snapshot is complete locally.
    pub(crate) fn refresh(
        &self,
        (catalog, engine): (&dyn Catalog, &dyn Engine),
        node: &str,
        repository: &Repository,
        status: &ReconcileStatus,
        has_snapshot: &dyn Fn(&str) -> bool,
        places: &[Location],
    ) -> Result<(), Error> {
        let mut overview = self.nodes.lock().get(node).cloned().unwrap_or_default();
        (overview.last_good, overview.failures) = last_good(catalog, node)?;
        overview.copies = status.copies;
        overview.lacking = Arc::new(status.lacking.clone());
        let local = &mut overview.local;
        if let Some(survey) = overview.survey.as_mut().filter(|_| local.missing != status.missing) {
            survey.forget_scan();
        }
        local.missing = status.missing;
        local.unknown = repository.store.unknown_snapshot();
        local.elsewhere = status.holding != Residency::Stays;
        local.full = status.is_full
            || local.full && local.elsewhere && {
                // A copy that was evicted for lack of space returns only when all of it fits.
                let sizes =
                    places.iter().filter_map(|place| place.has.get(node)).map(|copy| copy.bytes);
                let whole = sizes.max().unwrap_or_default();
                let disk = repository.store.root().ancestors().find(|path| path.exists());
                disk.is_some_and(|disk| {
                    disk_reserve::check(disk, whole.saturating_sub(local.bytes)).is_err()
                })
            };

        // The newest snapshot may have been recorded after the reconciler looked.
        let reported = local.snapshot.take();
        local.snapshot = overview.last_good.as_ref().and_then(|good| {
            [good.snapshot.clone()].into_iter().chain(reported).find(|name| has_snapshot(name))
        });
        local.behind = local.snapshot.is_none() && !status.lacking.is_empty();

        let survey = CopySurvey::renew(overview.survey.take(), catalog, engine, node, repository)?;
        overview.set_survey(survey);
        self.update(node, |known| {
            overview.local.bucket = known.local.bucket.take();
            overview.unknown_in_bucket = known.unknown_in_bucket;
            *known = NodeOverview { current_copies: known.current_copies, ..overview };
        });
        Ok(())
    }

    /// Records how many replicas have each node's newest snapshot.
    pub fn set_copy_counts<'a>(&self, counts: impl Iterator<Item = (&'a str, usize)>) {
        let mut all = self.nodes.lock();
        for (node, there) in counts {
            if let Some(overview) = all.get_mut(node) {
                overview.current_copies = Some(there);
            }
        }
    }

    /// Renders the per-node gauges in the Prometheus text format. `alarms` counts those of each
    /// node.
    pub fn render(&self, mut alarms: BTreeMap<String, usize>) -> String {
        let mut page = Page::new("keepfs_backup");
        let all = self.all();
        let now = Timestamp::now();
        let mut gauge = |name, help, value: &dyn Fn(&NodeOverview) -> Option<i64>| {
            let values =
                all.iter().filter_map(|(node, overview)| Some((node.as_str(), value(overview)?)));
            page.gauges(name, help, "node", values);
        };
        gauge("last_complete_age_seconds", "Age of the newest complete snapshot.", &|state| {
            let finished: Timestamp = state.last_good.as_ref()?.manifest.finished.parse().ok()?;
            Some(now.duration_since(finished).as_secs().max(0))
        });
        gauge("last_complete_bytes", "Size of the newest complete snapshot.", &|state| {
            Some(state.last_good.as_ref()?.manifest.bytes as i64)
        });
        gauge("last_complete_copies", "Copies of that snapshot when it was recorded.", &|state| {
            Some(state.last_good.as_ref()?.manifest.holders.len() as i64)
        });
        gauge(
            "copies_lacking",
            "Required copies of the newest snapshot that are missing.",
            &|state| {
                state.last_good.as_ref()?;
                Some(state.copies.saturating_sub(state.current_copies?) as i64)
            },
        );
        gauge("queued_files", "Files that this replica has yet to fetch.", &|state| {
            Some(state.local.missing as i64)
        });
        gauge("bucket_failing", "Whether this replica fails to copy to its bucket.", &|state| {
            Some(state.local.bucket.as_ref()?.problem.is_some().into())
        });
        let help = "Suspect, bad or unreadable snapshots since the last complete one, up to 100. \
                    A run that stored no snapshot is not counted.";
        gauge("failures", help, &|state| Some(state.failures as i64));
        for node in all.into_keys() {
            alarms.entry(node).or_default();
        }
        let help = "Open alarms: overdue backups, too few copies, a bad strategy or host.";
        page.gauges("alarms", help, "node", alarms.iter().map(|(node, count)| (&**node, count)));
        page.finish()
    }
}

/// Returns the newest whole snapshot and the number of snapshots after it. Outsiders do not count.
pub(crate) fn last_good(
    catalog: &dyn Catalog,
    node: &str,
) -> Result<(Option<LastGood>, usize), Error> {
    let names = catalog.shared_snapshots(node)?;
    let mut failures = 0;
    for snapshot in names.iter().rev().cloned() {
        if failures == FAILURES_MAX {
            break;
        }
        let json = catalog.manifest(node, &snapshot);
        match json.and_then(|json| Manifest::from_json(&json)) {
            Ok(manifest) if manifest.is_outsider() => {}
            Ok(manifest) if manifest.is_whole() => {
                return Ok((Some(LastGood { snapshot, manifest }), failures));
            }
            _ => failures += 1,
        }
    }
    Ok((None, failures))
}
