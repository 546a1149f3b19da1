//! Builds the errors that the console shows.

use crate::backup::error::error_text;
use crate::backup_api::backups::BackupError;
use crate::error::Error;
use crate::util::escape;

impl From<Error> for BackupError {
    fn from(error: Error) -> BackupError {
        let text = escape::message(error_text(&error));
        match error {
            Error::Locked(_) => BackupError::Forbidden(text),
            _ => BackupError::Unavailable(text),
        }
    }
}

pub fn no_node(node: &str) -> BackupError {
    BackupError::NotFound(format!("there is no {} in /backup/node", escape::message(node)))
}

/// Returns a path for a message.
pub fn shown(path: &[u8]) -> String {
    escape::message(String::from_utf8_lossy(path))
}
