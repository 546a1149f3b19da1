//! Implements [`Backups`], the console's view of the backups.
//!
//! On a replica, reports are computed from the tree by the code behind `status`, `matrix` and
//! `prune`, and contents are read through the mount's cached indexes. An observer's
//! [`RemoteBackups`] forwards each call to a replica. Both keep their reports in a [`ReportCache`],
//! so the work does not grow with the number of browsers.

mod archive;
mod cache;
mod client;
mod contents;
mod download;
mod errors;
mod nodes;
mod protocol;
mod server;
mod snapshots;
mod start;

pub(crate) use client::RemoteBackups;
pub(super) use server::register_service;

use super::Backup;
use super::gc::retention::RetentionPlan;
use super::run::status::files::{BackupDir, Node};
use crate::backup_api::backups::{
    BackupError, Backups, CompareQuery, Comparison, Content, Download, FilePage, NodeList, Report,
    RestoreDone, SnapshotList,
};
use crate::backup_api::snapshots::Snapshot;
use crate::backup_api::streams::RESTORE;
use crate::error::Error;
use cache::ReportCache;
use parking_lot::Mutex;
use snapshots::Reporter;

/// The state that a replica shares between its own console and those of observers.
#[derive(Default)]
pub(super) struct Inspection {
    nodes: ReportCache<NodeList>,
    snapshots: ReportCache<SnapshotList>,
    downloads: download::Slots,
    /// Held while a run is requested, so that a double click starts one run.
    starting: Mutex<()>,
}

impl Backup {
    fn scheduled_dir(&self) -> Result<BackupDir, BackupError> {
        let missing = || BackupError::Unavailable("the backup scheduler is not running".into());
        self.runs.as_ref().map(|runs| runs.backup_dir()).ok_or_else(missing)
    }

    /// Returns which snapshots the node's rules keep now.
    pub(super) fn retention_plan(&self, node: &Node) -> Result<RetentionPlan, Error> {
        self.reporter().map_err(|error| Error::Backup(error.to_string()))?.plan(node)
    }

    fn reporter(&self) -> Result<Reporter, BackupError> {
        Ok(Reporter {
            backup_dir: self.scheduled_dir()?,
            catalog: self.catalog.clone(),
            me: self.peers.me().name,
            grace: self.pruner.grace,
        })
    }
}

impl Backups for Backup {
    fn nodes(&self) -> Result<Report<NodeList>, BackupError> {
        let (reporter, overview) = (self.reporter()?, self.overview.clone());
        self.inspection.nodes.get("", move || Ok(reporter.dated(nodes::list(&reporter, &overview))))
    }

    fn snapshots(&self, node: &str) -> Result<Report<SnapshotList>, BackupError> {
        let (reporter, name) = (self.reporter()?, node.to_owned());
        self.inspection.snapshots.get(node, move || Ok(reporter.dated(reporter.snapshots(&name)?)))
    }

    fn files(&self, of: &Snapshot, path: &[u8], from: &[u8]) -> Result<FilePage, BackupError> {
        contents::page(&self.browser, of, path, from)
    }

    fn compare(&self, query: &CompareQuery) -> Result<Comparison, BackupError> {
        contents::differences(&self.browser, query)
    }

    fn download(&self, of: &Snapshot, content: &Content) -> Result<Download, BackupError> {
        download::open(self, self.inspection.downloads.take()?, of, content)
    }

    fn start(&self, node: &str, strategy: &str) -> Result<(), BackupError> {
        let _starting = self.inspection.starting.lock();
        start::request(self, &self.scheduled_dir()?, node, strategy)
    }

    fn restore(&self, node: &str, request: &str, done: RestoreDone) {
        let done = Box::new(|reply| done(start::restore_result(reply)));
        self.request_job(node, RESTORE, request, done);
    }
}
