//! Decides whether the disk of a bucket's directory is mounted.
//!
//! An empty directory can be a new disk, or the mount point of an absent one. It counts as a disk
//! only if its mount holds neither `/` nor the replica's data, and no deeper mount is expected.

use crate::backup::io::mount_points::mount_point_of;
use crate::util::atomic_file;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The file in `DATA/backup` that names the mount point on which the directory was last used.
const LAST_MOUNT: &str = "bucket-mount";

/// Fails unless a copy may begin in `directory`. `own` is `DATA/backup`.
pub(super) fn check_new(directory: &Path, own: Option<&Path>) -> io::Result<()> {
    let refuse = |why: String| Err(io::Error::other(why));
    // Listing it triggers an automount.
    let existing = directory.ancestors().find(|it| it.read_dir().is_ok()).unwrap_or(directory);
    let rest = directory.strip_prefix(existing).expect("it is an ancestor");
    let real = existing.canonicalize()?.join(rest);
    let mount = mount_point_of(existing).unwrap_or_else(|| "/".into());

    let is_absent = |it: &PathBuf| real.starts_with(it) && !mount.starts_with(it);
    if let Some(absent) = expected_mounts(own).into_iter().find(is_absent) {
        return refuse(format!("{} is not mounted", absent.display()));
    }
    if mount.parent().is_none() || own.and_then(mount_point_of).as_ref() == Some(&mount) {
        return refuse(format!(
            "its disk is not mounted; to use this host's own disk, create {}/repository",
            directory.display()
        ));
    }
    if existing != directory && real.parent() != Some(&mount) {
        return refuse("it does not exist, or its disk is not mounted".into());
    }
    Ok(())
}

/// Remembers the mount point of a `directory` that is in use.
pub(super) fn remember(directory: &Path, own: &Path) {
    let Some(mount) = mount_point_of(directory) else { return };
    let text = mount.as_os_str().as_encoded_bytes();

    let file = own.join(LAST_MOUNT);
    if !fs::read(&file).is_ok_and(|last| last == text) {
        let _ = atomic_file::replace(&file, text);
    }
}

fn expected_mounts(own: Option<&Path>) -> Vec<PathBuf> {
    let table = fs::read_to_string("/etc/fstab").unwrap_or_default();
    let entries = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = entries.filter_map(|it| Some(it.split_whitespace().nth(1)?.replace("\\040", " ")));

    let last = own.and_then(|own| fs::read_to_string(own.join(LAST_MOUNT)).ok());
    points.chain(last).map(PathBuf::from).collect()
}
