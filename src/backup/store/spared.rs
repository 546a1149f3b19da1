//! Indexes that a host with the key has removed, and that stay here for a snapshot which was made
//! with them (`tombstones.rs`).
//!
//! Other packs that they name go, and stock restic takes the first place it finds for a blob. So
//! they lie in `spared/`, where it does not look; for keepfs they are indexes like all others.

use super::Store;
use crate::backup::aside::{make_directory, sync_directory};
use crate::backup::files::{FileId, FileKind};
use crate::error::Error;
use std::fs;
use std::path::PathBuf;

pub const DIRECTORY: &str = "spared";

impl Store {
    /// Takes an index out of stock restic's sight.
    pub fn spare(&self, index: FileId) -> Result<(), Error> {
        let (path, directory) = (self.settled(FileKind::Index, index), self.root.join(DIRECTORY));
        make_directory(&directory)?;
        fs::rename(&path, self.spared(index)).map_err(Error::file("put away", &path))?;
        sync_directory(&directory)?;
        // Its change time is another one now.
        self.prove(FileKind::Index, index).map(drop)
    }

    /// Whether this is an index that lies there alone.
    pub fn is_spared(&self, kind: FileKind, id: FileId) -> bool {
        kind == FileKind::Index && !self.settled(kind, id).exists() && self.spared(id).exists()
    }

    pub(super) fn spared(&self, index: FileId) -> PathBuf {
        self.root.join(DIRECTORY).join(index.to_string())
    }
}
