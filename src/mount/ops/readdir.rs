//! READDIR and READDIRPLUS.
//!
//! The daemon keeps no directory handles. The kernel caches listings, and the invalidator drops
//! them when they change.

use super::dir_reply::{DOT, DOT_DOT, DirReply, tree_cookie};
use crate::cluster::Failure;
use crate::mount::backup::snapshots::is_snapshot_inode;
use crate::mount::history::is_history_inode;
use crate::mount::kernel::attr::{self, GENERATION, TTL_NONE};
use crate::mount::kernel::errno;
use crate::mount::kernel::listings::ListRequest;
use crate::mount::{Caller, Mount, control};
use crate::tree::{Attributes, Ino, Tree};
use fuser::{Errno, FileType, INodeNo, ReplyDirectory, ReplyDirectoryPlus, ReplyOpen};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// The maximum number of entries that an observer subscribes to at once before listing them.
const SUBSCRIBE_BATCH_MAX: usize = 1024;

/// The result of filling a READDIRPLUS reply.
enum Filled {
    Ready {
        is_empty: bool,
    },
    /// The first entry is outside the interest set. Holds the inodes to subscribe to.
    Unsubscribed(Vec<Ino>),
}

impl Mount {
    /// Replies ENOSYS, after which the kernel sends no more OPENDIR and caches every listing.
    /// `FOPEN_CACHE_DIR | FOPEN_KEEP_CACHE` would do the same at the cost of a request per open.
    pub(in crate::mount) fn opendir(&self, reply: ReplyOpen) {
        reply.error(Errno::ENOSYS);
    }

    pub(in crate::mount) fn readdir(
        self: &Arc<Self>,
        caller: Caller,
        directory: Ino,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        if is_snapshot_inode(directory) {
            return self.snapshots.readdir(caller, directory, offset, DirReply::Names(reply));
        }
        if is_history_inode(directory) {
            return self.history_readdir(caller, directory, offset, DirReply::Names(reply));
        }
        if self.core.view.is_moved_out(directory, &self.core.cluster.tree()) {
            return reply.error(Errno::ESTALE);
        }

        let request = ListRequest { thread: caller.pid, directory, offset };
        if self.snapshots.shows_snapshots(directory) {
            return self.snapshots.list_snapshots(request, DirReply::Names(reply));
        }
        if control::is_control(directory) {
            let entries = self.control_list(directory).into_iter().enumerate();
            for (index, (name, ino, kind)) in entries.skip(offset as usize) {
                if reply.add(INodeNo(ino.0), index as u64 + 1, kind, name) {
                    break;
                }
            }
            return reply.ok();
        }

        self.core.mark_listed(directory);
        let _reply_lock = self.core.lock_replies();
        let tree = self.core.cluster.tree();
        let parent = self.dot_dot(directory, &tree);
        for (cookie, name, ino) in [(DOT, ".", directory), (DOT_DOT, "..", parent)] {
            if offset < cookie && reply.add(INodeNo(ino.0), cookie, FileType::Directory, name) {
                drop(tree);
                return self.core.reply_listing(request, DirReply::Names(reply), false);
            }
        }

        let mut is_empty = offset >= DOT_DOT;
        let listed = tree.list(directory, tree_cookie(offset), &mut |entry| {
            if self.is_reserved(directory, entry.name) {
                return true;
            }
            is_empty = false;
            let kind = attr::file_type(entry.kind);
            !reply.add(INodeNo(entry.ino.0), entry.cookie, kind, OsStr::from_bytes(entry.name))
        });
        drop(tree);
        match listed {
            Ok(()) => self.core.reply_listing(request, DirReply::Names(reply), is_empty),
            Err(refusal) => reply.error(errno::of_name_failure(Failure::Refused(refusal))),
        }
    }

