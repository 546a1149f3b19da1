//! The interface through which the console inspects, reads and starts backups.
//!
//! A caller has the rights of root on this host's mount, and must restrict its own users. An
//! observer forwards each call to a replica, so the types are also a wire format: do not reorder
//! their fields or variants. Times are RFC 3339 in UTC.

mod annotation;
mod contents;
mod nodes;
mod snapshot_list;

pub(crate) use annotation::{Annotated, Annotation, SentSeparately, Space};
pub(crate) use contents::{
    Change, ChangeKind, CompareQuery, Comparison, Content, Download, DownloadInfo, FileInfo,
    FilePage,
};
pub(crate) use nodes::{
    CopyReport, Health, NodeList, NodeReport, Problem, ProblemKind, Progress, RunSummary,
    TaskReport,
};
pub(crate) use snapshot_list::{Outcome, Retention, SnapshotList, SnapshotReport, Source};

use super::snapshots::Snapshot;
use bincode::{Decode, Encode};
use serde::Serialize;

/// The backups of the cluster. Every method may block.
pub(crate) trait Backups: Send + Sync {
    /// Reports on all nodes. Callers share one report, which reads no repository.
    fn nodes(&self) -> Result<Report<NodeList>, BackupError>;
    /// Reports on a node's snapshots, in the manner of [`Backups::nodes`].
    fn snapshots(&self, node: &str) -> Result<Report<SnapshotList>, BackupError>;
    /// Lists one page of a directory, from the first name that does not sort before `from`.
    fn files(&self, of: &Snapshot, path: &[u8], from: &[u8]) -> Result<FilePage, BackupError>;
    /// Compares the files of two snapshots.
    fn compare(&self, query: &CompareQuery) -> Result<Comparison, BackupError>;
    /// Opens a part of a snapshot. Fails if its first bytes cannot be read.
    fn download(&self, of: &Snapshot, content: &Content) -> Result<Download, BackupError>;
    /// Requests a run of a strategy or kind. Returns once the request is committed.
    fn start(&self, node: &str, strategy: &str) -> Result<(), BackupError>;
    /// Restores files onto this host, as a write of `request` to the node's `restore` does.
    fn restore(&self, node: &str, request: &str, done: RestoreDone);
}

/// Receives the result of a restore.
pub(crate) type RestoreDone = Box<dyn FnOnce(Result<(), BackupError>) + Send>;

/// The state of something at one time.
#[derive(Clone, Encode, Decode, Serialize)]
pub(crate) struct Report<T> {
    pub as_of: String,
    /// The reason why the state may have changed unnoticed.
    pub stale: Option<String>,
    #[serde(flatten)]
    pub state: T,
}

/// The reason why a call of [`Backups`] failed.
#[derive(Clone, Debug, Encode, Decode, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("{0}")]
    Invalid(String),
    /// `key = host` or root squashing forbids it on this host.
    #[error("{0}")]
    Forbidden(String),
    #[error("{0}")]
    NotFound(String),
    /// The node is running or waiting to run.
    #[error("{0}")]
    Busy(String),
    #[error("{0}")]
    TooLarge(String),
    /// A host cannot be reached, or no reachable one has the data.
    #[error("{0}")]
    Unavailable(String),
}
