//! The ledger: a per-repository record of which files this replica should have, and when each was
//! last verified against its SHA-256.
//!
//! A verification applies to the file as it was: it is void once the inode, size or ctime changes.
//! It also expires, because disks corrupt data silently.
//!
//! The ledger also remembers deleted files, so that they are not fetched again from a slower peer.
//!
//! On disk it is an append-only text file with lines `KIND ID SIZE INODE CHANGED AT CHECK`, where
//! the last line for a file wins. Appends are not synced: a lost or corrupt line causes another
//! read, never a false verification.
//!
//! KIND is `pack`, `index` or `snapshot`. CHANGED is the file's ctime in nanoseconds since 1970,
//! and AT the time of the verification in seconds. CHECK is the CRC-32 of what precedes it on the
//! line. One of these can replace the four numbers from SIZE to AT:
//!
//! - `?`: The file is not verified.
//! - `-`: The file need not be here.
//! - `removed AT`: The file was deleted and must not be fetched again.

use super::Present;
use crate::backup::file_id::{FileId, FileKind, RepositoryFile};
use crate::util::atomic_file;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The kind and id that identify a file within its repository.
pub type FileKey = (FileKind, FileId);

/// A verification further in the future than this was recorded by a wrong clock, and is ignored.
const MAX_CLOCK_SKEW_SECONDS: u64 = 24 * 3600;
/// How long a deletion is remembered. A peer that was down for longer brings the file back, until
/// it is deleted again.
const REMOVAL_RETENTION_SECONDS: u64 = 400 * 24 * 3600;
/// So few lines are not worth a compaction.
const SPARE_LINES: usize = 1000;

/// The metadata that reveals a change to a file without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fingerprint {
    size: u64,
    inode: u64,
    /// The ctime in nanoseconds. Unlike the mtime, users cannot set it.
    changed: i128,
}

impl Fingerprint {
    fn of(file: &Metadata) -> Fingerprint {
        let changed = i128::from(file.ctime()) * 1_000_000_000 + i128::from(file.ctime_nsec());
        Fingerprint { size: file.len(), inode: file.ino(), changed }
    }
}

/// A successful check of a file's SHA-256.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Verification {
    fingerprint: Fingerprint,
    /// Seconds since the epoch, by this host's clock.
    at: u64,
}

/// The state that one line records for a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    /// The file is expected, and possibly verified.
    Known(Option<Verification>),
    /// The file was deleted at this time, in seconds since the epoch.
    Removed(u64),
    /// The file is no longer expected.
    Forgotten,
}

/// The ledger of one repository.
pub struct Ledger {
    path: PathBuf,
    /// How long a verification is valid.
    validity: Duration,
    /// The files that this replica should have; `None` for unverified ones.
    expected: Mutex<BTreeMap<FileKey, Option<Verification>>>,
    /// The deleted files, with the time of deletion in seconds since the epoch.
    removed: Mutex<BTreeMap<FileKey, u64>>,
    /// The expected files that no replica has.
    lost: Mutex<BTreeSet<FileKey>>,
    /// The packs of each index that the engine has read.
    packs_by_index: Mutex<BTreeMap<FileId, Arc<[FileId]>>>,
    /// The number of lines in the file.
    lines: AtomicUsize,
}

