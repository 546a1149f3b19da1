//! What the tree refuses, as errors of this host.

use crate::cluster::Failure;
use crate::error::Error;
use crate::tree::Refusal;
use std::io;
use std::path::Path;

/// A refusal as a local error that keeps its errno.
pub fn refused(attempt: &'static str, refusal: Refusal) -> Error {
    failed(attempt, Failure::Refused(refusal))
}

pub fn failed(attempt: &'static str, failure: Failure) -> Error {
    at("", attempt, failure)
}

/// `path`: below `/backup/node`.
pub fn at(path: &str, attempt: &'static str, failure: Failure) -> Error {
    let errno = failure.errno_by_name();
    let path = [Path::new("/backup/node"), Path::new(path)].iter().collect();
    Error::File { attempt, path, source: io::Error::from_raw_os_error(errno) }
}
