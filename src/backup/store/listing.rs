//! Which files a repository has on this disk.

use super::{Present, Store, spared};
use crate::backup::files::{FileId, FileKind, RepositoryFile};
use crate::backup::ledger::Key;
use crate::error::Error;
use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;

impl Store {
    /// All that are here, doubtful ones included.
    pub fn files(&self) -> Result<BTreeSet<Key>, Error> {
        let mut files = BTreeSet::new();
        for kind in FileKind::ALL {
            files.extend(self.list(kind)?.iter().map(|file| (kind, file.id)));
        }
        Ok(files)
    }

    /// All files of one kind; snapshots with those not recorded yet.
    pub fn list(&self, kind: FileKind) -> Result<Vec<RepositoryFile>, Error> {
        Ok(self.survey(kind)?.into_iter().map(|held| held.file).collect())
    }

    /// [`Store::list`], with what is known of each.
    pub fn survey(&self, kind: FileKind) -> Result<Vec<Present>, Error> {
        let mut found = Vec::new();
        match kind {
            FileKind::Index => {
                self.list_into("index", kind, &mut found)?;
                self.list_into(spared::DIRECTORY, kind, &mut found)?;
            }
            FileKind::Snapshot => {
                // In this order: one that is promoted meanwhile is seen at least once.
                self.list_into("pending", kind, &mut found)?;
                self.list_into("snapshots", kind, &mut found)?;
            }
            FileKind::Pack => {
                for entry in self.entries("data")? {
                    if let Some(name) = entry.file_name().to_str().filter(|name| name.len() == 2) {
                        self.list_into(&format!("data/{name}"), kind, &mut found)?;
                    }
                }
            }
        }
        found.sort();
        found.dedup_by_key(|held| held.file.id);
        Ok(found)
    }

    /// The indexes that are here, without a look at any.
    pub fn indexes(&self) -> Result<BTreeSet<FileId>, Error> {
        Ok(&self.ids_in("index")? | &self.ids_in(spared::DIRECTORY)?)
    }

    /// The snapshots likewise, with those not recorded yet.
    pub fn snapshots(&self) -> Result<BTreeSet<FileId>, Error> {
        Ok(&self.ids_in("pending")? | &self.ids_in("snapshots")?)
    }

    pub(super) fn ids_in(&self, directory: &str) -> Result<BTreeSet<FileId>, Error> {
        let entries = self.entries(directory)?;
        Ok(entries.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
    }

    /// The snapshots not recorded yet.
    pub fn pending(&self) -> Result<Vec<RepositoryFile>, Error> {
        self.snapshots_in("pending")
    }

    /// The recorded snapshots.
    pub fn counted(&self) -> Result<Vec<RepositoryFile>, Error> {
        self.snapshots_in("snapshots")
    }

    fn snapshots_in(&self, directory: &str) -> Result<Vec<RepositoryFile>, Error> {
        let mut found = Vec::new();
        self.list_into(directory, FileKind::Snapshot, &mut found)?;
        Ok(found.into_iter().map(|held| held.file).collect())
    }

    /// What is in one of its directories; nothing if that is not there.
    pub fn entries(&self, name: &str) -> Result<Vec<fs::DirEntry>, Error> {
        let directory = self.root.join(name);
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other.and_then(Iterator::collect),
        };
        entries.map_err(Error::file("list", directory))
    }

    /// Adds the files of one directory. Names that are no ids are others' (restic's temporary
    /// files).
    fn list_into(&self, name: &str, kind: FileKind, found: &mut Vec<Present>) -> Result<(), Error> {
        for entry in self.entries(name)? {
            let Some(id) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            match entry.metadata() {
                Ok(metadata) => found.push(self.held(kind, id, &metadata)),
                // Promoted or forgotten since the directory was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(Error::file("look at", entry.path())(error)),
            }
        }
        Ok(())
    }

    fn held(&self, kind: FileKind, id: FileId, metadata: &Metadata) -> Present {
        let file = RepositoryFile { kind, id, size: metadata.len() };
        Present { file, proven: self.ledger.proven((kind, id), metadata) }
    }
}
