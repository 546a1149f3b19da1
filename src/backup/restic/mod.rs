//! The backup engine, which implements restic's repository format. This is the only module that
//! uses `rustic_core`.
//!
//! A backup splits its input into content-defined chunks and hashes them. Chunks that the
//! repository lacks are compressed, encrypted and appended to packs by worker threads. Index files
//! for the new packs are written after the packs. The caller stores the snapshot file last.
//!
//! `rustic_core` creates repositories and key files, and has the format's types. keepfs has its own
//! writer and reader, because the crate:
//!
//! 1. writes a stream's tree before it knows the size, and records 0, so restic restores an empty
//!    file;
//! 2. treats a read error as the end of the stream, and still saves a snapshot;
//! 3. takes twice as long, mostly for chunking and for passing data between threads;
//! 4. panics at the first damaged blob of a restore.
//!
//! # Indexes are untrusted
//!
//! Any holder of the key can write an index, so keepfs treats it as a hint:
//!
//! - Each blob is hashed when it is read, and before another pack with that blob is deleted.
//! - Where indexes disagree on a location, a reader tries each, and a prune replaces the false
//!   index (`backup/restic/read/duplicate_blobs.rs`).
//! - Where they disagree on a length, the blob is read. All could be wrong alike, so a directory
//!   also stores a hash of each file's blob lengths (`backup/restic/tree.rs`).
//! - A pack's header could be forged too, so its blobs are hashed once before a writer deduplicates
//!   against it (`backup/store/verified_packs.rs`), and before a restic client's index is accepted
//!   (`backup/restic/verify_index.rs`). Otherwise the next prune could drop good packs in its
//!   favor.
//!
//! # The writer
//!
//! One thread reads, chunks and hashes. Up to three more compress, encrypt and store, each with its
//! own packs, so only new blobs cross threads (`backup/restic/write/`).
//!
//! # restic clients
//!
//! A restic client uploads its snapshot file last (`backup/rest/`). keepfs then walks the
//! snapshot's trees, collects receipts for all packs that they need, and commits the manifest.
//! Indexes that name missing data are hidden from the client, so it uploads that data again.
//!
//! # Comparing and restoring in place
//!
//! `diff` walks two trees together and skips the subtrees whose ids are equal
//! (`backup/restore/compare.rs`). `find` does that for each snapshot and its predecessor, so its
//! cost follows the amount of change. Equal files have equal blobs only within one repository.
//!
//! A restore in place syncs files in batches before their renames, so that a crash leaves either
//! version. Afterward, the daemon sends the target's names again, without the restore's patterns.
//! `backup/restore/leftovers.rs` compares them with the disk. A tree does not show whether a file
//! was absent or left out, so each snapshot records its rules.
//!
//! # Recovery
//!
//! `keepfs recover --from` copies the repositories, reads the saved tree, and runs the catalog's
//! rebuild on that tree in memory (`backup/recovery/`). The result is the first snapshot of a new
//! cluster.

mod clamp_times;
mod crypto;
mod density;
mod index;
mod keys;
mod pack;
mod read;
#[cfg(test)]
mod tests;
mod tree;
mod verify_index;
pub(crate) mod write;

pub(crate) use index::uncache_indexes;

use super::engine::{
    Archived, ArchivedDirectory, ArchivedFiles, DirectorySource, Engine, ExternalSnapshot, Label,
    PrunePlan, Selection, SnapshotReader, StreamReader, WriteObserver,
};
use super::file_id::{FileId, FileKind, RepositoryFile};
use super::model::credentials::{Credentials, KeyFile};
use super::model::origin::Scope;
use super::model::progress::ProgressTracker;
use super::repository::Repository;
use super::store::ledger::FileKey;
use crate::error::Error;
use crate::tree::StoredData;
use read::browse;
use read::inspect;
use read::prune;
use read::stream_reader;
use rustic_core::repofile::{MasterKey, SnapshotFile};
use rustic_core::{
    Id, Repository as Rustic, RepositoryBackends, RepositoryOptions, RusticError, SnapshotOptions,
    WriteBackend,
};
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use write::file_snapshot;
use write::stream_snapshot;

/// The stream's path in a snapshot: `restic dump latest /backup`.
const STREAM_PATH: &str = "/backup";

/// Default compression level. Level 1 uses two thirds of the CPU of level 3, which matters because
/// backups share the host with its real workload.
const ZSTD_LEVEL: i32 = 1;

/// The [`Engine`] for restic repositories, built on `rustic_core`.
pub struct RusticEngine;

