//! Detects directories that had saved files, and whose contents a run now leaves out although its
//! strategy has the same paths: one has got a filesystem of its own, or the excludes have emptied
//! it.
//!
//! The last snapshot with their files is held. Runs warn for as long as that hold lasts.

use crate::backup::engine::Engine;
use crate::backup::model::manifest::Manifest;
use crate::backup::model::origin::Scope;
use crate::backup::repository::Repository;
use crate::backup::restic::read_scope;
use crate::backup::restore::descend;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The most directories that are remembered. One is enough to keep a snapshot.
const REMEMBERED_MAX: usize = 20;

/// The name of the last snapshot that has the files, by directory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DroppedDirectories(BTreeMap<PathBuf, String>);

impl DroppedDirectories {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets the directories that are saved again, or whose snapshot an operator has released.
    pub(crate) fn retain(&mut self, unsaved: &[&PathBuf], is_held: impl Fn(&str) -> bool) {
        self.0.retain(|path, snapshot| unsaved.contains(&path) && is_held(snapshot));
    }

    /// Adds those of `unsaved` that have files in `last`. Returns whether there are any.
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

        let room = REMEMBERED_MAX.saturating_sub(self.0.len());
        self.0.extend(new.iter().take(room).map(|path| ((*path).clone(), last.name())));
        !new.is_empty()
    }

    pub(crate) fn warnings(&self, scope: &Scope) -> impl Iterator<Item = String> {
        self.0.iter().map(|(path, snapshot)| {
            let why = match scope.emptied.contains(path) {
                true => "",
                false => ", because it has a filesystem of its own now (add it as a `path`)",
            };
            let path = Path::display(path);
            format!("{path} is no longer saved{why}, so {snapshot} is held until you release it")
        })
    }
}