impl Ledger {
    /// Loads the ledger at `path`. If it is unreadable, all files start as unverified.
    pub fn open(path: PathBuf, validity: Duration) -> Ledger {
        let text = fs::read(&path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                log::error!("backup: cannot read {}: {error}", path.display());
            }
            Vec::new()
        });
        let (mut expected, mut removed) = (BTreeMap::new(), BTreeMap::new());
        let mut lines = 0;
        for line in text.split(|byte| *byte == b'\n') {
            lines += 1;
            let Some((key, entry)) = std::str::from_utf8(line).ok().and_then(parse) else {
                continue;
            };
            expected.remove(&key);
            removed.remove(&key);
            match entry {
                Entry::Known(proof) => drop(expected.insert(key, proof)),
                Entry::Removed(at) => drop(removed.insert(key, at)),
                Entry::Forgotten => {}
            }
        }

        let ledger = Ledger {
            path,
            validity,
            expected: Mutex::new(expected),
            removed: Mutex::new(removed),
            lost: Mutex::default(),
            packs_by_index: Mutex::default(),
            lines: AtomicUsize::new(lines),
        };
        ledger.shrink();
        ledger
    }

    /// Forgets the deletions that have expired, and compacts the file if most of it is superseded.
    pub(crate) fn shrink(&self) {
        let oldest = now().saturating_sub(REMOVAL_RETENTION_SECONDS);
        self.removed.lock().retain(|_, at| *at > oldest);

        let needed = self.count() + self.removed.lock().len();
        if self.lines.load(Ordering::Relaxed) > SPARE_LINES + 2 * needed {
            self.compact();
        }
    }

    /// Returns a number that changes with the state of any file.
    pub(crate) fn version(&self) -> usize {
        self.lines.load(Ordering::Relaxed)
    }

    /// Returns the number of expected files.
    pub(crate) fn count(&self) -> usize {
        self.expected.lock().len()
    }

    /// Records that the file, with this metadata, was read back and matches its id.
    pub fn prove(&self, key: FileKey, file: &Metadata) {
        self.record(key, Some(Verification { fingerprint: Fingerprint::of(file), at: now() }));
    }

    /// Records that the file is expected. Keeps an existing verification.
    pub fn expect(&self, key: FileKey) {
        if !self.expected.lock().contains_key(&key) {
            self.record(key, None);
        }
    }

    /// Caches the packs that an index lists. If `is_live`, they also become expected.
    pub fn names(&self, index: FileId, packs: &[FileId], is_live: bool) {
        if is_live {
            packs.iter().for_each(|pack| self.expect((FileKind::Pack, *pack)));
        }
        self.packs_by_index.lock().insert(index, packs.into());
    }

    /// Returns the packs that [`Ledger::names`] cached for this index since the process started.
    pub fn named_by(&self, index: FileId) -> Option<Arc<[FileId]>> {
        self.packs_by_index.lock().get(&index).cloned()
    }

    /// Returns the indexes whose packs are cached.
    pub(crate) fn named(&self) -> BTreeSet<FileId> {
        self.packs_by_index.lock().keys().copied().collect()
    }

    /// Clears the cached pack lists, so that the indexes are read again.
    pub fn forget_names(&self) {
        self.packs_by_index.lock().clear();
    }

    /// Clears the in-memory state after the repository has been removed from this replica.
    pub fn clear(&self) {
        self.expected.lock().clear();
        self.removed.lock().clear();
        self.lost.lock().clear();
        self.forget_names();
    }

    /// Marks the file as expected but unverified, because it is or may be damaged.
    pub fn doubt(&self, key: FileKey) {
        if self.expected.lock().get(&key) != Some(&None) {
            self.record(key, None);
        }
    }

    /// Stops expecting the file.
    pub fn forget(&self, key: FileKey) {
        if self.expected.lock().remove(&key).is_some() {
            self.append(&format_line(key, Entry::Forgotten));
        }
    }

    /// Records that the file is deleted as garbage and must not be fetched again.
    pub fn remove(&self, key: FileKey) {
        self.expected.lock().remove(&key);
        self.packs_by_index.lock().remove(&key.1);
        let at = now();
        self.removed.lock().insert(key, at);
        self.append(&format_line(key, Entry::Removed(at)));
    }

    /// Returns whether the file was deleted and has not been stored or expected again since.
    pub fn is_removed(&self, key: &FileKey) -> bool {
        self.removed.lock().contains_key(key)
    }

    /// Returns the files that were deleted within the last `period` and have not returned.
    pub fn removed_within(&self, period: Duration) -> BTreeSet<FileKey> {
        let (removed, oldest) = (self.removed.lock(), now().saturating_sub(period.as_secs()));
        removed.iter().filter(|(_, at)| **at > oldest).map(|(key, _)| *key).collect()
    }

    /// Resets the deletion time to now for those of `files` that were deleted more than `period`
    /// ago.
    pub fn remember(&self, files: &BTreeSet<FileKey>, period: Duration) {
        let oldest = now().saturating_sub(period.as_secs());
        let mut removed = self.removed.lock();
        for (key, at) in
            removed.iter_mut().filter(|(key, at)| **at <= oldest && files.contains(key))
        {
            *at = now();
            self.append(&format_line(*key, Entry::Removed(*at)));
        }
    }

    /// Replaces the set of lost files, which no replica has. All replicas must have been asked.
    pub fn lose(&self, files: impl Iterator<Item = FileKey>) {
        *self.lost.lock() = files.collect();
    }

    /// Returns the files last passed to [`Ledger::lose`].
    pub fn lost(&self) -> BTreeSet<FileKey> {
        self.lost.lock().clone()
    }

    /// Returns when the file was verified, in seconds since the epoch. `file` is its current
    /// metadata.
    ///
    /// Returns `None` if it was never verified, has changed since, or the verification has expired.
    pub fn proven(&self, key: FileKey, file: &Metadata) -> Option<u64> {
        let proof = (*self.expected.lock().get(&key)?)?;
        let is_valid = proof.fingerprint == Fingerprint::of(file) && self.is_current(proof, now());
        is_valid.then_some(proof.at)
    }

    /// Returns all expected files as they were when they were verified, or `None` if one has no
    /// current verification.
    pub(crate) fn all_proven(&self) -> Option<Vec<Present>> {
        let now = now();
        let present = |(&(kind, id), proof): (&FileKey, &Option<Verification>)| {
            let proof = proof.filter(|it| self.is_current(*it, now))?;
            let file = RepositoryFile { kind, id, size: proof.fingerprint.size };
            Some(Present { file, proven: Some(proof.at) })
        };
        self.expected.lock().iter().map(present).collect()
    }

    fn is_current(&self, proof: Verification, now: u64) -> bool {
        proof.at <= now + MAX_CLOCK_SKEW_SECONDS
            && now < proof.at.saturating_add(self.validity.as_secs())
    }

    /// Returns whether the file is expected.
    pub fn knows(&self, key: &FileKey) -> bool {
        self.expected.lock().contains_key(key)
    }

    /// Returns all expected files.
    pub fn known(&self) -> Vec<FileKey> {
        self.expected.lock().keys().copied().collect()
    }

    pub(crate) fn known_indexes(&self) -> BTreeSet<FileId> {
        let expected = self.expected.lock();
        expected.keys().filter(|(kind, _)| *kind == FileKind::Index).map(|(_, id)| *id).collect()
    }

    fn record(&self, key: FileKey, proof: Option<Verification>) {
        self.expected.lock().insert(key, proof);
        self.removed.lock().remove(&key);
        self.append(&format_line(key, Entry::Known(proof)));
    }

    /// Appends a line. If that fails, the state is kept in memory only.
    fn append(&self, line: &str) {
        self.lines.fetch_add(1, Ordering::Relaxed);

        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&self.path);
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            log::debug!("backup: cannot append to {}: {error}", self.path.display());
        }
    }

    /// Rewrites the ledger without superseded lines. On a full disk the old file stays.
    fn compact(&self) {
        let (known, removed) = (self.expected.lock(), self.removed.lock());
        let known = known.iter().map(|(key, proof)| format_line(*key, Entry::Known(*proof)));
        let removed = removed.iter().map(|(key, at)| format_line(*key, Entry::Removed(*at)));
        let text: String = known.chain(removed).collect();
        self.lines.store(text.lines().count(), Ordering::Relaxed);

        if let Err(error) = atomic_file::replace(&self.path, text.as_bytes()) {
            log::debug!("backup: cannot compact {}: {error}", self.path.display());
        }
    }
}

