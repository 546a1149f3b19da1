//! Finds the keepfs mounts on this host, resolves paths in them, and reads their control files.
//!
//! A mount whose daemon is paused blocks every access. Queries therefore run on a helper thread
//! with a timeout.

use crate::cluster::Status;
use crate::error::Error;
use crate::procfs::mountinfo;
use crate::util::escape;
use crate::util::threads;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time after which a mount counts as unresponsive. This is generous, because `.keepfs/*` is served
/// from memory.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the keepfs mount points, in the order they were mounted.
pub fn all() -> Vec<PathBuf> {
    let keepfs = mountinfo::all().into_iter().filter(|mounted| mounted.kind == mountinfo::TYPE);
    keepfs.map(|mounted| mounted.point).collect()
}

/// Returns whether a live or stale keepfs is mounted exactly at `path`, which must be absolute.
pub fn is_mounted(path: &Path) -> bool {
    mountinfo::at(path).is_some_and(|mounted| mounted.kind == mountinfo::TYPE)
}

/// Returns the keepfs mount point that contains `path`, which must be absolute.
pub fn containing(path: &Path) -> Option<PathBuf> {
    mountinfo::containing(path)
        .filter(|mounted| mounted.kind == mountinfo::TYPE)
        .map(|mounted| mounted.point)
}

/// Returns a mount point that shows the root of the same filesystem as `mount`, or `None` if this
/// namespace has none. A bind mount of a subdirectory has no `.keepfs` of its own.
pub fn root_mount(mount: &Path) -> Option<PathBuf> {
    let Some(part) = mountinfo::at(mount).filter(|mounted| mounted.root != Path::new("/")) else {
        return Some(mount.to_owned());
    };
    let is_root_mount = |mounted: &mountinfo::MountInfo| {
        mounted.device == part.device && mounted.root == Path::new("/")
    };
    mountinfo::all().into_iter().find(is_root_mount).map(|mounted| mounted.point)
}

/// Like [`resolved`], but fails with a timeout if a mount on the path hangs.
pub fn resolve_with_timeout(path: &Path) -> Result<PathBuf, Error> {
    let owned_path = path.to_owned();
    with_timeout(path, move || resolved(&owned_path))?
}

/// Resolves `path` and fails unless it is in a keepfs mount. Callers must use the result, because a
/// relative path may lead into a directory that the mount hides.
pub fn resolve_in_mount(path: &Path) -> Result<PathBuf, Error> {
    let found = resolved(path)?;
    containing(&found).map(|_| found).ok_or_else(|| outside(path))
}

/// Returns the error for a path that is in no keepfs mount.
pub(crate) fn outside(path: &Path) -> Error {
    let mounts = Vec::from_iter(all().iter().map(|mount| mount.display().to_string()));
    let advice = if mounts.is_empty() {
        "this host has none: mount the tree, or name a cluster with --cluster".to_owned()
    } else {
        format!("the tree is at {}", mounts.join(", "))
    };
    Error::Other(format!("{} is not in a keepfs mount; {advice}", path.display()))
}

/// Makes `path` absolute and resolves the links in its parent, to match `/proc/self/mounts`. The
/// last component is not accessed, because it may be a stale or hanging mount.
pub fn absolute(path: &Path) -> Result<PathBuf, Error> {
    let path = std::path::absolute(path).map_err(Error::file("find", path))?;
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Ok(path);
    };
    Ok(parent.canonicalize().map_err(Error::file("find", parent))?.join(name))
}

/// Creates the directory `path` if it is missing, and returns its [`absolute`] path. An existing
/// mount, even a stale one, is left alone.
pub fn create_mount_point(path: &Path) -> Result<PathBuf, Error> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    if let Some(parent) = parent {
        fs::create_dir_all(parent).map_err(Error::file("create", parent))?;
    }
    let path = absolute(path)?;
    match fs::create_dir(&path) {
        Ok(()) => Ok(path),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(path),
        Err(error) => Err(Error::file("create", &path)(error)),
    }
}

/// Fails if the mount point and the data directory are nested either way. The daemon would deadlock
/// on its own mount, or hang on the dead mount after a crash.
pub fn check_not_nested(mount: &Path, data: &Path) -> Result<(), Error> {
    let refused = |text| Error::Configuration(format!("{text}; give each a directory of its own"));
    let mount_path = resolved_mount_point(mount)?;
    let data_path = resolved(data)?;
    let (mount, data) = (mount.display(), data.display());
    if mount_path.starts_with(&data_path) {
        return Err(refused(format!("the mount {mount} is inside the data directory {data}")));
    }
    if data_path.starts_with(&mount_path) {
        Err(refused(format!("the data directory {data} is inside the mount {mount}")))
    } else {
        Ok(())
    }
}

