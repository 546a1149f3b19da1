//! [`Error`]: failures that are local to this process.
//!
//! These errors are never replicated. An operation on the tree fails with a
//! [`crate::tree::Refusal`] or a [`crate::node::Failure`] instead.

use std::io;
use std::path::PathBuf;

/// A local failure. Its `Display` text is meant for the user.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An I/O error on a file or directory. `attempt` is the operation that failed, such as "read".
    #[error("cannot {attempt} {}: {source}", path.display())]
    File { attempt: &'static str, path: PathBuf, source: io::Error },
    /// The data directory cannot be used: it is in use, has an unsupported format, or belongs to
    /// another cluster or replica.
    #[error("data directory {}: {problem}", path.display())]
    DataDirectory { path: PathBuf, problem: String },
    /// Data on disk is corrupt.
    #[error("{} is damaged: {problem}", path.display())]
    Damaged { path: PathBuf, problem: String },
    /// An I/O error on a network address. `attempt` is the operation that failed, such as "send
    /// to".
    #[error("cannot {attempt} {address}: {source}")]
    Network { attempt: &'static str, address: String, source: io::Error },
    /// The tree cannot be mounted at `path`.
    #[error("cannot mount at {}: {problem}", path.display())]
    Mount { path: PathBuf, problem: String },
    /// A flag, an environment variable or a line of the settings file is invalid.
    #[error("{0}")]
    Configuration(String),
    /// The cluster permanently refuses this replica or observer, so retrying does not help. For a
    /// replica, the data directory was wiped or copied, or belongs to another cluster.
    #[error("{0}")]
    Refused(String),
    /// A backup operation failed.
    #[error("backup: {0}")]
    Backup(String),
    /// This host does not have the key of a backup. The message says where the key is.
    #[error("backup: {0}")]
    Locked(String),
    /// Any other failure.
    #[error("{0}")]
    Other(String),
}

impl Error {
    /// Returns a function that wraps an I/O error in [`Error::File`], for use as in
    /// `fs::read(path).map_err(Error::file("read", path))`.
    pub fn file(
        attempt: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Error {
        let path = path.into();
        move |source| Error::File { attempt, path, source }
    }

    /// Returns a function that wraps an I/O error in [`Error::Network`], for use as in
    /// `result.map_err(Error::network("send to", address))`.
    pub fn network(
        attempt: &'static str,
        address: impl Into<String>,
    ) -> impl FnOnce(io::Error) -> Error {
        let address = address.into();
        move |source| Error::Network { attempt, address, source }
    }

    /// Returns the errno of the underlying I/O error, ENOKEY for [`Error::Locked`], and EIO
    /// otherwise.
    pub fn errno(&self) -> i32 {
        match self {
            Error::File { source, .. } | Error::Network { source, .. } => errno_of(source),
            Error::Locked(_) => libc::ENOKEY,
            _ => libc::EIO,
        }
    }
}

/// Returns the errno of an I/O error, or EIO if it has none.
pub fn errno_of(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EIO)
}
