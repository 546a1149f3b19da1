//! Maps the error of a failed request to an HTTP status.
//!
//! restic 0.17 and later retries for 15 minutes unless the status is 401, 403, 404 or 416, so a
//! request that can never succeed gets 403.

use crate::error::Error;
use axum::http::StatusCode;
use std::io::ErrorKind;

pub enum RequestError {
    /// A retry would be rejected again.
    Permanent(Error),
    /// The request may succeed later, or the errno determines the status.
    Failed(Error),
}

impl RequestError {
    /// Classifies an error from checking what a client sent. Errors of this host's disk or network
    /// are not the client's fault.
    pub fn from_validation(error: Error) -> RequestError {
        match error {
            Error::Backup(_) => RequestError::Permanent(error),
            _ => error.into(),
        }
    }

    pub fn error(&self) -> &Error {
        let (RequestError::Permanent(error) | RequestError::Failed(error)) = self;
        error
    }

    pub fn status(&self) -> StatusCode {
        match (self, self.error().errno()) {
            (RequestError::Permanent(_), _) | (_, libc::ENOKEY) => StatusCode::FORBIDDEN,
            (_, libc::ENOENT) => StatusCode::NOT_FOUND,
            (_, libc::ENOSPC | libc::EDQUOT) => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

impl From<Error> for RequestError {
    fn from(error: Error) -> RequestError {
        match &error {
            // The content does not have the hash that its name claims.
            Error::File { source, .. } if source.kind() == ErrorKind::InvalidData => {
                RequestError::Permanent(error)
            }
            _ => RequestError::Failed(error),
        }
    }
}
