//! Keeps everything but the ensemble from changing followed znodes.
//!
//! The refusal is EPERM, as for an immutable file. EROFS would mean that there is no quorum.

use crate::tree::access::exempt_from_file_rules;
use crate::tree::txn::Txn;
use crate::tree::{Command, Ino, Refusal, Tree};

impl Tree {
    /// Returns whether the inode is `/zk` or below it, while the tree follows an ensemble.
    pub(crate) fn is_followed_znode(&self, ino: Ino) -> bool {
        let is_backup_lock = || ino == Ino::BACKUP_LOCK || self.locks.ticket_place(ino).is_some();
        self.following().is_some() && self.znodes().holding(ino).is_some() && !is_backup_lock()
    }
}

impl Txn<'_> {
    /// Returns `NotPermitted` if the inode belongs to the ensemble.
    pub fn check_not_followed(&self, ino: Ino) -> Result<(), Refusal> {
        if self.tree.is_followed_znode(ino) { Err(Refusal::NotPermitted) } else { Ok(()) }
    }

    /// Returns `NotPermitted` if `command` would change a followed znode or a client's session.
    pub fn check_following(&self, command: &Command) -> Result<(), Refusal> {
        if self.tree.following().is_none() {
            return Ok(());
        }

        match *command {
            Command::Znodes(_) => Err(Refusal::NotPermitted),
            // The mode and owner of `/zk` keep local users out, and are no part of a znode.
            Command::SetAttributes { ino, .. } if self.tree.is_znode_root(ino) => Ok(()),
            Command::Create(ref create) => self.check_not_followed(create.parent),
            Command::Write(ref write) => self.check_not_followed(write.ino),
            Command::Store(ref stored) => self.check_not_followed(stored.ino),
            Command::Rename { from, to, .. } => {
                self.check_not_followed(from).and(self.check_not_followed(to))
            }
            Command::Link { parent: ino, .. }
            | Command::Unlink { parent: ino, .. }
            | Command::RemoveDirectory { parent: ino, .. }
            | Command::JoinQueue { directory: ino, .. }
            | Command::SetAttributes { ino, .. }
            | Command::Allocate { ino, .. }
            | Command::DropSetId { ino, .. }
            | Command::SetXattr { ino, .. }
            | Command::RemoveXattr { ino, .. } => self.check_not_followed(ino),
            // The commands that these run are checked in turn.
            Command::AsOwner { .. }
            | Command::Authored(_)
            | Command::Attributed(_)
            | Command::Replace(_)
            | Command::Writer(_)
            | Command::Publication(_)
            | Command::Graft(_) => Ok(()),
            Command::Lock(_)
            | Command::DropTicket { .. }
            | Command::Erase(_)
            | Command::ConditionalBreak(_)
            | exempt_from_file_rules!() => Ok(()),
        }
    }
}
