//! What is known of filesystems that cannot be tried from one host.

use crate::cli::mounts::{options, xattr};
use crate::client::{FENCE_XATTR, ROLE_XATTR, Role};
use crate::error::Error;
use crate::mount::options::Options;
use crate::mount::proc::mounts;
use std::path::{Path, PathBuf};

/// The filesystem that a directory is in.
pub struct Kind {
    /// As in the mount table.
    pub name: String,
    pub mount: PathBuf,
    pub reach: Reach,
    /// A keepfs in which `inotify` does not tell of other hosts.
    pub is_deaf: bool,
    /// Why a name that is made in the directory would be more than a name, if it would.
    pub meaning: Option<String>,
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
    let reach = reach(&found.kind);
    let how = (reach == Reach::Cluster).then(|| options(dir).ok()?.parse::<Options>().ok());
    let how = how.flatten();
    let is_deaf = how.as_ref().is_some_and(|how| how.no_inotify);
    let meaning = how.and_then(|how| {
        let bound = found.root.strip_prefix("/").ok()?;
        let below = dir.strip_prefix(&found.point).ok()?;
        meaning(dir, &Path::new(how.subtree.as_deref().unwrap_or("/")).join(bound).join(below))
    });
    Ok(Kind { reach, is_deaf, meaning, name: found.kind, mount: found.point })
}

/// Of a directory of a keepfs, which is at `in_tree`.
fn meaning(dir: &Path, in_tree: &Path) -> Option<String> {
    match xattr(dir, ROLE_XATTR) {
        Ok(role) if role != Role::Plain.name() => Some(format!("it has the role {role}")),
        _ if in_tree.starts_with("/backup") => Some("it belongs to the backups".into()),
        _ => xattr(dir, FENCE_XATTR).ok().map(|lock| format!("it is fenced by {lock}")),
    }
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
