//! The API of the Backups page.
//!
//! `cluster::backups` supplies the data with root's rights. The handlers parse the parameters,
//! apply a viewer's restrictions and encode names.

mod contents;
mod host_files;
mod nodes;
mod params;
mod snapshots;
mod viewer;

use crate::backup_api::backups::BackupError;
use crate::console::{error::ApiError, route::Route};

/// A snapshot is named in full, as `backups/snapshots` lists it. A name has at most 255 bytes. A
/// path starts with `/` and has at most 4,096 bytes; symbolic links in it are not followed.
///
/// # Access
///
/// An administrator sees everything. A viewer sees:
///
/// - a node and its list of snapshots, if every user may read its directory, and `host`, `status`,
///   `.history`, `snapshots`, `prune` and `paused` in it;
/// - `period`, `keep`, and next runs after the first, if every user may also read its `strategy`
///   and all shared strategies;
/// - a stream, if the node's `readers` file has `*`, and the mode of `backup` lets every user read.
///
/// For a viewer, commands and the messages that may quote one are `null`. Files, comparisons and
/// archives are refused, whatever the files' modes.
///
/// With `key = host`, only the console of the node's host reads contents. Others answer 403.
///
/// An observer asks a replica. With `root_squash`, every login on an observer is a viewer.
///
/// # Freshness
///
/// `backups` and `backups/snapshots` read no repository, and a replica asks no peer for them. Each
/// daemon shares a report among its clients for one second, or up to five if it was slow to make. A
/// request waits at most two seconds for a new report. It then gets the last one, or 503 if there
/// is none.
///
/// Fields:
///
/// - `as_of`: When the report was made
/// - `stale`: Why it may be out of date, such as no quorum or no reachable replica; otherwise
///   `null`
///
/// A stale report has `unknown` in place of every `ok`, and no `running`. A dead host counts as
/// active until its session expires, after `session_timeout`.
pub(super) const ROUTES: &[Route] = &[
    Route::slow("backups", nodes::list),
    Route::slow("backups/snapshots", snapshots::list),
    Route::slow("backups/files", contents::files),
    Route::slow("backups/compare", contents::compare),
    Route::download("backups/download", contents::download),
    Route::change("backups/run", nodes::run),
    Route::change("backups/schedule", host_files::schedule),
    Route::change("backups/restore", host_files::restore),
];

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> ApiError {
        match error {
            BackupError::Invalid(text) => ApiError::Invalid(text),
            BackupError::Forbidden(text) => ApiError::Forbidden(text),
            BackupError::NotFound(text) => ApiError::NotFound(text),
            BackupError::Busy(text) => ApiError::Conflict(text),
            BackupError::TooLarge(text) => ApiError::TooLarge(text),
            BackupError::Unavailable(text) => ApiError::Unavailable(text),
        }
    }
}
