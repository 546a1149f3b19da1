//! Lists the files of a repository on the local disk.
//!
//! An unreadable directory is an error, because a prune based on an incomplete listing would delete
//! live data.

use super::{Present, Store, retained_indexes};
use crate::backup::file_id::{FileId, FileKind, RepositoryFile};
use crate::backup::store::ledger::FileKey;
use crate::error::Error;
use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;

impl Store {
    /// Returns all local packs, indexes and snapshots, including unverified ones.
    pub fn files(&self) -> Result<BTreeSet<FileKey>, Error> {
        let mut files = BTreeSet::new();
        for kind in FileKind::ALL {
            files.extend(self.list(kind)?.iter().map(|file| (kind, file.id)));
        }
        Ok(files)
    }

    /// Returns the total size of those files.
    pub(crate) fn bytes(&self) -> Result<u64, Error> {
        let of_kind = |kind| Ok(self.list(kind)?.iter().map(|file| file.size).sum::<u64>());
        FileKind::ALL.into_iter().map(of_kind).sum()
    }

    /// Lists the local files of one kind. Snapshots include pending ones.
    pub fn list(&self, kind: FileKind) -> Result<Vec<RepositoryFile>, Error> {
        Ok(self.survey(kind)?.into_iter().map(|present| present.file).collect())
    }

    /// Like [`Store::list`], but also returns each file's verification state.
    pub fn survey(&self, kind: FileKind) -> Result<Vec<Present>, Error> {
        let mut files = Vec::new();
        match kind {
            FileKind::Index => {
                self.list_into("index", kind, &mut files)?;
                self.list_into(retained_indexes::DIRECTORY, kind, &mut files)?;
            }
            FileKind::Snapshot => {
                // List `pending` first, so that a snapshot promoted meanwhile is seen at least
                // once.
                self.list_into("pending", kind, &mut files)?;
                self.list_into("snapshots", kind, &mut files)?;
            }
            FileKind::Pack => {
                for entry in self.entries("data")? {
                    if let Some(name) = entry.file_name().to_str().filter(|name| name.len() == 2) {
                        self.list_into(&format!("data/{name}"), kind, &mut files)?;
                    }
                }
            }
        }
        files.sort();
        files.dedup_by_key(|present| present.file.id);
        Ok(files)
    }

    /// Returns the ids of the local indexes, without a `stat` of each file.
    pub fn indexes(&self) -> Result<BTreeSet<FileId>, Error> {
        let mut ids = self.ids_in("index")?;
        ids.extend(self.ids_in(retained_indexes::DIRECTORY)?);
        Ok(ids)
    }

    /// Returns the ids of the local indexes and the missing ones, which may be being repaired from
    /// a peer.
    pub(crate) fn all_indexes(&self) -> Result<BTreeSet<FileId>, Error> {
        let local = self.indexes()?;
        let known = self.ledger.known_indexes();

        self.findings.lock().has_listed_indexes = local.is_subset(&known);
        Ok(&local | &known)
    }

    /// Like [`Store::all_indexes`], but reads no directory once the ledger knows them all. It can
    /// miss an index that another program has put there, whose packs no writer may use before they
    /// are verified. It omits the lost ones, for which no replica could give a receipt.
    pub(crate) fn indexes_for_writer(&self) -> Result<BTreeSet<FileId>, Error> {
        let has_listed = self.findings.lock().has_listed_indexes;
        let all = if has_listed { self.ledger.known_indexes() } else { self.all_indexes()? };

        let lost = BTreeSet::from_iter(self.ledger.lost().into_iter().map(|(_, id)| id));
        Ok(&all - &lost)
    }

    /// Returns the ids of the local snapshots, including pending ones, without a `stat` of each
    /// file.
    pub fn snapshots(&self) -> Result<BTreeSet<FileId>, Error> {
        Ok(&self.ids_in("pending")? | &self.ids_in("snapshots")?)
    }

    pub(super) fn ids_in(&self, directory: &str) -> Result<BTreeSet<FileId>, Error> {
        let entries = self.entries(directory)?;
        Ok(entries.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
    }

    /// Lists the snapshots whose manifest is not yet known to be committed.
    pub fn pending(&self) -> Result<Vec<RepositoryFile>, Error> {
        self.snapshots_in("pending")
    }

    /// Lists the snapshots whose manifest is committed.
    pub fn counted(&self) -> Result<Vec<RepositoryFile>, Error> {
        self.snapshots_in("snapshots")
    }

    fn snapshots_in(&self, directory: &str) -> Result<Vec<RepositoryFile>, Error> {
        let mut files = Vec::new();
        self.list_into(directory, FileKind::Snapshot, &mut files)?;
        Ok(files.into_iter().map(|present| present.file).collect())
    }

    /// Lists a subdirectory of the repository. A missing directory counts as empty.
    pub fn entries(&self, name: &str) -> Result<Vec<fs::DirEntry>, Error> {
        let directory = self.root.join(name);
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other.and_then(Iterator::collect),
        };
        entries.map_err(Error::file("list", directory))
    }

    /// Appends the files of one directory to `files`. Skips names that are not ids, such as
    /// restic's temporary files.
    fn list_into(&self, name: &str, kind: FileKind, files: &mut Vec<Present>) -> Result<(), Error> {
        for entry in self.entries(name)? {
            let Some(id) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            match entry.metadata() {
                Ok(metadata) => files.push(self.to_present(kind, id, &metadata)),
                // The file was promoted or deleted after the directory was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(Error::file("stat", entry.path())(error)),
            }
        }
        Ok(())
    }

    fn to_present(&self, kind: FileKind, id: FileId, metadata: &Metadata) -> Present {
        let file = RepositoryFile { kind, id, size: metadata.len() };
        Present { file, proven: self.ledger.proven((kind, id), metadata) }
    }
}
