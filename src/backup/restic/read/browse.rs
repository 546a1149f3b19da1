//! Reads the trees and data blobs of a snapshot, one at a time. An error affects only its blob.

use super::blobs::BlobReader;
use crate::backup::engine::SnapshotReader;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::model::entry::{Entry, EntryKind, StoredEntry};
use crate::backup::model::origin::Origin;
use crate::backup::model::owner_names::OwnerNames;
use crate::backup::read::fetch::{repair_for_reopening, sync_indexes};
use crate::backup::repository::Repository;
use crate::backup::restic::tree::{self, ParsedNode};
use crate::backup::restic::{density, file_id, read_snapshot};
use crate::error::Error;
use rustic_core::repofile::{NodeType, SnapshotFile};
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// The setuid, setgid and sticky bits, as pairs of Go's `FileMode` bit (used by restic) and the
/// Unix bit.
pub const MODE_BITS: [(u32, u32); 3] =
    [(1 << 23, libc::S_ISUID), (1 << 22, libc::S_ISGID), (1 << 20, libc::S_ISVTX)];
const PERMISSIONS: u32 = 0o777;

/// An open snapshot, with the repository's index loaded into memory.
pub struct OpenSnapshot {
    blobs: BlobReader,
    root: FileId,
}

impl OpenSnapshot {
    /// Opens a snapshot. If that fails or its root tree is not indexed, fetches missing files from
    /// peers and tries once more.
    pub fn open(repository: &Arc<Repository>, snapshot: FileId) -> Result<OpenSnapshot, Error> {
        repository.key()?;
        let opened = OpenSnapshot::open_once(repository, snapshot)
            .and_then(|opened| opened.blobs.length((true, opened.root)).map(|_| opened));
        opened.or_else(|error| {
            repair_for_reopening(repository, snapshot, &error);
            OpenSnapshot::open_once(repository, snapshot)
        })
    }

    /// Opens a snapshot without retrying. Succeeds even if its root tree is missing.
    pub fn open_once(
        repository: &Arc<Repository>,
        snapshot: FileId,
    ) -> Result<OpenSnapshot, Error> {
        sync_indexes(repository)?;
        let root = file_id(&read_snapshot(repository, snapshot)?.tree);
        Ok(OpenSnapshot { blobs: BlobReader::of_all(repository)?, root })
    }

    /// Returns the root tree ids of `snapshots`, which must be in the same repository.
    pub fn roots(&self, snapshots: &[FileId]) -> Result<Vec<FileId>, Error> {
        snapshots
            .iter()
            .map(|id| Ok(file_id(&read_snapshot(&self.blobs.repository, *id)?.tree)))
            .collect()
    }

    /// Returns whether the tree blob `directory` is lost on all replicas.
    pub fn is_lost(&self, directory: FileId) -> bool {
        let lost = self.blobs.repository.store.ledger().lost();
        let mut locations = self.blobs.locations((true, directory)).peekable();
        match locations.peek() {
            Some(_) => locations.all(|(pack, _)| lost.contains(&(FileKind::Pack, pack))),
            // The tree is not indexed, so it is lost if an index file is.
            None => lost.iter().any(|(kind, _)| *kind == FileKind::Index),
        }
    }
}

impl SnapshotReader for OpenSnapshot {
    fn root(&self) -> StoredEntry {
        StoredEntry::directory(self.root)
    }

    fn root_of(&self, snapshot: FileId) -> Result<StoredEntry, Error> {
        let roots = self.roots(&[snapshot]).or_else(|_| {
            self.blobs.repository.heal([(FileKind::Snapshot, snapshot)]);
            self.roots(&[snapshot])
        })?;
        let root = roots.first().copied().map(StoredEntry::directory);
        root.ok_or_else(|| Error::Backup("cannot find the snapshot's root tree".into()))
    }

    fn list(&self, directory: &StoredEntry) -> Result<Vec<StoredEntry>, Error> {
        let Some(id) = directory.pieces.first() else { return Ok(Vec::new()) };
        Ok(tree::read(&self.blobs.read((true, *id))?)?.map(convert_node).collect())
    }

    fn origin(&self, snapshot: FileId) -> Result<Origin, Error> {
        let SnapshotFile { hostname, description, .. } =
            read_snapshot(&self.blobs.repository, snapshot)?;
        let scope = description.and_then(|json| serde_json::from_str(&json).ok());
        Ok(Origin { hostname, scope })
    }

    fn piece(&self, id: FileId) -> Result<Vec<u8>, Error> {
        self.blobs.read((false, id))
    }

    fn length(&self, id: FileId) -> u64 {
        self.blobs.find_length((false, id)).map_or(0, u64::from)
    }
}

/// Converts a restic tree node to the engine's format-independent entry.
fn convert_node(ParsedNode { node, lengths, late_mtime }: ParsedNode) -> StoredEntry {
    let meta = &node.meta;
    let kind = match &node.node_type {
        NodeType::File => EntryKind::File,
        NodeType::Dir => EntryKind::Directory,
        link @ NodeType::Symlink { .. } => {
            EntryKind::Link(link.to_link().as_os_str().as_bytes().to_vec())
        }
        NodeType::Dev { device } => EntryKind::Block(*device),
        NodeType::Chardev { device } => EntryKind::Character(*device),
        NodeType::Fifo => EntryKind::Pipe,
        NodeType::Socket => EntryKind::Socket,
    };
    let attributes = meta.extended_attributes.iter();
    let attributes =
        attributes.map(|it| (it.name.clone(), it.value.clone().unwrap_or_default())).collect();
    let saved = |name: &Option<String>| name.clone().filter(|it| !it.is_empty());
    let entry = Entry {
        name: node.name().as_bytes().to_vec(),
        kind,
        // restic leaves out a mode of 0. That of a directory has a bit for its type.
        mode: meta.mode.or((!node.is_dir()).then_some(0)).map(unix_mode),
        owner: meta.uid.zip(meta.gid),
        owner_names: OwnerNames { user: saved(&meta.user), group: saved(&meta.group) },
        modified: late_mtime.or(meta.mtime.map(|at| {
            let nanos = at.as_nanosecond();
            let second = nanos.div_euclid(1_000_000_000);
            (second as i64, nanos.rem_euclid(1_000_000_000) as u32)
        })),
        size: meta.size,
        shared: (meta.links > 1).then_some((meta.device_id, meta.inode)),
        attributes,
    };
    let pieces = match node.subtree {
        Some(tree) => vec![file_id(&tree)],
        None => node.content.iter().flatten().map(|id| file_id(id)).collect(),
    };
    StoredEntry { entry, links: meta.links, pieces, lengths, is_dense: density::is_dense(meta) }
}

/// Converts Go's `FileMode` to Unix permission bits.
fn unix_mode(go_mode: u32) -> u32 {
    let special = MODE_BITS.iter().filter(|(go, _)| go_mode & go != 0).map(|(_, ours)| ours);
    go_mode & PERMISSIONS | special.sum::<u32>()
}
