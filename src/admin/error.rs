//! The reasons why an admin request fails. The reply carries the message.

use super::VERSION;
use crate::backup::access::Denial;
use crate::error::Error;

#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    #[error("not a request: {0}")]
    Malformed(serde_json::Error),
    #[error(
        "this daemon speaks version {VERSION} of the control protocol, not {0}; use the same \
         keepfs binary as the daemon"
    )]
    OtherVersion(u32),
    #[error(
        "this command is of a keepfs older than 0.1.9, which this daemon does not serve: upgrade \
         it to 0.1.9 or later"
    )]
    OldClient,
    #[error("this daemon does not support the request \"{0}\"; it may be another version")]
    UnknownVerb(String),
    #[error("invalid arguments: {0}")]
    InvalidArguments(serde_json::Error),
    #[error(transparent)]
    Denied(#[from] Denial),
    #[error("there is no {0} in /backup/node")]
    UnknownNode(String),
    /// The request cannot be carried out as it is. The text says why.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Failed(#[from] Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// The methods of a node give their reasons as text.
impl From<String> for AdminError {
    fn from(why: String) -> AdminError {
        AdminError::Refused(why)
    }
}
