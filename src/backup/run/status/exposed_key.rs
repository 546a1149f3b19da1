//! Detects a stored cluster key that other users can read through a node's `backup`.

use super::files::{BackupDir, Node};
use crate::backup::catalog::SNAPSHOTS;
use crate::backup::model::manifest::Manifest;
use crate::backup::model::stored_text::CLUSTER_KEY;
use crate::tree::{Attributes, Ino};
use memchr::memmem;
use rustix::process::{getegid, geteuid};

impl BackupDir {
    /// Returns whether one of the node's streams has the cluster key, and a user other than root
    /// and the daemon's can read it. The mode of `backup` applies to all streams.
    pub(crate) fn exposes_key(&self, node: &Node) -> bool {
        if !self.has_shared_streams(node) {
            return false;
        }

        // Most nodes have no such stream, so their manifests are not parsed.
        let has_key = |json: Vec<u8>| {
            memmem::find(&json, CLUSTER_KEY.as_bytes()).is_some()
                && Manifest::from_json(&json).is_ok_and(|it| it.is_stream() && it.has_cluster_key())
        };
        let snapshots = self.0.tree().lookup(node.directory, SNAPSHOTS.as_bytes());
        let manifests = snapshots.map(|ino| self.list(ino)).unwrap_or_default();
        manifests.into_iter().filter_map(|(ino, _)| self.content(ino)).any(has_key)
    }

    fn has_shared_streams(&self, node: &Node) -> bool {
        let tree = self.0.tree();
        let file = tree.lookup(node.directory, b"backup").ok().and_then(|it| tree.attributes(it));
        let Some(file) = file.filter(|it| !it.is_directory()) else { return false };

        let directories = [Ino::ROOT, Ino::BACKUP, Ino::BACKUP_NODE, node.directory];
        let mut directories = directories.into_iter().filter_map(|ino| tree.attributes(ino));
        admits_others(&file, 0o4) && directories.all(|it| admits_others(&it, 0o1))
    }
}

/// Returns whether a user other than root and the daemon's has the permission `bit`, or can give it
/// to itself.
fn admits_others(entry: &Attributes, bit: u32) -> bool {
    let has_other_owner = ![0, geteuid().as_raw()].contains(&entry.uid);
    let has_other_group = ![0, getegid().as_raw()].contains(&entry.gid);

    entry.mode & bit != 0 || has_other_group && entry.mode & (bit << 3) != 0 || has_other_owner
}
