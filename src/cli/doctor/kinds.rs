//! What is known of filesystems that cannot be tried from one host.

use crate::error::Error;
use crate::mount::proc::mounts;
use std::path::{Path, PathBuf};

/// The filesystem that a directory is in.
pub struct Kind {
    /// As in the mount table.
    pub name: String,
    pub mount: PathBuf,
    pub reach: Reach,
}

/// Whom a filesystem joins, and how well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Hosts, with every idiom.
    Cluster,
    /// This host alone: what holds here, holds.
    Host,
    /// Hosts, as `nfs(5)` has it.
    Nfs,
    /// Perhaps hosts; nothing more is known.
    Unknown,
}

/// Disks and memory of one host.
const LOCAL: [&str; 14] = [
    "bcachefs", "btrfs", "exfat", "ext2", "ext3", "ext4", "f2fs", "overlay", "ramfs", "squashfs",
    "tmpfs", "vfat", "xfs", "zfs",
];

/// Of the mount that `dir` is in. `dir` must be absolute.
pub fn of(dir: &Path) -> Result<Kind, Error> {
    let found = mounts::around(dir);
    let found = found.ok_or_else(|| Error::Other(format!("{}: not mounted", dir.display())))?;
    Ok(Kind { reach: reach(&found.kind), name: found.kind, mount: found.point })
}

fn reach(name: &str) -> Reach {
    match name {
        mounts::TYPE => Reach::Cluster,
        "nfs" | "nfs4" => Reach::Nfs,
        local if LOCAL.contains(&local) => Reach::Host,
        _ => Reach::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_known_is_not_promised() {
        assert_eq!(reach("fuse.keepfs"), Reach::Cluster);
        assert_eq!(reach("ext4"), Reach::Host);
        assert_eq!(reach("fuse.sshfs"), Reach::Unknown);
    }
}
