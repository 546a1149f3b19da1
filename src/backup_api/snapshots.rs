//! The interface through which the mount browses backup snapshots.
//!
//! The tree stores one manifest per snapshot, such as
//! `/backup/node/NODE/snapshots/2026-11-22T17-30-00Z-1a2b3c4d`. The mount presents it as a
//! directory, `2026-11-22T17-30-00Z-full-1a2b3c4d`, that contains the manifest.

use super::dumps::Producer;
use super::streams::StreamSource;
use crate::tree::{Ino, Kind, Tree};
use bincode::{Decode, Encode};
use std::io;
use std::sync::Arc;

/// The kinds of snapshot that appear in directory names.
const KINDS: [&str; 2] = ["full", "increment"];
/// The first character of entries in `snapshots/` that are not manifests.
const HIDDEN: char = '.';

/// Returns the name of a snapshot's directory, given its manifest's name and its kind.
pub fn directory_name(manifest: &str, kind: &str) -> String {
    match manifest.rsplit_once('-') {
        Some((time, id)) => format!("{time}-{kind}-{id}"),
        None => manifest.to_owned(),
    }
}

/// Returns the names that the directory of a manifest's snapshot can have.
pub(crate) fn directory_names(manifest: &str) -> [String; KINDS.len()] {
    KINDS.map(|kind| directory_name(manifest, kind))
}

/// Returns the manifest name for a snapshot's directory name, or `None` if the name has another
/// form.
pub fn manifest_name(directory: &str) -> Option<String> {
    let (rest, id) = directory.rsplit_once('-')?;
    let (time, kind) = rest.rsplit_once('-')?;
    KINDS.contains(&kind).then(|| format!("{time}-{id}"))
}

/// Returns the manifests in a node's `snapshots/`, oldest first.
///
/// They are sorted in log order, because the times in their names have only second precision and
/// come from clocks that may be wrong. Manifests that were rebuilt after a loss or copied by restic
/// have no meaningful log order, and are placed by the time in their names.
pub fn in_order(tree: &Tree, snapshots: Ino) -> Vec<(Ino, String)> {
    let mut recorded = Vec::new();
    // If `snapshots` is not a directory, the result is empty.
    let _ = tree.list(snapshots, 0, &mut |entry| {
        let name = str::from_utf8(entry.name).ok().filter(|name| !name.starts_with(HIDDEN));
        let found = tree.attributes(entry.ino).zip(name);
        recorded.extend(
            found.map(|(attributes, name)| (attributes.czxid, attributes.ino, name.to_owned())),
        );
        true
    });
    recorded.sort_unstable();
    let mut order: Vec<(Ino, String)> = Vec::new();
    for (_, ino, name) in recorded {
        let later =
            order.iter().rev().take_while(|(_, other)| time_of(other) > time_of(&name)).count();
        let skipped = if later > 0 && is_rebuilt(tree, ino) { later } else { 0 };
        order.insert(order.len() - skipped, (ino, name));
    }
    order
}

/// Returns the time part of a manifest's name, which sorts chronologically as text.
pub fn time_of(manifest: &str) -> &str {
    manifest.rsplit_once('-').map_or(manifest, |(time, _)| time)
}

fn is_rebuilt(tree: &Tree, manifest: Ino) -> bool {
    #[derive(serde::Deserialize)]
    struct RebuiltFlag {
        rebuilt: bool,
    }
    let text = tree
        .attributes(manifest)
        .and_then(|attributes| tree.read(attributes.ino, 0, attributes.size as usize).ok());
    text.is_some_and(|text| {
        serde_json::from_slice(&text).is_ok_and(|flag: RebuiltFlag| flag.rebuilt)
    })
}

/// The name of a backup snapshot in the tree.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Snapshot {
    /// The name of the backup node.
    pub node: String,
    /// The name of the manifest in the node's `snapshots/`.
    pub manifest: String,
}

