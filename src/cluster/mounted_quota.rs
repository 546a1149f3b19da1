//! Reads and sets the quota of a directory through a mount.

use crate::tree::{QUOTA_XATTR, QuotaLimits, USAGE_XATTR};
use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
use rustix::io::Errno;
use serde::Serialize;
use std::io;
use std::path::Path;

/// A directory's limits and usage. It has no usage unless it has a limit.
#[derive(Serialize)]
pub(crate) struct MountedQuota {
    pub bytes: Option<u64>,
    pub bytes_used: Option<u64>,
    pub inodes: Option<u64>,
    pub inodes_used: Option<u64>,
    #[serde(flatten)]
    pub zookeeper: Option<ZooKeeperQuota>,
}

/// The quota in `/zookeeper/quota` of the same znode. It counts only znodes and their data.
#[derive(Serialize)]
pub(crate) struct ZooKeeperQuota {
    znodes: Option<u64>,
    znodes_soft: Option<u64>,
    znodes_used: Option<u64>,
    znode_bytes: Option<u64>,
    znode_bytes_soft: Option<u64>,
    znode_bytes_used: Option<u64>,
}

impl ZooKeeperQuota {
    pub fn read(znode: &Path) -> io::Result<Option<ZooKeeperQuota>> {
        let hard = read_xattr(znode, b"user.keepfs.zookeeper_quota")?;
        let soft = read_xattr(znode, b"user.keepfs.zookeeper_soft_quota")?;
        let used = read_xattr(znode, b"user.keepfs.zookeeper_usage")?;

        Ok(used.if_any().map(|used| ZooKeeperQuota {
            znodes: hard.inodes,
            znodes_soft: soft.inodes,
            znodes_used: used.inodes,
            znode_bytes: hard.bytes,
            znode_bytes_soft: soft.bytes,
            znode_bytes_used: used.bytes,
        }))
    }
}

impl MountedQuota {
    pub fn read(directory: &Path) -> io::Result<MountedQuota> {
        let QuotaLimits { bytes, inodes } = read_xattr(directory, QUOTA_XATTR)?;
        let used = read_xattr(directory, USAGE_XATTR)?;
        let zookeeper = ZooKeeperQuota::read(directory)?;

        Ok(MountedQuota {
            bytes,
            bytes_used: used.bytes,
            inodes,
            inodes_used: used.inodes,
            zookeeper,
        })
    }

    /// Sets the limits that are not `None`, and keeps the other.
    pub fn set(directory: &Path, bytes: Option<u64>, inodes: Option<u64>) -> io::Result<()> {
        let old = read_xattr(directory, QUOTA_XATTR)?;
        let new = QuotaLimits { bytes: bytes.or(old.bytes), inodes: inodes.or(old.inodes) };

        Ok(setxattr(directory, QUOTA_XATTR, new.to_string().as_bytes(), XattrFlags::empty())?)
    }

    pub fn remove(directory: &Path) -> io::Result<()> {
        Ok(removexattr(directory, QUOTA_XATTR)?)
    }
}

fn read_xattr(directory: &Path, name: &[u8]) -> io::Result<QuotaLimits> {
    let mut text = [0; 64];
    match getxattr(directory, name, &mut text[..]) {
        Ok(length) => QuotaLimits::parse(&text[..length]).ok_or(io::ErrorKind::InvalidData.into()),
        Err(Errno::NODATA) => Ok(QuotaLimits::default()),
        Err(errno) => Err(errno.into()),
    }
}
