//! Keeps everything but the ensemble from changing followed znodes.
//!
//! The refusal is EPERM, as for an immutable file. EROFS would mean that there is no quorum.

use crate::tree::access::exempt_from_file_rules;
use crate::tree::txn::Txn;
use crate::tree::{Ino, Op, Refusal, Tree};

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

    /// Returns `NotPermitted` if `op` would change a followed znode or a client's session.
    pub fn check_following(&self, op: &Op<'_>) -> Result<(), Refusal> {
        if self.tree.following().is_none() {
            return Ok(());
        }

        match *op {
            Op::Znodes(_) => Err(Refusal::NotPermitted),
            // The mode and owner of `/zk` keep local users out, and are no part of a znode.
            Op::SetAttributes { ino, .. } if self.tree.is_znode_root(ino) => Ok(()),
            Op::Create(create) => self.check_not_followed(create.parent),
            Op::Write(write) => self.check_not_followed(write.ino),
            Op::Store(stored) => self.check_not_followed(stored.ino),
            Op::Rename { from, to, .. } => {
                self.check_not_followed(from).and(self.check_not_followed(to))
            }
            Op::Link { parent: ino, .. }
            | Op::Unlink { parent: ino, .. }
            | Op::RemoveDirectory { parent: ino, .. }
            | Op::JoinQueue { directory: ino, .. }
            | Op::SetAttributes { ino, .. }
            | Op::Allocate { ino, .. }
            | Op::DropSetId { ino, .. }
            | Op::SetXattr { ino, .. }
            | Op::RemoveXattr { ino, .. } => self.check_not_followed(ino),
            // The commands that these run are checked in turn.
            Op::AsOwner { .. }
            | Op::Authored(_)
            | Op::Attributed(_)
            | Op::Replace(_)
            | Op::Writer(_)
            | Op::Publication(_)
            | Op::Graft(_) => Ok(()),
            Op::Lock(_)
            | Op::DropTicket { .. }
            | Op::Erase(_)
            | Op::ConditionalBreak(_)
            | exempt_from_file_rules!() => Ok(()),
        }
    }
}
