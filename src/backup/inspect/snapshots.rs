//! Reports on snapshots, from their manifests and the retention plan.

use super::errors::no_node;
use crate::backup::catalog::Catalog;
use crate::backup::error::error_text;
use crate::backup::gc::retention::{RetentionPlan, candidates};
use crate::backup::model::manifest::{Kind, Manifest, State, timestamp};
use crate::backup::run::status::files::{BackupDir, Node};
use crate::backup::run::status::history::{History, parse_time};
use crate::backup::strategy::STREAM;
use crate::backup::strategy::task::Task;
use crate::backup_api::backups::{
    Annotation, BackupError, Outcome, Report, Retention, RunSummary, SentSeparately, SnapshotList,
    SnapshotReport, Source,
};
use crate::error::Error;
use crate::util::escape;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const SNAPSHOTS_MAX: usize = 10_000;

/// The sources of a replica's reports, which are all in memory.
pub struct Reporter {
    pub backup_dir: BackupDir,
    pub catalog: Arc<dyn Catalog>,
    /// This replica's name.
    pub me: String,
    pub grace: Duration,
}

impl Reporter {
    /// Wraps a state that was just read. Without a quorum it is stale, because no host can record
    /// a failure.
    pub fn dated<T>(&self, state: T) -> Report<T> {
        let has_quorum = self.backup_dir.0.status().quorum;
        let stale = (!has_quorum).then(|| format!("replica {} has no quorum", self.me));
        Report { as_of: timestamp(Timestamp::now()), stale, state }
    }

    pub fn manifest(&self, node: &str, snapshot: &str) -> Result<Manifest, Error> {
        Manifest::from_json(&self.catalog.manifest(node, snapshot)?)
    }

    /// Returns the time zone of the node's host, as far as this replica knows it.
    pub fn zone(&self, node: &Node, history: &History) -> TimeZone {
        let is_local = self.backup_dir.host(node).as_ref() == Some(&self.me);
        if is_local { TimeZone::system() } else { history.zone() }
    }

    pub fn snapshots(&self, node: &str) -> Result<SnapshotList, BackupError> {
        let node = self.backup_dir.node(node).ok_or_else(|| no_node(node))?;
        let names = self.catalog.snapshots(&node.name)?;
        let (plan, total) = (self.plan(&node)?, names.len());
        let reasons: BTreeMap<_, _> = plan.reasons().collect();
        let mut last_of_series = BTreeMap::new();
        let report = |name: String| match self.manifest(&node.name, &name) {
            Ok(manifest) => SnapshotReport {
                previous: last_of_series.insert(manifest.series(), name.clone()),
                retention: reasons.get(&*name).map(|reasons| self.retention(&manifest, reasons)),
                ..describe(name, manifest)
            },
            Err(error) => {
                let problem = Some(escape::message(error_text(&error)));
                SnapshotReport { name: escape::line(name), problem, ..SnapshotReport::default() }
            }
        };
        let newest = names.into_iter().skip(total.saturating_sub(SNAPSHOTS_MAX));
        let mut snapshots: Vec<_> = newest.map(report).collect();
        snapshots.reverse();
        Ok(SnapshotList { snapshots, total })
    }

    pub fn plan(&self, node: &Node) -> Result<RetentionPlan, Error> {
        let zone = self.zone(node, &History::load(&self.backup_dir, node));
        let mut rules = self.backup_dir.retention_rules(node);
        for Task { strategy, .. } in &mut rules {
            strategy.keep = strategy.keep.take().and_then(|keep| keep.on_host(Some(&zone)));
        }
        let trusted = self.backup_dir.trusted_hosts(node);
        Ok(RetentionPlan::new(&rules, candidates(&*self.catalog, &node.name, &trusted)?))
    }

    fn retention(&self, manifest: &Manifest, reasons: &[&str]) -> Retention {
        if !reasons.is_empty() {
            return Retention::Keep { reasons: reasons.iter().map(ToString::to_string).collect() };
        }
        let marked = manifest.going.as_ref().and_then(|note| parse_time(&note.at));
        let after = marked.and_then(|at| at.saturating_add(self.grace).ok());
        Retention::Remove { after: after.map(timestamp) }
    }
}

/// Returns the run that made a snapshot.
pub fn run_of(manifest: &Manifest) -> RunSummary {
    RunSummary {
        strategy: source(manifest).strategy,
        started: manifest.started.clone(),
        finished: manifest.finished.clone(),
        outcome: outcome(manifest.state),
        snapshot: Some(manifest.name()),
        bytes: manifest.bytes,
        annotation: annotation(manifest),
    }
}

fn describe(name: String, manifest: Manifest) -> SnapshotReport {
    SnapshotReport {
        name,
        state: outcome(manifest.state),
        source: source(&manifest),
        annotation: annotation(&manifest),
        incremental: manifest.kind == Kind::Increment,
        bytes: manifest.bytes,
        added_bytes: manifest.packs.bytes,
        has_files: manifest.has_files(),
        has_stream: manifest.has_stream(),
        problem: manifest.reason.or(manifest.warning).map(escape::message),
        started: Some(manifest.started),
        finished: Some(manifest.finished),
        verified: manifest.verified.filter(|it| it.lost == 0).map(|it| it.at),
        ..SnapshotReport::default()
    }
}

fn annotation(manifest: &Manifest) -> SentSeparately {
    SentSeparately(Annotation {
        restic_host: manifest.restic_host().map(escape::message),
        unaccepted: Some(manifest.unaccepted_shrinkage().is_some()),
        space: None,
    })
}

fn source(manifest: &Manifest) -> Source {
    let task = manifest.strategy.as_deref().and_then(|task| task.split_once(' '));
    let run = manifest.run.as_ref();
    let strategy = run.map(|run| &*run.strategy).or(task.map(|(name, _)| name));
    Source {
        strategy: escape::message(strategy.unwrap_or(STREAM)),
        paths: run.iter().flat_map(|run| &run.paths).map(escape::message).collect(),
        command: task.map(|(_, command)| escape::message(command)),
    }
}

fn outcome(state: State) -> Outcome {
    match state {
        State::Complete => Outcome::Complete,
        State::Pending => Outcome::Pending,
        State::Suspect => Outcome::Suspect,
        State::Bad => Outcome::Bad,
    }
}
