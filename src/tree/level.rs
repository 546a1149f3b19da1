//! Feature levels, which make rolling upgrades safe.
//!
//! The level increases whenever keepfs gains a command, snapshot field or message that older
//! versions cannot read. The tree stores the cluster's level, which every member supports. It is
//! raised by a log entry ([`super::Command::RaiseLevel`]) and never lowered. Nothing of a higher
//! level is written before that entry.

use bincode::{Decode, Encode};

/// A feature level. The first byte of each log entry is the level of its command.
pub type Level = u8;

/// The level at which a cluster's log begins.
pub const FIRST_LEVEL: Level = 1;
/// The highest level that this version supports. Levels 1 to 6 are released, and take no additions.
pub const LEVEL: Level = 6;
/// The level of 0.1.9, which every peer supports. Sessions open only from this level on, so only
/// the tree, which replays stored logs, meets a lower one.
pub(crate) const BASE_LEVEL: Level = 6;

/// The level that znodes need.
pub(crate) const ZNODE_LEVEL: Level = 3;
/// The level from which the withdrawal of one client address empties `/zookeeper/config`.
pub(crate) const WITHDRAWAL_LEVEL: Level = 4;
/// The level at which a write can ask for ZooKeeper's quotas to be enforced.
pub(crate) const QUOTA_LEVEL: Level = 4;
/// The level that grafts need.
pub(super) const GRAFT_LEVEL: Level = 3;
/// The level that authors, erasure and undo need.
pub(super) const HISTORY_LEVEL: Level = 3;
/// The level from which observers cannot change the backup nodes of other hosts.
pub(super) const NODE_ACCESS_LEVEL: Level = 4;
/// The level that the origins of changes and the guards of an undo need.
pub(super) const ORIGIN_LEVEL: Level = 4;
/// The level from which an `ip` entry of an ACL may have leading zeros.
pub(super) const PADDED_ADDRESS_LEVEL: Level = 4;
/// The level that tokens with a scope need.
pub(crate) const SCOPE_LEVEL: Level = 4;
/// The level at which a running cluster can skip zxids.
pub(super) const SKIP_LEVEL: Level = 4;
/// The level that records the absence of ZooKeeper gateways.
pub(crate) const ATTENDANCE_LEVEL: Level = 4;
/// The level from which a large ZooKeeper session ends over several entries.
pub(super) const DEFERRED_EPHEMERALS_LEVEL: Level = 4;
/// The level of a cluster that follows a ZooKeeper ensemble.
pub(super) const FOLLOW_LEVEL: Level = 4;
/// The level of the higher limits on sessions and on the hosts of one token.
pub(crate) const MANY_HOSTS_LEVEL: Level = 5;
/// The level from which directories have quotas, and ZooKeeper's hard quotas hold for mounts.
pub(crate) const DIRECTORY_QUOTA_LEVEL: Level = 5;
/// The level from which a share of the tree's limits is reserved for root.
pub(super) const RESERVE_LEVEL: Level = 5;
/// The level from which the locks of a host and of the tree are limited.
pub(super) const LOCK_LIMIT_LEVEL: Level = 5;
/// The level from which observers release orphans by a watermark.
pub(crate) const WATERMARK_LEVEL: Level = 5;
/// The level that tokens with paths to read need.
pub(crate) const READ_SCOPE_LEVEL: Level = 5;
/// The level that reported closes, atomic directories and publications need.
pub(crate) const WRITERS_LEVEL: Level = 6;
/// The level from which any host that may write registers jobs, and scoped tokens have a share.
pub(super) const TEAMS_LEVEL: Level = 6;
/// The level from which a host gets only the new parts of an image.
pub(super) const IMAGE_DELTA_LEVEL: Level = 6;

/// The maximum length of a version string, in bytes.
const VERSION_BYTES_MAX: usize = 64;

/// The build of keepfs that a member runs.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Program {
    /// The highest feature level that it supports.
    pub level: Level,
    /// The version for display, such as `0.2.0` or, with the commit, `0.2.0+1a2b3c4`; empty
    /// if unknown.
    pub version: String,
}

impl Program {
    /// Returns the running build.
    pub fn this() -> Program {
        Program { level: LEVEL, version: env!("BUILD_VERSION").to_owned() }
    }

    pub(super) fn is_printable(&self) -> bool {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '+' | '_');
        self.version.len() <= VERSION_BYTES_MAX && self.version.chars().all(is_allowed)
    }
}

/// An unknown build, which is assumed to support only the first level.
impl Default for Program {
    fn default() -> Program {
        Program { level: FIRST_LEVEL, version: String::new() }
    }
}

/// The error for data of a feature level that this version does not support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "written by a newer keepfs (level {level}; this version supports up to {can}): install that \
     version or a later one"
)]
#[non_exhaustive]
pub struct Newer {
    /// The level of the data.
    pub level: Level,
    /// The highest supported level.
    pub can: Level,
}

impl Newer {
    /// Returns an error if `level` is above `can`, the highest supported level.
    pub fn check(level: Level, can: Level) -> Result<(), Newer> {
        if level > can { Err(Newer { level, can }) } else { Ok(()) }
    }
}
