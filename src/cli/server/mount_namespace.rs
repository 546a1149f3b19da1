//! Support for `mount -N`, which mounts in another mount namespace.
//!
//! A daemon can mount only in its own namespace. The tree is therefore mounted on a temporary
//! directory first, and that mount is moved.

use crate::error::Error;
use crate::util::random;
use nix::mount::{MntFlags, umount2};
use std::ffi::CString;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// From `linux/mount.h`: the source of the move is the descriptor itself.
const MOVE_MOUNT_F_EMPTY_PATH: libc::c_uint = 4;

/// An open mount namespace other than this process's.
pub struct Namespace {
    path: PathBuf,
    file: File,
}

impl Namespace {
    /// Opens a namespace by its file or by the id of a process in it. Returns `None` if this
    /// process is in it already.
    pub fn open(name: &Path) -> Result<Option<Namespace>, Error> {
        let path = match name.to_str().and_then(|name| name.parse().ok()) {
            Some(process) => crate::procfs::mount_namespace_path(process),
            None => name.to_owned(),
        };
        let identity = |path: &Path| {
            let metadata = fs::metadata(path).map_err(Error::file("find the namespace", path))?;
            Ok::<_, Error>((metadata.dev(), metadata.ino()))
        };
        let own = identity(&crate::procfs::mount_namespace_path(std::process::id()))?;
        let target = identity(&path)?;
        if target.0 != own.0 {
            return Err(Error::Configuration(format!("-N {}: not a namespace", name.display())));
        }
        let file = File::open(&path).map_err(Error::file("open the namespace", &path))?;
        Ok((target != own).then_some(Namespace { path, file }))
    }

    /// Moves the calling thread into the namespace.
    pub fn enter(&self) -> Result<(), Error> {
        // SAFETY: both calls take integers. They change the root and working directory of this
        // thread alone.
        let entered = unsafe {
            libc::unshare(libc::CLONE_FS) == 0
                && libc::setns(self.file.as_raw_fd(), libc::CLONE_NEWNS) == 0
        };
        if entered {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        Err(Error::file("enter the mount namespace", &self.path)(error))
    }

    /// Calls `mount` with a temporary directory, and moves the new mount to `point` in the
    /// namespace. The calling thread is in the namespace afterwards.
    pub fn mount(
        &self,
        point: &Path,
        mount: impl FnOnce(&Path) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let suffix = random::suffix()?;
        let staging = PathBuf::from(format!("/run/keepfs-mount-{suffix}"));
        DirBuilder::new().mode(0o700).create(&staging).map_err(Error::file("create", &staging))?;
        let detached = mount(&staging).and_then(|()| {
            let clone = clone_mount(&staging).map_err(Error::file("copy the mount at", &staging));
            let _ = umount2(&staging, MntFlags::MNT_DETACH);
            clone
        });
        let _ = fs::remove_dir(&staging);
        // After a failure below, closing this descriptor destroys the mount.
        let detached = detached?;
        self.enter()?;
        fs::create_dir_all(point).map_err(Error::file("create", point))?;
        attach(&detached, point).map_err(Error::file("mount at", point))
    }
}

/// `open_tree(2)`: returns a detached copy of the mount at `path`.
fn clone_mount(path: &Path) -> io::Result<OwnedFd> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC;
    // SAFETY: the path ends in NUL and outlives the call.
    match unsafe { libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), flags) } {
        ..0 => Err(io::Error::last_os_error()),
        // SAFETY: the descriptor is new, so nothing else owns it.
        opened => Ok(unsafe { OwnedFd::from_raw_fd(opened as RawFd) }),
    }
}

/// `move_mount(2)`: attaches a detached mount at `point`.
fn attach(detached: &OwnedFd, point: &Path) -> io::Result<()> {
    let point = CString::new(point.canonicalize()?.as_os_str().as_bytes())?;
    let (from, to) = (detached.as_raw_fd(), libc::AT_FDCWD);
    // SAFETY: both paths end in NUL and outlive the call.
    let moved = unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            from,
            c"".as_ptr(),
            to,
            point.as_ptr(),
            MOVE_MOUNT_F_EMPTY_PATH,
        )
    };
    if moved == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
