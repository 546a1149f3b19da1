//! Converts the entries of a snapshot to the form that the mount serves.

use crate::backup::engine::SnapshotReader;
use crate::backup::file_id::FileId;
use crate::backup::model::entry::{ANCESTOR_MODE, EntryKind, StoredEntry};
use crate::backup_api::snapshots::SnapshotEntry;
use crate::tree::Kind;
use std::sync::LazyLock;

/// The length in bytes of the blobs into which the chunker splits a run of zeros. They all share
/// one id.
const ZERO_BLOB_BYTES: usize = 512 << 10;
static ZERO_BLOB: LazyLock<FileId> = LazyLock::new(|| FileId::of(&vec![0; ZERO_BLOB_BYTES]));

pub fn file_type(kind: &EntryKind) -> Kind {
    match kind {
        EntryKind::File => Kind::File,
        EntryKind::Directory => Kind::Directory,
        EntryKind::Link(_) => Kind::Symlink,
        EntryKind::Pipe => Kind::Fifo,
        EntryKind::Socket => Kind::Socket,
        EntryKind::Block(_) => Kind::BlockDevice,
        EntryKind::Character(_) => Kind::CharDevice,
    }
}

pub fn to_snapshot_entry(reader: &dyn SnapshotReader, found: StoredEntry) -> SnapshotEntry {
    let StoredEntry { entry, links, pieces, lengths, .. } = found;
    let kind = file_type(&entry.kind);
    let (device, target) = match entry.kind {
        EntryKind::Link(target) => (0, target),
        EntryKind::Block(device) | EntryKind::Character(device) => (device, Vec::new()),
        _ => (0, Vec::new()),
    };
    let (size, holes) = match kind {
        Kind::File => measure(reader, &pieces, entry.size),
        Kind::Symlink => (target.len() as u64, Vec::new()),
        _ => (0, Vec::new()),
    };
    let (uid, gid) = entry.owner.unwrap_or_default();
    // `find` assumes that a directory has two links plus one per subdirectory, unless the count is
    // 1.
    let links = if kind == Kind::Directory { 1 } else { links.max(1) };
    SnapshotEntry {
        name: entry.name,
        kind,
        mode: entry.mode.unwrap_or(ANCESTOR_MODE),
        uid,
        gid,
        modified: entry.modified.unwrap_or_default(),
        links: u32::try_from(links).unwrap_or(u32::MAX),
        shared: entry.shared,
        // The kernel's device number is the low 32 bits of the C library's.
        device: device as u32,
        target,
        attributes: entry.attributes,
        size,
        holes,
        pieces: pieces.into_iter().map(|FileId(id)| id).collect(),
        lengths: lengths.map(|FileId(hash)| hash),
    }
}

/// Returns a file's length and the byte ranges of its holes. The length is the sum of its blobs,
/// because the file may have grown after `recorded_size` was taken.
fn measure(
    reader: &dyn SnapshotReader,
    blobs: &[FileId],
    recorded_size: u64,
) -> (u64, Vec<(u64, u64)>) {
    let mut holes: Vec<(u64, u64)> = Vec::new();
    let mut offset = 0;
    for blob in blobs {
        let end = match reader.length(*blob) {
            // Do not trust the index here: a reader that skips the hole would not notice a wrong
            // length.
            _ if *blob == *ZERO_BLOB => offset + ZERO_BLOB_BYTES as u64,
            // The length is unknown, so the later blobs cannot be located.
            0 => return (recorded_size.max(offset), holes),
            length => offset + length,
        };
        if *blob == *ZERO_BLOB {
            match holes.last_mut() {
                Some((_, last)) if *last == offset => *last = end,
                _ => holes.push((offset, end)),
            }
        }
        offset = end;
    }
    (offset, holes)
}
