//! Creates files and directories that only their owner can access.
//!
//! The log, snapshots and repositories hold the contents of files of every mode. Directories are
//! therefore created with mode 0700 and files with 0600, whatever the umask. Wider modes in an
//! existing data directory are restricted at start. The directory itself may be a container's
//! volume, which belongs to another user and is writable through a group.

use crate::error::Error;
use crate::util::atomic_file;
use crate::util::fsync::sync_directory;
use log::warn;
use rustix::process::geteuid;
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;
/// The permission bits of group and others.
const GROUP_AND_OTHERS: u32 = 0o077;
const OTHERS_WRITE: u32 = 0o002;

/// Returns open options that create files with mode 0600.
pub fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(FILE_MODE);
    options
}

/// Like [`File::create`], with mode 0600.
pub fn create(path: &Path) -> io::Result<File> {
    options().write(true).create(true).truncate(true).open(path)
}

/// Like [`fs::write`], with mode 0600. It does not sync, so keepfs itself uses [`replace_file`].
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    create(path)?.write_all(bytes)
}

/// Replaces the file at `path` atomically and durably. After a crash it has either the old or the
/// new contents.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    atomic_file::replace(path, bytes)
}

/// Durably creates a directory with mode 0700 if it is missing. Missing parents get the default
/// mode, because they may be shared.
pub fn create_directory(path: &Path) -> Result<(), Error> {
    let absolute = std::path::absolute(path).map_err(Error::file("create", path))?;
    let missing = absolute.ancestors().take_while(|it| !it.exists()).count();

    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent).map_err(Error::file("create", parent))?;
    }
    if let Err(error) = DirBuilder::new().mode(DIRECTORY_MODE).create(path)
        && (error.kind() != io::ErrorKind::AlreadyExists || !path.is_dir())
    {
        return Err(Error::file("create", path)(error));
    }

    match absolute.ancestors().skip(1).take(missing).try_for_each(sync_directory) {
        // A parent can be writable without being readable.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        synced => synced.map_err(Error::file("create", path)),
    }
}

/// Sets mode 0600 on a file that a library has created.
pub(super) fn restrict_file(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(FILE_MODE))
}

/// Recursively removes group and other permissions from `directory`. Skips mount points, files of
/// other users and symbolic links.
pub(super) fn restrict_tree(directory: &Path) -> Result<(), Error> {
    let directory = directory.canonicalize().map_err(Error::file("find", directory))?;
    let metadata = fs::symlink_metadata(&directory).map_err(Error::file("stat", &directory))?;
    let restricted =
        restrict_root(&directory, &metadata)? + restrict_entries(&directory, metadata.dev())?;
    if restricted > 0 {
        warn!(
            "{} was accessible to other users: restricted {restricted} modes in it to 0700 and 0600",
            directory.display()
        );
    }
    Ok(())
}

/// Like [`restrict_mode`], but accepts another user's directory unless everyone may write to it.
fn restrict_root(directory: &Path, metadata: &Metadata) -> Result<usize, Error> {
    match restrict_mode(directory, metadata) {
        Err(_) if is_group_volume(metadata) => Ok(0),
        Err(_) if !is_ours(metadata) => Err(Error::DataDirectory {
            path: directory.to_owned(),
            problem: "belongs to another user, and everyone may write to it: run `chmod o-w` on it"
                .into(),
        }),
        outcome => outcome,
    }
}

/// Returns whether a directory belongs to another user, and at most its group may write to it too.
fn is_group_volume(metadata: &Metadata) -> bool {
    !is_ours(metadata) && metadata.mode() & OTHERS_WRITE == 0
}

/// Restricts the entries of `directory` that are on `device`. Returns the number of modes changed.
fn restrict_entries(directory: &Path, device: u64) -> Result<usize, Error> {
    let mut restricted = 0;
    for entry in fs::read_dir(directory).map_err(Error::file("list", directory))? {
        let path = entry.map_err(Error::file("list", directory))?.path();
        let metadata = match fs::symlink_metadata(&path) {
            // The entry was deleted after it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            // A FUSE mount whose daemon has exited.
            Err(error) if error.raw_os_error() == Some(libc::ENOTCONN) => continue,
            other => other.map_err(Error::file("stat", &path))?,
        };
        if metadata.is_symlink() || metadata.dev() != device || !is_ours(&metadata) {
            continue;
        }
        restricted += restrict_mode(&path, &metadata)?;
        if metadata.is_dir() {
            restricted += restrict_entries(&path, device)?;
        }
    }
    Ok(restricted)
}

/// Restricts one mode. Returns 1 if it changed, and 0 otherwise.
fn restrict_mode(path: &Path, metadata: &Metadata) -> Result<usize, Error> {
    let mode = metadata.permissions().mode();
    if mode & GROUP_AND_OTHERS == 0 {
        return Ok(0);
    }
    let restricted = Permissions::from_mode(mode & 0o7777 & !GROUP_AND_OTHERS);
    fs::set_permissions(path, restricted).map_err(Error::file("restrict the mode of", path))?;
    Ok(1)
}

/// Returns whether this user owns the file. The `lost+found` of a dedicated disk, for example,
/// belongs to root.
fn is_ours(metadata: &Metadata) -> bool {
    metadata.uid() == geteuid().as_raw()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::symlink_metadata(path).unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn wide_modes_are_restricted_and_links_are_not_followed() {
        let outer = tempfile::tempdir().unwrap();
        let outside = outer.path().join("outside");
        fs::write(&outside, b"").unwrap();
        fs::set_permissions(&outside, Permissions::from_mode(0o644)).unwrap();
        let data = outer.path().join("data");
        fs::create_dir_all(data.join("log/deep")).unwrap();
        fs::write(data.join("log/deep/file"), b"").unwrap();
        for (path, wide) in [("", 0o755), ("log", 0o777), ("log/deep", 0o750)] {
            fs::set_permissions(data.join(path), Permissions::from_mode(wide)).unwrap();
        }
        fs::set_permissions(data.join("log/deep/file"), Permissions::from_mode(0o664)).unwrap();
        std::os::unix::fs::symlink(&outside, data.join("link")).unwrap();
        restrict_tree(&data).unwrap();
        for path in ["", "log", "log/deep"] {
            assert_eq!(mode(&data.join(path)), 0o700, "{path}");
        }
        assert_eq!(mode(&data.join("log/deep/file")), 0o600);
        assert_eq!(mode(&outside), 0o644);
    }

    /// Only root can change a file's owner, so the test does nothing for other users.
    #[test]
    fn files_of_other_users_are_unchanged() {
        let data = tempfile::tempdir().unwrap();
        let theirs = data.path().join("lost+found");
        fs::create_dir(&theirs).unwrap();
        fs::set_permissions(&theirs, Permissions::from_mode(0o755)).unwrap();
        if std::os::unix::fs::chown(&theirs, Some(65534), None).is_ok() {
            restrict_tree(data.path()).unwrap();
            assert_eq!(mode(&theirs), 0o755);
        }
    }

    #[test]
    fn new_files_and_directories_are_private() {
        let outer = tempfile::tempdir().unwrap();
        let directory = outer.path().join("a/b");
        create_directory(&directory).unwrap();
        create_directory(&directory).unwrap();
        assert_eq!(mode(&directory), 0o700);
        write(&directory.join("file"), b"x").unwrap();
        assert_eq!(mode(&directory.join("file")), 0o600);
        assert!(create_directory(&directory.join("file")).is_err());
    }
}
