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
}

impl MountedQuota {
    pub fn read(directory: &Path) -> io::Result<MountedQuota> {
        let QuotaLimits { bytes, inodes } = read_xattr(directory, QUOTA_XATTR)?;
        let used = read_xattr(directory, USAGE_XATTR)?;

        Ok(MountedQuota { bytes, bytes_used: used.bytes, inodes, inodes_used: used.inodes })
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
