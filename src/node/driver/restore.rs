//! Replaces the tree with a snapshot from the leader, or with that of a skip of zxids.

use super::Driver;
use super::subscriptions::cache_subscribers;
use crate::node::clock;
use crate::replica::{Batch, SnapshotMark};
use crate::tree::Tree;
use log::info;
use std::sync::Arc;

impl Driver {
    /// Switches to the snapshot's tree and tells observers and subscribers to reset.
    pub(super) fn restore(&mut self, tree: Tree) {
        let last = tree.zxid();
        self.replace_tree(tree);
        self.snapshot_trigger.restored();
        self.shared.published.metrics.snapshots_restored.add(1);
        info!("the tree is now the leader's snapshot at {last}");
        self.shared.queues.send_queues.feed(self.replica.viewers.take_feeds());
        self.shared.queues.send_queues.publish(last, None);
        self.publish(Batch { last, applied: Vec::new(), reset: true });
    }

    /// Stores the tree as the snapshot at `mark`, after which the log continues.
    pub(super) fn skip_to(&mut self, mark: &SnapshotMark) {
        let mut tree = self.shared.tree.read().clone();
        info!("zxids skip from {} to {}", tree.zxid(), mark.index);
        tree.skip(mark.index);

        if let Err(error) = self.shared.services.snapshots.write(mark, |to| tree.write_snapshot(to))
        {
            return self
                .shared
                .fail(format!("cannot store the snapshot at {}: {error}", mark.index));
        }
        self.skipped_tree = Some(tree);
        self.replica.finish_skip(clock::now());
    }

    fn replace_tree(&mut self, new: Tree) {
        let shared = Arc::clone(&self.shared);
        let mut tree = shared.tree.write();
        let old = std::mem::replace(&mut *tree, new);
        shared.history.jump_to(&mut tree);
        self.replica.restored(&tree);
        self.deliver_session_events();
        cache_subscribers(&self.subscriptions).for_each(|subscriber| subscriber.jumps(&old, &tree));
        drop(tree);
        // Freeing a large tree is slow, so do it on another thread.
        if let Err(error) = shared.threads.spawn_blocking("keepfs-old-tree", move || drop(old)) {
            log::warn!("the replica had to wait while its old tree was freed: {error}");
        }
    }
}
