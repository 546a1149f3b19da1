//! Validates and creates the mount point, and clears stale mounts from it.

use super::attach::PinnedMount;
use crate::error::Error;
use crate::mount::keeper::Contact;
use crate::mount::kernel::device::DEVICE;
use crate::procfs::mountinfo::{MountInfo, TYPE, all, at};
use crate::tree::CONTROL_NAME;
use crate::util::statvfs;
use crate::util::threads;
use crossbeam_channel::bounded;
use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Prepares a directory for mounting and returns its canonical path.
pub fn prepare(mountpoint: &Path) -> Result<PathBuf, Error> {
    check_device(mountpoint)?;
    let absolute = ensure_directory(mountpoint)?;
    let problem = |problem: String| Error::Mount { path: absolute.clone(), problem };
    check_vacant(&absolute)?;

    let metadata = fs::metadata(&absolute).map_err(|error| problem(error.to_string()))?;
    if !metadata.is_dir() {
        return Err(problem("it is not a directory".into()));
    }
    if fs::read_dir(&absolute).is_ok_and(|mut entries| entries.next().is_some()) {
        log::warn!("{}: its own files are hidden while mounted", absolute.display());
    }
    Ok(absolute)
}

/// Finds what would fail [`prepare`], and changes nothing. A keepfs at `point` is no obstacle if it
/// is stale, or for a restart, which takes its place.
pub fn check(point: &Path, is_restart: bool) -> Result<(), Error> {
    check_device(point)?;

    let has_keepfs = at(point).is_some_and(|mounted| mounted.kind == TYPE);
    if has_keepfs && (is_restart || probe_daemon(point) == MountHealth::Stale) {
        return Ok(());
    }
    check_vacant(point)
}

fn check_vacant(point: &Path) -> Result<(), Error> {
    let problem = |problem: String| Error::Mount { path: point.to_owned(), problem };
    if let Some(mounted) = at(point) {
        let MountInfo { kind, source, .. } = mounted;
        return Err(problem(if kind == TYPE {
            "a keepfs is mounted here already; `umount` it, or mount elsewhere".into()
        } else {
            format!("{source} ({kind}) is mounted here; `umount` it, or mount elsewhere")
        }));
    }
    if let Some(kind) = pseudo_filesystem(point) {
        return Err(problem(format!(
            "it is inside {kind}, a kernel pseudo-filesystem; mount elsewhere"
        )));
    }
    Ok(())
}

fn check_device(mountpoint: &Path) -> Result<(), Error> {
    let Err(error) = OpenOptions::new().read(true).write(true).open(DEVICE) else { return Ok(()) };
    let problem = match error.kind() {
        ErrorKind::NotFound => format!(
            "there is no {DEVICE}: load it with `modprobe fuse`; start a container with \
             `--device {DEVICE} --cap-add SYS_ADMIN`"
        ),
        ErrorKind::PermissionDenied => {
            format!(
                "{DEVICE} may not be opened by this user: `chmod 666 {DEVICE}`, or start as root"
            )
        }
        _ => format!("{DEVICE}: {error}"),
    };
    Err(Error::Mount { path: mountpoint.to_owned(), problem })
}

/// Creates the directory if it is missing and returns its canonical path. First clears any stale
/// mounts that a killed keepfs left there.
fn ensure_directory(mountpoint: &Path) -> Result<PathBuf, Error> {
    let failed = |problem: String| Error::Mount { path: mountpoint.to_owned(), problem };
    let absolute = std::path::absolute(mountpoint).map_err(|error| failed(error.to_string()))?;
    loop {
        match probe_daemon(&absolute) {
            MountHealth::Responsive => break,
            MountHealth::Stale => {}
            MountHealth::Unresponsive => {
                return Err(failed(
                    "the existing mount does not respond; `keepfs stop` or `umount -l` it".into(),
                ));
            }
        }
        match at(&absolute) {
            Some(mounted) if mounted.kind == TYPE => {
                log::warn!("{}: clearing the mount of a killed keepfs", absolute.display());
                clear_dead(&absolute, None);
                if at(&absolute).is_some_and(|remaining| remaining == mounted) {
                    return Err(failed("a stale mount is in the way: `umount -l` it".into()));
                }
            }
            Some(mounted) => {
                let MountInfo { kind, source, .. } = mounted;
                return Err(failed(format!(
                    "a stale mount of {source} ({kind}) is in the way: `umount -l` it"
                )));
            }
            None => {
                return Err(failed("it is inside a stale mount; `umount -l` that mount".into()));
            }
        }
    }
    fs::create_dir_all(&absolute).map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists | ErrorKind::NotADirectory => {
            failed("it is not a directory".into())
        }
        _ => failed(format!("it does not exist and cannot be created: {error}")),
    })?;
    absolute.canonicalize().map_err(|error| failed(error.to_string()))
}

