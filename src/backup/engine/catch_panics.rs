//! An [`Engine`] wrapper that turns panics into errors.
//!
//! `rustic_core` unwraps data that it reads from the disk, also on its own threads. A corrupt
//! repository must fail only its own operations, not the replica.

use super::{
    Archived, ArchivedDirectory, ArchivedFiles, DirectorySource, Engine, ExternalSnapshot, Label,
    PrunePlan, Selection, SnapshotReader, StreamReader, WriteObserver,
};
use crate::backup::file_id::{FileId, FileKind, RepositoryFile};
use crate::backup::model::credentials::{Credentials, KeyFile};
use crate::backup::model::entry::StoredEntry;
use crate::backup::model::origin::Origin;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::repository::Repository;
use crate::backup::store::ledger::FileKey;
use crate::error::Error;
use crate::tree::StoredData;
use crate::util::panics;
use std::collections::BTreeSet;
use std::io::Read;
use std::sync::Arc;

/// An engine that catches the panics of the inner engine and of the readers that it opens.
pub struct CatchPanics(pub Arc<dyn Engine>);

struct CatchPanicsStream(Box<dyn StreamReader>);

struct CatchPanicsSnapshot(Box<dyn SnapshotReader>);

fn catch_panic<T>(call: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let panicked = |why| Err(Error::Backup(format!("the backup engine panicked: {why}")));
    panics::contained(call).unwrap_or_else(panicked)
}

impl Engine for CatchPanics {
    fn create(&self) -> Result<Credentials, Error> {
        catch_panic(|| self.0.create())
    }

    fn add_key(&self, repository: &Repository, password: &str) -> Result<KeyFile, Error> {
        catch_panic(|| self.0.add_key(repository, password))
    }

    fn unlock(&self, repository: &Repository, password: &str) -> Result<Option<Vec<u8>>, Error> {
        catch_panic(|| self.0.unlock(repository, password))
    }

    fn archive(
        &self,
        repository: &Arc<Repository>,
        stream: Box<dyn Read + Send>,
        label: &Label,
        observer: Arc<dyn WriteObserver>,
    ) -> Result<Archived, Error> {
        catch_panic(|| self.0.archive(repository, stream, label, observer))
    }

    fn archive_directory(
        &self,
        repository: &Arc<Repository>,
        source: DirectorySource<'_>,
        label: &Label,
        observer: Arc<dyn WriteObserver>,
    ) -> Result<Result<ArchivedDirectory, Vec<StoredData>>, Error> {
        catch_panic(|| self.0.archive_directory(repository, source, label, observer))
    }

    fn archive_files(
        &self,
        repository: &Arc<Repository>,
        selection: &Selection,
        label: &Label,
        tally: &Arc<ProgressTracker>,
        observer: Arc<dyn WriteObserver>,
    ) -> Result<ArchivedFiles, Error> {
        catch_panic(|| self.0.archive_files(repository, selection, label, tally, observer))
    }

    fn check(&self, repository: &Repository, kind: FileKind, content: &[u8]) -> Result<(), Error> {
        catch_panic(|| self.0.check(repository, kind, content))
    }

    fn is_true(&self, repository: &Repository, index: FileId) -> Result<bool, Error> {
        catch_panic(|| self.0.is_true(repository, index))
    }

    fn look_at(
        &self,
        repository: &Arc<Repository>,
        content: Vec<u8>,
        id: FileId,
    ) -> Result<ExternalSnapshot, Error> {
        catch_panic(|| self.0.look_at(repository, content, id))
    }

    fn browse(
        &self,
        repository: &Arc<Repository>,
        snapshot: FileId,
    ) -> Result<Box<dyn SnapshotReader>, Error> {
        let reader = catch_panic(|| self.0.browse(repository, snapshot))?;
        Ok(Box::new(CatchPanicsSnapshot(reader)))
    }

    fn slim(
        &self,
        repository: &Arc<Repository>,
        snapshots: &[FileId],
        obsolete: &BTreeSet<FileId>,
        observer: Option<Arc<dyn WriteObserver>>,
    ) -> Result<PrunePlan, Error> {
        catch_panic(|| self.0.slim(repository, snapshots, obsolete, observer))
    }

    fn revive(
        &self,
        repository: &Arc<Repository>,
        snapshots: &[FileId],
        obsolete: &BTreeSet<FileId>,
        files: &BTreeSet<FileKey>,
        observer: Arc<dyn WriteObserver>,
    ) -> Result<Vec<RepositoryFile>, Error> {
        catch_panic(|| self.0.revive(repository, snapshots, obsolete, files, observer))
    }

    fn covers(
        &self,
        repository: &Arc<Repository>,
        snapshots: &[FileId],
        without: &BTreeSet<FileId>,
    ) -> Result<Option<BTreeSet<FileId>>, Error> {
        catch_panic(|| self.0.covers(repository, snapshots, without))
    }

    fn lacks(
        &self,
        repository: &Arc<Repository>,
        snapshots: &[FileId],
        files: &BTreeSet<FileKey>,
    ) -> Result<Vec<u64>, Error> {
        catch_panic(|| self.0.lacks(repository, snapshots, files))
    }

    fn packs(&self, repository: &Repository, index: FileId) -> Result<Arc<[FileId]>, Error> {
        catch_panic(|| self.0.packs(repository, index))
    }

    fn open(
        &self,
        repository: &Arc<Repository>,
        snapshot: FileId,
    ) -> Result<Box<dyn StreamReader>, Error> {
        let reader = catch_panic(|| self.0.open(repository, snapshot))?;
        Ok(Box::new(CatchPanicsStream(reader)))
    }
}

impl StreamReader for CatchPanicsStream {
    fn size(&self) -> u64 {
        self.0.size()
    }

    fn read_at(&self, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        catch_panic(|| self.0.read_at(offset, length))
    }
}

impl SnapshotReader for CatchPanicsSnapshot {
    fn root(&self) -> StoredEntry {
        self.0.root()
    }

    fn root_of(&self, snapshot: FileId) -> Result<StoredEntry, Error> {
        catch_panic(|| self.0.root_of(snapshot))
    }

    fn list(&self, directory: &StoredEntry) -> Result<Vec<StoredEntry>, Error> {
        catch_panic(|| self.0.list(directory))
    }

    fn piece(&self, id: FileId) -> Result<Vec<u8>, Error> {
        catch_panic(|| self.0.piece(id))
    }

    fn length(&self, id: FileId) -> u64 {
        self.0.length(id)
    }

    fn origin(&self, snapshot: FileId) -> Result<Origin, Error> {
        catch_panic(|| self.0.origin(snapshot))
    }
}
