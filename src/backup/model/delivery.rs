//! Deliveries: the snapshots of a `backup` directory.
//!
//! keepfs cannot know where a script's delivery ends, and several jobs may share a directory. So
//! retention, restores, the gate and the status each judge a delivery together with its neighbors.

use super::manifest::Manifest;
use crate::cluster::delivered_files::{DeliveredFiles, SeenNames};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A restore reads the deliveries of this time before the newest one.
pub(crate) const WINDOW: SignedDuration = SignedDuration::from_hours(12);

/// The field `delivery` of a manifest. Earlier releases do not write it, and drop it when they
/// amend a manifest.
///
/// Its files are stored as their `count` and `bytes`, a hash of all `names` and one of them
/// `undated`, and up to 256 `listed` ones as `NAME BYTES [appended]`. A hash is 64 bits of SHA-256.
/// The mount sends the list as a pax comment in the stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeliveryFacts {
    #[serde(flatten)]
    pub files: DeliveredFiles,
    /// The size of the distinct files in it and in the good deliveries of the [`WINDOW`] before it.
    pub night_bytes: u64,
    /// Whether it has failed only because the rest of its night had not arrived yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_early: bool,
    /// Each good delivery before this Unix time has been followed by a night or a replacement with
    /// a tenth of its size. The manifests that show this may be pruned.
    #[serde(default)]
    pub matched_before: i64,
}

impl DeliveryFacts {
    fn of(manifest: &[u8]) -> Option<DeliveryFacts> {
        #[derive(Deserialize)]
        struct Stored {
            delivery: DeliveryFacts,
        }
        serde_json::from_slice(manifest).ok().map(|it: Stored| it.delivery)
    }
}

pub(crate) struct Delivery {
    pub manifest: Manifest,
    pub finished: Timestamp,
    pub facts: Option<DeliveryFacts>,
}

impl Delivery {
    /// Parses a manifest. Returns `None` for any other kind of snapshot.
    pub fn from_json(json: &[u8]) -> Option<Delivery> {
        let manifest = Manifest::from_json(json).ok().filter(|it| it.directory)?;
        Some(Delivery {
            finished: manifest.finished_at()?,
            facts: DeliveryFacts::of(json),
            manifest,
        })
    }

    pub fn files(&self) -> Option<&DeliveredFiles> {
        self.facts.as_ref().map(|facts| &facts.files)
    }

    /// Returns whether it is at most [`WINDOW`] away from `time`.
    pub fn is_near(&self, time: Timestamp) -> bool {
        time.duration_since(self.finished).abs() <= WINDOW
    }

    /// Returns whether it is whole, and has not shrunk.
    pub fn is_good(&self) -> bool {
        self.manifest.is_baseline()
    }

    /// Returns whether any good delivery after it makes up for it, if it has failed.
    pub fn may_be_early(&self) -> bool {
        self.facts.as_ref().is_none_or(|it| it.is_early)
    }

    /// Returns the size of its files, or that of its archive if they are not known.
    pub fn bytes(&self) -> u64 {
        self.files().map_or(self.manifest.bytes, |it| it.bytes)
    }

    pub fn night_bytes(&self) -> u64 {
        self.facts.as_ref().map_or(self.manifest.bytes, |it| it.night_bytes)
    }

    pub fn has_names_of(&self, files: &DeliveredFiles) -> bool {
        self.files().is_some_and(|own| own.names == files.names)
    }
}

/// Returns the failed deliveries for which no later one has made up. Both are ordered newest first.
pub(crate) fn open_failures(all: &[Delivery]) -> impl Iterator<Item = &Delivery> {
    let failed = all.iter().enumerate().filter(|(_, it)| !it.is_good());
    failed.filter(|(at, it)| !is_made_up_for(it, &all[..*at], &all[*at..])).map(|(_, it)| it)
}

/// Returns the newest open failure of each set of names that was once delivered, and that last good
/// delivery. `all` is ordered newest first.
pub(crate) fn evidence_of_failures(all: &[Delivery]) -> Vec<String> {
    let mut routines = BTreeSet::new();
    let mut snapshots = Vec::new();

    for failed in open_failures(all) {
        let Some(files) = failed.files().filter(|it| routines.insert(it.names)) else { continue };
        if let Some(good) = all.iter().find(|it| it.is_good() && it.has_names_of(files)) {
            snapshots.extend([failed.manifest.name(), good.manifest.name()]);
        }
    }
    snapshots
}

/// Returns the newest good delivery of each file that has come again after a failure. Without them,
/// that failure would be open again. `all` is ordered newest first.
pub(crate) fn evidence_of_recoveries(all: &[Delivery]) -> Vec<String> {
    let mut routines = BTreeSet::new();
    let mut snapshots = Vec::new();

    for (at, failed) in all.iter().enumerate().filter(|(_, it)| !it.is_good()) {
        let files = failed.files().filter(|it| is_routine(it, &all[at..]));
        let Some(files) = files.filter(|it| routines.insert(it.names)) else { continue };

        let mut missing = BTreeSet::from_iter(files.listed.iter().map(|it| it.name));
        for later in all[..at].iter().filter(|it| it.is_good()) {
            let listed = later.files().into_iter().flat_map(|it| &it.listed);
            if listed.filter(|it| missing.remove(&it.name)).count() > 0 {
                snapshots.push(later.manifest.name());
            }
        }
    }
    snapshots
}

/// Returns whether these names can be expected again. Dated or new names never come again, and
/// those beyond a list cannot be found in a larger one.
fn is_routine(files: &DeliveredFiles, earlier: &[Delivery]) -> bool {
    files.lists_all() && earlier.iter().any(|it| it.is_good() && it.has_names_of(files))
}

fn is_made_up_for(failed: &Delivery, later: &[Delivery], earlier: &[Delivery]) -> bool {
    let good = || later.iter().filter(|it| it.is_good());
    let Some(files) = failed.files().filter(|_| !failed.may_be_early()) else {
        return good().next().is_some();
    };

    if !is_routine(files, earlier) && good().any(|it| !it.is_near(failed.finished)) {
        return true;
    }

    let mut seen = SeenNames::default();
    good().rev().any(|next| {
        let Some(again) = next.files() else { return true };
        seen.add(again);
        files.count > 0 && seen.contain(files)
    })
}