/// Like [`resolved`], but does not access an automounter's directory, which blocks until the mount.
pub(crate) fn resolved_mount_point(mount: &Path) -> Result<PathBuf, Error> {
    if mountinfo::is_automount_trigger(mount) { Ok(mount.to_owned()) } else { resolved(mount) }
}

/// Makes `path` absolute and resolves the links in its longest existing prefix.
pub fn resolved(path: &Path) -> Result<PathBuf, Error> {
    let path = std::path::absolute(path).map_err(Error::file("find", path))?;
    // A trailing slash would cause a call on the directory, which may be a mount that waits.
    let path: PathBuf = path.components().collect();

    for ancestor in path.ancestors() {
        if let (Ok(canonical), Ok(rest)) = (ancestor.canonicalize(), path.strip_prefix(ancestor)) {
            return Ok(if rest.as_os_str().is_empty() { canonical } else { canonical.join(rest) });
        }
    }
    Ok(path)
}

/// Returns the cluster status reported by the daemon that serves `mount`.
pub fn status(mount: &Path) -> Result<Status, Error> {
    let text = read_control(mount, "status.json")?;
    serde_json::from_slice(&text).map_err(|error| {
        Error::Other(format!("{}: cannot parse the status: {error}", mount.display()))
    })
}

/// Returns an observer's mount point, if this host has only such mounts.
pub(crate) fn observer_only() -> Option<PathBuf> {
    let mounts = all();
    let is_observer = |mount: &PathBuf| status(mount).is_ok_and(|it| it.is_of_observer());
    mounts.first().filter(|_| mounts.iter().all(is_observer)).cloned()
}

/// Returns whether this user is denied access to the mount, or to its replica's data directory.
pub(super) fn is_of_other_user(mount: &Path) -> bool {
    let directory = match status(mount) {
        Ok(status) if status.is_of_observer() => return false,
        Ok(status) => status.data,
        Err(_) => mount.to_owned(),
    };
    with_timeout(mount, move || is_denied(&directory)).unwrap_or(false)
}

/// Returns whether this user lacks the permission to enter `directory`.
pub(crate) fn is_denied(directory: &Path) -> bool {
    fs::metadata(directory.join(".")).is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied)
}

/// Reads `MOUNT/.keepfs/NAME`. Fails if the mount hangs, is dead, or is not a keepfs.
pub fn read_control(mount: &Path, name: &str) -> Result<Vec<u8>, Error> {
    let file = root_mount(mount).as_deref().unwrap_or(mount).join(".keepfs").join(name);
    with_timeout(mount, move || fs::read(&file))?.map_err(|error| control_file_error(mount, error))
}

/// Runs `query` on a new thread and waits up to [`QUERY_TIMEOUT`] for its result. If `query` hangs
/// in the mount, the thread is abandoned.
pub fn with_timeout<T: Send + 'static>(
    mount: &Path,
    query: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    let (sender, receiver) = crossbeam_channel::bounded(1);
    threads::detach("ask", move || drop(sender.send(query())))?;
    receiver.recv_timeout(QUERY_TIMEOUT).map_err(|_| {
        let mount = mount.display();
        let advice = "is its keepfs stopped or overloaded? If it has exited, its log says why";
        Error::Other(format!("{mount} does not answer; {advice}"))
    })
}

/// Reads a text xattr of up to 8 KiB, such as the virtual `user.keepfs.*` attributes.
pub fn xattr(path: &Path, name: impl rustix::path::Arg) -> io::Result<String> {
    let mut value = [0u8; 8192];
    let length = rustix::fs::getxattr(path, name, &mut value)?;
    Ok(String::from_utf8_lossy(&value[..length]).into_owned())
}

/// The kernel's limit on symbolic links followed in one lookup.
pub(crate) const LINKS_MAX: u32 = 40;
/// The kernel's size limit for an xattr value.
pub(crate) const XATTR_BYTES_MAX: usize = 64 << 10;

/// The reason why a host cannot tell whether a path exists.
pub(crate) const OUT_OF_SIGHT: &str = "the token of this host lets it read only other paths";

