//! [`JobAccess`] through a mount.

use super::file_access::Stat;
use super::job_access::{Attribute, JobAccess, OpenLock, SHARED_DIRECTORY_MODE, queue_of};
use super::{Mounts, offline};
use crate::admin::find_mount;
use crate::cli::role;
use crate::cluster::jobs::Predecessor;
use crate::error::Error;
use crate::mount::{LockStatus, make_job_directory, register_job};
use crate::procfs::mountinfo as table;
use rustix::fs::{
    Access, AtFlags, CWD, FlockOperation, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, flock,
    utimensat,
};
use rustix::io::Errno;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Identifies a file or directory.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    fn of(metadata: fs::Metadata) -> FileId {
        FileId { device: metadata.dev(), inode: metadata.ino() }
    }
}

struct MountedLock {
    path: PathBuf,
    mount: PathBuf,
    file: Arc<File>,
    is_ticket: bool,
    /// The file, or the directory of a ticket.
    id: FileId,
    /// The path as the user gave it, relative to the root of the mounted filesystem.
    given_path: PathBuf,
}

impl JobAccess for Mounts {
    /// The file is opened read-only, as by flock(1). Closing such a descriptor does not wait for
    /// the daemon, even in a process that is being killed.
    fn open(&self, path: &Path, mode: Option<u32>) -> Result<Arc<dyn OpenLock>, Error> {
        let given_path = within_mount(path).unwrap_or_default();
        let path = find_mount::absolute(path)?;
        let mount = containing_mount(&path)?;
        let is_ticket = path.parent().is_some_and(role::has_tickets);
        let existing = if is_ticket { None } else { fs::metadata(&path).ok() };
        if existing.as_ref().is_some_and(|found| !found.is_file()) {
            return Err(Error::Other(format!(
                "{} is a directory, pipe or device, whose locks are local to this host; lock a \
                 regular file",
                path.display()
            )));
        }
        if path.parent().is_some_and(role::has_claims) {
            return Err(Error::Other(format!(
                "{} is in a queue directory, where opening a file claims it; lock a file \
                 elsewhere",
                path.display()
            )));
        }

        let mode = mode.unwrap_or(0o666);
        let open = |flags| File::options().read(true).custom_flags(flags).mode(mode).open(&path);
        // O_CREAT can wait for the directory, which any slow change in it keeps locked.
        let opened = existing.and_then(|_| open(0).ok());
        // With `fs.protected_regular`, O_CREAT fails on another user's file in a sticky directory.
        let file =
            opened.map_or_else(|| open(libc::O_CREAT), Ok).or_else(|error| match error.kind() {
                ErrorKind::PermissionDenied if !is_ticket => open(0).map_err(|_| error),
                _ => Err(error),
            });
        let file = Arc::new(file.map_err(Error::file("open", &path))?);

        let metadata =
            if is_ticket { fs::metadata(queue_of(&path, true)) } else { file.metadata() };
        let id = FileId::of(metadata.map_err(Error::file("stat", &path))?);
        let given_path = queue_of(&given_path, is_ticket).to_owned();
        Ok(Arc::new(MountedLock { path, mount, file, is_ticket, id, given_path }))
    }

    fn stat(&self, path: &Path, follow: bool) -> io::Result<Stat> {
        if follow { path.metadata() } else { path.symlink_metadata() }.map(Stat::from)
    }

    fn attribute(&self, path: &Path, name: Attribute) -> Option<String> {
        find_mount::xattr(path, name.xattr()).ok()
    }

    fn names(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        Ok(fs::read_dir(directory)?.flatten().map(|entry| entry.file_name()).collect())
    }

    fn read(&self, path: &Path) -> io::Result<String> {
        Ok(String::from_utf8_lossy(&offline::read(path)?).into_owned())
    }

    fn write(&self, path: &Path, text: &str) -> io::Result<()> {
        File::options().write(true).truncate(true).open(path)?.write_all(text.as_bytes())
    }

    fn touch(&self, path: &Path) -> io::Result<(i64, i32)> {
        let time = |tv_nsec| Timespec { tv_sec: 0, tv_nsec };
        let times =
            Timestamps { last_access: time(UTIME_OMIT), last_modification: time(UTIME_NOW) };
        utimensat(CWD, path, &times, AtFlags::empty())?;
        let touched = fs::metadata(path)?;
        Ok((touched.mtime(), touched.mtime_nsec() as i32))
    }

