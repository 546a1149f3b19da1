//! The reasons why following stops.

use super::learner::{StreamError, Unfollowable};
use crate::cluster::Failure;
use crate::edits::graft::explain;
use crate::error::Error;
use crate::limits::FOLLOWED_BACKLOG_BYTES_MAX;
use crate::tree::Zxid;
use crate::util::escape;
use crate::zookeeper::import::convert::Obstacle;
use crate::zookeeper::protocol::jute::DecodeError;
use bytesize::ByteSize;

#[derive(Debug, thiserror::Error)]
pub(crate) enum FollowError {
    #[error(transparent)]
    Unfollowable(#[from] Unfollowable),
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(
        "keepfs is more than {} of transactions behind",
        ByteSize(FOLLOWED_BACKLOG_BYTES_MAX as u64)
    )]
    Backlog,
    #[error("cannot decode a transaction: {0}")]
    Transaction(#[from] DecodeError),
    #[error("transaction {0:#x} is too large for one log entry")]
    TooLarge(Zxid),
    #[error("cannot copy znode {path}: {obstacle}")]
    Obstacle { path: String, obstacle: Obstacle },
    #[error("cannot read the ensemble's member {0:?}")]
    Member(String),
    #[error("a change does not fit the znodes that keepfs has")]
    Mismatch,
    #[error("the tree is not at the expected transaction")]
    Moved,
    #[error("the cluster does not follow a ZooKeeper ensemble")]
    NotFollowing,
    #[error("ZooKeeper's zxids have overtaken keepfs's; import the ensemble again")]
    ZxidsBehind,
    #[error("cannot commit: {}", explain(*.0))]
    Commit(Failure),
    /// This replica no longer leads, or its daemon stops.
    #[error("this replica has stopped following")]
    Relieved,
    #[error(transparent)]
    Other(#[from] Error),
}

impl FollowError {
    /// Returns whether the same transactions would fail again, so that only a snapshot gets past.
    pub(super) fn needs_snapshot(&self) -> bool {
        use FollowError::*;
        matches!(
            self,
            Stream(StreamError::Gap { .. } | StreamError::RecordTooLong(_))
                | Transaction(_)
                | TooLarge(_)
                | Obstacle { .. }
                | Member(_)
                | Mismatch
        )
    }
}

impl From<FollowError> for Error {
    fn from(error: FollowError) -> Error {
        Error::Other(escape::message(error.to_string()))
    }
}
