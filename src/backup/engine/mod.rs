//! The interface to a repository format, which keeps the crate that implements it replaceable.
//!
//! An engine chunks, compresses, encrypts and indexes data. It does not decide where files are
//! stored, which replicas hold them or which snapshots are recorded.

pub(crate) mod catch_panics;

use super::file_id::{FileId, FileKind, RepositoryFile};
use super::model::credentials::{Credentials, KeyFile};
use super::model::entry::StoredEntry;
use super::model::manifest::Packs;
use super::model::origin::Origin;
use super::model::progress::ProgressTracker;
use super::repository::Repository;
use super::store::ledger::FileKey;
use super::strategy::StorageOptions;
use crate::backup_api::directory::DirectoryListing;
use crate::error::Error;
use crate::tree::StoredData;
use std::collections::BTreeSet;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;

/// Callbacks for the files that an engine writes. Any of the engine's threads may call them.
pub trait WriteObserver: Send + Sync {
    /// Reports that a file is durable under its final name. Packs are reported before their index.
    fn stored(&self, file: RepositoryFile);
    /// Reports that a file could not be stored. The backup has failed, although the engine may keep
    /// reading its input for a while.
    fn lost(&self, error: Error);

    /// Returns how many bytes of packs a prune may write.
    fn repack_budget(&self) -> u64 {
        u64::MAX
    }

    /// Returns whether a prune must leave no unused blob, however much it has to copy for that.
    fn is_thorough(&self) -> bool {
        false
    }

    /// Reports that `unused` bytes stay because the budget was too small. Freeing more of them
    /// needs a budget of `needs` bytes.
    fn repack_deferred(&self, _unused: u64, _needs: u64) {}
}

/// The metadata of a new snapshot.
#[derive(Clone, Debug)]
pub struct Label {
    /// The node's name.
    pub host: String,
    /// The time at which the backup started.
    pub started: jiff::Timestamp,
    /// The way in which a stream is stored.
    pub form: StorageOptions,
}

/// The directory, next to the stream in its snapshot, that holds the members of an expanded
/// archive.
pub const FILES: &str = "files";
/// The directory next to [`FILES`] with [`DirectoryListing::aside`], and with the listing's
/// remarks.
pub const ASIDE: &str = "aside";

/// A `backup` directory to store.
pub struct DirectorySource<'a> {
    pub listing: &'a DirectoryListing,
    /// The contents of the files that follow the listing.
    pub data: &'a mut dyn Read,
    /// The snapshots in which to look for the other files.
    pub parents: &'a [FileId],
}

/// A backup of a `backup` directory whose snapshot file is not stored yet.
pub struct ArchivedDirectory {
    pub archived: Archived,
    /// The id of the root tree blob.
    pub tree: FileId,
    /// The id of the tree of [`ASIDE`].
    pub aside: Option<FileId>,
    /// The names of the data that has followed the listing, in order.
    pub new_data: Vec<StoredData>,
}

/// The result of expanding a stream that is an archive.
#[derive(Clone, Debug, Default)]
pub struct Unpacked {
    /// The number of entries of any type.
    pub entries: u64,
    /// The reason why data may be missing.
    pub flaw: Option<String>,
    /// A problem that deserves attention, although the stream is complete.
    pub warning: Option<String>,
}

/// A backup whose packs and indexes are stored, but whose snapshot file is not.
pub struct Archived {
    /// The content of the snapshot file. The caller stores it to commit the snapshot.
    pub snapshot: Vec<u8>,
    /// The snapshot's id.
    pub id: FileId,
    /// The number of bytes that can be read back.
    pub bytes: u64,
    /// The result of expansion, if the stream was expanded.
    pub unpacked: Option<Unpacked>,
    /// The packs that the snapshot added or shares with earlier ones, and the indexes that list
    /// them, in replication order. Excludes the snapshot file.
    pub needs: Vec<FileKey>,
}

/// The local paths to back up.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The roots of the walk: absolute, sorted, and none below another.
    pub roots: Vec<PathBuf>,
    /// The roots, plus configured paths below them. A path that the walk does not reach is reported
    /// as missing.
    pub named: Vec<PathBuf>,
    /// Patterns as in `.gitignore`, relative to each root.
    pub exclude: Vec<String>,
    /// The parent snapshot, of the same roots. Files with unchanged metadata are not read again.
    /// With `None`, every file is read.
    pub parent: Option<FileId>,
}

/// A backup of paths whose snapshot file is not stored yet.
pub struct ArchivedFiles {
    pub archived: Archived,
    /// The id of the root tree blob, which covers all content.
    pub tree: FileId,
}

