//! The virtual contents of a backup node's `snapshots/` directory.
//!
//! The tree stores only manifests. The mount presents each one as a directory that contains the
//! snapshot's files.
//!
//! A change of a manifest invalidates the names that lead to it: that of its directory, and
//! `latest`. What the kernel caches below them is immutable, and becomes unreachable with them.

mod inode_numbers;
mod inodes;

pub use inode_numbers::{Part, is_snapshot_inode, number, part};
pub(crate) use inodes::SavedSnapshotInodes;
pub use inodes::{Directory, SnapshotInodes, number as number_of};

use crate::backup_api::snapshots::{SnapshotStore, SnapshotSummary};
use crate::mount::MountCore;
use crate::mount::pending::blocking_pool::BlockingPool;
use crate::tree::{Ino, Zxid};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// The name of the symlink to the newest snapshot. It is not listed, so that counting entries
/// counts snapshots.
pub const LATEST: &[u8] = b"latest";
/// Maximum number of parsed manifests in the cache.
const MANIFEST_CACHE_MAX: usize = 4096;

/// A mount's state for browsing backup snapshots.
pub(crate) struct Snapshots {
    pub(in crate::mount) core: Arc<MountCore>,
    /// The backup store. If `None`, the mount shows manifests as plain files.
    pub store: Option<Arc<dyn SnapshotStore>>,
    pub inodes: SnapshotInodes,
    /// A thread pool reserved for snapshot requests, which block on disks and on other replicas.
    pub pool: BlockingPool,
    /// Parsed manifests by inode, each with the zxid of its last change.
    manifest_cache: Mutex<HashMap<Ino, (Zxid, Arc<SnapshotSummary>)>>,
}

impl Snapshots {
    pub fn new(core: &Arc<MountCore>, store: Option<Arc<dyn SnapshotStore>>) -> Arc<Snapshots> {
        let pool = BlockingPool::new(&core.threads);
        let (inodes, manifest_cache) = Default::default();
        Arc::new(Snapshots { core: Arc::clone(core), store, inodes, pool, manifest_cache })
    }

    /// Parses a manifest's `text`, last changed at zxid `changed`, or returns the cached result.
    /// Returns `None` if there is no store or the text is invalid.
    pub fn describe(
        &self,
        manifest: Ino,
        changed: Zxid,
        text: &[u8],
    ) -> Option<Arc<SnapshotSummary>> {
        let cached = self.manifest_cache.lock().get(&manifest).cloned();
        if let Some((_, cached)) = cached.filter(|(cached_at, _)| *cached_at == changed) {
            return Some(cached);
        }
        let described = Arc::new(self.store.as_ref()?.describe(text)?);
        let mut table = self.manifest_cache.lock();
        if table.len() >= MANIFEST_CACHE_MAX {
            table.clear();
        }
        table.insert(manifest, (changed, Arc::clone(&described)));
        Some(described)
    }
}
