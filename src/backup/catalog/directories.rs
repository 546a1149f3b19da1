//! Reads what the snapshots of a node say about its `backup` directory.

use super::{Catalog, newest_first, read_manifest};
use crate::backup::model::delivery::Delivery;
use crate::backup::model::manifest::Manifest;
use crate::backup::model::whole_directory::OpenFailure;
use crate::error::Error;

/// Why a node with a snapshot [`ahead_of_tree`] fails. Only an operator can know which files are
/// wanted.
pub(crate) const BEHIND_SNAPSHOTS: &str = "since the recovery, `backup` may lack files of the last \
    good snapshot and of all later ones in `keepfs backup list`, each of which can also have \
    half-written files of failed work: bring the directory up to date without those, write to \
    `commit`, and then run `keepfs backup accept`";

/// Returns the newest snapshot of the node's `backup` directory for which `is_wanted` holds.
pub(crate) fn newest(
    catalog: &dyn Catalog,
    node: &str,
    is_wanted: impl Fn(&Manifest) -> bool,
) -> Result<Option<Manifest>, Error> {
    let mut all = newest_first(catalog, node)?.map(|(_, manifest)| manifest);
    Ok(all.find(|it| it.directory && !it.is_outsider() && is_wanted(it)))
}

/// Returns the newest snapshot that the tree had not recorded, unless a good one has followed. The
/// directory comes from the tree, so it may lack what that snapshot has.
pub(crate) fn ahead_of_tree(catalog: &dyn Catalog, node: &str) -> Result<Option<Manifest>, Error> {
    let found = newest(catalog, node, |it| it.rebuilt || it.is_whole())?;
    Ok(found.filter(|it| it.rebuilt && it.whole_directory.is_some()))
}

/// Returns the snapshots that the node's `backup` is read from. The files of a directory are also
/// in its newest snapshot, even if that is suspect.
pub(crate) fn in_use(catalog: &dyn Catalog, node: &str) -> Result<Vec<String>, Error> {
    let Some(latest) = catalog.latest(node)? else { return Ok(Vec::new()) };

    if !catalog.has_directory(node) {
        return Ok(vec![latest]);
    }

    let mut all = newest_first(catalog, node)?;
    let newest = all.find(|(_, it)| it.whole_directory.is_some()).map(|(name, _)| name);
    Ok(newest.into_iter().chain([latest]).collect())
}

/// Returns the failures that were open at a snapshot, and whose snapshots no operator has
/// forgotten.
pub(crate) fn open_failures(catalog: &dyn Catalog, at: &Manifest) -> Vec<OpenFailure> {
    let is_forgotten = |failure: &OpenFailure| {
        read_manifest(catalog, &at.host, &failure.snapshot).is_some_and(|it| it.is_forgotten())
    };

    let all = at.whole_directory.iter().flat_map(|it| &it.failures);
    all.filter(|it| !is_forgotten(it)).cloned().collect()
}

/// Returns the parts that an operator has yet to accept, oldest first.
///
/// A script may count on an empty directory, and no part is known to have the size of all jobs,
/// against which the first whole snapshot could be checked.
pub(crate) fn unreviewed_parts(
    catalog: &dyn Catalog,
    node: &str,
) -> Result<impl Iterator<Item = Manifest>, Error> {
    Ok(parts(catalog, node)?.filter(|it| !it.reviewed && !it.is_forgotten()))
}

/// Returns the good parts of the night of a snapshot of the whole directory, oldest first. Only the
/// first snapshots after an upgrade have any.
pub(crate) fn parts_before(
    catalog: &dyn Catalog,
    whole: &Manifest,
) -> Result<Vec<Delivery>, Error> {
    let Some(time) = whole.finished_at().filter(|_| whole.whole_directory.is_some()) else {
        return Ok(Vec::new());
    };

    let good = parts(catalog, &whole.host)?.filter(|it| it.is_whole() && !it.is_forgotten());
    Ok(good.filter_map(Delivery::of).filter(|it| it.is_near(time)).collect())
}

/// Returns the parts, oldest first. They precede the snapshots of the whole directory.
fn parts(catalog: &dyn Catalog, node: &str) -> Result<impl Iterator<Item = Manifest>, Error> {
    let names = catalog.shared_snapshots(node)?;
    let oldest_first =
        (0..names.len()).filter_map(move |at| read_manifest(catalog, node, &names[at]));

    Ok(oldest_first.take_while(|it| it.whole_directory.is_none()).filter(Manifest::is_part))
}
