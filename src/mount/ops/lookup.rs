//! LOOKUP, FORGET and READLINK, and the entry replies that other operations share.

use crate::cluster::Failure;
use crate::limits::NAME_BYTES_MAX;
use crate::mount::backup::snapshots::is_snapshot_inode;
use crate::mount::history::{PastInode, is_history_inode};
use crate::mount::kernel::attr::{GENERATION, TTL, TTL_NONE};
use crate::mount::kernel::errno;
use crate::mount::read_lease::{Read, Scope, Subject};
use crate::mount::{Caller, Mount};
use crate::tree::{Ino, Name, Refusal, Role};
use fuser::{Errno, ReplyData, ReplyEntry};
use std::sync::Arc;
use std::time::Duration;

impl Mount {
    pub(in crate::mount) fn lookup(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        reply: ReplyEntry,
    ) {
        if is_snapshot_inode(parent) {
            return self.snapshots.lookup(caller, parent, name, reply);
        }
        if is_history_inode(parent) {
            return self.history_lookup(caller, parent, name, reply);
        }
        if self.is_reserved(parent, name) {
            return match self.control_lookup(parent, name) {
                Some(attr) => reply.entry(&TTL_NONE, &attr, GENERATION),
                None => reply.error(Errno::ENOENT),
            };
        }
        if name.len() > NAME_BYTES_MAX {
            self.core.cluster.note_refusal(Refusal::NameTooLong);
            return reply.error(Errno::ENAMETOOLONG);
        }
        if matches!(name, b"." | b"..") {
            return self.lookup_by_handle(parent, name, reply);
        }
        self.lookup_in_directory(caller, parent, name, reply);
    }

    /// Looks up an ordinary name in a directory of the tree.
    fn lookup_in_directory(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        reply: ReplyEntry,
    ) {
        let reply_lock = self.core.lock_replies();
        let tree = self.core.cluster.tree();
        if self.core.view.is_moved_out(parent, &tree) {
            return reply.error(Errno::ESTALE);
        }
        let ttl = self.core.entry_ttl(&tree, parent, name);
        let ttl_max = if self.inotify.replay.is_reserved(parent, name) { TTL_NONE } else { TTL };
        let own_ticket = (ttl == TTL_NONE).then(|| self.tickets.lookup(caller, parent, name));
        match own_ticket.flatten().map_or_else(|| tree.lookup(parent, name), Ok) {
            Ok(ino) if !self.core.cluster.is_followed(ino) => {
                drop((tree, reply_lock));
                let name: Name = name.into();
                self.core.after_subscribing(self, vec![ino], move |mount| {
                    mount.lookup_under_lease(caller, parent, name, reply);
                });
            }
            Ok(ino) => {
                let attributes = tree.attributes(ino);
                self.core.cache.queue_lookups.record_lookup(&tree, caller.pid, (parent, name), ino);
                if ttl == TTL_NONE && tree.ticket(ino).is_some() {
                    self.tickets.record_lookup(caller, parent, name, ino);
                }
                drop(tree);
                let Some(attributes) = attributes else { return reply.error(Errno::ESTALE) };
                self.core.handles.note_getattr(ino, caller.pid);
                self.core.cache.retries.reset(caller.pid, name);

                let is_snapshots = attributes.role == Role::Snapshots;
                let ttl = if is_snapshots { self.core.snapshot_entry_ttl(parent) } else { ttl };
                self.core.reply_entry(reply, &attributes, ttl.min(ttl_max));
            }
            Err(Refusal::NotFound) => {
                drop(tree);
                self.reply_absent((parent, name), ttl, ttl_max, reply);
            }
            // The directory is deleted. ESTALE makes the kernel resolve the path again and find any
            // replacement. If the deletion was already invalidated, the caller did not come by
            // path, and a retry cannot help.
            Err(Refusal::Stale)
                if self.core.cache.unlinked.last_attributes(parent).is_none()
                    && self.core.cache.retries.try_use_retry(caller.pid, name) =>
            {
                reply.error(Errno::ESTALE);
            }
            Err(refusal) => reply.error(errno::of_name_failure(Failure::Refused(refusal))),
        }
    }

    /// Answers for a name that the tree lacks. Where entries are not cached, it can be a snapshot.
    fn reply_absent(
        &self,
        (parent, name): (Ino, &[u8]),
        ttl: Duration,
        ttl_max: Duration,
        reply: ReplyEntry,
    ) {
        match (ttl == TTL_NONE).then(|| self.snapshots.snapshot_named(parent, name)).flatten() {
            Some((attr, ttl)) => reply.entry(&ttl.min(ttl_max), &attr, GENERATION),
            None => self.core.reply_negative_entry(reply, ttl.min(ttl_max)),
        }
    }

