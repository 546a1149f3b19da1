//! Opens and compares the two sides of `keepfs backup diff`.

use super::compare::{CompareEvent, Pair, compare};
use super::{OpenedTarget, Output, Provenance, Target};
use crate::backup::Backup;
use crate::backup::catalog::newest_first;
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::io::{self, Write};
use std::path::PathBuf;

/// The snapshots on each side of a diff.
#[derive(Serialize, Deserialize)]
pub(crate) struct DiffHeader {
    pub old: Provenance,
    pub new: Provenance,
}

/// Two opened targets of one node.
pub(crate) struct Diff {
    pub header: DiffHeader,
    sides: Pair<OpenedTarget>,
    top: PathBuf,
}

impl Backup {
    /// Opens two targets. A path on one side applies to both. Without `new`, compares a single
    /// snapshot with the newest whole one of its series, and several with `latest`.
    pub(crate) fn diff(&self, mut old: Target, new: Option<Target>) -> Result<Diff, Error> {
        if new.as_ref().is_some_and(|new| new.node != old.node) {
            // Each repository chunks differently, so equal files would have different blobs.
            return Err(Error::Backup("only snapshots of one node can be compared".into()));
        }
        if new.is_none() && old.is_latest() {
            return Err(Error::Backup("name the older snapshot: NODE@SNAPSHOT".into()));
        }
        old.path = old.path.or_else(|| new.as_ref()?.path.clone());
        let (old_side, old_provenance) = self.open_all(&old, Output::Tree, None)?;
        let new = match new {
            Some(new) => Target { path: new.path.or(old.path), ..new },
            None if old_provenance.used.len() > 1 => Target { snapshot: None, ..old },
            None => {
                let series = old_side.manifest.series();
                let newest = newest_first(&*self.catalog, &old.node)?
                    .find(|(_, it)| it.is_usable() && it.series() == series);
                Target { snapshot: newest.map(|(name, _)| name), ..old }
            }
        };
        let (new_side, new_provenance) = self.open_all(&new, Output::Tree, None)?;
        Ok(Diff {
            header: DiffHeader { old: old_provenance, new: new_provenance },
            top: new.top(&new_side.found.entry),
            sides: Pair { old: old_side, new: new_side },
        })
    }
}

impl Diff {
    /// Writes the differences to `to` as events.
    pub fn send(self, to: &mut dyn Write) -> io::Result<()> {
        let Pair { old, new } = self.sides;
        let readers = Pair { old: &*old.reader, new: &*new.reader };
        let entries = Pair { old: Some(old.found), new: Some(new.found) };
        compare(readers, self.top, entries, &mut |event| event.send(to))?;
        CompareEvent::End.send(to)
    }
}
