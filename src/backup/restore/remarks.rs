//! Names the files of a `backup` directory that a restore does not give as a good run has left them.

use super::search::Skipped;
use super::target::{Target, descend};
use crate::backup::engine::{REMARKS, SnapshotReader};
use crate::backup::model::entry::StoredEntry;
use crate::backup::model::manifest::Manifest;
use crate::backup_api::directory::{Remark, RemarkKind};
use crate::error::Error;
use std::path::Path;

/// The most files of one snapshot that are named.
const NAMED_MAX: usize = 10;

/// Returns the remarks of a snapshot on the target of a restore.
pub(super) fn on(
    target: &Target,
    manifest: &Manifest,
    reader: &dyn SnapshotReader,
) -> Result<Vec<Skipped>, Error> {
    let aside = manifest.whole_directory.as_ref().and_then(|it| it.aside);
    let Some(aside) = aside else { return Ok(Vec::new()) };

    let file = descend(reader, StoredEntry::directory(aside), Path::new(REMARKS))?;
    let pieces = file.iter().flat_map(|it| &it.pieces).map(|id| reader.piece(*id));
    let json = pieces.collect::<Result<Vec<_>, _>>()?.concat();
    let mut remarks: Vec<Remark> = serde_json::from_slice(&json)
        .map_err(|error| Error::Backup(format!("cannot parse its remarks: {error}")))?;

    let wanted = target.file_path().unwrap_or(Path::new("/"));
    remarks.retain(|it| Path::new("/").join(&it.path).starts_with(wanted));
    remarks.sort_by_key(|it| it.kind == RemarkKind::Failed);

    let name = manifest.name();
    let others = remarks.len().saturating_sub(NAMED_MAX);
    let named = remarks.iter().take(NAMED_MAX).map(|Remark { path, kind }| Skipped {
        gap: Some(format!("/{path}")),
        ..Skipped::new(&name, format!("{path} {}", explain(*kind)))
    });
    let summary = || Skipped::new(&name, format!("a failure concerns {others} more of its files"));
    Ok(named.chain((others > 0).then(summary)).collect())
}

fn explain(kind: RemarkKind) -> &'static str {
    match kind {
        RemarkKind::StandIn => "is its last good version, because a later write has failed",
        RemarkKind::Failed => "may be incomplete, because the work that wrote it has failed",
        RemarkKind::LeftOut => "is left out, because its data was never stored, or is lost",
    }
}
