//! The table of snapshot inodes that the kernel references.
//!
//! An entry takes about 80 bytes here, against about 1000 in the kernel. Inode numbers are hashes,
//! so they are stable across lookups and hosts, and hard links share one.

use super::inode_numbers::hashed;
use crate::backup_api::snapshots::{DirectoryId, SnapshotEntry};
use crate::tree::{Ino, Kind};
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::sync::Arc;

/// A mostly empty table is shrunk if its capacity exceeds this.
const SHRINK_THRESHOLD: usize = 1024;

/// A directory in a snapshot.
#[derive(Debug, Encode, Decode)]
pub struct Directory {
    /// The inode of the snapshot's manifest. The snapshot's location may change, and the directory
    /// ceases to exist with the manifest.
    pub manifest: Ino,
    /// The directory's id in the repository, or `None` for the snapshot's root.
    pub id: Option<DirectoryId>,
    pub ino: Ino,
    /// The parent directory's inode.
    pub above: Ino,
}

/// The snapshot inodes that the kernel has looked up and not yet forgotten.
#[derive(Default)]
pub struct SnapshotInodes(Mutex<HashMap<Ino, InodeRecord>>);

/// The table at a handover.
#[derive(Encode, Decode)]
pub(crate) struct SavedSnapshotInodes(Vec<(Ino, InodeRecord)>);

#[derive(Encode, Decode)]
struct InodeRecord {
    lookups: u32,
    /// The entry's index in the listing of `parent`.
    index: u32,
    /// A second part of the hash behind the inode number, to detect collisions.
    identity: u64,
    parent: Arc<Directory>,
    /// The directory itself, if the inode is one.
    directory: Option<Arc<Directory>>,
}

impl SnapshotInodes {
    pub(crate) fn save(&self) -> SavedSnapshotInodes {
        SavedSnapshotInodes(self.0.lock().drain().collect())
    }

    pub(crate) fn restore(&self, saved: SavedSnapshotInodes) {
        self.0.lock().extend(saved.0);
    }

    /// Counts a lookup of an entry and returns its inode number. Call it before sending the reply.
    pub fn looked_up(&self, parent: &Arc<Directory>, index: usize, entry: &SnapshotEntry) -> Ino {
        let (first, identity) = identify(parent, entry);
        let mut table = self.0.lock();
        let mut ino = hashed(first);
        // Probe linearly on a hash collision, which is extremely rare.
        while table.get(&ino).is_some_and(|known| known.identity != identity) {
            ino = hashed(ino.0 + 1);
        }
        let new = || {
            let directory = |id: &DirectoryId| Directory {
                manifest: parent.manifest,
                id: Some(*id),
                ino,
                above: parent.ino,
            };
            let is_directory = entry.kind == Kind::Directory;
            let own = entry.pieces.first().filter(|_| is_directory).map(directory);
            InodeRecord {
                lookups: 0,
                index: index as u32,
                identity,
                parent: Arc::clone(parent),
                directory: own.map(Arc::new),
            }
        };
        let record = table.entry(ino).or_insert_with(new);
        record.lookups = record.lookups.saturating_add(1);
        ino
    }

    /// Handles a FORGET: subtracts `lookups`, and removes the inode at zero.
    pub fn forget(&self, ino: Ino, lookups: u64) {
        let mut table = self.0.lock();
        let Some(record) = table.get_mut(&ino) else { return };
        // A saturated count may be too low, so it is never decremented.
        if record.lookups != u32::MAX {
            record.lookups =
                record.lookups.saturating_sub(u32::try_from(lookups).unwrap_or(u32::MAX));
        }
        if record.lookups == 0 {
            table.remove(&ino);
            if table.capacity() > SHRINK_THRESHOLD && table.len() < table.capacity() / 8 {
                table.shrink_to_fit();
            }
        }
    }

    /// Returns an inode's parent directory and its index in that listing.
    pub fn place(&self, ino: Ino) -> Option<(Arc<Directory>, usize)> {
        let table = self.0.lock();
        let record = table.get(&ino)?;
        Some((Arc::clone(&record.parent), record.index as usize))
    }

    pub fn directory(&self, ino: Ino) -> Option<Arc<Directory>> {
        self.0.lock().get(&ino)?.directory.clone()
    }
}

/// Returns the entry's inode number for a listing, the same that `stat` reports.
pub fn number(parent: &Directory, entry: &SnapshotEntry) -> Ino {
    hashed(identify(parent, entry).0)
}

/// Hashes an entry's identity into an inode number seed and a collision check.
fn identify(parent: &Directory, entry: &SnapshotEntry) -> (u64, u64) {
    let mut hash = Sha256::new();
    hash.update(parent.manifest.0.to_le_bytes());
    match entry.shared {
        Some((device, inode)) => {
            hash.update([1]);
            hash.update(device.to_le_bytes());
            hash.update(inode.to_le_bytes());
        }
        None => {
            hash.update([0]);
            hash.update(parent.ino.0.to_le_bytes());
            hash.update(&entry.name);
        }
    }
    let hash: [u8; 32] = hash.finalize().into();
    let part = |at: usize| {
        u64::from_le_bytes(hash[at..at + 8].try_into().expect("the slice has eight bytes"))
    };
    (part(0), part(8))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &str, kind: Kind, shared: Option<(u64, u64)>) -> SnapshotEntry {
        SnapshotEntry {
            name: name.into(),
            kind,
            mode: 0o644,
            uid: 0,
            gid: 0,
            modified: (0, 0),
            links: 1,
            shared,
            device: 0,
            target: Vec::new(),
            attributes: Vec::new(),
            size: 0,
            holes: Vec::new(),
            pieces: vec![[7; 32]],
            lengths: None,
        }
    }

    #[test]
    fn inode_numbers_are_stable_shared_by_links_and_kept_until_forgotten() {
        let top = |manifest| {
            let (ino, parent) = (Ino(5), Ino(4));
            Arc::new(Directory { manifest: Ino(manifest), id: None, ino, above: parent })
        };
        let (within, inodes) = (top(9), SnapshotInodes::default());
        let plain = inodes.looked_up(&within, 0, &entry("a", Kind::File, None));
        assert_eq!(inodes.looked_up(&within, 0, &entry("a", Kind::File, None)), plain);
        assert_eq!(number(&within, &entry("a", Kind::File, None)), plain);
        assert_ne!(number(&top(8), &entry("a", Kind::File, None)), plain, "of another snapshot");

        let linked = inodes.looked_up(&within, 1, &entry("b", Kind::File, Some((1, 2))));
        assert_eq!(inodes.looked_up(&within, 2, &entry("c", Kind::File, Some((1, 2)))), linked);
        assert_eq!(inodes.place(linked).unwrap().1, 1);

        let directory = inodes.looked_up(&within, 3, &entry("d", Kind::Directory, None));
        let own = inodes.directory(directory).unwrap();
        assert_eq!((own.ino, own.above, own.id), (directory, Ino(5), Some([7; 32])));
        assert!(inodes.directory(plain).is_none());

        inodes.forget(plain, 1);
        assert!(inodes.place(plain).is_some());
        for ino in [plain, directory] {
            inodes.forget(ino, 1);
        }
        inodes.forget(linked, 2);
        assert!(inodes.0.lock().is_empty());
    }
}