    /// Handles the lookups of `open_by_handle_at`, as used by an NFS server. `.` is the inode
    /// itself, which the kernel has forgotten, and `..` is its parent.
    fn lookup_by_handle(self: &Arc<Self>, ino: Ino, name: &[u8], reply: ReplyEntry) {
        let reply_lock = self.core.lock_replies();
        let tree = self.core.cluster.tree();
        let target = if name == b"." { Some(ino) } else { tree.parent(ino) };
        let inside = target.filter(|ino| self.core.view.contains(*ino, &tree));
        if let Some(unsubscribed) = inside.filter(|ino| !self.core.cluster.is_followed(*ino)) {
            drop((tree, reply_lock));
            let name: Name = name.into();
            return self.core.after_subscribing(self, vec![unsubscribed], move |mount| {
                mount.lookup_by_handle(ino, &name, reply);
            });
        }
        let attributes = inside.and_then(|ino| tree.attributes(ino));
        drop(tree);
        match attributes {
            Some(attributes) if attributes.links > 0 => {
                self.core.reply_entry(reply, &attributes, TTL)
            }
            _ => reply.error(Errno::ESTALE),
        }
    }

    /// Like `MountCore::reply_entry`, for an inode that was just created or linked in `parent`.
    pub(in crate::mount) fn reply_new_entry(
        self: &Arc<Self>,
        reply: ReplyEntry,
        (parent, name): (Ino, &[u8]),
        ino: Ino,
    ) {
        let reply_lock = self.core.lock_replies();
        if !self.core.cluster.is_followed(ino) {
            drop(reply_lock);
            let name: Name = name.into();
            return self.core.after_subscribing(self, vec![ino], move |mount| {
                mount.reply_new_entry(reply, (parent, &name), ino);
            });
        }
        let tree = self.core.cluster.tree();
        let ttl = self.core.entry_ttl(&tree, parent, name);
        match tree.attributes(ino) {
            Some(attributes) => {
                drop(tree);
                self.core.reply_entry(reply, &attributes, ttl);
            }
            // Another host removed the new inode before this reply.
            None => reply.error(Errno::ENOENT),
        }
    }

    pub(in crate::mount) fn forget(&self, ino: Ino, lookups: u64) {
        if is_snapshot_inode(ino) {
            return self.snapshots.inodes.forget(ino, lookups);
        }
        self.core.cache.inodes.forget(ino, lookups);
        if self.core.cache.inodes.is_held(ino) {
            return;
        }

        self.core.cache.listings.forget(ino);
        if self.core.cache.unlinked.forget(ino) {
            self.core.release_orphan(ino);
        }
    }

    pub(in crate::mount) fn readlink(self: &Arc<Self>, caller: Caller, ino: Ino, reply: ReplyData) {
        if is_snapshot_inode(ino) {
            return self.snapshots.readlink(caller, ino, reply);
        }
        if let Some(at) = PastInode::of(ino) {
            return self.past_readlink(caller, at, reply);
        }
        let target = self.core.cluster.tree().symlink_target(ino);
        let saved_target =
            || self.core.cache.unlinked.with_attrs(ino, |saved| saved.target.clone()).flatten();
        match target.or_else(|refusal| saved_target().ok_or(refusal)) {
            Ok(target) => reply.data(&target),
            Err(refusal) => reply.error(errno::of_refusal(refusal)),
        }
    }

    /// Handles a LOOKUP once its answer is current. `.keepfs` and the inotify helper never wait.
    pub(in crate::mount) fn lookup_under_lease(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: Name,
        reply: ReplyEntry,
    ) {
        if self.is_reserved(parent, &name) || self.inotify.is_helper(caller.pid) {
            return self.lookup(caller, parent, &name, reply);
        }

        let read =
            Read { ino: parent, thread: caller.pid, scope: Scope::Tree, subject: Subject::Path };
        self.under_lease(read, move |mount, admitted| match admitted {
            Ok(()) => mount.lookup_for_process(caller, parent, name, reply),
            Err(errno) => reply.error(errno),
        });
    }

    /// Handles a LOOKUP from any process but the inotify helper.
    pub(in crate::mount) fn lookup_in_turn(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        reply: ReplyEntry,
    ) {
        if !self.inotify.delays_lookup(parent, name) {
            return self.lookup(caller, parent, name, reply);
        }
        let (mount, name) = (Arc::clone(self), Name::from(name));
        self.inotify.after_rename(move || mount.lookup(caller, parent, &name, reply));
    }

    /// Handles a LOOKUP from the inotify helper.
    pub(in crate::mount) fn replayed_lookup(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        reply: ReplyEntry,
    ) {
        let lookup_in_tree = |reply| self.lookup(caller, parent, name, reply);
        self.inotify.helper_lookup(parent, name, reply, lookup_in_tree);
    }
}