impl Engine for RusticEngine {
    fn create(&self) -> Result<Credentials, Error> {
        keys::create()
    }

    fn add_key(&self, repository: &Repository, password: &str) -> Result<KeyFile, Error> {
        keys::add(&repository.credentials, repository.key()?, password)
    }

    fn unlock(&self, repository: &Repository, password: &str) -> Result<Option<Vec<u8>>, Error> {
        keys::unlock(&repository.credentials, password)
    }

    fn archive(
        &self,
        repository: &Arc<Repository>,
        mut stream: Box<dyn Read + Send>,
        label: &Label,
        follower: Arc<dyn WriteObserver>,
    ) -> Result<Archived, Error> {
        stream_snapshot::archive(repository, &mut *stream, label, follower)
    }

    fn archive_directory(
        &self,
        repository: &Arc<Repository>,
        source: DirectorySource<'_>,
        label: &Label,
        observer: Arc<dyn WriteObserver>,
    ) -> Result<Result<ArchivedDirectory, Vec<StoredData>>, Error> {
        write::directory_snapshot::archive(repository, source, label, observer)
    }

    fn archive_files(
        &self,
        repository: &Arc<Repository>,
        selection: &Selection,
        label: &Label,
        tally: &Arc<ProgressTracker>,
        follower: Arc<dyn WriteObserver>,
    ) -> Result<ArchivedFiles, Error> {
        file_snapshot::archive(repository, selection, label, tally, follower)
    }

    fn check(&self, repository: &Repository, kind: FileKind, content: &[u8]) -> Result<(), Error> {
        verify_index::check(repository, kind, content)
    }

    fn is_true(&self, repository: &Repository, index: FileId) -> Result<bool, Error> {
        verify_index::is_index_valid(repository, index)
    }

    fn look_at(
        &self,
        repository: &Arc<Repository>,
        content: Vec<u8>,
        id: FileId,
    ) -> Result<ExternalSnapshot, Error> {
        inspect::inspect(repository, content, id)
    }

    fn browse(
        &self,
        repository: &Arc<Repository>,
        snapshot: FileId,
    ) -> Result<Box<dyn SnapshotReader>, Error> {
        Ok(Box::new(browse::OpenSnapshot::open(repository, snapshot)?))
    }

    fn slim(
        &self,
        repository: &Arc<Repository>,
        snapshots: &[FileId],
        condemned: &BTreeSet<FileId>,
        follower: Option<Arc<dyn WriteObserver>>,
    ) -> Result<PrunePlan, Error> {
        prune::prune_indexes(repository, snapshots, condemned, follower.as_deref())
    }

    fn revive(
        &self,
        repository: &Arc<Repository>,
        snapshots: &[FileId],
        pending_deletion: &BTreeSet<FileId>,
        files: &BTreeSet<FileKey>,
        follower: Arc<dyn WriteObserver>,
    ) -> Result<Vec<RepositoryFile>, Error> {
        prune::reindex(repository, snapshots, pending_deletion, files, &*follower)
    }

    fn covers(
        &self,
        repository: &Arc<Repository>,
        snapshots: &[FileId],
        without: &BTreeSet<FileId>,
    ) -> Result<Option<BTreeSet<FileId>>, Error> {
        prune::covers(repository, snapshots, without)
    }

    fn lacks(
        &self,
        repository: &Arc<Repository>,
        snapshots: &[FileId],
        files: &BTreeSet<(FileKind, FileId)>,
    ) -> Result<Vec<u64>, Error> {
        prune::count_missing_blobs(repository, snapshots, files)
    }

    fn packs(&self, repository: &Repository, index: FileId) -> Result<Arc<[FileId]>, Error> {
        index::packs(repository, index)
    }

    fn open(
        &self,
        repository: &Arc<Repository>,
        snapshot: FileId,
    ) -> Result<Box<dyn StreamReader>, Error> {
        Ok(Box::new(stream_reader::OpenStream::open(repository, snapshot)?))
    }
}

