//! Recognizes mount points without reading the mount table.

use rustix::fs::{AtFlags, CWD, Statx, StatxAttributes, StatxFlags, makedev, statx};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// `statfs` types of filesystems that only present files stored elsewhere: overlayfs, squashfs and
/// disc images. Containers and snaps mount and unmount them all the time.
const VIEWS: [libc::c_long; 4] =
    [libc::OVERLAYFS_SUPER_MAGIC, 0x7371_7368, libc::ISOFS_SUPER_MAGIC, libc::UDF_SUPER_MAGIC];

/// Where logins, services and containers get filesystems for as long as they last. They also count
/// below another directory, such as a chroot.
const TRANSIENT_PLACES: [&str; 12] = [
    "/run/containerd/",
    "/run/credentials/",
    "/run/docker/",
    "/run/media/",
    "/run/netns/",
    "/run/snapd/",
    "/run/systemd/",
    "/run/user/",
    "/containers/storage/",
    "/docker/containers/",
    "/kubelet/",
    "/tmp/.mount_",
];

/// Virtual filesystems of the kernel, which hold nothing to back up.
const VIRTUAL_FILESYSTEMS: [libc::c_long; 13] = [
    libc::AUTOFS_SUPER_MAGIC,
    libc::BPF_FS_MAGIC,
    libc::CGROUP2_SUPER_MAGIC,
    libc::CGROUP_SUPER_MAGIC,
    libc::DEBUGFS_MAGIC,
    libc::DEVPTS_SUPER_MAGIC,
    libc::HUGETLBFS_MAGIC,
    libc::NSFS_MAGIC,
    libc::PROC_SUPER_MAGIC,
    libc::SECURITYFS_MAGIC,
    libc::SELINUX_MAGIC,
    libc::SYSFS_MAGIC,
    libc::TRACEFS_MAGIC,
];

/// The identity of a directory.
pub(crate) struct Directory {
    pub device: u64,
    pub inode: u64,
    pub is_mount_point: bool,
}

impl Directory {
    /// Takes one system call on Linux 5.8 and later. Older kernels do not reveal a bind mount
    /// within one filesystem.
    pub fn at(path: &Path) -> Option<Directory> {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
        if let Ok(found) = statx(CWD, path, flags, StatxFlags::INO)
            && found.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT)
        {
            return Some(Directory {
                device: makedev(found.stx_dev_major, found.stx_dev_minor),
                inode: found.stx_ino,
                is_mount_point: found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT),
            });
        }
        let found = fs::symlink_metadata(path).ok()?;
        let parent = fs::symlink_metadata(path.join(".."));
        let is_mount_point = parent.is_ok_and(|parent| parent.dev() != found.dev());
        Some(Directory { device: found.dev(), inode: found.ino(), is_mount_point })
    }
}

/// Returns what the kernel knows of an entry, without asking a server that may hang.
pub(crate) fn cached_status(path: &Path) -> io::Result<Statx> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    Ok(statx(CWD, path, flags, StatxFlags::BASIC_STATS)?)
}

pub(crate) fn is_mount_point(path: &Path) -> bool {
    Directory::at(path).is_some_and(|found| found.is_mount_point)
}

/// Returns the mount point of the filesystem that `path` leads to.
pub(crate) fn mount_point_of(path: &Path) -> Option<PathBuf> {
    let real = path.canonicalize().ok()?;
    real.ancestors().find(|it| it.is_dir() && is_mount_point(it)).map(Path::to_owned)
}

/// Returns whether the mount point `path` has data that would be missed without its filesystem.
pub(crate) fn is_volume(path: &Path) -> bool {
    path.parent().is_some() && is_mounted_with_data(path) && !is_view(path)
}

/// Returns whether the mount point `path` comes and goes on an ordinary host.
pub(crate) fn is_transient(path: &Path) -> bool {
    TRANSIENT_PLACES.iter().any(|place| path.to_string_lossy().contains(place))
}

/// Returns why `path` cannot be examined, if it is a mount point. The kernel keeps even root out of
/// a user's FUSE mount, but answers a request for no attributes.
pub(crate) fn closed_mount(path: &Path) -> Option<io::Error> {
    let error = fs::symlink_metadata(path).err()?;
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT | AtFlags::STATX_DONT_SYNC;
    let found = statx(CWD, path, flags, StatxFlags::empty()).ok()?;

    found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT).then_some(error)
}

/// Returns whether `path` is a directory that holds no more than a new filesystem does.
pub(crate) fn is_empty(path: &Path) -> bool {
    path.read_dir().is_ok_and(|mut entries| {
        entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found"))
    })
}

pub(crate) fn is_mounted_with_data(path: &Path) -> bool {
    // Listing comes first because it triggers an automount.
    !is_empty(path) && is_mount_point(path)
}

/// Returns whether the filesystem at `path` has no data of its own that could go missing.
fn is_view(path: &Path) -> bool {
    rustix::fs::statfs(path).is_ok_and(|found| VIEWS.contains(&(found.f_type as libc::c_long)))
}

/// Returns whether `root` is on a kernel virtual filesystem or on keepfs, whose tree is already
/// replicated.
pub(crate) fn is_virtual(root: &Path) -> bool {
    let Ok(filesystem) = rustix::fs::statfs(root) else { return false };
    let kind = filesystem.f_type as libc::c_long;
    VIRTUAL_FILESYSTEMS.contains(&kind)
        || kind == libc::FUSE_SUPER_MAGIC && root.join(".keepfs/status").exists()
}

/// Returns whether a filesystem is mounted at `path` whose contents no backup has.
pub(crate) fn is_unsaved_mount(path: &Path) -> bool {
    closed_mount(path).is_some() || is_mount_point(path) && is_virtual(path)
}