/// The result of probing the filesystem at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MountHealth {
    /// The filesystem responds, or the path is not a mount.
    Responsive,
    /// The mount has no daemon ("Transport endpoint is not connected").
    Stale,
    /// The probe timed out.
    Unresponsive,
}

/// Returns whether a keepfs mount without a daemon is at this path.
pub fn is_stale(path: &Path) -> bool {
    at(path).is_some_and(|mounted| mounted.kind == TYPE) && probe(path) == MountHealth::Stale
}

/// Time that a mount has to respond to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Like [`probe`], but waits for the daemon of a keepfs, whose keeper answers for the root alone.
fn probe_daemon(path: &Path) -> MountHealth {
    match probe(path) {
        MountHealth::Responsive if at(path).is_some_and(|mounted| mounted.kind == TYPE) => {
            probe(&path.join(OsStr::from_bytes(CONTROL_NAME)))
        }
        health => health,
    }
}

/// Probes the filesystem with `statvfs`, which the kernel never caches. Cached attributes can
/// outlive the daemon by a long time.
fn probe(path: &Path) -> MountHealth {
    let path = path.to_owned();
    let (sender, receiver) = bounded(1);
    let run = move || drop(sender.send(statvfs::statvfs(&path).err()));
    // The call may block forever, in which case the thread lives until the process exits.
    if threads::detach("mount-ask", run).is_err() {
        return MountHealth::Responsive;
    }
    match receiver
        .recv_timeout(PROBE_TIMEOUT)
        .map(|error| error.and_then(|error| error.raw_os_error()))
    {
        Ok(Some(libc::ENOTCONN | libc::ECONNABORTED)) => MountHealth::Stale,
        Ok(_) => MountHealth::Responsive,
        Err(_) => MountHealth::Unresponsive,
    }
}

/// Returns the type of the filesystem that contains `path`, if it is a kernel pseudo-filesystem. A
/// mount on `/proc/self`, for example, would hide processes from this daemon and from `ps`.
fn pseudo_filesystem(path: &Path) -> Option<String> {
    let containing = all().into_iter().filter(|mounted| path.starts_with(&mounted.point));
    let innermost = containing.max_by_key(|mounted| mounted.point.components().count())?;
    ["proc", "sysfs", "cgroup", "cgroup2", "debugfs", "tracefs", "securityfs", "devpts"]
        .contains(&&*innermost.kind)
        .then_some(innermost.kind)
}

/// Detaches the keepfs mount at `path` if its daemon is gone. With a `device` (`MAJOR:MINOR`),
/// detaches only that filesystem. Never affects another mount, even one made concurrently.
pub fn clear_dead(path: &Path, device: Option<&str>) {
    let is_target = |pinned: &PinnedMount| {
        let mounted = pinned.mounted();
        mounted.kind == TYPE
            && device.is_none_or(|device| mounted.device == device)
            && probe(&pinned.root()) == MountHealth::Stale
    };
    let Some(pinned) = PinnedMount::at(path).filter(is_target) else { return };
    let point = pinned.mounted().point.clone();
    if let Err(error) = pinned.detach(true) {
        log::warn!("{} cannot be unmounted: {error}", point.display());
    }
}

impl Contact {
    /// Ends a keeper whose daemon has left, and removes its mount.
    pub(crate) fn unmount(self) -> io::Result<()> {
        let mount = self.greeting.mount.clone();
        drop(self.retire()?);

        if at(&mount.point).is_some() {
            clear_dead(&mount.point, Some(&mount.device));
        }
        Ok(())
    }
}
