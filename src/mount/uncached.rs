//! Serving without the kernel's cache, so that writers need not wait for a slow observer.
//!
//! * Attributes get no timeout, and a GETATTR first catches up with the replica.
//! * Names stay cached, because dropping them would detach submounts. The kernel checks a
//!   directory's permissions before it uses a name in it. That takes a GETATTR, which is answered
//!   only after outdated names are invalidated.
//! * Pages have no timeout. Files are therefore opened for direct I/O. Listings, mappings and older
//!   descriptors still load pages, and register the inode first.

use crate::cluster::cache_control::{CacheControl, OnDropped};
use crate::mount::invalidate::{INSERT_WINDOW, invalidate_once};
use crate::mount::kernel::{Pages, WasCached};
use crate::mount::read_lease::Read;
use crate::mount::{Mount, is_virtual};
use crate::tree::Ino;
use fuser::Errno;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The pause between attempts to invalidate inodes that the kernel may still be inserting.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// What must be current before a request is answered.
#[derive(Clone, Copy)]
pub(super) enum Needs {
    /// The tree only. The request may hold a lock that an invalidation waits for.
    Tree,
    /// The tree, and from then on the inode's pages.
    Pages,
    /// The tree and the kernel's names.
    Names,
}

impl Mount {
    /// Like [`Mount::when_caught_up`], and then waits for the read lease. An observer that cannot
    /// catch up loses that.
    pub(super) fn when_current(
        self: &Arc<Self>,
        read: Read,
        needs: Needs,
        serve: impl FnOnce(&Arc<Mount>, Result<(), Errno>) + Send + 'static,
    ) {
        self.when_caught_up(read.ino, needs, move |mount| mount.under_lease(read, serve));
    }

    /// Calls `serve` for a request on `ino`: at once if the mount caches, and otherwise when it has
    /// caught up with the replica.
    pub(super) fn when_caught_up(
        self: &Arc<Self>,
        ino: Ino,
        needs: Needs,
        serve: impl FnOnce(&Arc<Mount>) + Send + 'static,
    ) {
        if !self.core.is_uncached() || is_virtual(ino) {
            return serve(self);
        }

        match needs {
            Needs::Tree => self.core.after_catching_up(self, serve),
            Needs::Pages => self.core.after_subscribing(self, vec![ino], serve),
            Needs::Names => self.after_invalidating(serve),
        }
    }

    /// Calls `callback` once all that the replica has applied is visible on this mount.
    fn after_invalidating(self: &Arc<Self>, callback: impl FnOnce(&Arc<Mount>) + Send + 'static) {
        self.core.after_catching_up(self, |mount| {
            let zxid = mount.core.cluster.tree().zxid();
            let owner = Arc::clone(mount);
            mount.core.invalidation.watermark.after(zxid, Box::new(move || callback(&owner)));
        });
    }

    /// Drops the attributes and pages of `inos`, and returns those that may still have pages.
    fn drop_cached(&self, mut inos: Vec<Ino>) -> Vec<Ino> {
        let cache = &self.core.cache;
        // A page that is written during an invalidation survives it.
        let mut kept: Vec<Ino> =
            inos.iter().copied().filter(|ino| cache.mapped.is_open(*ino)).collect();

        loop {
            inos.retain(|ino| {
                let was_cached = invalidate_once(self, *ino, Pages::Invalidate);
                kept.extend(was_cached.is_none().then_some(*ino));
                was_cached == Some(WasCached::No)
                    && cache.inodes.looked_up_within(*ino, INSERT_WINDOW)
            });
            if inos.is_empty() {
                return kept;
            }
            std::thread::sleep(RETRY_DELAY);
        }
    }
}

/// The handle with which an observer controls the mount's caching.
pub(super) struct MountCache(pub Weak<Mount>);

impl MountCache {
    /// Drops the inodes that `select` returns once the replies in flight are sent.
    fn drop_in_pool(
        &self,
        select: impl FnOnce(&Mount) -> Vec<Ino> + Send + 'static,
        done: OnDropped,
    ) {
        let Some(mount) = self.0.upgrade() else { return };
        let pool = mount.core.pending.pool.clone();
        pool.run(move || {
            drop(mount.core.invalidation.reply_lock.write());
            done(mount.drop_cached(select(&mount)));
        });
    }
}

impl CacheControl for MountCache {
    fn suspend(&self, done: OnDropped) {
        let Some(mount) = self.0.upgrade() else { return };
        mount.core.invalidation.is_uncached.store(true, Ordering::SeqCst);
        self.drop_in_pool(|mount| mount.core.cache.inodes.all(), done);
    }

    fn drop_pages(&self, inos: Vec<Ino>, done: OnDropped) {
        self.drop_in_pool(|_| inos, done);
    }

    fn resume(&self, done: Box<dyn FnOnce() + Send>) {
        let Some(mount) = self.0.upgrade() else { return };
        mount.after_invalidating(|mount| {
            mount.core.invalidation.is_uncached.store(false, Ordering::SeqCst);
            done();
        });
    }
}
