//! Detects one path that has lost its data while the other paths of its strategy have not.

use crate::backup::ingest::gate::{ENTRIES_MIN, SHRINK_FACTOR};
use crate::backup::model::manifest::Manifest;
use crate::backup::model::walk_notes::Extent;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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

impl ExpectedSizes {
    /// Compares the paths of a run with their expected sizes, and describes the first loss. `last`
    /// is the task's newest whole snapshot: if it was made after a loss, an operator accepted it.
    pub fn update(
        &mut self,
        paths: &[String],
        found: impl Iterator<Item = Extent>,
        last: Option<&Manifest>,
    ) -> Option<String> {
        let whole_at = last.and_then(Manifest::finished_at);
        let mut before = std::mem::take(&mut self.0);
        let mut loss = None;
        for (path, Extent { entries, bytes }) in paths.iter().zip(found) {
            let shrunk = before.remove(path).filter(|previous| {
                previous.entries >= ENTRIES_MIN
                    && entries < previous.entries / SHRINK_FACTOR
                    && bytes <= previous.bytes / SHRINK_FACTOR
                    && previous
                        .missed_since
                        .as_ref()
                        .is_none_or(|since| whole_at <= since.parse().ok())
            });
            let expected = match shrunk {
                Some(mut expected) => {
                    let expected_entries = expected.entries;
                    loss.get_or_insert(format!(
                        "{path} has shrunk from {expected_entries} entries to {entries}"
                    ));
                    expected.missed_since.get_or_insert_with(|| Timestamp::now().to_string());
                    expected
                }
                None => Expected { entries, bytes, missed_since: None },
            };
            self.0.insert(path.clone(), expected);
        }
        loss
    }

    /// Takes over the expected sizes from a task whose paths were edited.
    pub fn inherit(&mut self, former: &ExpectedSizes) {
        self.0.extend(former.0.clone());
    }
}
