//! Decides whether a path is known to be in no snapshot. A database takes that answer for the end
//! of its archived log, so any doubt must give another one.

use super::search::browse;
use super::{Target, TargetOpener, remarks};
use crate::backup::Backup;
use crate::backup::engine::SnapshotReader;
use crate::backup::model::manifest::Manifest;
use crate::error::Error;
use std::collections::BTreeSet;

impl Backup {
    /// Returns whether the target selects snapshots, and none of them has its path, whatever its
    /// state or writer. Fails without a quorum, or if one of them cannot be read.
    pub(crate) fn is_absent(&self, target: &Target) -> Result<bool, Error> {
        let Some(path) = target.file_path() else { return Ok(false) };
        let catalog = &*self.opener.catalog;

        // A replica that lags or is cut off may lack the newest snapshots.
        catalog.now()?;
        let selector = target.selector_as_of(catalog)?;
        let names = catalog.snapshots(&target.node)?;

        let mut reader = None;
        let mut has_selected = false;
        let mut lacking = BTreeSet::new();
        for name in names.iter().rev().filter(|name| selector.matches_name(name)) {
            let manifest = match catalog.manifest(&target.node, name) {
                // A prune has deleted the snapshot meanwhile.
                Err(error) if error.errno() == libc::ENOENT => continue,
                json => Manifest::from_json(&json?)?,
            };
            has_selected |= selector.matches(name, &manifest);
            lacking.extend(manifest.extends());
            if lacking.contains(&manifest.snapshot) {
                continue;
            }

            // An archive with a warning may have members that its snapshot does not list.
            let has_unlisted = manifest.is_one_file() && manifest.warning.is_some();
            // The target of a link is outside the paths that a run's manifest names.
            let may_list = manifest.run.is_some() || target.may_be_in(&manifest);
            if has_unlisted
                || manifest.has_gap_around(path)
                || may_list && has_target(&self.opener, target, &manifest, &mut reader)?
            {
                return Ok(false);
            }
        }
        Ok(has_selected)
    }
}

/// Returns whether one snapshot has the target, or says that it is lost. Replaces `reader` if its
/// index lacks the snapshot.
fn has_target(
    opener: &TargetOpener,
    target: &Target,
    manifest: &Manifest,
    reader: &mut Option<Box<dyn SnapshotReader>>,
) -> Result<bool, Error> {
    let locate = |reader: &dyn SnapshotReader| {
        let root = reader.root_of(manifest.snapshot)?;
        let is_lost = remarks::on(target, manifest, reader)?.iter().any(|it| it.is_loss);
        target.locate(reader, root, manifest).map(|found| found.is_some() || is_lost)
    };

    match reader.as_deref().map(locate) {
        Some(Ok(has_target)) => Ok(has_target),
        _ => locate(&**reader.insert(browse(opener, &target.node, manifest)?)),
    }
}
