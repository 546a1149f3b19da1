//! Mounts and unmounts the filesystem, independently of the FUSE session that serves it.
//!
//! The FUSE library would unmount whatever is at the path when its session ends, even another
//! program's mount.
//!
//! keepfs opens the topmost mount with `O_PATH`, compares it with its own, and unmounts it through
//! `/proc/self/fd`. Mount and device numbers are reused, so a match counts only while `/dev/fuse`
//! is connected. The descriptor is held only briefly, because it makes every `umount` fail with
//! EBUSY. For an unprivileged user, `fusermount3` unmounts by path.

use crate::error::errno_of;
use crate::mount::kernel::device::DEVICE;
use crate::mount::options::Options;
use crate::procfs;
use crate::procfs::mountinfo::{self, MountInfo};
use crate::util::escape;
use nix::cmsg_space;
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The set-uid program that mounts and unmounts for unprivileged users.
const FUSERMOUNT: &str = "fusermount3";
/// The default source shown in the mount table.
const SOURCE: &str = "keepfs";
/// Mount options that always apply.
const OPTIONS: &str = "subtype=keepfs,default_permissions";

/// Mounts a keepfs filesystem and returns the FUSE descriptor that serves it.
///
/// `allow_other` admits other users. Fails with `PermissionDenied` if this user may not set it.
pub fn attach(mountpoint: &Path, allow_other: bool, options: &Options) -> io::Result<OwnedFd> {
    let mut extra_options = String::from(if allow_other { ",allow_other" } else { "" });
    // Like mount(8), ignore SELinux contexts if SELinux is disabled.
    for context in options.contexts().filter(|_| Path::new("/sys/fs/selinux/enforce").exists()) {
        extra_options += &format!(",{context}");
    }
    match attach_directly(mountpoint, &extra_options, options) {
        Err(Errno::EPERM) => super::seal::with_write_permission(mountpoint, || {
            attach_with_fusermount(mountpoint, &extra_options, options)
        }),
        attached => Ok(attached?),
    }
}

fn attach_directly(
    mountpoint: &Path,
    extra_options: &str,
    mount_options: &Options,
) -> Result<OwnedFd, Errno> {
    let errno = |error: io::Error| Errno::from_raw(errno_of(&error));
    let mountpoint = mount_options.trigger.as_deref().unwrap_or(mountpoint);
    let mode = fs::metadata(mountpoint).map_err(errno)?.permissions().mode();
    let device = OpenOptions::new().read(true).write(true).open(DEVICE).map_err(errno)?;
    let (uid, gid) = (nix::unistd::geteuid(), nix::unistd::getegid());
    let options = format!(
        "fd={},rootmode={mode:o},user_id={uid},group_id={gid},{OPTIONS}{extra_options}",
        device.as_raw_fd()
    );
    let source = Some(mount_options.source.as_deref().unwrap_or(SOURCE));
    let flags = flags(mount_options) - MsFlags::MS_RDONLY;
    nix::mount::mount(source, mountpoint, Some("fuse"), flags, Some(options.as_str()))?;
    // An automount trigger's path leads to the directory under the new mount, so `mount.keepfs`
    // does the remount in that case.
    if mount_options.read_only
        && mount_options.trigger.is_none()
        && let Err(error) = change(mountpoint, mount_options)
    {
        let _ = nix::mount::umount2(mountpoint, MntFlags::MNT_DETACH);
        return Err(errno(error));
    }
    Ok(device.into())
}

fn flags(options: &Options) -> MsFlags {
    let mut flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOATIME;
    flags.set(MsFlags::MS_RDONLY, options.read_only);
    flags.set(MsFlags::MS_NOEXEC, options.no_exec);
    flags.set(MsFlags::from_bits_retain(libc::MS_NOSYMFOLLOW), options.no_symfollow());
    flags
}

/// Remounts with the read-only and noexec flags of `options`.
///
/// The flags apply to the mount, not the superblock, because the inotify helper needs a writable
/// clone of it.
pub fn change(mountpoint: &Path, options: &Options) -> io::Result<()> {
    let flags = flags(options) | MsFlags::MS_REMOUNT | MsFlags::MS_BIND;
    Ok(nix::mount::mount(None::<&str>, mountpoint, None::<&str>, flags, None::<&str>)?)
}

