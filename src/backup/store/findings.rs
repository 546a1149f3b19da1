//! What this process has found out about a repository, beyond what its files say.

use super::Store;
use crate::backup::file_id::FileId;
use crate::util::disk_reserve;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Findings {
    /// The snapshots that are known to be pruned, until their files are deleted.
    pruned: BTreeSet<FileId>,
    unknown: Option<FileId>,
    insufficient_room: u64,
    tombstoned: BTreeSet<FileId>,
    /// The number of snapshot files that have been stored.
    pub arrivals: u64,
    /// Whether a listing has shown that the ledger knows all local indexes.
    pub has_listed_indexes: bool,
}

impl Findings {
    /// Notes that a file is deleted.
    pub fn forget(&mut self, file: FileId) {
        self.pruned.remove(&file);
        self.tombstoned.remove(&file);
    }
}

impl Store {
    /// Returns a number that grows whenever a snapshot file is stored.
    pub(crate) fn snapshot_arrivals(&self) -> u64 {
        self.findings.lock().arrivals
    }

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

    /// Returns the files that the sweeper of a replica without the key is going to delete.
    pub(crate) fn tombstoned(&self) -> BTreeSet<FileId> {
        self.findings.lock().tombstoned.clone()
    }

    pub(crate) fn set_tombstoned(&self, files: BTreeSet<FileId>) {
        self.findings.lock().tombstoned = files;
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
