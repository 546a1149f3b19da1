//! Replaces the log and all snapshots of an older format by one snapshot, safely against crashes.
//!
//! 1. The snapshot is written to `snapshots/migrated/`, where no program looks for one.
//! 2. `identity` is replaced. This commits the migration: before it, the directory is valid in the
//!    old format and step 1 can be repeated.
//! 3. The old log and snapshots are removed, and an empty log is written. Moving the snapshot into
//!    `snapshots/` comes last, so step 3 is repeated at each start until it has completed.

use super::identity::Identity;
use super::log::RaftLog;
use super::snapshots::{self, Snapshots};
use super::{Disk, LogWrite, fingerprint, permissions};
use crate::error::Error;
use crate::replica::SnapshotMark;
use crate::replica::log::provisional;
use crate::tree::Tree;
use crate::util::fsync::sync_directory;
use raft::eraftpb::HardState;
use std::fs;
use std::path::Path;

const STAGING: &str = "snapshots/migrated";

/// Runs steps 1 to 3. The caller holds the directory's lock.
pub(super) fn replace(
    data: &Path,
    identity: &Identity,
    mark: &SnapshotMark,
    tree: &Tree,
) -> Result<(), Error> {
    let staging = data.join(STAGING);
    permissions::create_directory(&staging)?;
    remove_files(&staging)?;
    let written = Snapshots::open(staging.clone())?.write(mark, |to| tree.write_snapshot(to));
    written.map_err(Error::file("write a snapshot in", &staging))?;
    sync(&data.join("snapshots"))?;
    identity.write(&data.join("identity"))?;
    complete(data)
}

/// Returns whether a replacement has begun and not ended.
pub(super) fn is_staged(data: &Path) -> bool {
    data.join(STAGING).exists()
}

/// Runs step 3 if step 2 was done and step 3 was not. The caller holds the directory's lock.
pub(super) fn complete(data: &Path) -> Result<(), Error> {
    let staging = data.join(STAGING);
    if !staging.exists() || !matches!(Identity::read(&data.join("identity")), Ok(Some(_))) {
        return Ok(());
    }
    let (log, snapshots) = (data.join("log"), data.join("snapshots"));
    if let Some(staged) = snapshots::list(&staging).map_err(Error::file("list", &staging))?.pop() {
        // Step 2 may have been interrupted between its rename and its sync.
        sync(data)?;
        remove_files(&snapshots)?;
        remove_files(&log)?;
        let mut hard_state = HardState::default();
        (hard_state.term, hard_state.commit) = (provisional::FIRST_TERM, staged.index);
        let (restart_after, hard_state) = (Some(staged.index), Some(hard_state));
        let start = LogWrite { restart_after, hard_state, ..LogWrite::default() };
        RaftLog::open(&log)?.write(&[start]).map_err(Error::file("write", &log))?;
        let fingerprint = data.join("place");
        fingerprint::write(&fingerprint).map_err(Error::file("write", &fingerprint))?;
        let target = snapshots.join(staged.path.file_name().unwrap_or_default());
        fs::rename(&staged.path, target).map_err(Error::file("move", &staged.path))?;
    }
    fs::remove_dir_all(&staging).map_err(Error::file("remove", &staging))?;
    sync(&snapshots)
}

/// Removes the files in `directory`. Keeps the directory itself, which may be a mount point or a
/// symbolic link.
fn remove_files(directory: &Path) -> Result<(), Error> {
    for entry in fs::read_dir(directory).map_err(Error::file("list", directory))? {
        let path = entry.map_err(Error::file("list", directory))?.path();
        if path.is_file() {
            fs::remove_file(&path).map_err(Error::file("remove", &path))?;
        }
    }
    sync(directory)
}

fn sync(directory: &Path) -> Result<(), Error> {
    sync_directory(directory).map_err(Error::file("sync", directory))
}
