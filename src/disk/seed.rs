//! `DIR/imported`: an imported tree, from which the directory's first start creates a cluster.
//!
//! A seed names no replica, so the first start may use any name, address and key, on any host. It
//! is written as `imported.new` and then renamed. A replica refuses a directory that has only the
//! former, so an interrupted import never starts as an empty cluster.

use super::file_lock::FileLock;
use super::permissions;
use super::snapshots::{self, SnapshotReader, Snapshots};
use crate::error::Error;
use crate::tree::{Level, Tree};
use crate::util::fsync::sync_directory;
use rustix::fs::FlockOperation;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const NAME: &str = "imported";
pub(super) const STAGING: &str = "imported.new";

/// The names that may exist in a directory before an import.
const ALLOWED_BEFORE: [&str; 4] = ["key", "port", "lost+found", STAGING];

/// Returns whether the data directory has a seed.
pub(crate) fn exists(data: &Path) -> bool {
    data.join(NAME).exists()
}

/// Returns whether `keepfs recover --from` has made the seed. An import comes with its settings.
pub(crate) fn is_recovered(data: &Path) -> bool {
    exists(data) && data.join("backup").exists()
}

pub(crate) fn load(data: &Path, max_level: Level) -> Result<Tree, Error> {
    let path = data.join(NAME);
    let loaded = snapshots::list(&path).and_then(|files| {
        SnapshotReader::open(&files.first().ok_or(ErrorKind::NotFound)?.path)?.load(max_level)
    });
    loaded.map(|(_, tree)| tree).map_err(Error::file("read", path))
}

pub(crate) fn remove(data: &Path) -> Result<(), Error> {
    let path = data.join(NAME);
    let removed = fs::remove_dir_all(&path).and_then(|()| sync_directory(data));
    removed.map_err(Error::file("remove", path))
}

/// Checks that `data` is missing or empty. Changes nothing.
pub(crate) fn check_vacant(data: &Path) -> Result<(), Error> {
    let Some(name) = unexpected_entry(data, &[])? else { return Ok(()) };
    let problem = format!("is not empty ({}); import into a new one", name.display());
    Err(Error::DataDirectory { path: data.to_owned(), problem })
}

/// Returns an entry of `data` that is neither in `allowed` nor in [`ALLOWED_BEFORE`].
fn unexpected_entry(data: &Path, allowed: &[&str]) -> Result<Option<OsString>, Error> {
    let entries = match fs::read_dir(data) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        other => other.map_err(Error::file("list", data))?,
    };
    for entry in entries {
        let name = entry.map_err(Error::file("list", data))?.file_name();
        if !ALLOWED_BEFORE.iter().chain(allowed).any(|allowed| name == *allowed) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// A data directory that a recovery fills. No replica starts on it before
/// [`RecoveredSeed::commit`]. Unlike a [`StagedSeed`], it stays after a failure, so that the
/// recovery can go on.
pub(crate) struct RecoveredSeed {
    data: PathBuf,
    _lock: FileLock,
}

impl RecoveredSeed {
    /// Checks that `data` is vacant but for an earlier recovery that no replica has started from.
    pub fn check(data: &Path) -> Result<(), Error> {
        // A replica that has refused to start may have left its lock and its log.
        let mut allowed = vec!["lock", "keepfs.log"];
        if data.join("backup").exists() {
            allowed.extend(["backup", NAME]);
        }

        let Some(name) = unexpected_entry(data, &allowed)? else { return Ok(()) };
        let problem = format!("is not empty ({}); recover into a new one", name.display());
        Err(Error::DataDirectory { path: data.to_owned(), problem })
    }

    /// Creates and locks the directory at the absolute path `data`. Withdraws an earlier seed.
    pub fn begin(data: &Path) -> Result<RecoveredSeed, Error> {
        permissions::create_directory(data)?;
        let file = File::open(data).map_err(Error::file("open", data))?;
        let Ok(_lock) = FileLock::take(file, FlockOperation::NonBlockingLockExclusive) else {
            let problem = "is being filled by another command".into();
            return Err(Error::DataDirectory { path: data.to_owned(), problem });
        };
        RecoveredSeed::check(data)?;

        let staging = data.join(STAGING);
        if exists(data) {
            fs::rename(data.join(NAME), &staging).map_err(Error::file("write into", data))?;
        }
        permissions::create_directory(&staging)?;
        data.ancestors().take(2).try_for_each(sync_directory).map_err(Error::file("sync", data))?;
        Ok(RecoveredSeed { data: data.to_owned(), _lock })
    }

    /// Makes `tree` the directory's seed, atomically and durably.
    pub fn commit(self, tree: &Tree) -> Result<(), Error> {
        let staging = self.data.join(STAGING);
        let snapshots = Snapshots::open(staging.clone())?;
        let write = || {
            snapshots.list()?.iter().try_for_each(|earlier| fs::remove_file(&earlier.path))?;
            snapshots.keep(tree.zxid(), |to| tree.write_snapshot(to))?;
            fs::rename(&staging, self.data.join(NAME))?;
            sync_directory(&self.data)
        };
        write().map_err(Error::file("write into", &self.data))
    }
}

/// A seed that is written but not yet in effect. Dropping it removes what it has created.
pub(crate) struct StagedSeed {
    data: PathBuf,
    /// The directories that were missing, innermost first.
    created: Vec<PathBuf>,
    _lock: FileLock,
}

impl StagedSeed {
    /// Writes `tree` into the directory at the absolute path `data`, which is missing or empty.
    pub fn write(data: &Path, tree: &Tree) -> Result<StagedSeed, Error> {
        let created = data.ancestors().take_while(|it| !it.exists()).map(Path::to_owned).collect();
        permissions::create_directory(data)?;
        let file = File::open(data).map_err(Error::file("open", data))?;
        let locked = FileLock::take(file, FlockOperation::LockExclusive);
        let _lock = locked.map_err(Error::file("lock", data))?;

        check_vacant(data)?;
        let staged = StagedSeed { data: data.to_owned(), created, _lock };
        let staging = data.join(STAGING);
        if staging.exists() {
            fs::remove_dir_all(&staging).map_err(Error::file("remove", &staging))?;
        }
        permissions::create_directory(&staging)?;
        let written = Snapshots::open(staging)?.keep(tree.zxid(), |to| tree.write_snapshot(to));
        written.map(|_| staged).map_err(Error::file("write into", data))
    }

    /// Puts the seed into effect, atomically and durably.
    pub fn commit(self) -> Result<(), Error> {
        let mut changed = self.data.ancestors().take(1 + self.created.len());
        fs::rename(self.data.join(STAGING), self.data.join(NAME))
            .and_then(|()| changed.try_for_each(sync_directory))
            .map_err(Error::file("write into", &self.data))
    }
}

impl Drop for StagedSeed {
    fn drop(&mut self) {
        // Both fail harmlessly after `commit`.
        let _ = fs::remove_dir_all(self.data.join(STAGING));
        let _ = self.created.iter().try_for_each(fs::remove_dir);
    }
}