/// A snapshot written by another program, such as stock restic.
pub struct ExternalSnapshot {
    pub files: ArchivedFiles,
    /// The start time that the snapshot file states.
    pub started: jiff::Timestamp,
    pub paths: Vec<String>,
    /// The program and host that wrote it, for display.
    pub by: String,
    /// The parent snapshot.
    pub parent: Option<FileId>,
    /// The number of entries of any type.
    pub entries: u64,
}

/// The changes by which a prune drops unused blobs from a repository.
#[derive(Debug, Default)]
pub struct PrunePlan {
    /// The indexes that list unused packs and become obsolete. New snapshots must not rely on them.
    pub replaced: Vec<FileId>,
    /// The new indexes, which list the packs that remain. Empty in a dry run.
    pub indexes: Vec<RepositoryFile>,
    /// The new packs, which hold the repacked blobs. Empty in a dry run.
    pub packs: Vec<RepositoryFile>,
    /// The packs to be deleted, less what was repacked from them.
    pub goes: Packs,
    /// The packs that remain.
    pub stays: Packs,
}

/// A repository format. Calls block, use several threads, and hold a few packs in memory.
pub trait Engine: Send + Sync {
    /// Generates the config, master key and password of a new repository. Writes nothing.
    fn create(&self) -> Result<Credentials, Error>;

    /// Returns a new key file with which `password` opens the repository. Writes nothing.
    ///
    /// Key derivation deliberately takes about half a second and 134 MB, to slow down guessing.
    fn add_key(&self, _repository: &Repository, _password: &str) -> Result<KeyFile, Error> {
        Err(Error::Backup("this repository format does not support additional passwords".into()))
    }

    /// Returns the master key, or `None` if `password` opens no key file. Runs one key derivation
    /// per key file.
    fn unlock(&self, _repository: &Repository, _password: &str) -> Result<Option<Vec<u8>>, Error> {
        Err(Error::Backup("this repository format does not support additional passwords".into()))
    }

    /// Stores `stream`, deduplicating against the repository's verified data.
    ///
    /// The engine treats a read error as the end of the stream. The caller must therefore count the
    /// bytes that it supplied and compare them with [`Archived::bytes`].
    fn archive(
        &self,
        repository: &Arc<Repository>,
        stream: Box<dyn Read + Send>,
        label: &Label,
        observer: Arc<dyn WriteObserver>,
    ) -> Result<Archived, Error>;

    /// Stores a `backup` directory. If the repository lacks data that the listing takes for stored,
    /// it reads and writes nothing, and returns the names of that data.
    fn archive_directory(
        &self,
        _repository: &Arc<Repository>,
        _source: DirectorySource<'_>,
        _label: &Label,
        _observer: Arc<dyn WriteObserver>,
    ) -> Result<Result<ArchivedDirectory, Vec<StoredData>>, Error> {
        Err(Error::Backup("this repository format cannot store a directory".into()))
    }

    /// Stores local files with their metadata.
    ///
    /// Unreadable entries are reported to the progress tracker and do not stop the backup.
    /// [`Archived::bytes`] is the total size of all files.
    fn archive_files(
        &self,
        _repository: &Arc<Repository>,
        _selection: &Selection,
        _label: &Label,
        _progress: &Arc<ProgressTracker>,
        _observer: Arc<dyn WriteObserver>,
    ) -> Result<ArchivedFiles, Error> {
        Err(Error::Backup("this repository format supports only streams".into()))
    }

    /// Validates a file written by another program, before it is stored or used. Decoding it must
    /// stay within the memory limit for its kind, and an index must match the packs that it lists.
    fn check(
        &self,
        _repository: &Repository,
        _kind: FileKind,
        _content: &[u8],
    ) -> Result<(), Error> {
        Err(Error::Backup(
            "this repository format does not accept files from other programs".into(),
        ))
    }

    /// Returns whether an index matches the local packs that it lists. Reads the packs that this
    /// replica has not checked yet.
    fn is_true(&self, _repository: &Repository, _index: FileId) -> Result<bool, Error> {
        Err(Error::Backup("this repository format has no indexes".into()))
    }

    /// Inspects the snapshot file `content`, named `id`, that another program wrote. Its packs and
    /// indexes must already be stored. Returns its metadata and the files that it needs.
    ///
    /// # Errors
    /// Fails if the snapshot references a blob that no index lists.
    fn look_at(
        &self,
        _repository: &Arc<Repository>,
        _content: Vec<u8>,
        _id: FileId,
    ) -> Result<ExternalSnapshot, Error> {
        Err(Error::Backup(
            "this repository format does not accept files from other programs".into(),
        ))
    }

