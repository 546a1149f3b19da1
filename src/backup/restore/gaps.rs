//! Restores from a partial snapshot: one that lacks a few named entries, such as a busy file.
//!
//! Each gap is filled from the newest earlier snapshot that has the entry intact. The result mixes
//! two points in time, so the restore names the entry and counts as incomplete.

use super::merged::MergedReader;
use super::search::{Skipped, Source};
use super::target::{Target, descend};
use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::engine::SnapshotReader;
use crate::backup::model::entry::StoredEntry;
use crate::backup::model::manifest::Missed;
use crate::error::Error;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Fills the gaps of `source` that are in the target, and returns a report on each.
pub(super) fn fill(
    catalog: &dyn Catalog,
    target: &Target,
    source: &mut Source,
    reader: &mut MergedReader,
) -> Result<Vec<Skipped>, Error> {
    let top = target.file_path().unwrap_or(Path::new("/"));
    let all = newest_first(catalog, &target.node)?;
    let mut earlier = Vec::from_iter(all.skip_while(|(name, _)| *name != source.name));
    earlier.retain(|(_, it)| it.is_usable() && it.series() == source.manifest.series());

    let mut reports = Vec::new();
    for Missed { path, why } in source.manifest.run.iter().flat_map(|run| &run.missed) {
        let Ok(below) = Path::new(path).strip_prefix(top) else { continue };

        // A lost path may have taken the directories above it along.
        let is_absent = |it: &&Path| matches!(descend(reader, source.found.clone(), it), Ok(None));
        let below = below.ancestors().take_while(is_absent).last().unwrap_or(below);

        let intact = earlier.iter().find(|(_, it)| !it.has_gap_around(Path::new(path)));
        let found = intact.and_then(|(name, manifest)| {
            let root = reader.root_of(manifest.snapshot).ok()?;
            Some((name, descend(reader, root, &top.join(below)).ok()??))
        });

        let outcome = match found {
            Some((name, entry)) => {
                source.found = replace(reader, &source.found, below, entry)?;
                format!("it comes from the earlier {name}")
            }
            None => "no earlier snapshot has it intact".to_owned(),
        };
        let why = format!("{path}: {why}; {outcome}");
        reports.push(Skipped {
            unreadable: true,
            gap: Some(path.clone()),
            ..Skipped::new(&source.name, why)
        });
    }
    Ok(reports)
}

/// Returns the directory `top` with `entry` at the relative `path`.
fn replace(
    reader: &mut MergedReader,
    top: &StoredEntry,
    path: &Path,
    mut entry: StoredEntry,
) -> Result<StoredEntry, Error> {
    for (step, parent) in path.ancestors().zip(path.ancestors().skip(1)) {
        let lacking = || Error::Backup(format!("the snapshot lacks {}", parent.display()));
        let directory = descend(reader, top.clone(), parent)?.ok_or_else(lacking)?;

        let mut entries = reader.list_as_stored(&directory)?;
        entries.retain(|it| it.entry.name != step.file_name().unwrap_or_default().as_bytes());
        entries.push(entry);
        entry = reader.directory(directory, entries);
    }
    Ok(entry)
}
