//! UNLINK, RMDIR and RENAME.

use super::atomic::{Occasion, Unlock};
use super::backup::Renamed;
use crate::cluster::health::paths::full_path;
use crate::mount::backup::access::Access;
use crate::mount::backup::is_backup_name;
use crate::mount::kernel::errno;
use crate::mount::{Caller, Mount, reply_empty};
use crate::tree::znodes::DATA_NAME;
use crate::tree::{Command, Ino, Kind, Name, NewName, RenameMode, Role, WriteCommand};
use crate::util::{escape, temporary_names};
use fuser::{Errno, RenameFlags, ReplyEmpty};
use std::sync::Arc;

impl Mount {
    pub(in crate::mount) fn unlink(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        reply: ReplyEmpty,
    ) {
        if self.is_protected_name(parent, name) {
            return reply.error(Errno::EPERM);
        }
        if let Err(errno) = self.tickets.check_unlink(caller, parent, name) {
            return reply.error(errno);
        }

        let dir_lock = self.core.lock_directories([parent, parent]);
        let tree = self.core.cluster.tree();
        let ticket = tree.lookup(parent, name).ok().filter(|it| tree.ticket(*it).is_some());
        drop(tree);

        let command = match self.unnamed_for(caller, parent, name) {
            Some(ino) => WriteCommand::Unlink(ino).to_command(),
            None if self.defer_unlink(caller, parent, name) => return reply.ok(),
            None => Command::Unlink { parent, name: name.into() },
        };
        let submit = move |mount: &Arc<Mount>| {
            mount.submit_with_dir_lock(caller, dir_lock, command, None, reply);
        };
        match ticket {
            Some(ino) => {
                self.before_unlock(caller, &Unlock { ino, owner: None, opener: 0 }, submit)
            }
            None => submit(self),
        }
    }

    pub(in crate::mount) fn rmdir(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        reply: ReplyEmpty,
    ) {
        if self.is_protected_name(parent, name) {
            return reply.error(Errno::EPERM);
        }
        let removed_dir = self.inode_at(parent, name, Kind::Directory);
        if removed_dir.is_some_and(|it| self.would_prune_unnamed(caller, it)) {
            return reply.error(Errno::ENOTEMPTY);
        }

        let command = Command::RemoveDirectory { parent, name: name.into() };
        let dir_lock = self.core.lock_directories([parent, parent]);
        self.submit_with_dir_lock(caller, dir_lock, command, removed_dir, reply);
    }

    pub(in crate::mount) fn rename(
        self: &Arc<Self>,
        caller: Caller,
        (from, name): (Ino, &[u8]),
        (to, new_name): (Ino, &[u8]),
        flags: RenameFlags,
        reply: ReplyEmpty,
    ) {
        if self.is_protected_name(from, name) || self.is_protected_name(to, new_name) {
            return reply.error(Errno::EPERM);
        }
        let how = if flags == RenameFlags::empty() {
            RenameMode::Replace
        } else if flags == RenameFlags::RENAME_NOREPLACE {
            RenameMode::NoReplace
        } else if flags == RenameFlags::RENAME_EXCHANGE {
            RenameMode::Exchange
        } else {
            return reply.error(Errno::EINVAL);
        };
        if let Err(errno) = self.check_znode_acls(caller, (from, name), (to, new_name)) {
            return reply.error(errno);
        }
        if self.would_disclose(caller, (from, name), (to, new_name)) {
            return reply.error(Errno::EACCES);
        }

        let is_onto_stream = is_backup_name(&self.core.cluster.tree(), to, new_name);
        if is_onto_stream
            && how != RenameMode::Exchange
            && let Some(ino) = self.inode_at(from, name, Kind::File)
        {
            let file = Renamed { node: to, parent: from, name: name.into(), ino };
            return self.rename_onto_stream(caller, file, reply);
        }

        let removed_dir = match how {
            RenameMode::Replace => self.inode_at(to, new_name, Kind::Directory),
            RenameMode::NoReplace | RenameMode::Exchange | RenameMode::Claim(_) => None,
        };
        let new_name = Name::from(new_name);
        let dir_lock = self.core.lock_directories([from, to]);

        let unnamed = self.unnamed_for(caller, from, name);
        let replaced = self.unnamed_for(caller, to, &new_name);
        replaced.into_iter().for_each(|ino| self.core.note_scratch_replaced(ino));
        if let Some(ino) = unnamed.filter(|ino| self.is_scratch(*ino)) {
            let new_name = NewName { name: new_name, replaces: how == RenameMode::Replace };
            return match from == to {
                true => self.rename_scratch(caller, ino, new_name, reply, dir_lock),
                false => reply.error(Errno::EXDEV),
            };
        }

        // A new file that is replaced must not take its name back when it is closed.
        let moved = unnamed.or_else(|| self.core.cluster.tree().lookup(from, name).ok());
        let files = replaced.into_iter().chain(moved);
        let drafts = files.flat_map(|ino| self.core.drafts.of_script(caller.pid, ino)).collect();

        let mount = Arc::clone(self);
        let command = Command::Rename { from, name: name.into(), to, new_name, how };
        let submit = move |published| match published {
            Ok(()) => mount.submit_with_dir_lock(caller, dir_lock, command, removed_dir, reply),
            Err(errno) => reply.error(errno),
        };
        self.publish_drafts(caller, drafts, Occasion::Naming, Box::new(submit));
    }

