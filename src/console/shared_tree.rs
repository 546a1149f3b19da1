//! One frozen copy of the tree for all requests that read much of it.
//!
//! A copy locks the live tree briefly, and the next write to each chunk of inodes has to duplicate
//! that chunk. Limiting the rate of copies makes this cost independent of the number of clients.

use crate::cluster::Cluster;
use crate::tree::Tree;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The shortest time between two copies.
const COPY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct SharedTree(Mutex<Option<TreeCopy>>);

struct TreeCopy {
    tree: Arc<Tree>,
    taken: Instant,
}

impl SharedTree {
    /// Returns a tree with every change that was applied before `since`. Blocks for up to
    /// `COPY_INTERVAL`.
    pub fn get(&self, cluster: &dyn Cluster, since: Instant) -> Arc<Tree> {
        let mut latest = self.0.lock();
        if let Some(copy) = &*latest {
            if copy.taken >= since || copy.tree.zxid() == cluster.tree().zxid() {
                return copy.tree.clone();
            }
            std::thread::sleep(COPY_INTERVAL.saturating_sub(copy.taken.elapsed()));
        }
        let taken = Instant::now();
        latest.insert(TreeCopy { tree: Arc::new(cluster.frozen()), taken }).tree.clone()
    }

    /// Frees an old copy, which would keep overwritten data in memory.
    pub fn expire(&self) {
        if let Some(mut latest) = self.0.try_lock() {
            latest.take_if(|copy| copy.taken.elapsed() > COPY_INTERVAL);
        }
    }
}
