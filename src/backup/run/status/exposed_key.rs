//! Detects a stored cluster key that other users can read through a node's `backup`.

use super::files::{BackupDir, Node};
use crate::backup::catalog::SNAPSHOTS;
use crate::backup::model::manifest::Manifest;
use crate::backup::model::stored_text::CLUSTER_KEY;
use crate::backup_api::readers::{admits_others, is_operator, named_readers};
use crate::tree::Ino;
use memchr::memmem;

impl BackupDir {
    /// Returns whether one of the node's streams has the cluster key, and a user other than root
    /// and the daemon's can read it.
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
        let has_readers =
            !is_operator(file.uid) || !named_readers(&tree, node.directory).is_empty();
        has_readers && directories.all(|it| admits_others(&it, 0o1))
    }
}
