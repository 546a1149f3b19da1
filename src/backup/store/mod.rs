//! One repository's files on this replica's disk. The layout is that of restic's local backend, so
//! `restic -r DIRECTORY` can open it.
//!
//! Invariants:
//! 1. A file gets its final name only when it is complete, durable and verified. The ledger tracks
//!    whether that verification is still valid.
//! 2. `snapshots/` contains only recorded snapshots. A snapshot file stays in `pending/` until its
//!    manifest is committed and all that it needs is here. An interrupted backup or repair thus
//!    leaves no snapshot that restic cannot read.
//! 3. Listing is strict: an unreadable directory is an error, never a shorter list. The files of a
//!    directory that has disappeared count as missing and are fetched from peers.
//! 4. Every write leaves free space for the Raft log on the same disk. Neither a large backup nor
//!    many small files can stop the replica.
//! 5. On a holder, only the sweeper deletes recorded data. Other code deletes temporary files,
//!    snapshots in `pending/`, the files of a backup that ran out of space, a damaged file once it
//!    has been replaced, and a copy that belongs on other replicas.

mod findings;
pub(crate) mod grace;
mod keys;
pub mod ledger;
mod listing;
mod locks;
pub(crate) mod registry;
mod residency;
mod retained_indexes;
#[cfg(test)]
mod tests;
mod verified_packs;

use super::file_id::{FileId, FileKind, RepositoryFile};
use super::io::atomic_write::{AtomicWriter, digest, make_directory, sync_directory};
use super::io::direct_io;
use super::io::throttle::Throttle;
use super::metrics::Metrics;
use crate::error::Error;
use crate::util::test_points::Point;
use crate::util::{disk_reserve, fsync};
use grace::GraceTimers;
use ledger::{FileKey, Ledger};
use parking_lot::Mutex;
use residency::ResidencyState;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const DIRECTORIES: [&str; 6] = ["data", "index", "keys", "locks", "pending", "snapshots"];

/// A repository directory.
pub struct Store {
    root: PathBuf,
    writer: AtomicWriter,
    ledger: Ledger,
    grace_timers: GraceTimers,
    verified_entries: verified_packs::VerifiedEntries,
    throttle: Throttle,
    residency: ResidencyState,
    findings: Mutex<findings::Findings>,
    metrics: Arc<Metrics>,
    /// Each reader of blobs has a clone.
    readers: Arc<()>,
}

/// A file that is present on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Present {
    pub file: RepositoryFile,
    /// The time of its last valid verification, in seconds since the epoch; `None` if it is
    /// unverified.
    pub proven: Option<u64>,
}

/// The bytes that a new file needs, and whether it may take them from the disk's reserve.
enum SpaceNeed {
    AboveReserve(u64),
    InReserve(u64),
}

impl SpaceNeed {
    fn of(kind: FileKind, length: u64) -> SpaceNeed {
        match kind {
            FileKind::Pack => SpaceNeed::AboveReserve(length),
            FileKind::Index | FileKind::Snapshot => SpaceNeed::InReserve(length),
        }
    }
}

impl Store {
    /// Opens the store at `root` and deletes leftover temporary files. Creates nothing. A
    /// verification is valid for `validity`.
    pub fn open(root: &Path, validity: Duration, metrics: Arc<Metrics>) -> Result<Store, Error> {
        let writer = AtomicWriter::open(root.join("aside"))?;
        let ledger = Ledger::open(ledger::path(root), validity);
        let grace_timers = GraceTimers::open(root.join("going"));
        let residency = ResidencyState::of(root);

        Ok(Store {
            root: root.to_owned(),
            writer,
            ledger,
            grace_timers,
            verified_entries: Default::default(),
            throttle: Throttle::default(),
            residency,
            findings: Mutex::default(),
            metrics,
            readers: Arc::default(),
        })
    }

