//! The API of the Backups page.
//!
//! `cluster::backups` supplies the data with root's rights. The handlers parse the parameters,
//! apply a viewer's restrictions and encode names.

mod contents;
mod nodes;
mod params;
mod snapshots;
mod viewer;

use crate::cluster::backups::BackupError;
use crate::console::{error::ApiError, route::Route};

pub(super) const ROUTES: &[Route] = &[
    Route::slow("backups", nodes::list),
    Route::slow("backups/snapshots", snapshots::list),
    Route::slow("backups/files", contents::files),
    Route::slow("backups/compare", contents::compare),
    Route::download("backups/download", contents::download),
    Route::change("backups/run", nodes::run),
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