    /// Opens a snapshot of paths or of a stream for browsing. Loads the repository's index.
    fn browse(
        &self,
        _repository: &Arc<Repository>,
        _snapshot: FileId,
    ) -> Result<Box<dyn SnapshotReader>, Error> {
        Err(Error::Backup("this repository format supports only streams".into()))
    }

    /// Prunes: repacks and writes new indexes without the blobs that none of `snapshots` needs.
    ///
    /// `obsolete` are the indexes that earlier prunes replaced. Deletes nothing. Without an
    /// observer this is a dry run, which also writes nothing.
    ///
    /// # Errors
    /// Fails if a snapshot's trees cannot be read, so that its blobs are unknown.
    fn slim(
        &self,
        _repository: &Arc<Repository>,
        _snapshots: &[FileId],
        _obsolete: &BTreeSet<FileId>,
        _observer: Option<Arc<dyn WriteObserver>>,
    ) -> Result<PrunePlan, Error> {
        Err(Error::Backup("this repository format does not support pruning".into()))
    }

    /// Writes and returns new indexes for the packs that `snapshots` need and that only `obsolete`
    /// indexes list. `files` are the files available locally or on peers.
    fn revive(
        &self,
        _repository: &Arc<Repository>,
        _snapshots: &[FileId],
        _obsolete: &BTreeSet<FileId>,
        _files: &BTreeSet<FileKey>,
        _observer: Arc<dyn WriteObserver>,
    ) -> Result<Vec<RepositoryFile>, Error> {
        Err(Error::Backup("this repository format does not support pruning".into()))
    }

    /// Returns the packs that can be deleted together with the indexes in `without`.
    ///
    /// Returns `None` if that would make any more of `snapshots` unreadable from local files. Reads
    /// all data that replaces the deleted data.
    fn covers(
        &self,
        _repository: &Arc<Repository>,
        _snapshots: &[FileId],
        _without: &BTreeSet<FileId>,
    ) -> Result<Option<BTreeSet<FileId>>, Error> {
        Err(Error::Backup("this repository format does not support pruning".into()))
    }

    /// Returns, for each snapshot, the number of blobs that are neither in `files` nor salvageable
    /// from a damaged local pack.
    ///
    /// `files` are the files available locally or on peers. Reads the trees and the damaged packs.
    fn lacks(
        &self,
        _repository: &Arc<Repository>,
        _snapshots: &[FileId],
        _files: &BTreeSet<FileKey>,
    ) -> Result<Vec<u64>, Error> {
        Err(Error::Backup("this repository format has no indexes".into()))
    }

    /// Returns the packs that an index lists. Fetches the index from a peer if necessary.
    fn packs(&self, _repository: &Repository, _index: FileId) -> Result<Arc<[FileId]>, Error> {
        Err(Error::Backup("this repository format has no indexes".into()))
    }

    /// Opens a snapshot's stream. Loads the repository's index.
    fn open(
        &self,
        repository: &Arc<Repository>,
        snapshot: FileId,
    ) -> Result<Box<dyn StreamReader>, Error>;
}

/// A reader for a snapshot's trees and data blobs.
///
/// Damaged or missing files are fetched from peers. An error affects only the requested blob.
pub trait SnapshotReader: Send + Sync {
    /// Returns the snapshot's root directory.
    fn root(&self) -> StoredEntry;
    /// Returns the root of another snapshot, which must have existed when this reader was opened.
    fn root_of(&self, snapshot: FileId) -> Result<StoredEntry, Error>;
    /// Returns the entries of a directory, in order.
    fn list(&self, directory: &StoredEntry) -> Result<Vec<StoredEntry>, Error>;
    /// Returns the content of a data blob.
    fn piece(&self, id: FileId) -> Result<Vec<u8>, Error>;
    /// Returns the length of a data blob in bytes, as far as it is known.
    fn length(&self, id: FileId) -> u64;

    /// Returns what a snapshot records about its source.
    fn origin(&self, _snapshot: FileId) -> Result<Origin, Error> {
        Ok(Origin::default())
    }
}

/// A random-access reader for a stored stream.
pub trait StreamReader: Send + Sync {
    /// Returns the stream's size in bytes.
    fn size(&self) -> u64;
    /// Reads `length` bytes at `offset`, or fewer at the end of the stream. Fetches damaged or
    /// missing files from peers.
    fn read_at(&self, offset: u64, length: usize) -> Result<Vec<u8>, Error>;
}
