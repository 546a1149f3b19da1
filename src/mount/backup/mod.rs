//! The state behind the files under `/backup`: streams, spooled directories and browsed snapshots.
//!
//! # Streams
//!
//! A filesystem can identify its writers, so keepfs detects a failed producer
//! (`procfs/producers/`):
//!
//! 1. At the open, and at each process's first write, the mount follows the pipes on standard input
//!    upstream through `fdinfo`. It opens a pidfd for each process found.
//! 2. The last close reads their exit statuses. They have usually exited, since their readers saw
//!    the end of the data. A pidfd keeps the status from Linux 6.15 on; older kernels need
//!    `procfs/exit_events.rs`.
//! 3. The close waits at most a second for a producer that closed its pipe but still runs, because
//!    that process may be waiting for this host.
//! 4. The writer itself exits only after the close. It is watched for five more seconds, and the
//!    manifest is amended.
//!
//! If a producer failed, the close fails. The snapshot is kept, because it may be the only copy.
//!
//! # Spooled directories
//!
//! If `backup` is a directory, file data waits on the local disk until the writers have exited. The
//! whole directory is then stored (`mount/backup/spool/`). A snapshot per `close` would make a
//! thousand for one `cp -r`, and would miss the renames that follow.
//!
//! # Browsing
//!
//! The tree stores only a manifest, and the mount shows a directory for it
//! (`mount/backup/snapshots/`). The directory is listed. The manifest's name can still be opened,
//! because scripts use it, and one name cannot be both.
//!
//! An inode number there is the manifest's inode plus a part, or a hash of the file's identity. It
//! is thus stable across lookups and hosts, and shared by hard links. A table of the inodes that
//! the kernel holds, 80 bytes each, prevents collisions.
//!
//! One loaded index serves all snapshots of a node (`backup/read/browse/`). Reads that may wait for
//! a disk or a peer run on their own threads.

pub(in crate::mount) mod access;
pub(crate) mod snapshots;
pub(crate) mod spool;
pub(crate) mod stream;

use crate::backup_api::readers::READERS;
use crate::backup_api::streams::ORDERS;
use crate::tree::{Ino, Kind, Tree};

/// Returns NAME for the stream or directory `/backup/node/NAME/backup`.
pub(super) fn node_name(tree: &Tree, ino: Ino) -> Option<String> {
    let path = tree.path(ino)?;
    let mut parts = path.rsplit(|&byte| byte == b'/').skip(1);
    String::from_utf8(parts.next()?.to_vec()).ok()
}

/// Returns whether an entry is a node's `backup`.
pub(super) fn is_backup_name(tree: &Tree, parent: Ino, name: &[u8]) -> bool {
    name == b"backup" && tree.parent(parent) == Some(Ino::BACKUP_NODE)
}

/// Returns whether an entry is *loose*: it is in a node's directory, and means nothing to keepfs.
/// Such a file can have any size, and can be renamed onto `backup`.
pub(super) fn is_loose_name(tree: &Tree, parent: Ino, name: &[u8]) -> bool {
    const OWN: [&str; 7] = ["backup", "host", "paused", READERS, "snapshots", "status", "strategy"];

    tree.parent(parent) == Some(Ino::BACKUP_NODE)
        && !OWN.iter().chain(&ORDERS).any(|own| own.as_bytes() == name)
}

/// Returns whether a regular file has one name, which is loose.
pub(super) fn is_loose_file(tree: &Tree, ino: Ino) -> bool {
    tree.attributes(ino).is_some_and(|it| it.kind == Kind::File && it.links == 1)
        && tree.directory_of(ino).and_then(|it| tree.parent(it)) == Some(Ino::BACKUP_NODE)
        && tree.place(ino).is_some_and(|(parent, name)| is_loose_name(tree, parent, name))
}

/// Returns whether an inode number from `stat` is that of a directory in a node's `snapshots/`.
pub(crate) fn is_snapshot_directory(inode: u64) -> bool {
    matches!(snapshots::part(crate::tree::Ino(inode)), Some((_, snapshots::Part::Directory)))
}
