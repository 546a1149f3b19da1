//! Describes errors in status files and reports.

use crate::cluster::Failure;
use crate::error::Error;

/// Formats an error without the prefix that names the backup subsystem.
pub fn error_text(error: &Error) -> String {
    match error {
        Error::Backup(why) | Error::Locked(why) => why.clone(),
        other => other.to_string(),
    }
}

/// Returns what an error says has failed. The errno of a lost quorum would suggest a disk's fault.
pub(crate) fn attempt_of(attempt: &'static str, failure: Failure) -> &'static str {
    if failure == Failure::NoQuorum { "reach a quorum for" } else { attempt }
}