    /// Returns the atomic writer for files in this repository.
    pub fn aside(&self) -> &AtomicWriter {
        &self.writer
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the ledger of expected, verified and deleted files.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns the grace timers of the files marked for deletion.
    pub fn going(&self) -> &GraceTimers {
        &self.grace_timers
    }

    /// Counts the caller as a reader until it drops the result.
    pub(crate) fn add_reader(&self) -> Arc<()> {
        self.readers.clone()
    }

    pub(crate) fn has_readers(&self) -> bool {
        Arc::strong_count(&self.readers) > 1
    }

    /// Returns the missing files of these kinds: files that were stored here, and packs that a
    /// local index lists.
    pub fn missing(&self, kinds: &[FileKind]) -> Vec<FileKey> {
        let mut known = self.ledger.known();
        known.retain(|file| kinds.contains(&file.0) && self.lacks(file));
        known
    }

    /// Returns whether `file` should be stored here but is missing.
    pub fn lacks(&self, file: &FileKey) -> bool {
        // The order matters: a deletion updates the ledger before it removes the file.
        !self.has(file.0, file.1) && self.ledger.knows(file)
    }

    /// Returns the bandwidth limiter for sending this repository's files.
    pub fn pace(&self) -> &Throttle {
        &self.throttle
    }

    /// Returns the time since a file was stored. A snapshot file must still be in `pending/`.
    pub fn age(&self, kind: FileKind, id: FileId) -> Result<Duration, Error> {
        let path = self.arrival_path(kind, id);
        let changed = fs::metadata(&path)
            .and_then(|metadata| metadata.modified())
            .map_err(Error::file("stat", &path))?;
        Ok(changed.elapsed().unwrap_or_default())
    }

    /// Returns the seconds since a pack's inode changed. A copy cannot bring those along.
    pub(crate) fn seconds_here(&self, pack: FileId) -> Result<u64, Error> {
        let path = self.final_path(FileKind::Pack, pack);
        let changed = fs::metadata(&path).map_err(Error::file("stat", &path))?.ctime();
        Ok(ledger::now().saturating_sub(changed as u64))
    }

    pub fn has(&self, kind: FileKind, id: FileId) -> bool {
        self.locate(kind, id).exists()
    }

    /// Returns whether the snapshot file is in `snapshots/`, that is, present and recorded.
    pub fn counts(&self, snapshot: FileId) -> bool {
        self.final_path(FileKind::Snapshot, snapshot).exists()
    }

    /// Returns when the file was last verified, in seconds since the epoch, or `None` if it is
    /// absent or unverified.
    pub fn proven(&self, kind: FileKind, id: FileId) -> Option<u64> {
        let metadata = fs::metadata(self.locate(kind, id)).ok()?;
        self.ledger.proven((kind, id), &metadata)
    }

    /// Opens a file and returns it with its length in bytes.
    pub fn open_file(&self, kind: FileKind, id: FileId) -> Result<(File, u64), Error> {
        let path = self.locate(kind, id);
        let file = File::open(&path).map_err(Error::file("open", &path))?;
        let length = file.metadata().map_err(Error::file("stat", &path))?.len();
        Ok((file, length))
    }

    pub fn read(&self, kind: FileKind, id: FileId) -> Result<Vec<u8>, Error> {
        let path = self.locate(kind, id);
        fs::read(&path).map_err(Error::file("read", &path))
    }

    /// Reads exactly `length` bytes at `offset`.
    pub fn read_at(
        &self,
        kind: FileKind,
        id: FileId,
        offset: u64,
        length: usize,
    ) -> Result<Vec<u8>, Error> {
        read_at(&self.locate(kind, id), offset, length)
    }

    /// Fills `bytes` from `offset` of a pack.
    pub fn read_pack(&self, id: FileId, offset: u64, bytes: &mut [u8]) -> Result<(), Error> {
        read_into(&self.final_path(FileKind::Pack, id), offset, bytes)
    }

    /// Like [`Store::read_at`], for a file in `damaged/`, parts of which may be intact.
    pub fn salvage_at(&self, id: FileId, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        read_at(&self.damaged_path(id), offset, length)
    }

    /// Stores a locally created file whose content is the concatenation of `parts`, unless a
    /// verified copy exists. A snapshot file is stored in `pending/`.
    pub fn write(&self, kind: FileKind, id: FileId, parts: &[&[u8]]) -> Result<(), Error> {
        if self.proven(kind, id).is_some() {
            return Ok(());
        }
        let length = parts.iter().map(|part| part.len() as u64).sum();
        // Creating a directory syncs the disk, so it must not happen under the lock.
        self.arrival_path(kind, id).parent().map_or(Ok(()), make_directory)?;
        let mut allocation = disk_reserve::Allocation::begin();
        self.put(kind, id, SpaceNeed::of(kind, length), &mut |file| {
            allocation.finish(file, length);
            parts.iter().try_for_each(|part| file.write_all(part))?;
            Point::FileStaged.reach();
            Ok(())
        })
    }

    /// Stores a pack that a prune has written, here or at a peer. It may use a part of the reserve.
    pub(crate) fn receive_repacked(
        &self,
        id: FileId,
        length: u64,
        data: &mut dyn Read,
    ) -> Result<(), Error> {
        self.put_from(FileKind::Pack, id, SpaceNeed::InReserve(length), length, data)
    }

    /// Stores a file from a peer. Fails if the content does not match `id`. A snapshot file is
    /// stored in `pending/`.
    pub fn receive(
        &self,
        kind: FileKind,
        id: FileId,
        length: u64,
        data: &mut dyn Read,
    ) -> Result<(), Error> {
        self.put_from(kind, id, SpaceNeed::of(kind, length), length, data)
    }

    /// Like [`Store::receive`], for a file of unknown length. Free space is checked as the data
    /// arrives.
    pub fn receive_all(
        &self,
        kind: FileKind,
        id: FileId,
        data: &mut dyn Read,
    ) -> Result<(), Error> {
        let mut data = disk_reserve::ReserveCheckedReader::new(data, &self.root);
        self.put(kind, id, SpaceNeed::of(kind, 0), &mut |file| io::copy(&mut data, file).map(drop))
    }

    /// Stores `length` bytes from `data`, and checks the disk's reserve as they arrive.
    fn put_from(
        &self,
        kind: FileKind,
        id: FileId,
        space: SpaceNeed,
        length: u64,
        data: &mut dyn Read,
    ) -> Result<(), Error> {
        self.put(kind, id, space, &mut |file| {
            let mut data = disk_reserve::ReserveCheckedReader::new(data, &self.root);
            direct_io::write(file, length, &mut data)
        })
    }

    fn put(
        &self,
        kind: FileKind,
        id: FileId,
        space: SpaceNeed,
        write: &mut dyn FnMut(&mut File) -> io::Result<()>,
    ) -> Result<(), Error> {
        make_directory(&self.root)?;
        match space {
            SpaceNeed::AboveReserve(length) => disk_reserve::check(&self.root, length)?,
            SpaceNeed::InReserve(length) => disk_reserve::check_small(&self.root, length)?,
        }
        let path = self.arrival_path(kind, id);
        let file = self.writer.put(&path, Some(id), write)?;
        self.findings.lock().arrivals += u64::from(kind == FileKind::Snapshot);
        self.record_verified(kind, id, &path, &file);
        remove_if_present(&self.damaged_path(id))
    }

    /// Records the verification of the file with metadata `read`, if it is still at `path`. A file
    /// that was deleted in between must not become expected again, or it would be refetched.
    fn record_verified(&self, kind: FileKind, id: FileId, path: &Path, read: &Metadata) {
        let _guard = self.writer.lock_renames();
        if fs::metadata(path).is_ok_and(|now| now.ino() == read.ino()) {
            self.ledger.prove((kind, id), read);
        }
    }

    /// Reads a file back and returns whether it matches its id.
    ///
    /// An intact file is recorded as verified. A damaged one is moved to `damaged/` and so becomes
    /// missing.
    pub fn prove(&self, kind: FileKind, id: FileId) -> Result<bool, Error> {
        let path = self.locate(kind, id);
        let mut file = File::open(&path).map_err(Error::file("open", &path))?;
        let before = file.metadata().map_err(Error::file("stat", &path))?;
        let directory = path.parent().expect("a repository file has a parent directory");
        // An unverified file may never have been synced, and the check must read what is on the
        // disk.
        let synced = match self.ledger.proven((kind, id), &before) {
            Some(_) => Ok(()),
            None => {
                self.writer.sync_path_to(directory)?;
                fsync::sync_directory(directory).and_then(|()| file.sync_all())
            }
        };
        // A read error counts as damage.
        if synced.and_then(|()| digest(&mut file)).is_ok_and(|actual| actual == id) {
            // Record the metadata from before the read, so that a concurrent write voids the
            // verification.
            self.record_verified(kind, id, &path, &before);
            self.metrics.add_verified();
            return Ok(true);
        }
        self.metrics.add_damaged();
        log::error!("backup: {} {id} is damaged here: {}", kind.name(), self.root.display());
        self.ledger.doubt((kind, id));
        let _guard = self.writer.lock_renames();
        if fs::metadata(&path).is_ok_and(|now| now.ino() == before.ino()) {
            make_directory(&self.root.join("damaged"))?;
            fs::rename(&path, self.damaged_path(id)).map_err(Error::file("quarantine", &path))?;
            sync_directory(directory)?;
        }
        Ok(false)
    }

    /// Moves a recorded snapshot's file from `pending/` to `snapshots/`. Does nothing if it is
    /// already there.
    pub fn promote(&self, id: FileId) -> Result<(), Error> {
        let pending = self.arrival_path(FileKind::Snapshot, id);
        let recorded = self.final_path(FileKind::Snapshot, id);
        make_directory(&self.root.join("snapshots"))?;
        match fs::rename(&pending, &recorded) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && recorded.exists() => {
                return Ok(());
            }
            other => other.map_err(Error::file("record", &pending))?,
        }
        sync_directory(&self.root.join("snapshots"))?;
        // The rename changed the ctime, which voids the verification.
        self.prove(FileKind::Snapshot, id).map(drop)
    }

