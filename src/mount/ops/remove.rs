//! UNLINK, RMDIR and RENAME.

use crate::mount::kernel::errno;
use crate::mount::{Caller, Mount, reply_empty};
use crate::tree::{Command, Ino, Kind, RenameMode};
use crate::util::escape;
use fuser::{Errno, RenameFlags, ReplyEmpty};
use std::sync::Arc;

impl Mount {
    #[doc(hidden)]
    pub fn unlink(self: &Arc<Self>, caller: Caller, parent: Ino, name: &[u8], reply: ReplyEmpty) {
        if self.is_protected_name(parent, name) {
            return reply.error(Errno::EPERM);
        }
        if let Err(errno) = self.tickets.check_unlink(caller, parent, name) {
            return reply.error(errno);
        }

        let command = Command::Unlink { parent, name: name.into() };
        self.submit_with_dir_locks(caller, [parent, parent], command, None, reply);
    }

    #[doc(hidden)]
    pub fn rmdir(self: &Arc<Self>, caller: Caller, parent: Ino, name: &[u8], reply: ReplyEmpty) {
        if self.is_protected_name(parent, name) {
            return reply.error(Errno::EPERM);
        }
        let removed_dir = self.directory_at(parent, name);
        let command = Command::RemoveDirectory { parent, name: name.into() };
        self.submit_with_dir_locks(caller, [parent, parent], command, removed_dir, reply);
    }

    #[doc(hidden)]
    pub fn rename(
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

        let removed_dir = match how {
            RenameMode::Replace => self.directory_at(to, new_name),
            RenameMode::NoReplace | RenameMode::Exchange | RenameMode::Claim(_) => None,
        };
        let (name, new_name) = (name.into(), new_name.into());
        let command = Command::Rename { from, name, to, new_name, how };
        self.submit_with_dir_locks(caller, [from, to], command, removed_dir, reply);
    }

    /// Lets only root and its owner rename a file over a protected znode: a descriptor of that
    /// file would read what clients store there. Warns if the moved znode loses an ACL.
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

        if let Ok(moved) = tree.lookup(from, name)
            && znodes.of(moved).is_some_and(|it| it.acl().names_identities())
        {
            let path = escape::line(String::from_utf8_lossy(&tree.path(moved).unwrap_or_default()));
            log::warn!("moving the znode {path} drops its ACL: set it again with a client");
        }
        Ok(())
    }

    /// Returns the inode of this entry if it is a directory.
    fn directory_at(&self, parent: Ino, name: &[u8]) -> Option<Ino> {
        let tree = self.core.cluster.tree();
        let found = tree.lookup(parent, name).ok()?;
        (tree.attributes(found)?.kind == Kind::Directory).then_some(found)
    }

    /// Submits a command for which the kernel holds the locks of `directories`. `removed_dir` is
    /// the directory that the command deletes, which is pinned.
    fn submit_with_dir_locks(
        self: &Arc<Self>,
        caller: Caller,
        directories: [Ino; 2],
        command: Command,
        removed_dir: Option<Ino>,
        reply: ReplyEmpty,
    ) {
        let dir_lock = self.core.lock_directories(directories);
        removed_dir.into_iter().for_each(|directory| self.core.cache.unlinked.pin(directory));
        self.core.submit(
            self,
            caller,
            self.core.cluster.session(),
            command,
            move |mount, answer| {
                if let (Err(_), Some(stays)) = (&answer, removed_dir) {
                    mount.core.cache.unlinked.unpin(stays);
                }
                reply_empty(reply, answer.map_err(errno::of_name_failure));
                drop(dir_lock);
            },
        );
    }
}