    fn set_mode(&self, path: &Path, mode: u32) -> io::Result<()> {
        fs::set_permissions(path, fs::Permissions::from_mode(mode))
    }

    fn set_seconds(&self, path: &Path, name: Attribute, seconds: u64) -> io::Result<()> {
        let flags = rustix::fs::XattrFlags::empty();
        Ok(rustix::fs::setxattr(path, name.xattr(), seconds.to_string().as_bytes(), flags)?)
    }

    fn make_lock(&self, directory: &Path, slots: u32) -> Result<(), Error> {
        containing_mount(&find_mount::absolute(directory)?)?;
        role::make_lock(directory, slots)
    }

    fn make_shared(&self, directory: &Path) -> io::Result<()> {
        // The daemon cannot create it if this is a bind mount.
        if directory.is_dir() || create_by_daemon(directory).is_ok() {
            return Ok(());
        }
        match fs::create_dir(directory) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => created.and_then(|()| self.set_mode(directory, SHARED_DIRECTORY_MODE)),
        }
    }

    fn check_writable(&self, path: &Path) -> Result<(), Error> {
        match rustix::fs::access(path, Access::WRITE_OK) {
            Err(Errno::ACCESS) => Err(Error::file("write", path)(Errno::ACCESS.into())),
            _ => Ok(()),
        }
    }
}

impl OpenLock for MountedLock {
    fn path(&self) -> &Path {
        &self.path
    }

    fn descriptor(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }

    fn lock(&self, shared: bool, waits: bool) -> Result<(), Errno> {
        let operation = match (shared, waits) {
            (false, true) => FlockOperation::LockExclusive,
            (false, false) => FlockOperation::NonBlockingLockExclusive,
            (true, true) => FlockOperation::LockShared,
            (true, false) => FlockOperation::NonBlockingLockShared,
        };
        flock(&self.file, operation)
    }

    fn unlock(&self) {
        let _ = flock(&self.file, FlockOperation::Unlock);
    }

    fn is_at_path(&self) -> Option<bool> {
        let found = fs::metadata(queue_of(&self.path, self.is_ticket));
        match found.map(FileId::of).map_err(|error| error.kind()) {
            Ok(id) if id == self.id => Some(true),
            Ok(_) | Err(ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                let is_mounted = fs::metadata(&self.mount).ok()?.dev() == self.id.device;
                is_mounted.then_some(false)
            }
            Err(_) => None,
        }
    }

    fn register(&self, shared: bool) -> io::Result<Option<Predecessor>> {
        register_job(&self.file, &self.given_path, shared)
    }

    fn status(&self) -> io::Result<Option<LockStatus>> {
        let file = Arc::clone(&self.file);
        find_mount::with_timeout(&self.mount, move || LockStatus::of(&file)).ok().transpose()
    }

    fn status_hint(&self) -> String {
        match find_mount::root_mount(&self.mount) {
            Some(root) => format!("{}/.keepfs/status", root.display()),
            None => "`keepfs status` outside this service or container".into(),
        }
    }

    fn is_ticket(&self) -> bool {
        self.is_ticket
    }
}

/// Returns the keepfs mount that contains an absolute path.
fn containing_mount(path: &Path) -> Result<PathBuf, Error> {
    find_mount::containing(path).ok_or_else(|| {
        Error::Other(format!(
            "{} is not in a keepfs mount; use flock(1) for a local lock, or --cluster to lock \
             without a mount",
            path.display()
        ))
    })
}

/// Returns `path` relative to the root of the keepfs filesystem that it enters. Symbolic links
/// inside that filesystem stay unresolved.
fn within_mount(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let directories: Vec<&Path> = path.ancestors().skip(1).collect();
    let all = find_mount::all();
    let is_within = |it: &PathBuf| all.iter().any(|mount| it.starts_with(mount));
    directories.into_iter().rev().find_map(|directory| {
        let real = directory.canonicalize().ok().filter(is_within)?;
        let mount = table::containing(&real).filter(|it| it.kind == table::TYPE)?;
        let inside = mount.root.join(real.strip_prefix(&mount.point).ok()?);
        Some(inside.join(path.strip_prefix(directory).ok()?))
    })
}

fn create_by_daemon(directory: &Path) -> io::Result<()> {
    let parts = directory.parent().zip(directory.file_name());
    let (root, name) = parts.ok_or(ErrorKind::InvalidInput)?;
    make_job_directory(&File::open(root)?, name.as_ref())
}
