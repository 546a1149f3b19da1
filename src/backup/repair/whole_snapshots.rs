//! Finds out which snapshots can be restored from a set of files alone. It needs the key.

use crate::backup::engine::Engine;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::repository::Repository;
use crate::backup::store::ledger::FileKey;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Returns for each snapshot whether `files` have all its blobs. Leaves out a snapshot whose trees
/// cannot be read at the moment.
pub(super) fn judge(
    engine: &dyn Engine,
    repository: &Arc<Repository>,
    snapshots: &[FileId],
    mut files: BTreeSet<FileKey>,
) -> BTreeMap<FileId, bool> {
    if snapshots.is_empty() {
        return BTreeMap::new();
    }

    // Readers skip an unreadable index too.
    files.retain(|(kind, id)| *kind != FileKind::Index || engine.packs(repository, *id).is_ok());
    let together = |snapshots: &[FileId]| {
        let lacks = engine.lacks(repository, snapshots, &files);
        let lacks = lacks.inspect_err(|error| log::debug!("backup: {error}")).ok()?;
        Some(BTreeMap::from_iter(snapshots.iter().zip(lacks).map(|(id, lacks)| (*id, lacks == 0))))
    };

    // One unreadable snapshot must not hide the others.
    let singly = || snapshots.chunks(1).filter_map(&together).flatten().collect();
    together(snapshots).unwrap_or_else(singly)
}
