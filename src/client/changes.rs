//! Reports changes to the tree as paths, and sets up the records of those who watch them.

use crate::cluster::Event;
use crate::cluster::feed::{Reader, RecvError};
use crate::tree::{Batch, Change, Ino, Tree, watchers};
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Instant;

/// A subscription to all changes after its creation. Read it with
/// [`Files::next_changes`](super::Files::next_changes).
pub struct Changes(pub(super) Reader);

/// The paths that a batch of changes has affected.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangedPaths {
    /// These paths were created, modified or removed.
    At(Vec<PathBuf>),
    /// Any path may have changed, so the caller must rescan.
    All,
}

impl super::Files {
    /// Subscribes to changes of the whole tree, from any host.
    pub fn changes(&self) -> Changes {
        Changes(self.cluster.subscribe(None))
    }

    /// Sets up the directory of the watchers' records, unless it is ready.
    pub(crate) fn set_up_watchers(&self) -> io::Result<()> {
        for _ in 0..watchers::SETUP_STEPS {
            let Some(step) = watchers::setup_step(&self.cluster.tree()) else { break };
            match self.execute(step) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Waits for the next change. Returns `None` if `deadline` passes or the feed ends.
    pub fn next_changes(
        &self,
        changes: &Changes,
        deadline: Option<Instant>,
    ) -> Option<ChangedPaths> {
        loop {
            match changes.0.next(deadline) {
                Ok(Event::Batch(batch)) => {
                    let changed = changed_paths(&self.cluster.tree(), &batch);
                    if changed != ChangedPaths::At(Vec::new()) {
                        return Some(changed);
                    }
                }
                Ok(_) => {}
                Err(RecvError::TimedOut | RecvError::Over) => return None,
            }
        }
    }
}

/// Maps a batch to the paths that it affects.
fn changed_paths(tree: &Tree, batch: &Batch) -> ChangedPaths {
    if batch.reset {
        return ChangedPaths::All;
    }
    let mut paths = Vec::new();
    let path = |ino: Ino| tree.path(ino).map(|path| PathBuf::from(OsString::from_vec(path)));
    for change in batch.applied.iter().flat_map(|applied| &applied.changes) {
        match change {
            Change::Added { parent, name, .. }
            | Change::Removed { parent, name, .. }
            | Change::Replaced { parent, name, .. } => {
                let name = OsString::from_vec(name.to_vec());
                paths.extend(path(*parent).map(|directory| directory.join(name)));
            }
            Change::Attributes { ino } | Change::Data { ino, .. } | Change::Stored { ino, .. } => {
                let attributes = tree.attributes(*ino);
                // The tree can name only one path of a file with several hard links.
                if attributes.is_some_and(|inode| inode.links > 1 && !inode.is_directory()) {
                    return ChangedPaths::All;
                }
                paths.extend(path(*ino));
            }
            _ => {}
        }
    }
    ChangedPaths::At(paths)
}