    pub(in crate::mount) fn readdirplus(
        self: &Arc<Self>,
        caller: Caller,
        directory: Ino,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        if is_snapshot_inode(directory) {
            return self.snapshots.readdir(caller, directory, offset, DirReply::Entries(reply));
        }
        if is_history_inode(directory) {
            return self.history_readdir(caller, directory, offset, DirReply::Entries(reply));
        }
        if self.core.view.is_moved_out(directory, &self.core.cluster.tree()) {
            return reply.error(Errno::ESTALE);
        }

        let request = ListRequest { thread: caller.pid, directory, offset };
        if self.snapshots.shows_snapshots(directory) {
            return self.snapshots.list_snapshots(request, DirReply::Entries(reply));
        }
        if control::is_control(directory) {
            let entries = self.control_list(directory).into_iter().enumerate();
            for (index, (name, ino, _)) in entries.skip(offset as usize) {
                let Some(attr) = self.control_attr(ino) else { continue };
                let cookie = index as u64 + 1;
                if reply.add(cookie, name, &TTL_NONE, &attr, GENERATION) {
                    break;
                }
            }
            return reply.ok();
        }

        self.core.mark_listed(directory);
        let reply_lock = self.core.lock_replies();
        let tree = self.core.cluster.tree();
        let listed = self.fill_readdirplus(&tree, directory, offset, &mut reply);
        drop(tree);
        match listed {
            Ok(Filled::Ready { is_empty }) => {
                self.core.reply_listing(request, DirReply::Entries(reply), is_empty);
            }
            // No entry was added, so the same reply can be filled after subscribing.
            Ok(Filled::Unsubscribed(unsubscribed)) => {
                drop(reply_lock);
                self.core.after_subscribing(self, unsubscribed, move |mount| {
                    mount.readdirplus(caller, directory, offset, reply);
                });
            }
            Err(errno) => reply.error(errno),
        }
    }

    /// Adds entries until the reply is full or an inode is outside the interest set. Each entry
    /// except `.` and `..` counts as a lookup.
    fn fill_readdirplus(
        &self,
        tree: &Tree,
        directory: Ino,
        offset: u64,
        reply: &mut ReplyDirectoryPlus,
    ) -> Result<Filled, Errno> {
        let own = tree.attributes(directory).ok_or(Errno::ENOENT)?;
        let parent = tree.attributes(self.dot_dot(directory, tree));
        let dots = [(DOT, ".", own), (DOT_DOT, "..", parent.unwrap_or(own))];
        for (cookie, name, attributes) in dots {
            if offset < cookie
                && self.add_dir_entry(reply, cookie, name.as_ref(), &attributes, TTL_NONE)
            {
                return Ok(Filled::Ready { is_empty: false });
            }
        }
        let (mut unsubscribed, mut is_empty) = (Vec::new(), offset >= DOT_DOT);
        let each = &mut |entry: crate::tree::DirectoryEntry<'_>| {
            // A real `.keepfs` entry, created through a mount with another root.
            if self.is_reserved(directory, entry.name) {
                return true;
            }
            if !self.core.cluster.is_followed(entry.ino) {
                if is_empty {
                    unsubscribed.push(entry.ino);
                }
                return is_empty && unsubscribed.len() < SUBSCRIBE_BATCH_MAX;
            }
            if !unsubscribed.is_empty() {
                return true;
            }
            let Some(attributes) = tree.attributes(entry.ino) else { return true };
            let name = OsStr::from_bytes(entry.name);
            let name_ttl = self.core.entry_ttl(tree, directory, entry.name);
            let ttl = name_ttl.min(self.core.attr_ttl(entry.ino));
            let ttl =
                if self.inotify.replay.is_reserved(directory, entry.name) { TTL_NONE } else { ttl };
            let full = self.add_dir_entry(reply, entry.cookie, name, &attributes, ttl);
            if !full {
                self.core.cache.inodes.count_lookup(entry.ino);
                is_empty = false;
            }
            !full
        };
        tree.list(directory, tree_cookie(offset), each).map_err(errno::of_refusal)?;
        Ok(match unsubscribed.is_empty() {
            true => Filled::Ready { is_empty },
            false => Filled::Unsubscribed(unsubscribed),
        })
    }

    /// Returns the inode of `..` in a directory. The mount root is its own parent.
    fn dot_dot(&self, directory: Ino, tree: &Tree) -> Ino {
        let parent = tree.parent(directory).filter(|_| directory != self.core.view.root);
        parent.unwrap_or(directory)
    }

    /// Adds one entry to the reply. Returns `true` if the reply is full and the entry was not
    /// added.
    fn add_dir_entry(
        &self,
        reply: &mut ReplyDirectoryPlus,
        cookie: u64,
        name: &OsStr,
        attributes: &Attributes,
        ttl: std::time::Duration,
    ) -> bool {
        let attr = self.core.attr(attributes);
        reply.add(cookie, name, &ttl, &attr, GENERATION)
    }
}