/// Returns the current time in seconds since the epoch.
pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

fn format_line((kind, id): FileKey, entry: Entry) -> String {
    let proof = match entry {
        Entry::Known(Some(Verification {
            fingerprint: Fingerprint { size, inode, changed },
            at,
        })) => {
            format!("{size} {inode} {changed} {at}")
        }
        Entry::Known(None) => "?".to_owned(),
        Entry::Removed(at) => format!("removed {at}"),
        Entry::Forgotten => "-".to_owned(),
    };
    let text = format!("{} {id} {proof}", kind.name());
    format!("{text} {:08x}\n", crc32fast::hash(text.as_bytes()))
}

/// Parses a line. Returns `None` if it is malformed or its CRC-32 does not match.
fn parse(line: &str) -> Option<(FileKey, Entry)> {
    let (text, checksum) = line.rsplit_once(' ')?;
    if u32::from_str_radix(checksum, 16).ok()? != crc32fast::hash(text.as_bytes()) {
        return None;
    }
    let words: Vec<_> = text.split(' ').collect();
    let key = (words.first()?.parse().ok()?, words.get(1)?.parse().ok()?);
    let entry = match words[2..] {
        ["-"] => Entry::Forgotten,
        ["?"] => Entry::Known(None),
        ["removed", at] => Entry::Removed(at.parse().ok()?),
        [size, inode, changed, at] => {
            let (size, inode) = (size.parse().ok()?, inode.parse().ok()?);
            let fingerprint = Fingerprint { size, inode, changed: changed.parse().ok()? };
            Entry::Known(Some(Verification { fingerprint, at: at.parse().ok()? }))
        }
        _ => return None,
    };
    Some((key, entry))
}

