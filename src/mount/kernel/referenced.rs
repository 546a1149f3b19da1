//! Finds the unlinked files that are in use without an OPEN, by a bind mount in any namespace or by
//! an `O_PATH` descriptor.
//!
//! The kernel reports neither. But it evicts an inode with its last dentry, so a file that it still
//! has, after the unused dentries were dropped, is referenced.

use super::attr::may_cache_entries;
use super::{Pages, WasCached};
use crate::mount::MountCore;
use crate::tree::Ino;

impl MountCore {
    /// Returns whether something refers to an unlinked file. May wait for its eviction.
    pub(in crate::mount) fn is_referenced(&self, ino: Ino) -> bool {
        if !self.cache.inodes.is_held(ino) || self.cache.unlinked.is_disposable(ino) {
            return false;
        }
        // An inherited connection cannot be asked before it is served.
        let Some(kernel) = self.channel.kernel.get() else { return true };

        let _ = kernel.prune(Some(ino));
        kernel.invalidate_inode(ino, Pages::Keep).is_ok_and(|found| found == WasCached::Yes)
    }

    /// Handles the removal of a name. The file never counts as referenced if it has no data to
    /// keep, or if an unused dentry may stay behind because the name is not invalidated.
    pub(in crate::mount) fn name_removed(&self, parent: Ino, ino: Ino) {
        if !self.cache.inodes.is_held(ino) {
            return;
        }
        let can_prune = self.channel.kernel.get().is_some_and(|kernel| kernel.supports_prune);
        let is_left_behind = !can_prune && self.cache.dir_locks.is_contested(parent);

        let tree = self.cluster.tree();
        let Some(file) = tree.attributes(ino) else { return };
        if !may_cache_entries(&tree, parent)
            || file.links == 0 && (file.size == 0 || is_left_behind)
        {
            self.cache.mark_disposable(ino);
        }
    }
}
