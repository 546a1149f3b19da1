//! Deletes the local copies that are no longer needed: those of files that any host has removed or
//! rewritten, and when the disk gets full, all that are stored. One thread runs while there are any
//! copies.

use super::SpooledBackups;
use super::local::{Holds, Whereabouts};
use crate::cluster::health::DiskSpace;
use crate::tree::{Ino, Tree};
use crate::util::threads::Shutdown;
use std::fs;
use std::sync::{Arc, Weak};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(3);

impl SpooledBackups {
    /// Starts the thread unless it runs. Call it after a file is registered.
    pub(super) fn watch_cache(self: &Arc<Self>) {
        let mut has_thread = self.has_cache_thread.lock();
        if *has_thread {
            return;
        }

        // After a failure, the next file tries again.
        let this = Arc::downgrade(self);
        match self.core.threads.spawn_blocking("keepfs-spool", move || run(&this)) {
            Ok(()) => *has_thread = true,
            Err(error) => log::error!("cannot watch the spool of `backup` directories: {error}"),
        }
    }

    /// Deletes the unneeded copies, and with `needs_room` all that are stored. Blocks on the disk.
    pub(super) fn clean_cache(&self, needs_room: bool) {
        let spooled = &self.core.view.spooled;
        spooled.sweep();

        for ino in spooled.inodes() {
            let file = spooled.get(ino).filter(|it| !it.is_spilled());
            let Some(holds) = file.and_then(|it| Some(it.local.try_lock()?.holds)) else {
                continue;
            };

            // The tree is read after the state, which a change sets after it has told the tree.
            if self.is_unneeded(&self.core.cluster.tree(), ino, holds, needs_room) {
                spooled.delete_if(ino, |now| now == holds);
            }
        }
    }

    fn is_unneeded(&self, tree: &Tree, ino: Ino, holds: Holds, needs_room: bool) -> bool {
        let is_removed = tree.attributes(ino).is_none_or(|it| it.links == 0);
        let mark = tree.data_mark(ino);

        match (holds, holds.whereabouts(mark, self.id)) {
            // The tree may be too old to judge it.
            (Holds::Found, _) => false,
            (_, Whereabouts::Here) => is_removed,
            (_, Whereabouts::Cached(_)) => is_removed || needs_room && mark.current().is_some(),
            (_, Whereabouts::InSnapshot(_) | Whereabouts::Elsewhere) => true,
        }
    }

    /// Removes the empty local directories of `backup` directories that are gone.
    fn remove_unused_directories(&self) {
        for entry in self.spool.iter().flat_map(fs::read_dir).flatten().flatten() {
            let directory = entry.file_name().to_str().and_then(|it| it.parse().ok()).map(Ino);
            if directory.is_some_and(|it| self.core.cluster.tree().attributes(it).is_none()) {
                let _ = fs::remove_dir(entry.path());
            }
        }
    }
}

fn run(this: &Weak<SpooledBackups>) {
    let mut last_zxid = None;

    while Shutdown::current().sleep(POLL_INTERVAL) {
        let Some(this) = this.upgrade() else { return };
        let zxid = this.core.cluster.tree().zxid();
        let needs_room = this.spool.as_deref().is_some_and(DiskSpace::is_filling);
        if last_zxid.replace(zxid) != Some(zxid) || needs_room {
            this.clean_cache(needs_room);
            this.remove_unused_directories();
        }

        let mut has_thread = this.has_cache_thread.lock();
        if this.core.view.spooled.is_empty() {
            *has_thread = false;
            return;
        }
    }
}