/// Returns the path of the ledger for the repository at `root`.
pub fn path(root: &Path) -> PathBuf {
    root.join("proofs")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

    fn key(content: &[u8]) -> FileKey {
        (FileKind::Pack, FileId::of(content))
    }

    #[test]
    fn a_verification_survives_a_restart_but_not_a_file_change() {
        let directory = tempfile::tempdir().unwrap();
        let (path, file) = (path(directory.path()), directory.path().join("file"));
        fs::write(&file, b"content").unwrap();
        let metadata = || fs::metadata(&file).unwrap();
        let ledger = Ledger::open(path.clone(), MONTH);
        assert_eq!(ledger.proven(key(b"content"), &metadata()), None);
        ledger.prove(key(b"content"), &metadata());
        ledger.expect(key(b"content"));
        ledger.expect(key(b"elsewhere"));
        ledger.prove(key(b"gone"), &metadata());
        ledger.forget(key(b"gone"));
        ledger.prove(key(b"removed"), &metadata());
        ledger.remove(key(b"removed"));
        ledger.remove(key(b"back"));
        ledger.expect(key(b"back"));
        let ledger = Ledger::open(path, MONTH);
        assert!(ledger.proven(key(b"content"), &metadata()).is_some());
        assert!(ledger.is_removed(&key(b"removed")) && !ledger.is_removed(&key(b"back")));
        let mut known = vec![key(b"content"), key(b"elsewhere"), key(b"back")];
        known.sort();
        assert_eq!(ledger.known(), known);
        // Replace the file with another of the same size and mtime.
        let before = metadata();
        fs::write(directory.path().join("other"), b"CONTENT").unwrap();
        fs::rename(directory.path().join("other"), &file).unwrap();
        let times = fs::FileTimes::new().set_modified(before.modified().unwrap());
        fs::File::options().write(true).open(&file).unwrap().set_times(times).unwrap();
        assert_eq!(ledger.proven(key(b"content"), &metadata()), None);
    }

    #[test]
    fn a_verification_expires_and_a_damaged_line_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let (path, file) = (path(directory.path()), directory.path().join("file"));
        fs::write(&file, b"content").unwrap();
        let metadata = fs::metadata(&file).unwrap();
        let ledger = Ledger::open(path.clone(), Duration::ZERO);
        ledger.prove(key(b"content"), &metadata);
        assert_eq!(ledger.proven(key(b"content"), &metadata), None);
        let written = fs::read(&path).unwrap();
        for at in 0..written.len() - 1 {
            let mut damaged = written.clone();
            damaged[at] ^= 1;
            fs::write(&path, damaged).unwrap();
            let ledger = Ledger::open(path.clone(), MONTH);
            assert_eq!(ledger.proven(key(b"content"), &metadata), None, "byte {at}");
        }
        fs::write(&path, written).unwrap();
        let ledger = Ledger::open(path, MONTH);
        assert!(ledger.proven(key(b"content"), &metadata).is_some());
    }

    #[test]
    fn a_removal_is_remembered_for_as_long_as_it_matters() {
        let directory = tempfile::tempdir().unwrap();
        let long_ago = |name| format_line(key(name), Entry::Removed(now() - 2 * MONTH.as_secs()));
        fs::write(path(directory.path()), long_ago(b"one") + &long_ago(b"two")).unwrap();
        let open = || Ledger::open(path(directory.path()), MONTH);
        open().remember(&[key(b"one"), key(b"here")].into(), MONTH);
        assert_eq!(open().removed_within(MONTH), [key(b"one")].into());
    }

    #[test]
    fn an_open_ledger_forgets_expired_removals() {
        let directory = tempfile::tempdir().unwrap();
        let ledger = Ledger::open(path(directory.path()), MONTH);
        (0..2000u32).for_each(|number| ledger.remove(key(&number.to_le_bytes())));
        ledger.removed.lock().values_mut().for_each(|at| *at -= REMOVAL_RETENTION_SECONDS);
        ledger.remove(key(b"recent"));

        ledger.shrink();
        assert_eq!(ledger.removed_within(Duration::MAX), [key(b"recent")].into());
        assert_eq!(fs::read_to_string(&ledger.path).unwrap().lines().count(), 1);
    }

    #[test]
    fn a_long_ledger_is_compacted() {
        let directory = tempfile::tempdir().unwrap();
        let path = path(directory.path());
        let metadata = fs::metadata(directory.path()).unwrap();
        let ledger = Ledger::open(path.clone(), MONTH);
        (0..2000).for_each(|_| ledger.prove(key(b"content"), &metadata));
        assert_eq!(Ledger::open(path.clone(), MONTH).known(), [key(b"content")]);
        assert_eq!(fs::read_to_string(path).unwrap().lines().count(), 1);
    }
}