    /// Lets only root and its owner rename a file over a protected znode: a descriptor of that
    /// file would read what clients store there. Refuses a move that loses what clients rely on.
    fn check_znode_acls(
        &self,
        caller: Caller,
        (from, name): (Ino, &[u8]),
        (to, new_name): (Ino, &[u8]),
    ) -> Result<(), Errno> {
        let tree = self.core.cluster.tree();
        let znodes = tree.znodes();
        if znodes.of(from).is_none() {
            return Ok(());
        }

        if let Ok(target) = tree.lookup(to, new_name)
            && znodes.of(target).is_some_and(|it| it.is_protected())
            && let Some(attributes) = tree.attributes(target)
            && ![0, self.core.view.attr(&attributes).uid].contains(&caller.uid)
        {
            return Err(Errno::EPERM);
        }

        let Ok(ino) = tree.lookup(from, name) else { return Ok(()) };
        // An editor then copies its backup, and writes the znode itself.
        if temporary_names::is_of_editor(new_name) && tree.is_atomic(from) {
            return Err(Errno::EPERM);
        }

        let is_queue = |it| tree.attributes(it).is_some_and(|it| it.role == Role::Queue);
        if !is_queue(from) && znodes.of(ino).is_some_and(|it| it.loses_by_move()) {
            log::warn!(
                "refused to move the znode {}, which would lose counters, ACLs or lifetimes: copy \
                 it with `keepfs tree save` and `keepfs tree restore`",
                escape::line(full_path(&tree, ino))
            );
            return Err(Errno::EPERM);
        }
        Ok(())
    }

    /// Returns whether a rename would put a file that the caller may not read under the ACL of
    /// another znode, which decides who reads it from then on.
    fn would_disclose(
        &self,
        caller: Caller,
        (from, name): (Ino, &[u8]),
        (to, new_name): (Ino, &[u8]),
    ) -> bool {
        let tree = self.core.cluster.tree();
        let takes_acl = tree.znodes().of(to).is_some()
            && (new_name == DATA_NAME || tree.lookup(to, new_name).is_ok());
        drop(tree);
        if !takes_acl {
            return false;
        }

        let unnamed = self.unnamed_for(caller, from, name);
        let tree = self.core.cluster.tree();
        let ino = unnamed.or_else(|| tree.lookup(from, name).ok());
        let Some(file) = ino.and_then(|ino| tree.attributes(ino)) else { return false };
        drop(tree);

        // The rename publishes the drafts of the caller's script, each under its own mode.
        let drafts = self.core.drafts.of_script(caller.pid, file.ino);
        let mut versions = drafts.iter().map(|draft| draft.overlay(file)).chain([file]);
        versions.any(|version| !self.core.grants(caller, &version, Access::Read))
    }

    /// Returns the inode of this entry if it is of this kind.
    fn inode_at(&self, parent: Ino, name: &[u8], kind: Kind) -> Option<Ino> {
        let tree = self.core.cluster.tree();
        let found = tree.lookup(parent, name).ok()?;
        (tree.attributes(found)?.kind == kind).then_some(found)
    }

    /// Submits a command for which the kernel holds the locks of directories. `removed_dir` is
    /// the directory that the command deletes, which is pinned.
    fn submit_with_dir_lock(
        self: &Arc<Self>,
        caller: Caller,
        dir_lock: impl Send + 'static,
        command: Command,
        removed_dir: Option<Ino>,
        reply: ReplyEmpty,
    ) {
        removed_dir.into_iter().for_each(|directory| self.core.cache.unlinked.pin(directory));
        let inside = removed_dir.map_or_else(Vec::new, |it| self.own_unnamed_in(caller, it));

        self.core.submit(
            self,
            caller,
            self.core.cluster.session(),
            command,
            move |mount, answer| {
                if let (Err(_), Some(stays)) = (&answer, removed_dir) {
                    mount.core.cache.unlinked.unpin(stays);
                }
                if answer.is_ok() {
                    mount.unlink_unnamed(&inside);
                }
                reply_empty(reply, answer.map_err(errno::of_name_failure));
                drop(dir_lock);
            },
        );
    }
}