/// A summary of a snapshot, taken from its manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotSummary {
    /// The name of the snapshot's directory.
    pub name: String,
    /// Whether `latest` may lead to it: it is whole, and not a stream from an outsider.
    pub is_complete: bool,
    /// The size of the stream in bytes, or `None` if the snapshot is not a stream.
    pub stream: Option<u64>,
    /// Set if it is a dump: a stream that is restored as one file.
    pub dump: Option<Producer>,
    /// Whether the snapshot contains files that can be browsed.
    pub has_files: bool,
    /// Whether it is of the node's `backup` directory.
    pub is_directory: bool,
    /// Where it has the versions of that directory's files that are not among its own.
    pub aside: Option<DirectoryId>,
    /// Whether it would name the files of failed work there. One that 0.1.9 has made does not.
    pub names_cut_files: bool,
}

/// The content hash of a directory in a repository. Identical directories share it across
/// snapshots.
pub type DirectoryId = [u8; 32];

/// The entries of a directory, sorted by name.
pub type Listing = Arc<[SnapshotEntry]>;

/// The metadata of a file, directory or other entry in a snapshot.
#[derive(Clone, Debug, Encode, Decode)]
pub struct SnapshotEntry {
    /// The name, which need not be UTF-8.
    pub name: Vec<u8>,
    pub kind: Kind,
    /// Permissions, with set-id and sticky bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The modification time, as Unix seconds and nanoseconds.
    pub modified: (i64, u32),
    /// The link count at the time of the backup.
    pub links: u32,
    /// The original device and inode number of a file with several hard links, which identify it.
    pub shared: Option<(u64, u64)>,
    /// The device number, for a device file.
    pub device: u32,
    /// The target, for a symbolic link.
    pub target: Vec<u8>,
    /// The extended attributes, including ACLs, in the kernel's format.
    pub attributes: Vec<(String, Vec<u8>)>,
    /// The size of a file, in bytes.
    pub size: u64,
    /// The half-open byte ranges that are known to be zero without reading them, in order.
    pub holes: Vec<(u64, u64)>,
    /// The ids of a file's data blobs in order, or a directory's own id.
    pub pieces: Vec<[u8; 32]>,
    /// A hash of the blobs' lengths, if the snapshot records one.
    pub lengths: Option<[u8; 32]>,
}

/// Read access to backup snapshots.
///
/// Data that is damaged or missing locally is fetched from another replica. If no replica has it,
/// the read fails; it never returns wrong data.
pub trait SnapshotStore: Send + Sync {
    /// Summarizes a manifest, or returns `None` if it is not valid. Never blocks.
    fn describe(&self, manifest: &[u8]) -> Option<SnapshotSummary>;
    /// Returns the producers among a node's current tasks. Never blocks.
    fn dump_tasks(&self, _tree: &Tree, _node: &str) -> Vec<String> {
        Vec::new()
    }
    /// Returns a directory's listing if it is cached in memory. Never blocks.
    fn listed(&self, snapshot: &Snapshot, directory: Option<&DirectoryId>) -> Option<Listing>;
    /// Lists a directory, or the snapshot's root if `directory` is `None`. May block for a long
    /// time.
    fn list(&self, snapshot: &Snapshot, directory: Option<&DirectoryId>) -> io::Result<Listing>;
    /// Opens a file in a snapshot. Its data is read on demand.
    fn open(&self, snapshot: &Snapshot, file: &SnapshotEntry) -> io::Result<Box<dyn StreamSource>>;
    /// Opens a stream snapshot. Its data is read on demand.
    fn open_stream(&self, snapshot: &Snapshot) -> io::Result<Box<dyn StreamSource>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_names_map_to_manifest_names() {
        let manifest = "2026-11-22T17-30-00Z-1a2b3c4d";
        let directory = directory_name(manifest, "full");
        assert_eq!(directory, "2026-11-22T17-30-00Z-full-1a2b3c4d");
        assert_eq!(manifest_name(&directory).as_deref(), Some(manifest));
        assert_eq!(manifest_name("x-increment-1").as_deref(), Some("x-1"));
        for other in [manifest, "latest", "-full", "", "2026-full"] {
            assert_eq!(manifest_name(other), None, "{other}");
        }
    }
}
