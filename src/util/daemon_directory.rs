//! Marks the data, state and cache directories of daemons, which runs and restores leave alone.
//!
//! The mark is an empty file. Its name has the directory's inode number, so a copy of the directory
//! is not marked, and a walk needs one `lstat` to find it. It outlasts the daemon, because a
//! stopped replica must not be rolled back either.

use rustix::process::geteuid;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const PREFIX: &str = "keepfs-directory-";

/// What an observer keeps in its state and its cache directory.
const OBSERVER_NAMES: [&str; 16] = [
    "certificate",
    "console.key",
    "console.url",
    "current",
    "hooks",
    "jobs",
    "killed",
    "lock",
    "log",
    "lost+found",
    "machine",
    "mounts",
    "refused",
    "registered",
    "replicas",
    "spool",
];
const OBSERVER_EXTENSIONS: [&str; 4] = ["journal", "new", "partial", "snapshot"];

/// Marks a replica's data directory. A failure, as on a full disk, does not stop the daemon.
pub fn mark(directory: &Path) {
    report(directory, set_mark(directory, true));
}

/// Marks a directory of an observer. Unlike a replica, an observer accepts one that has other
/// files. That one gets no mark, because backups would then lack those files.
pub fn mark_unless_shared(directory: &Path) {
    let outcome = foreign_entry(directory).and_then(|foreign| {
        if let Some(path) = &foreign {
            log::warn!(
                "{} is not a file of keepfs, so backups and restores may include all of {}: give \
                 keepfs a directory of its own",
                path.display(),
                directory.display()
            );
        }
        set_mark(directory, foreign.is_none())
    });
    report(directory, outcome);
}

/// Returns whether `directory`, which has this inode number, belongs to a daemon. A mark does not
/// count if another user has put it there, as anybody can in `/tmp`.
pub fn has_mark(directory: &Path, inode: u64) -> bool {
    let Ok(mark) = directory.join(name(inode)).symlink_metadata() else { return false };
    let is_of_owner = || directory.metadata().is_ok_and(|it| it.uid() == mark.uid());

    mark.is_file() && ([0, geteuid().as_raw()].contains(&mark.uid()) || is_of_owner())
}

/// Returns whether `path` leads to the directory of a daemon.
pub fn is_marked(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| found.is_dir() && has_mark(path, found.ino()))
}

/// Returns the daemon's directory that `path` is, is in, or would be created in.
pub fn around(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let real = path.ancestors().find_map(|it| it.canonicalize().ok())?;

    real.ancestors().find(|it| is_marked(it)).map(Path::to_owned)
}

fn name(inode: u64) -> String {
    format!("{PREFIX}{inode}")
}

/// Also removes the marks that the directory has brought along from another place.
fn set_mark(directory: &Path, is_marked: bool) -> io::Result<()> {
    let own = name(directory.metadata()?.ino());
    if is_marked {
        File::options().append(true).create(true).mode(0o600).open(directory.join(&own))?;
    }

    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        if name.to_string_lossy().starts_with(PREFIX) && !(is_marked && name == *own) {
            fs::remove_file(directory.join(name))?;
        }
    }
    Ok(())
}

fn foreign_entry(directory: &Path) -> io::Result<Option<PathBuf>> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let extension = path.extension().unwrap_or_default().to_string_lossy();

        let is_own = name.starts_with(PREFIX)
            || OBSERVER_NAMES.contains(&&*name)
            || OBSERVER_EXTENSIONS.contains(&&*extension)
            || is_marked(&path);
        if !is_own {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

fn report(directory: &Path, outcome: io::Result<()>) {
    if let Err(error) = outcome {
        log::warn!("cannot mark {}, so backups may include it: {error}", directory.display());
    }
}
