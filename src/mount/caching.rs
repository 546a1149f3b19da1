//! The rules for replies that the kernel may cache, shared by all request handlers.
//!
//! A handler holds the reply lock from reading the tree until it has replied, and records what the
//! kernel will cache before it replies. The invalidator relies on both.

use crate::mount::MountCore;
use crate::mount::backup::is_loose_name;
use crate::mount::kernel::Pages;
use crate::mount::kernel::attr::{self, GENERATION, TTL, TTL_BRIEF, TTL_NONE};
use crate::procfs::submounts::Submounts;
use crate::tree::{Attributes, Ino, Tree};
use fuser::ReplyEntry;
use parking_lot::RwLockReadGuard;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl MountCore {
    /// Takes the reply lock, which orders a reply before the invalidation of any later change.
    ///
    /// Take it before reading the tree for a reply that the kernel will cache, and drop it after
    /// the reply is sent.
    pub(super) fn lock_replies(&self) -> RwLockReadGuard<'_, ()> {
        self.invalidation.reply_lock.read()
    }

    /// Returns whether caching is suspended because this host is slow.
    pub(super) fn is_uncached(&self) -> bool {
        self.invalidation.is_uncached.load(Ordering::SeqCst)
    }

    /// Returns whether a new reader of the file bypasses the page cache because this host is slow.
    /// An older kernel would refuse to map such a file.
    pub(super) fn reads_uncached(&self, ino: Ino) -> bool {
        self.is_uncached()
            && self.channel.maps_direct_files.load(Ordering::Relaxed)
            && !self.cache.mapped.is_mapped(ino)
    }

    /// Returns how long the kernel may cache the inode's attributes, and records it if it may.
    pub(super) fn attr_ttl(&self, ino: Ino) -> Duration {
        let may_cache = self.handles.may_cache_attributes(ino)
            && !self.is_uncached()
            && !self.versions.has_readers(ino)
            && self.drafts.of_file(ino).is_empty();
        if may_cache {
            self.cache.inodes.mark_attributes_cached(ino);
            return self.read_lease.ttl();
        }
        TTL_NONE
    }

    /// Returns how long the kernel may cache this entry, and records it if it may. The reply must
    /// limit that to the read lease.
    pub(super) fn entry_ttl(&self, tree: &Tree, directory: Ino, name: &[u8]) -> Duration {
        if !attr::may_cache_entries(tree, directory) || self.cache.dir_locks.is_contested(directory)
        {
            return TTL_NONE;
        }
        // Record it in a queue too: an entry that is renamed onto this name keeps its own timeout.
        self.cache.inodes.mark_entry_cached(directory, name);

        let differs_by_process = tree.unnamed_at(directory, name).next().is_some()
            || !self.deferred_unlinks.removers(directory, name).is_empty();
        // After a rename onto `backup`, the kernel must ask which inode has that name.
        let may_change_inode = is_loose_name(tree, directory, name);
        let is_queue = tree.claims_of(directory).is_some();

        if differs_by_process || may_change_inode || is_queue { TTL_NONE } else { TTL }
    }

    /// Returns how long the kernel may cache a node's `snapshots`, or a snapshot or `latest` in it.
    /// It caches no other entry of these directories.
    pub(super) fn snapshot_entry_ttl(&self, directory: Ino) -> Duration {
        match self.cache.dir_locks.is_contested(directory) {
            true => TTL_NONE,
            false => self.read_lease.ttl().min(TTL_BRIEF),
        }
    }

    /// Counts a lookup of the inode and replies with its entry.
    pub(super) fn reply_entry(
        &self,
        reply: ReplyEntry,
        attributes: &Attributes,
        entry_ttl: Duration,
    ) {
        self.cache.inodes.count_lookup(attributes.ino);
        let entry_ttl = entry_ttl.min(self.read_lease.ttl());
        let attr_ttl = self.attr_ttl(attributes.ino).min(entry_ttl);
        let mut attr = self.attr(attributes);
        attr.ino = self.view.node(attributes.ino);
        reply.entry_with_ttls(&attr_ttl, &entry_ttl, &attr, GENERATION);
    }

    /// Inode number zero, unlike ENOENT, lets the kernel cache that a name does not exist.
    pub(super) fn reply_negative_entry(&self, reply: ReplyEntry, ttl: Duration) {
        let may_cache = self.channel.forgets_absences.load(Ordering::Relaxed);
        let ttl = if may_cache { ttl.min(self.read_lease.ttl()) } else { TTL_NONE };

        reply.entry_with_ttls(&TTL_NONE, &ttl, &attr::negative_entry(), GENERATION);
    }

    /// Invalidates the inode's cached attributes, but not its pages.
    pub(super) fn invalidate_attributes(&self, ino: Ino) {
        if let Some(kernel) = self.channel.kernel.get()
            && let Err(error) = kernel.invalidate_inode(ino, Pages::Keep)
            && error.kind() != std::io::ErrorKind::NotConnected
        {
            log::warn!("cannot invalidate the kernel's cached attributes: {error}");
        }
    }

    /// Invalidates all entries without blocking. Returns `false` if the kernel cannot, or if that
    /// would detach a submount.
    pub(super) fn try_invalidate_all_entries(&self) -> bool {
        Submounts::new(self.channel.device.get()).is_ok_and(|mut it| !it.exist())
            && self
                .channel
                .kernel
                .get()
                .is_some_and(|kernel| kernel.invalidate_all_entries().is_ok())
    }

    /// Calls `callback` once the page cache is coherent. A local reader may have loaded old pages
    /// while the change was in flight, and those must be invalidated first.
    pub(super) fn after_pages_invalidated(
        &self,
        ino: Ino,
        callback: impl FnOnce() + Send + 'static,
    ) {
        if self.cache.inodes.may_hold_pages(ino) {
            let zxid = self.cluster.tree().zxid();
            self.invalidation.watermark.after(zxid, Box::new(callback));
        } else {
            callback();
        }
    }
}