/// Why a report about a directory above the subtrees is incomplete.
pub(crate) const PARTLY_IN_SIGHT: &str = "the token of this host lets it read only parts of it";

/// Returns where an absolute path leads, even through a link whose target is missing.
pub(crate) fn destination(path: &Path, read_link: impl Fn(&Path) -> Option<PathBuf>) -> PathBuf {
    let mut rest = Vec::from_iter(path.iter().rev().map(PathBuf::from));
    let mut at = PathBuf::new();
    let mut links = 0..LINKS_MAX;

    while let Some(name) = rest.pop() {
        if name == Path::new("..") {
            at.pop();
        } else if let Some(target) = read_link(&at.join(&name)).filter(|_| links.next().is_some()) {
            rest.extend(target.iter().rev().map(PathBuf::from));
        } else {
            at.push(name);
        }
    }
    at.components().collect()
}

/// For a directory of which this host sees only parts, returns their paths.
pub(crate) fn subtrees_below(directory: &Path) -> Option<Vec<PathBuf>> {
    let mut value = vec![0; XATTR_BYTES_MAX];
    let length = rustix::fs::getxattr(directory, c"user.keepfs.subtrees", &mut value[..]).ok()?;

    let tops = String::from_utf8_lossy(&value[..length]);
    Some(tops.split('\0').map(|top| directory.join(top)).collect())
}

/// Fails if a path that is missing from a mount may exist outside the subtrees of this host.
pub(crate) fn check_in_sight(missing: &Path) -> io::Result<()> {
    let missing = &*destination(missing, |path| path.read_link().ok());
    let existing = missing.ancestors().find(|it| it.exists()).filter(|it| *it != missing);
    let Some(directory) = existing else { return Ok(()) };

    let Some(tops) = subtrees_below(directory) else { return Ok(()) };
    match tops.iter().any(|top| missing.starts_with(top) || top.starts_with(missing)) {
        true => Ok(()),
        false => Err(io::Error::other(OUT_OF_SIGHT)),
    }
}

/// Returns whether `path` is an atomic directory, or is in one.
pub(crate) fn is_atomic(path: &Path) -> bool {
    xattr(path, "user.keepfs.atomic").is_ok_and(|value| value == "1")
}

/// Returns the comma-separated fixed options of the mount that contains `path`.
pub fn options(path: &Path) -> Result<String, Error> {
    let owned_path = path.to_owned();
    let result = with_timeout(path, move || xattr(&owned_path, c"user.keepfs.options"))?;
    result.map_err(Error::file("read the mount options of", path))
}

/// Returns whether the mount's daemon has died. A request that was in flight gets ECONNABORTED.
pub fn is_dead_mount(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOTCONN | libc::ECONNABORTED))
}

/// Converts a failure to read a control file of `mount` into an error with advice.
fn control_file_error(mount: &Path, error: io::Error) -> Error {
    let path = mount.display();
    Error::Other(if is_dead_mount(&error) {
        format!(
            "{path}: its keepfs daemon has died or was stopped; read its log and start it \
             again, or run `keepfs stop {}` or umount",
            escape::argument(mount)
        )
    } else if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) {
        format!("{path} is not a keepfs mount; `grep fuse.keepfs /proc/mounts` lists the mounts")
    } else if error.raw_os_error() == Some(libc::ESTALE) {
        format!(
            "the directory mounted at {path} was replaced, renamed or removed: run `umount {}` \
             and mount it again",
            escape::argument(mount)
        )
    } else {
        format!("cannot read {path}/.keepfs: {error}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_nested_mount_and_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (data, link) = (dir.path().join("data"), dir.path().join("link"));
        fs::create_dir(&data).unwrap();
        std::os::unix::fs::symlink(&data, &link).unwrap();
        for inside in [data.clone(), data.join("new/mnt"), link.join("mnt")] {
            let message = check_not_nested(&inside, &data).unwrap_err().to_string();
            assert!(message.contains("is inside the data directory"), "{message}");
        }
        let message = check_not_nested(&data, &link.join("new")).unwrap_err().to_string();
        assert!(message.contains("is inside the mount"), "{message}");
        check_not_nested(&dir.path().join("data2"), &data).unwrap();
    }

    #[test]
    fn a_plain_directory_is_not_a_mount() {
        let dir = tempfile::tempdir().unwrap();
        let error = status(dir.path()).unwrap_err().to_string();
        assert!(error.contains("is not a keepfs mount"), "{error}");
    }
}
