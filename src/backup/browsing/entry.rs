//! An entry of a snapshot as the mount shows it.

use crate::backup::engine::Browsed;
use crate::backup::entry::{EntryKind, Found};
use crate::backup::files::FileId;
use crate::cluster::snapshots::SnapshotEntry;
use crate::tree::Kind;
use std::sync::LazyLock;

/// Of a directory above what was backed up, as a restore makes it.
const MODE: u32 = 0o755;

/// The engine cuts zeros into pieces of this length, bytes: all of them are one, stored once.
const ZEROS: usize = 512 << 10;
static ZERO: LazyLock<FileId> = LazyLock::new(|| FileId::of(&vec![0; ZEROS]));

pub fn shown(browsed: &dyn Browsed, found: Found) -> SnapshotEntry {
    let Found { entry, links, pieces, lengths } = found;
    let (kind, device, target) = match entry.kind {
        EntryKind::File => (Kind::File, 0, Vec::new()),
        EntryKind::Directory => (Kind::Directory, 0, Vec::new()),
        EntryKind::Link(target) => (Kind::Symlink, 0, target),
        EntryKind::Pipe => (Kind::Fifo, 0, Vec::new()),
        EntryKind::Socket => (Kind::Socket, 0, Vec::new()),
        EntryKind::Block(device) => (Kind::BlockDevice, device, Vec::new()),
        EntryKind::Character(device) => (Kind::CharDevice, device, Vec::new()),
    };
    let (size, holes) = match kind {
        Kind::File => measure(browsed, &pieces, entry.size),
        Kind::Symlink => (target.len() as u64, Vec::new()),
        _ => (0, Vec::new()),
    };
    let (uid, gid) = entry.owner.unwrap_or_default();
    // `find` relies on two names and one for each directory in it, unless there is but one.
    let links = if kind == Kind::Directory { 1 } else { links.max(1) };
    SnapshotEntry {
        name: entry.name,
        kind,
        mode: entry.mode.unwrap_or(MODE),
        uid,
        gid,
        modified: entry.modified.unwrap_or_default(),
        links: u32::try_from(links).unwrap_or(u32::MAX),
        shared: entry.shared,
        // The kernel's form is the lower half of the C library's.
        device: device as u32,
        target,
        attributes: entry.attributes,
        size,
        holes,
        pieces: pieces.into_iter().map(|FileId(id)| id).collect(),
        lengths: lengths.map(|FileId(hash)| hash),
    }
}

/// A file's length and its holes. What was read counts: the file may have grown meanwhile.
fn measure(browsed: &dyn Browsed, pieces: &[FileId], said: u64) -> (u64, Vec<(u64, u64)>) {
    let mut holes: Vec<(u64, u64)> = Vec::new();
    let mut at = 0;
    for piece in pieces {
        let end = match browsed.length(*piece) {
            // Who skips a hole does not find out that an index lies about it.
            _ if *piece == *ZERO => at + ZEROS as u64,
            // Nobody knows: what is behind it cannot be found.
            0 => return (said.max(at), holes),
            length => at + length,
        };
        if *piece == *ZERO {
            match holes.last_mut() {
                Some((_, last)) if *last == at => *last = end,
                _ => holes.push((at, end)),
            }
        }
        at = end;
    }
    (at, holes)
}
