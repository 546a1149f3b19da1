//! Prepares the directory that a tree is restored into.

use crate::backup::model::entry::{ACCESS_ACL, DEFAULT_ACL, Entry};
use crate::error::Error;
use crate::util::daemon_directory;
use rustix::fs::{CWD, Dir, Mode, OFlags, fchmod, fchown, fgetxattr, fremovexattr, fstat, openat};
use rustix::io::Errno;
use rustix::process::geteuid;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

/// The only entry of a new filesystem.
pub const LOST_AND_FOUND: &str = "lost+found";
const ACLS: [&str; 2] = [ACCESS_ACL, DEFAULT_ACL];
/// The kernel's limit for an attribute's value, in bytes.
const ATTRIBUTE_MAX: usize = 64 << 10;
const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC).union(OFlags::RDONLY);

/// Creates a directory, or opens an empty one, and closes it to other users. Also returns the owner
/// and permissions that an existing one had.
pub fn prepare(directory: &Path) -> Result<(OwnedFd, Option<Entry>), Error> {
    let existed = match fs::create_dir(directory) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => true,
        created => created.map(|()| false).map_err(Error::file("create", directory))?,
    };
    let opened = open_directory(directory).map_err(Error::file("open", directory))?;
    let shown = directory.display();
    let before = permissions(&opened).map_err(Error::file("stat", directory))?;
    let me = geteuid();
    if !me.is_root() && before.owner.is_some_and(|(user, _)| user != me.as_raw()) {
        return Err(Error::Backup(format!(
            "{shown} belongs to another user: restore into a new directory, or as root"
        )));
    }
    let check_empty = || {
        let is_empty = is_empty(&opened).map_err(Error::file("list", directory))?;
        is_empty.then_some(()).ok_or_else(|| in_use(directory, "NODE:PATH"))
    };
    check_empty()?;
    make_private(&opened).map_err(Error::file("enter", directory))?;
    // Check again: the previous owner could add entries until now.
    check_empty()?;
    Ok((opened, existed.then_some(before)))
}

/// Fails unless `path` is absent or an empty directory. Changes nothing. The error suggests
/// a command for `target`, which is a word for the shell.
pub(crate) fn check_unused(path: &Path, target: &str) -> Result<(), Error> {
    let is_empty = || open_directory(path).and_then(|it| is_empty(&it)).unwrap_or(false);
    if path.symlink_metadata().is_err() || is_empty() { Ok(()) } else { Err(in_use(path, target)) }
}

/// Fails if `path` is, or is in, what belongs to a keepfs daemon.
pub(crate) fn check_outside_daemons(path: &Path) -> Result<(), Error> {
    daemon_directory::around(path).map_or(Ok(()), |directory| Err(of_daemon(&directory)))
}

pub(super) fn of_daemon(directory: &Path) -> Error {
    Error::Backup(format!(
        "{} belongs to a keepfs daemon, and no restore writes into it: give another destination",
        directory.display()
    ))
}

fn in_use(path: &Path, target: &str) -> Error {
    let state = if path.is_dir() { "is not empty" } else { "exists" };
    Error::Backup(format!(
        "{} {state}, and nothing is overwritten: restore into a new directory, or preview \
         `keepfs backup restore {target} {} --in-place --dry-run`",
        path.display(),
        crate::util::escape::argument(path)
    ))
}

/// Prepares a new filesystem's `lost+found` to receive the one in the snapshot.
pub fn reuse_lost_and_found(parent: impl AsFd) -> io::Result<()> {
    make_private(&openat(parent, LOST_AND_FOUND, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?)
}

pub fn open_directory(directory: &Path) -> io::Result<OwnedFd> {
    openat(CWD, directory, DIRECTORY, Mode::empty()).map_err(io::Error::from)
}

/// Removes a file's ACLs. Entries that are created in a directory then inherit none.
pub fn remove_acls(file: impl AsFd) -> io::Result<()> {
    for name in ACLS {
        // Some filesystems have no ACLs, and refuse every attempt to change one.
        if fgetxattr(&file, name, &mut [0_u8; 0][..]).is_ok() {
            match fremovexattr(&file, name) {
                Ok(()) | Err(Errno::NODATA) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }
    Ok(())
}

/// Makes a directory private to this process's user.
fn make_private(directory: &OwnedFd) -> io::Result<()> {
    if fstat(directory)?.st_uid != geteuid().as_raw() {
        fchown(directory, Some(geteuid()), None)?;
    }
    fchmod(directory, Mode::RWXU)?;
    remove_acls(directory)
}

fn is_empty(directory: &OwnedFd) -> io::Result<bool> {
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        if ![".", "..", LOST_AND_FOUND].map(str::as_bytes).contains(&entry.file_name().to_bytes()) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn permissions(directory: &OwnedFd) -> io::Result<Entry> {
    let stat = fstat(directory)?;
    let acl = |name: &str| {
        let mut value = vec![0; ATTRIBUTE_MAX];
        let length = fgetxattr(directory, name, &mut value[..]).ok()?;
        value.truncate(length);
        Some((name.to_owned(), value))
    };
    Ok(Entry {
        mode: Some(stat.st_mode & 0o7777),
        owner: Some((stat.st_uid, stat.st_gid)),
        attributes: ACLS.into_iter().filter_map(acl).collect(),
        ..Entry::root()
    })
}