/// Mounts through `fusermount3`, which opens the device and passes the descriptor back over a
/// socket.
fn attach_with_fusermount(
    mountpoint: &Path,
    extra_options: &str,
    options: &Options,
) -> io::Result<OwnedFd> {
    let (local, remote) = UnixStream::pair()?;
    // Escape commas, which separate options.
    let source = options.source.as_deref().unwrap_or(SOURCE).replace(',', "\\,");
    let read_only = if options.read_only { ",ro" } else { "" };
    let no_exec = if options.no_exec { ",noexec" } else { "" };
    let links = if options.no_symfollow() { ",nosymfollow" } else { "" };
    let mut helper = Command::new(FUSERMOUNT)
        .arg("-o")
        .arg(format!("fsname={source},noatime,{OPTIONS}{extra_options}{read_only}{no_exec}{links}"))
        .arg("--")
        .arg(mountpoint)
        // The socket is passed as standard input.
        .env("_FUSE_COMMFD", "0")
        .stdin(OwnedFd::from(remote))
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| io::Error::new(error.kind(), format!("{FUSERMOUNT}: {error}")))?;
    drop(helper.stdin.take());
    let device = receive_descriptor(&local);
    let stderr = helper.wait_with_output()?.stderr;
    let stderr = escape::joined(&String::from_utf8_lossy(&stderr));
    device.map_err(|error| match stderr.as_str() {
        "" => error,
        message if message.contains("user_allow_other") => {
            io::Error::new(ErrorKind::PermissionDenied, message)
        }
        message => io::Error::other(message),
    })
}

fn receive_descriptor(socket: &UnixStream) -> io::Result<OwnedFd> {
    let mut byte = [0];
    let mut bytes = [IoSliceMut::new(&mut byte)];
    let mut space = cmsg_space!(RawFd);
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut bytes, Some(&mut space), flags)?;
    for part in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(descriptors) = part
            && let Some(&descriptor) = descriptors.first()
        {
            // SAFETY: the kernel has just created the descriptor, so it has no other owner.
            return Ok(unsafe { OwnedFd::from_raw_fd(descriptor) });
        }
    }
    Err(io::Error::new(
        ErrorKind::UnexpectedEof,
        format!("{FUSERMOUNT} did not return a FUSE descriptor"),
    ))
}

/// An open reference to the topmost mount at a path.
///
/// It refers to the same mount whatever is mounted or unmounted there later, and keeps that mount
/// busy for `umount`.
pub struct PinnedMount {
    /// The mount's root, opened with `O_PATH`, which sends no request to the filesystem.
    root: File,
    mounted: MountInfo,
}

impl PinnedMount {
    /// Pins the mount at exactly this path, or returns `None` if there is none.
    pub fn at(path: &Path) -> Option<PinnedMount> {
        // With `O_DIRECTORY`, an automounter would remount a filesystem that was just unmounted.
        let flags = libc::O_PATH | libc::O_NOFOLLOW;
        let root = OpenOptions::new().read(true).custom_flags(flags).open(path).ok()?;
        let id = procfs::mount_id(root.as_fd())?;
        let is_match = |mounted: &MountInfo| mounted.id == id && mounted.point == path;
        let mounted = mountinfo::all().into_iter().find(is_match)?;
        Some(PinnedMount { root, mounted })
    }

    pub fn mounted(&self) -> &MountInfo {
        &self.mounted
    }

    /// Returns a path to the mount's root, regardless of what is now at its mount point. It is
    /// valid while `self` lives.
    pub fn root(&self) -> PathBuf {
        procfs::own_descriptor_path(self.root.as_raw_fd())
    }

    /// Detaches the mount lazily: it ends when its last user is done. With `by_force` it ends at
    /// once, and its users get ENOTCONN. Fails with `EINVAL` if it was already unmounted.
    pub fn detach(self, by_force: bool) -> io::Result<()> {
        let force = if by_force { MntFlags::MNT_FORCE } else { MntFlags::empty() };
        match nix::mount::umount2(&self.root(), MntFlags::MNT_DETACH | force) {
            // `fusermount3` accepts only a path, and unmounts only this user's mounts.
            Err(Errno::EPERM) => detach_with_fusermount(&self.mounted.point),
            result => Ok(result?),
        }
    }
}

fn detach_with_fusermount(path: &Path) -> io::Result<()> {
    let status = Command::new(FUSERMOUNT)
        .args([OsStr::new("-u"), OsStr::new("-z"), OsStr::new("--"), path.as_os_str()])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .map_err(|error| io::Error::new(error.kind(), format!("{FUSERMOUNT}: {error}")))?;
    if status.success() { Ok(()) } else { Err(Errno::EPERM.into()) }
}

/// Returns whether a plain unmount would fail because the mount is in use or has submounts. Returns
/// `false` if this user may not unmount.
///
/// Its only side effect is the `MNT_EXPIRE` mark, which the next access clears.
pub fn is_busy(path: &Path) -> bool {
    nix::mount::umount2(path, MntFlags::MNT_EXPIRE) == Err(Errno::EBUSY)
}
