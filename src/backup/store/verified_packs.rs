//! Remembers which packs match their index entries, because this replica wrote the pack or read all
//! its indexed blobs. Packs are immutable, so the result never expires.
//!
//! `REPOSITORY/checked` has one line `PACK HASH` per verified entry, where `HASH` is the SHA-256 of
//! `PACK` and of each blob's offset and header entry. The file is not synced: a lost line only
//! causes the pack to be read again.

use super::Store;
use super::ledger::Ledger;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::io::atomic_write::AtomicWriter;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const FILE: &str = "checked";

/// The hashes of the verified index entries, loaded on first use.
pub type VerifiedEntries = Mutex<Option<BTreeSet<FileId>>>;

/// The verified packs of one repository.
pub struct VerifiedPacks<'a> {
    entries: &'a VerifiedEntries,
    root: &'a Path,
    ledger: &'a Ledger,
    writer: &'a AtomicWriter,
}

impl Store {
    pub(crate) fn verified_packs(&self) -> VerifiedPacks<'_> {
        VerifiedPacks {
            entries: &self.verified_entries,
            root: &self.root,
            ledger: &self.ledger,
            writer: &self.writer,
        }
    }
}

impl VerifiedPacks<'_> {
    /// Returns whether the index entry with the hash `entry_hash` has been verified.
    pub fn contains(&self, entry_hash: FileId) -> bool {
        self.loaded().contains(&entry_hash)
    }

    /// Records that `pack` matches the index entry with the hash `entry_hash`. If the file cannot
    /// be written, the record lasts until the process exits.
    pub fn insert(&self, pack: FileId, entry_hash: FileId) {
        let mut verified = self.loaded();
        if !verified.insert(entry_hash) {
            return;
        }
        let (path, line) = (self.root.join(FILE), format!("{pack} {entry_hash}\n"));
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&path);
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            log::debug!("backup: cannot write {}: {error}", path.display());
        }
    }

    fn loaded(&self) -> MappedMutexGuard<'_, BTreeSet<FileId>> {
        MutexGuard::map(self.entries.lock(), |entries| entries.get_or_insert_with(|| self.load()))
    }

    /// Loads the file, dropping the entries of deleted packs. Rewrites it if more than half of its
    /// lines are stale.
    fn load(&self) -> BTreeSet<FileId> {
        let path = self.root.join(FILE);
        let text = fs::read(&path).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let parsed = |line: &str| -> Option<(FileId, FileId)> {
            let (pack, hash) = line.split_once(' ')?;
            Some((pack.parse().ok()?, hash.parse().ok()?))
        };
        let mut lines: Vec<_> = text.lines().filter_map(parsed).collect();
        lines.retain(|(pack, _)| self.ledger.knows(&(FileKind::Pack, *pack)));
        if text.lines().count() > 2 * lines.len() {
            let text =
                String::from_iter(lines.iter().map(|(pack, hash)| format!("{pack} {hash}\n")));
            if let Err(error) =
                self.writer.put(&path, None, &mut |file| file.write_all(text.as_bytes()))
            {
                log::debug!("backup: {error}");
            }
        }
        lines.into_iter().map(|(_, hash)| hash).collect()
    }
}
