//! Per-node locks that keep backups and garbage collection apart on this replica.
//!
//! A repository has one writer or one garbage collector at a time, never both: the writer may
//! already have deduplicated against the files that the collector would delete. A prune excludes
//! both.

use crate::error::Error;
use crossbeam_channel::Sender;
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, BTreeSet};

/// The lock table for all nodes.
#[derive(Default)]
pub struct WriteLocks {
    nodes: Mutex<Nodes>,
    gc_finished: Condvar,
}

#[derive(Default)]
struct Nodes {
    /// The nodes with a writer, including one that still waits for garbage collection.
    /// For an outsider, the value aborts its stream.
    writing: BTreeMap<String, Option<Sender<Error>>>,
    /// The nodes whose files are being deleted.
    collecting: BTreeSet<String>,
    /// The nodes that are being pruned.
    pruning: BTreeSet<String>,
    /// The node of each `GcPause`, which only tests take.
    paused: Vec<String>,
}

/// A garbage collection lock on one node. Writers wait until it is dropped.
pub struct GcGuard<'a>(&'a WriteLocks, &'a str);

/// A prune's lock on one node. Writers wait until it is dropped.
pub(crate) struct PruneGuard<'a>(&'a WriteLocks, &'a str);

/// Keeps garbage collection away from one node until it is dropped. Writers are not affected.
#[cfg(feature = "testing")]
pub(crate) struct GcPause<'a>(&'a WriteLocks, &'a str);

impl WriteLocks {
    /// Registers the node's writer without blocking. Returns `false` if it already has one.
    /// If that is an outsider, its stream is aborted, so that a later attempt succeeds.
    ///
    /// The writer must call [`WriteLocks::wait`] before it starts and [`WriteLocks::remove_writer`]
    /// when it ends. Garbage collection thus delays a backup but never rejects it.
    pub fn try_add_writer(&self, node: &str) -> bool {
        let mut nodes = self.nodes.lock();
        match nodes.writing.get(node) {
            None => nodes.writing.insert(node.to_owned(), None).is_none(),
            Some(outsider) => {
                let why =
                    || Error::Backup("an outsider's stream gives way to the node's own".into());
                outsider.iter().for_each(|abort| drop(abort.try_send(why())));
                false
            }
        }
    }

    /// Like [`WriteLocks::try_add_writer`], for an outsider. An error on `abort` ends its stream.
    pub fn try_add_outsider(&self, node: &str, abort: Sender<Error>) -> bool {
        let mut nodes = self.nodes.lock();
        !nodes.writing.contains_key(node)
            && nodes.writing.insert(node.to_owned(), Some(abort)).is_none()
    }

    /// Blocks until neither a garbage collection nor a prune runs for `node`.
    pub fn wait(&self, node: &str) {
        self.gc_finished.wait_while(&mut self.nodes.lock(), |nodes| {
            nodes.collecting.contains(node) || nodes.pruning.contains(node)
        });
    }

    fn wait_for_gc(&self, node: &str) {
        self.gc_finished
            .wait_while(&mut self.nodes.lock(), |nodes| nodes.collecting.contains(node));
    }

    pub fn remove_writer(&self, node: &str) {
        self.nodes.lock().writing.remove(node);
    }

    /// Returns the number of registered writers.
    pub fn writers(&self) -> usize {
        self.nodes.lock().writing.len()
    }

    /// Waits for the node's running garbage collection, and lets no other start.
    #[cfg(feature = "testing")]
    pub(crate) fn pause_gc<'a>(&'a self, node: &'a str) -> GcPause<'a> {
        self.nodes.lock().paused.push(node.to_owned());
        self.wait_for_gc(node);
        GcPause(self, node)
    }

    /// Locks the node for a prune, once its garbage collection has ended. Returns `None` if it has
    /// a writer or another prune.
    pub(crate) fn try_lock_prune<'a>(&'a self, node: &'a str) -> Option<PruneGuard<'a>> {
        let mut nodes = self.nodes.lock();
        if nodes.writing.contains_key(node) || !nodes.pruning.insert(node.to_owned()) {
            return None;
        }
        drop(nodes);

        self.wait_for_gc(node);
        Some(PruneGuard(self, node))
    }

    /// Locks the node for garbage collection. Returns `None` if it has a writer, a prune, a pause
    /// or another collector.
    pub fn try_lock_gc<'a>(&'a self, node: &'a str) -> Option<GcGuard<'a>> {
        let mut nodes = self.nodes.lock();
        let is_used = nodes.writing.contains_key(node)
            || nodes.pruning.contains(node)
            || nodes.paused.iter().any(|it| it == node);
        let is_free = !is_used && nodes.collecting.insert(node.to_owned());
        is_free.then(|| GcGuard(self, node))
    }
}

impl Drop for GcGuard<'_> {
    fn drop(&mut self) {
        self.0.nodes.lock().collecting.remove(self.1);
        self.0.gc_finished.notify_all();
    }
}

impl Drop for PruneGuard<'_> {
    fn drop(&mut self) {
        self.0.nodes.lock().pruning.remove(self.1);
        self.0.gc_finished.notify_all();
    }
}

#[cfg(feature = "testing")]
impl Drop for GcPause<'_> {
    fn drop(&mut self) {
        let paused = &mut self.0.nodes.lock().paused;
        let position = paused.iter().position(|it| it == self.1);
        paused.swap_remove(position.expect("each pause has an entry"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_stop_only_the_garbage_collection_of_their_node() {
        let locks = WriteLocks::default();
        let first = locks.pause_gc("web1");
        assert!(locks.try_add_writer("web1"));
        let second = locks.pause_gc("web1");
        locks.remove_writer("web1");

        drop(first);
        assert!(locks.try_lock_gc("web1").is_none() && locks.try_lock_gc("web2").is_some());

        drop(second);
        assert!(locks.try_lock_gc("web1").is_some());
    }

    /// B4
    #[test]
    fn a_writer_waits_for_a_prune_and_is_not_rejected() {
        let locks = WriteLocks::default();
        let prune = locks.try_lock_prune("web1").unwrap();
        assert!(locks.try_lock_prune("web1").is_none() && locks.try_lock_gc("web1").is_none());
        assert!(locks.try_add_writer("web1"));

        std::thread::scope(|scope| {
            let writer = scope.spawn(|| locks.wait("web1"));
            while !locks.gc_finished.notify_one() {
                assert!(!writer.is_finished());
                std::thread::yield_now();
            }
            drop(prune);
        });

        assert!(locks.try_lock_prune("web1").is_none());
        locks.remove_writer("web1");
        assert!(locks.try_lock_prune("web1").is_some());
    }

    /// B4
    #[test]
    fn a_writer_waits_for_garbage_collection_and_is_not_rejected() {
        let locks = WriteLocks::default();
        let gc_guard = locks.try_lock_gc("web1").unwrap();
        assert!(locks.try_lock_gc("web1").is_none() && locks.try_lock_gc("web2").is_some());
        assert!(locks.try_add_writer("web1") && !locks.try_add_writer("web1"));
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| locks.wait("web1"));
            // A notification reports whether it woke a thread. The writer must then wait again.
            for _ in 0..2 {
                while !locks.gc_finished.notify_one() {
                    assert!(!writer.is_finished());
                    std::thread::yield_now();
                }
            }
            drop(gc_guard);
        });
        assert!(locks.try_lock_gc("web1").is_none());
        locks.remove_writer("web1");
        assert!(locks.try_lock_gc("web1").is_some());
    }
}
