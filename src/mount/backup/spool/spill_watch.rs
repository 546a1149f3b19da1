//! Keeps track of a mount's spilled files: limits their number, reports those that are left, and
//! deletes the data of those that any host has removed. One thread runs while there are any.

use super::SpooledBackups;
use super::spill::is_marked;
use crate::cluster::health::HostFacts;
use crate::cluster::health::paths::{full_path, public_path};
use crate::cluster::health::unsaved_files::UnstoredFile;
use crate::limits::{SPILLED_LISTED_MAX, SPILLED_PER_HOST_MAX, SPILLED_PER_NODE_MAX};
use crate::mount::MountCore;
use crate::tree::Ino;
use crate::util::escape;
use crate::util::threads::Shutdown;
use fuser::Errno;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The status names a spilled file that nobody has had open for this long.
const LEFT_AFTER: Duration = Duration::from_secs(30);

/// The spilled files of one mount.
#[derive(Default)]
pub(super) struct SpillWatch {
    files: BTreeMap<Ino, Watched>,
    has_thread: bool,
}

#[derive(Clone, Copy)]
struct Watched {
    /// The node in which this daemon spilled it, and for which it counts wherever it is moved.
    node: Option<Ino>,
    /// Whether the tree is known to have its mark. An earlier daemon may not have got as far.
    is_confirmed: bool,
    last_open: Instant,
}

impl SpooledBackups {
    /// Fails with EFBIG if the file `ino` of `node` would be one spilled file too many.
    pub(super) fn check_spilled_limits(&self, ino: Ino, node: Ino) -> Result<(), Errno> {
        let mut counts = BTreeMap::<Option<Ino>, usize>::new();
        for (other, watched) in self.watched_files() {
            let is_open = self.core.handles.is_open(other);
            let tree = self.core.cluster.tree();
            if is_open || tree.attributes(other).is_some_and(|it| it.links > 0) {
                *counts.entry(watched.node.or_else(|| tree.directory_of(other))).or_default() += 1;
            }
        }

        // What an earlier release has left in one node must not use up the share of the others.
        let on_host: usize = counts.values().map(|it| SPILLED_PER_NODE_MAX.min(*it)).sum();
        let in_node = counts.get(&Some(node)).copied().unwrap_or(0);
        let full = match (in_node, on_host) {
            (SPILLED_PER_NODE_MAX.., _) => format!("its node has {SPILLED_PER_NODE_MAX}"),
            (_, SPILLED_PER_HOST_MAX..) => format!("this host has {SPILLED_PER_HOST_MAX}"),
            _ => return Ok(()),
        };

        let path = escape::line(full_path(&self.core.cluster.tree(), ino));
        log::warn!(
            "{path} cannot outgrow the tree, because {full} such files: remove some, or make \
             `backup` a directory"
        );
        Err(Errno::EFBIG)
    }

    /// Starts to watch a file that was spilled in `node`, or by an earlier daemon.
    pub(super) fn watch_spilled(self: &Arc<Self>, ino: Ino, node: Option<Ino>) {
        let watched = Watched { node, is_confirmed: node.is_some(), last_open: Instant::now() };
        let mut watch = self.spill_watch.lock();
        watch.files.insert(ino, watched);
        if watch.has_thread {
            return;
        }

        // After a failure, the next file tries again.
        let this = Arc::downgrade(self);
        match self.core.threads.spawn_blocking("keepfs-spilled", move || run(&this)) {
            Ok(()) => watch.has_thread = true,
            Err(error) => log::error!("cannot watch the large files in backup nodes: {error}"),
        }
    }

    fn watched_files(&self) -> BTreeMap<Ino, Watched> {
        self.spill_watch.lock().files.clone()
    }

    /// Examines every file. Blocks on the disk and the cluster.
    fn poll_spilled(&self) {
        let files = self.watched_files();

        // After a start, the tree may be behind.
        if files.values().any(|it| !it.is_confirmed) && self.catch_up().is_err() {
            return;
        }

        for (ino, watched) in files {
            let Some(watched) = self.examine(ino, watched) else {
                self.spill_watch.lock().files.remove(&ino);
                self.core.view.spooled.delete(ino);
                continue;
            };
            self.spill_watch.lock().files.insert(ino, watched);
        }
    }

    /// Returns the new state of a file, or `None` if its data is no longer needed.
    fn examine(&self, ino: Ino, watched: Watched) -> Option<Watched> {
        let core = &self.core;
        let file = core.view.spooled.get(ino)?;
        if !watched.is_confirmed && !is_marked(&core.cluster.tree(), ino) {
            return None;
        }

        let is_open = core.handles.is_open(ino);
        let in_tree = core.cluster.tree().attributes(ino).filter(|it| it.links > 0);
        match in_tree {
            None if !is_open => return None,
            // Another host had it open, or the spill was cut short.
            Some(in_tree) if in_tree.size > 0 => {
                file.is_flawed.store(true, Ordering::Relaxed);
                let _ = self.empty_in_tree(ino);
            }
            _ => {}
        }

        // Besides this thread and the table, a rename that stores it has it.
        let is_used = is_open || Arc::strong_count(&file) > 2;
        let last_open = if is_used { Instant::now() } else { watched.last_open };
        let is_left = last_open.elapsed() >= LEFT_AFTER;
        if !file.is_left.swap(is_left, Ordering::Relaxed) && is_left {
            let path = full_path(&core.cluster.tree(), ino);
            log::warn!("{}", escape::line(UnstoredFile { path }));
        }

        Some(Watched { is_confirmed: true, last_open, ..watched })
    }
}

fn run(this: &Weak<SpooledBackups>) {
    while Shutdown::current().sleep(POLL_INTERVAL) {
        let Some(this) = this.upgrade() else { return };
        this.poll_spilled();

        let mut watch = this.spill_watch.lock();
        if watch.files.is_empty() {
            watch.has_thread = false;
            return;
        }
    }
}

impl MountCore {
    /// Names the newest of the files that are left, so that old ones hide no new failure.
    pub(in crate::mount) fn report_spilled(&self, facts: &mut HostFacts) {
        let room = SPILLED_LISTED_MAX.saturating_sub(facts.unstored_files.len());
        for ino in self.view.spooled.left().into_iter().rev().take(room) {
            let path = public_path(&self.cluster.tree(), ino);
            facts.unstored_files.push(UnstoredFile { path });
        }
    }
}
