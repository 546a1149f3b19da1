//! What the mount needs to show what is in the snapshots of backups; `backup/` has it.
//!
//! The tree holds a manifest for each, `/backup/node/NODE/snapshots/2026-11-22T17-30-00Z-1a2b3c4d`.
//! People see a directory there, `2026-11-22T17-30-00Z-full-1a2b3c4d`, with the manifest in it.

use super::streams::StreamSource;
use crate::tree::{Ino, Kind, Tree};
use bincode::{Decode, Encode};
use std::io;
use std::sync::Arc;

/// How a snapshot came about, as its directory's name says.
const KINDS: [&str; 2] = ["full", "increment"];
/// So begins what lies beside the manifests and is none.
const HIDDEN: char = '.';

/// The name of a snapshot's directory, by that of its manifest.
pub fn directory_name(manifest: &str, kind: &str) -> String {
    match manifest.rsplit_once('-') {
        Some((time, id)) => format!("{time}-{kind}-{id}"),
        None => manifest.to_owned(),
    }
}

/// The name of the manifest whose snapshot's directory may be called so.
pub fn manifest_name(directory: &str) -> Option<String> {
    let (rest, id) = directory.rsplit_once('-')?;
    let (time, kind) = rest.rsplit_once('-')?;
    KINDS.contains(&kind).then(|| format!("{time}-{id}"))
}

/// The manifests in a node's `snapshots/`, the oldest first: as the log took them, for names tell
/// seconds only, and by clocks that may be wrong. Those that were recorded anew after a loss have
/// nothing but these to go by.
pub fn in_order(tree: &Tree, snapshots: Ino) -> Vec<(Ino, String)> {
    let mut recorded = Vec::new();
    // What is no directory has none.
    let _ = tree.list(snapshots, 0, &mut |entry| {
        let name = str::from_utf8(entry.name).ok().filter(|name| !name.starts_with(HIDDEN));
        let found = tree.attributes(entry.ino).zip(name);
        recorded.extend(found.map(|(it, name)| (it.czxid, it.ino, name.to_owned())));
        true
    });
    recorded.sort_unstable();
    let mut order: Vec<(Ino, String)> = Vec::new();
    for (_, ino, name) in recorded {
        let later =
            order.iter().rev().take_while(|(_, other)| time_of(other) > time_of(&name)).count();
        let passed = if later > 0 && is_rebuilt(tree, ino) { later } else { 0 };
        order.insert(order.len() - passed, (ino, name));
    }
    order
}

/// The second that a manifest's name tells, as text that sorts.
pub fn time_of(manifest: &str) -> &str {
    manifest.rsplit_once('-').map_or(manifest, |(time, _)| time)
}

fn is_rebuilt(tree: &Tree, manifest: Ino) -> bool {
    #[derive(serde::Deserialize)]
    struct Says {
        rebuilt: bool,
    }
    let text = tree.attributes(manifest).and_then(|it| tree.read(it.ino, 0, it.size as usize).ok());
    text.is_some_and(|text| serde_json::from_slice(&text).is_ok_and(|it: Says| it.rebuilt))
}

/// A snapshot, as the tree names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Snapshot {
    /// The registered host.
    pub node: String,
    /// Its manifest, under the node's `snapshots/`.
    pub manifest: String,
}

/// What a manifest says of its snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    /// What its directory is called.
    pub name: String,
    pub is_complete: bool,
    /// Bytes of the stream; `None`: it is none.
    pub stream: Option<u64>,
    /// Whether it can be looked into.
    pub has_files: bool,
}

/// A directory in a repository, named by what is in it: the same in all snapshots that have it so.
pub type DirectoryId = [u8; 32];

/// What is in a directory, by name.
pub type Listing = Arc<[SnapshotEntry]>;

/// A file, directory or other in a snapshot, with all that makes it up but its bytes.
#[derive(Clone, Debug, Encode, Decode)]
pub struct SnapshotEntry {
    /// Any bytes.
    pub name: Vec<u8>,
    pub kind: Kind,
    /// Permissions, with set-id and sticky bits.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Seconds since 1970, and nanoseconds.
    pub modified: (i64, u32),
    /// How many names it had.
    pub links: u32,
    /// Device and inode it had, if it had several names: with them it is the same file.
    pub shared: Option<(u64, u64)>,
    /// Of a device.
    pub device: u32,
    /// Where a link leads.
    pub target: Vec<u8>,
    /// Extended attributes, access lists among them, in the kernel's form.
    pub attributes: Vec<(String, Vec<u8>)>,
    /// Bytes of a file.
    pub size: u64,
    /// Where it is zero as far as is known without reading it: first byte and end, in order.
    pub holes: Vec<(u64, u64)>,
    /// What holds its bytes, in order; of a directory, its own id.
    pub pieces: Vec<[u8; 32]>,
    /// A hash of how long those are, if the snapshot has one.
    pub lengths: Option<[u8; 32]>,
}

/// Reads snapshots of any age. What is damaged or missing here comes from another replica; what
/// nobody has is an error, never other bytes.
pub trait SnapshotStore: Send + Sync {
    /// What a manifest says; `None`: it is none. Never waits.
    fn describe(&self, manifest: &[u8]) -> Option<Described>;
    /// A listing that is in memory. Never waits.
    fn listed(&self, of: &Snapshot, directory: Option<&DirectoryId>) -> Option<Listing>;
    /// What is in a directory; `None`: in the one that holds all others. May take long.
    fn list(&self, of: &Snapshot, directory: Option<&DirectoryId>) -> io::Result<Listing>;
    /// A file's bytes. Nothing is read before they are asked for.
    fn open(&self, of: &Snapshot, file: &SnapshotEntry) -> io::Result<Box<dyn StreamSource>>;
    /// A stream's bytes, likewise.
    fn open_stream(&self, of: &Snapshot) -> io::Result<Box<dyn StreamSource>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_called_after_its_manifest_and_kind() {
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
