//! Whether a repository belongs on this disk, and how it leaves.

use super::Store;
use crate::backup::aside::sync_directory;
use crate::backup::files::FileKind;
use crate::backup::ledger::Key;
use crate::backup::pace::Pace;
use crate::error::Error;
use parking_lot::RwLock;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

/// What this replica is to a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holding {
    /// It holds a copy.
    Stays,
    /// Others shall hold it. Its copy goes once they do.
    Leaves,
    /// Others hold it, and readers here are given what they have.
    Elsewhere,
}

/// What is known of that.
pub struct Place {
    holding: RwLock<Holding>,
    /// How many write into the repository now.
    writers: AtomicUsize,
    pace: Pace,
}

impl Place {
    /// Before anybody has looked, what is here counts as a copy.
    pub fn of(root: &Path) -> Place {
        let holding = if root.exists() { Holding::Stays } else { Holding::Elsewhere };
        let writers = AtomicUsize::new(0);
        Place { holding: RwLock::new(holding), writers, pace: Pace::default() }
    }
}

impl Store {
    /// Files that were here, or packs that an index here names, and are not.
    pub fn missing(&self, kinds: &[FileKind]) -> Vec<Key> {
        let mut known = self.ledger.known();
        known.retain(|file| kinds.contains(&file.0) && self.lacks(file));
        known
    }

    /// Whether it should be here and is not.
    pub fn lacks(&self, file: &Key) -> bool {
        // In this order: the ledger knows first of what is removed.
        !self.has(file.0, file.1) && self.ledger.knows(file)
    }

    /// How fast its files are sent.
    pub fn pace(&self) -> &Pace {
        &self.place.pace
    }

    /// Where somebody writes, all of it belongs here.
    pub fn holding(&self) -> Holding {
        match self.place.writers.load(Ordering::Acquire) {
            0 => *self.place.holding.read(),
            _ => Holding::Stays,
        }
    }

    /// Somebody writes into the repository until [`Store::has_written`].
    pub fn writes(&self) {
        self.place.writers.fetch_add(1, Ordering::AcqRel);
        if *self.place.holding.read() == Holding::Elsewhere {
            self.ledger.forget_names();
        }
    }

    pub fn is_written(&self) -> bool {
        self.place.writers.load(Ordering::Acquire) > 0
    }

    pub fn has_written(&self) {
        self.place.writers.fetch_sub(1, Ordering::AcqRel);
    }

    pub fn set_holding(&self, holding: Holding) {
        let before = std::mem::replace(&mut *self.place.holding.write(), holding);
        if before == Holding::Elsewhere && holding != before {
            // What the indexes name is to be here from now on.
            self.ledger.forget_names();
        }
    }

    /// Whether nothing of the repository is here.
    pub fn is_bare(&self) -> bool {
        !self.root.exists()
    }

    /// Removes all of it from this disk. What is left if that fails names nothing that is gone.
    pub fn leave(&self) -> Result<(), Error> {
        for kind in [FileKind::Snapshot, FileKind::Index, FileKind::Pack] {
            for file in self.list(kind)? {
                self.ledger.forget((kind, file.id));
                if kind == FileKind::Snapshot {
                    self.forget_pending(file.id)?;
                }
                let path = self.locate(kind, file.id);
                gone(fs::remove_file(&path)).map_err(Error::file("remove", &path))?;
            }
        }
        gone(fs::remove_dir_all(&self.root)).map_err(Error::file("remove", &self.root))?;
        self.ledger.clear();
        sync_directory(self.root.parent().expect("a repository lies in a directory"))
    }
}

fn gone(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    })
}
