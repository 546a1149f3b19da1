//! What this process has found out about a repository, beyond what its files say.

use super::Store;
use crate::backup::file_id::FileId;
use crate::util::disk_reserve;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Findings {
    /// The snapshots that are known to be pruned, until their files are deleted.
    pub pruned: BTreeSet<FileId>,
    unknown: Option<FileId>,
    insufficient_room: u64,
}

impl Store {
    pub(crate) fn note_pruned(&self, snapshot: FileId) {
        self.findings.lock().pruned.insert(snapshot);
    }

    pub(crate) fn is_pruned(&self, snapshot: FileId) -> bool {
        self.findings.lock().pruned.contains(&snapshot)
    }

    /// Returns one of the snapshots of unknown origin that the sweeper has found.
    pub(crate) fn unknown_snapshot(&self) -> Option<FileId> {
        self.findings.lock().unknown
    }

    pub(crate) fn set_unknown_snapshot(&self, snapshot: Option<FileId>) {
        self.findings.lock().unknown = snapshot;
    }

    /// Notes that the room which the disk has now was too little for a backup.
    pub(crate) fn note_insufficient_room(&self) {
        let room = disk_reserve::room(&self.root).unwrap_or_default();
        self.findings.lock().insufficient_room = room;
    }

    /// Returns the free bytes with which a backup last ran out of space, or 0.
    pub(crate) fn insufficient_room(&self) -> u64 {
        self.findings.lock().insufficient_room
    }
}
