//! Detects directories that had saved files, and whose contents a run now leaves out although its
//! strategy has the same paths: one has got a filesystem of its own, or the excludes have emptied
//! it.
//!
//! The last snapshot with their files is held, and only an operator releases it. Until then, runs
//! that leave the directory out warn, and hold no further snapshot for it: its files may come and
//! go every day.
//!
//! Runs remember 200 such directories for the same paths, and warn of 20 at a time. Any further one
//! gets a hold each time that it drops out, and no warning.

use crate::backup::engine::Engine;
use crate::backup::model::manifest::Manifest;
use crate::backup::model::origin::Scope;
use crate::backup::repository::Repository;
use crate::backup::restic::read_scope;
use crate::backup::restore::descend;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

/// The most directories that are remembered. One is enough to keep a snapshot.
const REMEMBERED_MAX: usize = 200;
/// The most directories of which a run warns.
const WARNINGS_MAX: usize = 20;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DroppedDirectories(BTreeMap<PathBuf, Snapshots>);

/// The names of snapshots that have a directory's files.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Snapshots {
    held: String,
    last: String,
}

impl DroppedDirectories {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets the directories whose snapshot an operator has released.
    pub(crate) fn retain(&mut self, is_held: impl Fn(&str) -> bool) {
        self.0.retain(|_, snapshots| is_held(&snapshots.held));
    }

    /// Adds those of `unsaved` that have files in `last`. Returns whether `last` must be held.
    pub(crate) fn add(
        &mut self,
        unsaved: &[&PathBuf],
        last: &Manifest,
        engine: &dyn Engine,
        repository: &Arc<Repository>,
    ) -> bool {
        if unsaved.is_empty() {
            return false;
        }

        // Opening a snapshot loads the index, so its scope is asked first. A filesystem that the
        // last run has entered is left out by an edit of the strategy.
        let before = read_scope(repository, last.snapshot).ok().flatten().unwrap_or_default();
        let is_known = |path: &PathBuf| {
            before.left_out.contains(path)
                || before.emptied.contains(path)
                || before.filesystems.contains(path) && !before.named.contains(path)
        };
        let mut new = Vec::from_iter(unsaved.iter().copied().filter(|path| !is_known(path)));
        if new.is_empty() {
            return false;
        }

        // A snapshot that cannot be read may have them.
        if let Ok(reader) = engine.browse(repository, last.snapshot) {
            new.retain(|path| match descend(&*reader, reader.root(), path) {
                Ok(Some(found)) => !reader.list(&found).is_ok_and(|entries| entries.is_empty()),
                Ok(None) => false,
                Err(_) => true,
            });
        }

        let needs_hold = new.iter().any(|path| !self.0.contains_key(*path));
        for path in new {
            if let Some(known) = self.0.get_mut(path) {
                known.last = last.name();
            } else if self.0.len() < REMEMBERED_MAX {
                self.0.insert(path.clone(), Snapshots { held: last.name(), last: last.name() });
            }
        }
        needs_hold
    }

    /// Returns a warning for each of `unsaved` that had files.
    pub(crate) fn warnings(&self, unsaved: &[&PathBuf], scope: &Scope) -> Vec<String> {
        let warning = |(path, Snapshots { held, last }): (&PathBuf, &Snapshots)| {
            let why = match scope.other_filesystems.contains(path) {
                true => ", because it has a filesystem of its own now (add it as a `path`)",
                false => "",
            };
            let newer = match last == held {
                true => String::new(),
                false => format!("; hold {last} if you need its newer files"),
            };

            let path = path.display();
            format!("{path} is no longer saved{why}, so {held} is held until you release it{newer}")
        };

        let dropped = self.0.iter().filter(|(path, _)| unsaved.contains(path));
        dropped.take(WARNINGS_MAX).map(warning).collect()
    }
}