/// Returns the files that a snapshot references, sorted: `files`, `packs`, and those of the
/// `indexes` that list those packs.
fn referenced_files(
    repository: &Repository,
    indexes: BTreeSet<FileId>,
    packs: &BTreeSet<FileId>,
    files: &[FileKey],
) -> Result<Vec<FileKey>, Error> {
    let condemned = repository.store.going().obsolete_indexes();
    let mut referenced = files.to_vec();
    let mut indexes = Vec::from_iter(indexes);
    // An index pending deletion is used only for packs that no other index lists.
    indexes.sort_by_key(|index| condemned.contains(index));
    let mut unindexed = packs.clone();
    for index in indexes {
        // The ledger may have dropped this index's pack list since the backup started.
        let listed = match index::packs(repository, index) {
            Ok(listed) => listed,
            Err(error) => {
                log::error!("backup: cannot read the pack list of index {index}: {error}");
                continue;
            }
        };
        let relevant = if condemned.contains(&index) { &unindexed } else { packs };
        if listed.iter().any(|pack| relevant.contains(pack)) {
            referenced.push((FileKind::Index, index));
            unindexed.retain(|pack| !listed.contains(pack));
        }
    }
    // A replica with all the other files still could not find the blobs of this pack.
    if let Some(pack) = unindexed.first() {
        return Err(Error::Backup(format!("pack {pack} is not listed in any readable index")));
    }
    referenced.extend(packs.iter().map(|pack| (FileKind::Pack, *pack)));
    referenced.sort();
    referenced.dedup();
    Ok(referenced)
}

/// Returns a snapshot file with everything but its root tree filled in.
fn draft_snapshot(label: &Label, paths: &[PathBuf]) -> Result<SnapshotFile, Error> {
    let draft = SnapshotOptions::default()
        .host(label.host.clone())
        .time(label.started.to_zoned(jiff::tz::TimeZone::UTC))
        .command("keepfs".to_owned())
        .to_snapshot();
    let mut draft = draft.map_err(|error| engine_error("create the snapshot metadata", *error))?;
    paths.iter().for_each(|path| draft.paths.add(path.to_string_lossy().into_owned()));
    Ok(draft)
}

/// Reads a snapshot file, clamping timestamps that are out of range.
fn read_snapshot(repository: &Repository, id: FileId) -> Result<SnapshotFile, Error> {
    let ciphertext = repository.read(FileKind::Snapshot, id)?;
    clamp_times::parse_snapshot(&crypto::decrypt(repository.key()?, &ciphertext)?)
}

/// Returns the scope that a snapshot records. Does not load the index.
pub(super) fn read_scope(repository: &Repository, id: FileId) -> Result<Option<Scope>, Error> {
    let description = read_snapshot(repository, id)?.description;
    Ok(description.and_then(|json| serde_json::from_str(&json).ok()))
}

/// Creates an unopened `rustic_core` repository without a local cache.
fn rustic(files: Arc<dyn WriteBackend>) -> Result<Rustic<()>, Error> {
    let mut options = RepositoryOptions::default();
    options.no_cache = true;
    Rustic::new(&options, &RepositoryBackends::new(files, None))
        .map_err(|error| engine_error("open the repository", *error))
}

/// Converts the 64 bytes of [`Credentials::master_key`] to the key type of `rustic_core`.
fn master_key(bytes: &[u8]) -> Result<MasterKey, Error> {
    let mut key = MasterKey::new();
    key.encrypt = bytes[..32].to_vec();
    key.mac.k = bytes[32..48].to_vec();
    key.mac.r = bytes[48..].to_vec();
    Ok(key)
}

/// Converts a [`RusticError`] to a one-line error that includes its causes. If a cause is a file
/// error, returns that instead, to preserve its errno.
fn engine_error(attempt: &'static str, error: RusticError) -> Error {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(&error);
    let mut messages = Vec::new();
    while let Some(inner) = cause {
        if let Some(error @ Error::File { .. }) = inner.downcast_ref::<Error>() {
            return clone_error(error);
        }
        let rustic = inner.downcast_ref::<RusticError>();
        let rustic = rustic.or_else(|| inner.downcast_ref::<Box<RusticError>>().map(|b| &**b));
        messages.push(rustic.map_or_else(|| inner.to_string(), RusticError::display_log));
        cause = inner.source();
    }
    Error::Backup(format!("cannot {attempt}: {}", messages.join(": ").replace('\n', " ")))
}

fn file_id(id: &Id) -> FileId {
    id.to_hex().parse().expect("a rustic id is 64 hexadecimal digits")
}

fn rustic_id(id: FileId) -> Id {
    Id::new(id.0)
}

/// Copies an error for a second recipient. A file error keeps its errno; other errors keep only
/// their message.
fn clone_error(error: &Error) -> Error {
    match error {
        Error::File { attempt, path, source } => {
            let source = match source.raw_os_error() {
                Some(errno) => io::Error::from_raw_os_error(errno),
                None => io::Error::new(source.kind(), source.to_string()),
            };
            Error::File { attempt, path: path.clone(), source }
        }
        Error::Backup(message) => Error::Backup(message.clone()),
        other => Error::Backup(other.to_string()),
    }
}
