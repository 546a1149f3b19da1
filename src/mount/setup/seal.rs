//! Seals the directory under a mount, so that it takes no write and no lock while nothing is
//! mounted on it.
//!
//! A sealed directory has no read or write permission, which stops ordinary users. Root ignores
//! permissions, so a daemon that runs as root also sets the immutable flag. Both are stored on
//! disk, and so hold at boot, before any keepfs runs.

use crate::procfs::{self, mountinfo};
use rustix::fs::{IFlags, Mode, OFlags, ioctl_getflags, ioctl_setflags};
use rustix::process::geteuid;
use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The permissions that a seal removes. Read permission is enough to lock the directory itself.
const READ_AND_WRITE: u32 = 0o666;
const OWNER_WRITE: u32 = 0o200;
const SEARCH: u32 = 0o111;

/// The reason why a bare mount point takes writes or locks.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SealDefect {
    #[error("the bare directory cannot be sealed, and may take writes and locks: {0}")]
    Failed(#[from] io::Error),
    #[error("the bare directory is not immutable, so root can write and lock files in it")]
    Mutable,
    #[error("the bare directory has files, which take writes and locks while it is unmounted")]
    HasFiles,
}

/// Calls `mount`, and seals the directory under the new mount. Only warns if that is impossible.
pub(crate) fn seal_while_mounting<T>(
    mountpoint: &Path,
    mount: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    if !is_sealable(mountpoint) {
        return mount();
    }

    let directory = BareDirectory::open(mountpoint)?;
    let mounted = mount()?;

    if let Err(defect) = directory.seal() {
        log::warn!("{}: {defect}", mountpoint.display());
    }
    Ok(mounted)
}

/// Returns `false` for an automounter's directory, which is never bare, and for a directory of a
/// tree, whose mode all hosts share.
pub(crate) fn is_sealable(mountpoint: &Path) -> bool {
    let outer = mountpoint.parent().and_then(mountinfo::containing);
    outer.is_none_or(|it| ![mountinfo::TYPE, "autofs"].contains(&&*it.kind))
}

/// Makes a sealed directory an ordinary one again. Leaves any other path alone.
pub(crate) fn remove(mountpoint: &Path) -> io::Result<()> {
    if !is_sealed(mountpoint) {
        return Ok(());
    }

    let directory = BareDirectory::open(mountpoint)?;
    if directory.is_immutable() {
        directory.set_immutable(false)?;
    }

    // Those who may search it may read it.
    let mode = directory.mode()?;
    directory.set_mode(mode | OWNER_WRITE | (mode & SEARCH) << 2)
}

/// Creates and seals a mount point ahead of its first mount. Leaves an existing mount alone.
pub(crate) fn create_sealed(mountpoint: &Path) -> Result<(), SealDefect> {
    fs::create_dir_all(mountpoint)?;
    if mountinfo::at(&mountpoint.canonicalize()?).is_some() {
        return Ok(());
    }

    BareDirectory::open(mountpoint)?.seal()
}

/// Returns whether a mount has sealed this directory, which is not mounted.
pub(crate) fn is_sealed(mountpoint: &Path) -> bool {
    mountinfo::at(mountpoint).is_none()
        && fs::metadata(mountpoint).is_ok_and(|it| it.mode() & READ_AND_WRITE == 0)
}

/// Returns the defect of the directory under a mount, or `None` if it is sealed. Needs root.
pub(crate) fn inspect(mountpoint: &Path) -> io::Result<Option<SealDefect>> {
    let (Some(parent), Some(name)) = (mountpoint.parent(), mountpoint.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let parent = without_submounts(parent)?;
    let path = procfs::own_descriptor_path(parent.as_raw_fd()).join(name);
    let directory = BareDirectory::open(&path)?;

    if !directory.is_immutable() {
        return Ok(Some(SealDefect::Mutable));
    }
    Ok(directory.has_files().then_some(SealDefect::HasFiles))
}

/// Calls `mount` with write permission on a mount point that this user has sealed, because
/// `fusermount3` requires it.
pub(super) fn with_write_permission<T>(
    mountpoint: &Path,
    mount: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let directory = BareDirectory::open(mountpoint)?;
    let mode = directory.mode()?;
    let is_lifted = mode & READ_AND_WRITE == 0 && directory.set_mode(mode | OWNER_WRITE).is_ok();

    let mounted = mount();

    if is_lifted && let Err(error) = directory.set_mode(mode) {
        log::warn!("{}: {}", mountpoint.display(), SealDefect::Failed(error));
    }
    mounted
}

/// Opens `directory` in a private copy of its mount, in which nothing covers its entries.
fn without_submounts(directory: &Path) -> io::Result<OwnedFd> {
    let path = CString::new(directory.as_os_str().as_bytes())?;
    let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC;

    // SAFETY: `path` is a C string that outlives the call.
    match unsafe { libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), flags) } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the kernel has just created the descriptor, so it has no other owner.
        descriptor => Ok(unsafe { OwnedFd::from_raw_fd(descriptor as RawFd) }),
    }
}

/// A directory that stays accessible after a mount has covered it.
struct BareDirectory(OwnedFd);

impl BareDirectory {
    fn open(path: &Path) -> io::Result<BareDirectory> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(BareDirectory(rustix::fs::open(path, flags, Mode::empty())?))
    }

    fn seal(&self) -> Result<(), SealDefect> {
        // Afterwards, only root can list the directory.
        let has_files = self.has_files();

        if !self.is_immutable() {
            self.set_mode(self.mode()? & !READ_AND_WRITE)?;
            if geteuid().is_root() {
                self.set_immutable(true)?;
            }
        }
        if has_files { Err(SealDefect::HasFiles) } else { Ok(()) }
    }

    fn path(&self) -> PathBuf {
        procfs::own_descriptor_path(self.0.as_raw_fd())
    }

    fn has_files(&self) -> bool {
        fs::read_dir(self.path()).is_ok_and(|mut entries| entries.next().is_some())
    }

    fn mode(&self) -> io::Result<u32> {
        Ok(fs::metadata(self.path())?.mode() & 0o7777)
    }

    fn set_mode(&self, mode: u32) -> io::Result<()> {
        fs::set_permissions(self.path(), Permissions::from_mode(mode))
    }

    fn is_immutable(&self) -> bool {
        let Ok(file) = File::open(self.path()) else { return false };
        ioctl_getflags(file).is_ok_and(|flags| flags.contains(IFlags::IMMUTABLE))
    }

    fn set_immutable(&self, is_immutable: bool) -> io::Result<()> {
        let file = File::open(self.path())?;
        let mut flags = ioctl_getflags(&file)?;

        flags.set(IFlags::IMMUTABLE, is_immutable);
        Ok(ioctl_setflags(&file, flags)?)
    }
}
