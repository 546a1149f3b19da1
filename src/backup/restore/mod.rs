//! Selects snapshots, reads them and restores them to disk.
//!
//! A restore has two sides. The daemon reads the snapshots, because it has the keys and can fetch
//! damaged files from peers. The requesting process writes the files, with its own privileges and
//! in its own mount namespace.
//!
//! 1. A [`Target`] names a node, and optionally a snapshot and a path or dump.
//! 2. The daemon finds the newest usable snapshot of each series that has the target, and merges
//!    them into one tree.
//! 3. [`OpenedTarget::send`] streams that tree as [`Frame`]s. Unreadable data becomes
//!    [`Frame::Lost`] and does not end the stream.
//! 4. `restorer` writes the frames to disk, and reports what it could not restore. `fresh` places
//!    the entries in a new or empty destination, and `in_place` among existing files.
//! 5. After a restore in place, `leftovers` finds the files that the snapshot lacks.
//!
//! `diff` and `find` compare trees in the daemon, and send only the differences.

mod absence;
mod batch;
mod compare;
mod coverage;
pub(crate) mod delivered_names;
mod destination;
mod details;
mod diff;
mod dumps;
mod fences;
mod find;
mod frames;
mod fresh;
mod gaps;
mod in_place;
mod leftovers;
mod merged;
mod metadata;
mod overlay;
mod overwrite;
mod owners;
mod patterns;
mod plan;
mod remarks;
mod restorer;
mod search;
mod select;
mod selector;
mod send;
mod sparse_writer;
mod staged;
mod target;
mod target_time;

pub(crate) use compare::{ChangeKind, CompareEvent, Difference, Pair, compare};
pub(crate) use destination::{check_outside_daemons, check_unused};
pub(crate) use details::{Details, SourceHost, Wanted};
pub(crate) use diff::DiffHeader;
pub(crate) use dumps::Dump;
pub(crate) use in_place::InPlace;
pub(crate) use leftovers::{Fate, Leftover, Sweep, SweepMode};
pub(crate) use overwrite::{Action, Overwrite};
pub(crate) use owners::{Mapping, Owners};
pub(crate) use restorer::Restore;
pub(crate) use select::{RestoreFilter, SelectedTarget};
pub(crate) use target::descend;
pub(crate) use target_time::CallerTimes;

pub use frames::{Frame, receive};
#[cfg(feature = "testing")]
pub use fresh::restore;
pub(crate) use plan::{Output, Provenance};
pub use restorer::{RestoreOptions, Restored};
pub use send::Depth;
pub(crate) use send::Holes;
pub use target::Target;

use super::Backup;
use super::catalog::Catalog;
use super::engine::{Engine, SnapshotReader};
use super::model::entry::StoredEntry;
use super::model::manifest::Manifest;
use super::repository::Repositories;
use crate::error::Error;
use search::{Partial, Search, Source, search};
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Arc;

/// A file or directory in a snapshot, opened for reading.
pub struct OpenedTarget {
    /// The snapshot's name under the node's `snapshots/`.
    pub snapshot: String,
    pub manifest: Manifest,
    found: StoredEntry,
    reader: Arc<dyn SnapshotReader>,
    pub(crate) holes: Holes,
    /// Whether its frames have the names of the owners.
    has_owner_names: bool,
}

impl OpenedTarget {
    /// Writes the entry and its contents to `to` as encoded frames.
    pub fn send(&self, depth: Depth, to: &mut dyn Write) -> io::Result<()> {
        self.tell(depth, &mut |frame| frame.send(to))?;
        to.flush()
    }

    /// Calls `visit` with each frame, and stops at its first error.
    pub fn tell(
        &self,
        depth: Depth,
        visit: &mut dyn FnMut(&Frame) -> io::Result<()>,
    ) -> io::Result<()> {
        send::walk(&*self.reader, &self.found, depth, self.format(), visit)
    }

    fn format(&self) -> send::Format {
        send::Format { holes: self.holes, has_owner_names: self.has_owner_names }
    }

    /// Returns another handle that shares this one's reader.
    pub(crate) fn share(&self) -> OpenedTarget {
        OpenedTarget {
            snapshot: self.snapshot.clone(),
            manifest: self.manifest.clone(),
            found: self.found.clone(),
            reader: self.reader.clone(),
            holes: self.holes,
            has_owner_names: self.has_owner_names,
        }
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.found.entry.name
    }

    pub fn is_directory(&self) -> bool {
        self.found.entry.is_directory()
    }
}

impl Backup {
    /// Opens the newest snapshot that has the target. Loads the repository's index.
    #[cfg(feature = "testing")]
    pub fn look_into(&self, target: &Target) -> Result<OpenedTarget, Error> {
        self.opener.look_into(target)
    }

    /// Opens everything that `target` selects, from as many snapshots as that takes.
    pub(crate) fn open_all(
        &self,
        target: &Target,
        output: Output,
        wanted: Option<Wanted>,
    ) -> Result<(OpenedTarget, Provenance), Error> {
        let tasks = self.runs.as_ref().map(|runs| runs.tasks_of(&target.node));
        self.opener.open_all(target, output, &tasks.unwrap_or_default(), wanted)
    }
}

/// Finds the snapshots that a [`Target`] selects, and opens them for reading.
pub(crate) struct TargetOpener {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub repositories: Arc<Repositories>,
}

impl TargetOpener {
    /// Opens the newest snapshot that has the target. Loads the repository's index.
    pub fn look_into(&self, target: &Target) -> Result<OpenedTarget, Error> {
        if target.path.is_some() {
            let Search { mut sources, reader: browsed, .. } =
                search(self, target, |_| true, Partial::Skipped)?;
            let Source { name, manifest, found } = sources.swap_remove(0);
            return Ok(OpenedTarget {
                snapshot: name,
                manifest,
                found,
                reader: browsed.into(),
                holes: Holes::AsData,
                has_owner_names: false,
            });
        }
        let (snapshot, manifest) = target.choose(&*self.catalog)?;
        let reader = search::browse(self, &target.node, &manifest)?;
        let found = target.find(&*reader, &manifest, &snapshot)?;
        Ok(OpenedTarget {
            snapshot,
            manifest,
            found,
            reader: reader.into(),
            holes: Holes::AsData,
            has_owner_names: false,
        })
    }

    /// Returns the newest snapshot of each series that has the target, the newest first.
    pub(crate) fn snapshots_with(&self, target: &Target) -> Result<Vec<String>, Error> {
        if target.path.is_none() {
            // A restore reads a partial snapshot too, if no whole one follows it.
            let mut series = BTreeSet::new();
            let mut chosen = target.selected(&*self.catalog);
            chosen
                .retain(|(_, it)| it.is_usable() && series.insert(it.series()) && it.is_partial());

            match target.choose_each(&*self.catalog) {
                Err(error) if chosen.is_empty() => return Err(error),
                others => {
                    chosen.extend(others.into_iter().flatten().filter(|it| !it.1.is_partial()))
                }
            }
            return Ok(chosen.into_iter().map(|(name, _)| name).collect());
        }
        let Search { sources, skipped, .. } = search(self, target, |_| true, Partial::Skipped)?;
        let unreadable = skipped.into_iter().filter(|it| it.unreadable).map(|it| it.snapshot);
        Ok(sources.into_iter().map(|source| source.name).chain(unreadable).collect())
    }
}
