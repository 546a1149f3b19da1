//! Looks for the daemon's mount in the mount table, and reads that only when it may have changed.

use crate::procfs::{self, mountinfo, submounts};
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

/// The kernel reports mounts and unmounts, but not the renaming of a directory above a mount.
const AGE_MAX: Duration = Duration::from_secs(10);

pub(super) struct MountTable {
    /// `None` if the table cannot be polled.
    changes: Option<File>,
    /// When the mount was last found in its place.
    found_at: Option<Instant>,
}

impl MountTable {
    pub fn open() -> MountTable {
        MountTable { changes: procfs::own_mount_table_changes().ok(), found_at: None }
    }

    /// Returns whether something other than keepfs is at `point`.
    pub fn is_displaced(&mut self, point: &Path) -> bool {
        let has_changed = self.changes.as_ref().is_none_or(submounts::has_changed);
        if !has_changed && self.found_at.is_some_and(|at| at.elapsed() < AGE_MAX) {
            return false;
        }

        let is_displaced = mountinfo::containing(point)
            .is_some_and(|top| top.point != point || top.kind != mountinfo::TYPE);
        self.found_at = (!is_displaced).then(Instant::now);
        is_displaced
    }
}
