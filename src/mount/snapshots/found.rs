//! What the kernel holds of snapshots' files: some 80 bytes an inode here, a thousand there.
//! Numbers are the same each time, on every host, and two names of one file have one.

use super::numbers::hashed;
use crate::cluster::snapshots::{DirectoryId, SnapshotEntry};
use crate::tree::{Ino, Kind};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::sync::Arc;

/// A table that was larger gives its memory back when it is empty for the most part.
const SMALL: usize = 1024;

/// A directory in a snapshot.
#[derive(Debug)]
pub struct Directory {
    /// Of the snapshot: where that is may change, and it is no more when this is gone.
    pub manifest: Ino,
    /// `None`: it holds all others.
    pub id: Option<DirectoryId>,
    pub ino: Ino,
    /// The one it is in.
    pub above: Ino,
}

/// All that the kernel was told of and has not forgotten.
#[derive(Default)]
pub struct Found(Mutex<HashMap<Ino, Known>>);

struct Known {
    lookups: u32,
    /// In the listing of `within`.
    place: u32,
    /// The rest of the hash that its number is made of.
    identity: u64,
    within: Arc<Directory>,
    /// Of a directory.
    own: Option<Arc<Directory>>,
}

impl Found {
    /// The kernel is about to be told of an entry once more: its number. Call it before the reply
    /// leaves.
    pub fn looked_up(&self, within: &Arc<Directory>, place: usize, entry: &SnapshotEntry) -> Ino {
        let (first, identity) = identify(within, entry);
        let mut table = self.0.lock();
        let mut ino = hashed(first);
        // Another one has the number: as good as never.
        while table.get(&ino).is_some_and(|known| known.identity != identity) {
            ino = hashed(ino.0 + 1);
        }
        let new = || {
            let directory = |id: &DirectoryId| Directory {
                manifest: within.manifest,
                id: Some(*id),
                ino,
                above: within.ino,
            };
            let is_directory = entry.kind == Kind::Directory;
            let own = entry.pieces.first().filter(|_| is_directory).map(directory);
            Known {
                lookups: 0,
                place: place as u32,
                identity,
                within: Arc::clone(within),
                own: own.map(Arc::new),
            }
        };
        let known = table.entry(ino).or_insert_with(new);
        known.lookups = known.lookups.saturating_add(1);
        ino
    }

    pub fn forget(&self, ino: Ino, lookups: u64) {
        let mut table = self.0.lock();
        let Some(known) = table.get_mut(&ino) else { return };
        // One that was counted to the top may stand for more.
        if known.lookups != u32::MAX {
            known.lookups =
                known.lookups.saturating_sub(u32::try_from(lookups).unwrap_or(u32::MAX));
        }
        if known.lookups == 0 {
            table.remove(&ino);
            if table.capacity() > SMALL && table.len() < table.capacity() / 8 {
                table.shrink_to_fit();
            }
        }
    }

    /// Where an entry is listed.
    pub fn place(&self, ino: Ino) -> Option<(Arc<Directory>, usize)> {
        let table = self.0.lock();
        let known = table.get(&ino)?;
        Some((Arc::clone(&known.within), known.place as usize))
    }

    pub fn directory(&self, ino: Ino) -> Option<Arc<Directory>> {
        self.0.lock().get(&ino)?.own.clone()
    }
}

/// The number that a listing shows, which `stat` shows too.
pub fn number(within: &Directory, entry: &SnapshotEntry) -> Ino {
    hashed(identify(within, entry).0)
}

fn identify(within: &Directory, entry: &SnapshotEntry) -> (u64, u64) {
    let mut hash = Sha256::new();
    hash.update(within.manifest.0.to_le_bytes());
    match entry.shared {
        Some((device, inode)) => {
            hash.update([1]);
            hash.update(device.to_le_bytes());
            hash.update(inode.to_le_bytes());
        }
        None => {
            hash.update([0]);
            hash.update(within.ino.0.to_le_bytes());
            hash.update(&entry.name);
        }
    }
    let hash: [u8; 32] = hash.finalize().into();
    let part = |at: usize| u64::from_le_bytes(hash[at..at + 8].try_into().expect("it is eight"));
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
    fn a_file_has_one_number_by_whichever_name_and_for_as_long_as_it_is_held() {
        let top = |manifest| {
            let (ino, above) = (Ino(5), Ino(4));
            Arc::new(Directory { manifest: Ino(manifest), id: None, ino, above })
        };
        let (within, found) = (top(9), Found::default());
        let plain = found.looked_up(&within, 0, &entry("a", Kind::File, None));
        assert_eq!(found.looked_up(&within, 0, &entry("a", Kind::File, None)), plain);
        assert_eq!(number(&within, &entry("a", Kind::File, None)), plain);
        assert_ne!(number(&top(8), &entry("a", Kind::File, None)), plain, "of another snapshot");

        let linked = found.looked_up(&within, 1, &entry("b", Kind::File, Some((1, 2))));
        assert_eq!(found.looked_up(&within, 2, &entry("c", Kind::File, Some((1, 2)))), linked);
        assert_eq!(found.place(linked).unwrap().1, 1);

        let directory = found.looked_up(&within, 3, &entry("d", Kind::Directory, None));
        let own = found.directory(directory).unwrap();
        assert_eq!((own.ino, own.above, own.id), (directory, Ino(5), Some([7; 32])));
        assert!(found.directory(plain).is_none());

        found.forget(plain, 1);
        assert!(found.place(plain).is_some());
        for ino in [plain, directory] {
            found.forget(ino, 1);
        }
        found.forget(linked, 2);
        assert!(found.0.lock().is_empty());
    }
}
