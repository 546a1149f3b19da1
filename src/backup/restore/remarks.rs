//! Names the files of a `backup` directory that a failure has left different in a restore.

use super::target::{Target, descend};
use crate::backup::engine::SnapshotReader;
use crate::backup::model::entry::StoredEntry;
use crate::backup::model::manifest::Manifest;
use crate::backup_api::directory::{REMARKS, Remark, RemarkKind};
use crate::error::Error;
use std::path::Path;

/// The most files of one snapshot that are named.
const NAMED_MAX: usize = 10;

pub(super) struct Sentence {
    /// The file that it is about, unless it counts those that are not named.
    pub path: Option<String>,
    pub text: String,
    /// Whether data that was stored is missing, so that the restore is incomplete.
    pub is_loss: bool,
}

/// Returns the remarks of a snapshot on the target of a restore.
pub(super) fn on(
    target: &Target,
    manifest: &Manifest,
    reader: &dyn SnapshotReader,
) -> Result<Vec<Sentence>, Error> {
    let aside = manifest.whole_directory.as_ref().and_then(|it| it.aside);
    let Some(aside) = aside else { return Ok(Vec::new()) };

    let file = descend(reader, StoredEntry::directory(aside), Path::new(REMARKS))?;
    let pieces = file.iter().flat_map(|it| &it.pieces).map(|id| reader.piece(*id));
    let json = pieces.collect::<Result<Vec<_>, _>>()?.concat();
    let mut remarks: Vec<Remark> = serde_json::from_slice(&json)
        .map_err(|error| Error::Backup(format!("cannot parse its remarks: {error}")))?;

    let wanted = target.file_path().unwrap_or(Path::new("/"));
    remarks.retain(|it| Path::new("/").join(&it.path).starts_with(wanted));
    remarks.sort_by_key(|it| (it.kind != RemarkKind::Lost, it.kind == RemarkKind::Failed));

    let others = remarks.len().saturating_sub(NAMED_MAX);
    let named = remarks.iter().take(NAMED_MAX).map(|Remark { path, kind, .. }| Sentence {
        path: Some(format!("/{path}")),
        text: format!("{path} {}", explain(*kind)),
        is_loss: *kind == RemarkKind::Lost,
    });
    let summary = || Sentence {
        path: None,
        is_loss: false,
        text: format!("a failure concerns {others} more of its files"),
    };
    Ok(named.chain((others > 0).then(summary)).collect())
}

fn explain(kind: RemarkKind) -> &'static str {
    match kind {
        RemarkKind::StandIn => "is its last good version, because a later write has failed",
        RemarkKind::Failed => "may be incomplete, because the work that wrote it has failed",
        RemarkKind::NeverStored => "is left out, because its host went away before it was stored",
        RemarkKind::Lost => "is left out, because no snapshot has its data any more",
    }
}
