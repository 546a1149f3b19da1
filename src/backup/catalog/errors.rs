//! Converts failed tree operations to file errors that keep their errno.

use crate::backup::error::attempt_of;
use crate::cluster::Failure;
use crate::error::Error;
use crate::tree::Refusal;
use std::io;
use std::path::Path;

/// Converts a rejected command to an error on `/backup/node`.
pub fn refused(attempt: &'static str, refusal: Refusal) -> Error {
    failed(attempt, Failure::Refused(refusal))
}

/// Converts a failed request to an error on `/backup/node`.
pub fn failed(attempt: &'static str, failure: Failure) -> Error {
    failed_at("", attempt, failure)
}

/// Converts a failed request to an error on `path`, which is relative to `/backup/node`.
pub fn failed_at(path: &str, attempt: &'static str, failure: Failure) -> Error {
    let errno = failure.errno_by_name();
    let path = [Path::new("/backup/node"), Path::new(path)].iter().collect();
    Error::File {
        attempt: attempt_of(attempt, failure),
        path,
        source: io::Error::from_raw_os_error(errno),
    }
}