    /// Deletes the pending file of a snapshot that will never be recorded.
    pub fn forget_pending(&self, id: FileId) -> Result<(), Error> {
        self.ledger.forget((FileKind::Snapshot, id));
        remove_if_present(&self.arrival_path(FileKind::Snapshot, id))
    }

    /// Deletes an unneeded file, and records the deletion so that the file is not fetched again.
    pub fn remove(&self, kind: FileKind, id: FileId) -> Result<(), Error> {
        // Loading them again leaves out the deleted packs.
        self.verified_entries.lock().take_if(|_| kind == FileKind::Pack);

        // The lock keeps a concurrent verification from marking the file as expected again.
        let _guard = self.writer.lock_renames();
        self.ledger.remove((kind, id));
        self.findings.lock().forget(id);
        for path in [self.final_path(kind, id), self.retained_path(id), self.damaged_path(id)] {
            remove_if_present(&path)?;
        }
        Ok(())
    }

    /// Returns the current path of a file, which may be a pending snapshot or a retained obsolete
    /// index.
    fn locate(&self, kind: FileKind, id: FileId) -> PathBuf {
        let path = self.final_path(kind, id);
        match kind {
            FileKind::Snapshot if !path.exists() => self.arrival_path(kind, id),
            _ if self.is_spared(kind, id) => self.retained_path(id),
            _ => path,
        }
    }

    fn final_path(&self, kind: FileKind, id: FileId) -> PathBuf {
        self.root.join(kind.path(id))
    }

    /// Returns the path at which a new file is stored.
    fn arrival_path(&self, kind: FileKind, id: FileId) -> PathBuf {
        match kind {
            FileKind::Snapshot => self.root.join("pending").join(id.to_string()),
            FileKind::Pack | FileKind::Index => self.final_path(kind, id),
        }
    }

    fn damaged_path(&self, id: FileId) -> PathBuf {
        self.root.join("damaged").join(id.to_string())
    }
}

/// Deletes a file. Succeeds if it does not exist.
fn remove_if_present(path: &Path) -> Result<(), Error> {
    ignore_not_found(fs::remove_file(path)).map_err(Error::file("remove", path))
}

fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn read_at(path: &Path, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = vec![0; length];
    read_into(path, offset, &mut bytes)?;
    Ok(bytes)
}

fn read_into(path: &Path, offset: u64, bytes: &mut [u8]) -> Result<(), Error> {
    let file = File::open(path).map_err(Error::file("open", path))?;
    file.read_exact_at(bytes, offset).map_err(Error::file("read", path))
}

pub use residency::Residency;
