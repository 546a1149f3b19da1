//! Detects one path that has lost its data while the other paths of its strategy have not.

use crate::backup::model::manifest::{Manifest, Missed};
use crate::backup::model::shrinkage::{ENTRIES_MIN, SHRINK_FACTOR, shrinkage};
use crate::backup::model::walk_notes::Extent;
use crate::backup::strategy::path_pattern::covers;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The expected size of each path of one strategy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ExpectedSizes(BTreeMap<String, Expected>);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Expected {
    entries: u64,
    bytes: u64,
    /// The time (RFC 3339) of the first run that found much less.
    missed_since: Option<String>,
}

impl Expected {
    fn extent(&self) -> Extent {
        Extent { entries: self.entries, bytes: self.bytes }
    }

    /// Describes the change if it is a loss.
    fn loss(&self, now: Extent, have_all_shrunk: bool) -> Option<String> {
        if self.entries >= ENTRIES_MIN
            && now.entries < self.entries / SHRINK_FACTOR
            && now.bytes <= self.bytes / SHRINK_FACTOR
        {
            return Some(format!("{} entries to {}", self.entries, now.entries));
        }
        shrinkage(self.extent(), now).filter(|_| have_all_shrunk)
    }
}

impl ExpectedSizes {
    /// Compares the paths of a run with their expected sizes, and returns the losses. `last` is the
    /// task's baseline: if it was made after a loss, an operator accepted it.
    pub(crate) fn update(
        &mut self,
        paths: &[String],
        found: &[Extent],
        last: Option<&Manifest>,
    ) -> Vec<Missed> {
        let whole_at = last.and_then(Manifest::finished_at);
        let mut before = std::mem::take(&mut self.0);
        before.retain(|path, it| {
            paths.contains(path)
                && it.missed_since.as_ref().is_none_or(|since| whole_at <= since.parse().ok())
        });

        // If all paths together have shrunk, it matters which of them are to blame.
        let total = before.values().map(Expected::extent).sum();
        let have_shrunk =
            paths.len() > 1 && shrinkage(total, found.iter().copied().sum()).is_some();

        let mut losses = Vec::new();
        for (path, now) in paths.iter().zip(found) {
            let mut expected =
                Expected { entries: now.entries, bytes: now.bytes, missed_since: None };
            if let Some(previous) = before.remove(path)
                && let Some(change) = previous.loss(*now, have_shrunk)
            {
                losses.push(Missed {
                    path: path.clone(),
                    why: format!("{path} has shrunk from {change}"),
                });
                expected = previous;
                expected.missed_since.get_or_insert_with(|| Timestamp::now().to_string());
            }
            self.0.insert(path.clone(), expected);
        }
        losses
    }

    /// Expects no size of the paths above a disk that is gone.
    pub(crate) fn forget_above(&mut self, mount: &Path) {
        self.0.retain(|path, _| !covers(Path::new(path), mount));
    }

    /// Takes over the expected sizes from a task whose paths were edited.
    pub fn inherit(&mut self, former: &ExpectedSizes) {
        self.0.extend(former.0.clone());
    }
}
