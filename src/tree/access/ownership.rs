//! Ownership checks at apply time, for removals from sticky directories and attribute changes.
//!
//! The kernel checks ownership too, but its locks do not exclude other hosts. By the time a command
//! is applied, the name may refer to another user's file, or the file may have a new owner. The
//! command therefore carries the caller's user ids, and the tree repeats the check.

use crate::tree::txn::Txn;
use crate::tree::{Command, OwnerCommand, Refusal, Reply};
use std::ops::Range;

impl Command {
    /// Wraps the command in an ownership check for a caller that acts as `users`. Commands that
    /// need no check are returned unchanged.
    pub fn by(self, users: Vec<Range<u32>>) -> Command {
        let deed = match self {
            Command::Unlink { parent, name } => OwnerCommand::Unlink { parent, name },
            Command::RemoveDirectory { parent, name } => {
                OwnerCommand::RemoveDirectory { parent, name }
            }
            Command::Rename { from, name, to, new_name, how } => {
                OwnerCommand::Rename { from, name, to, new_name, how }
            }
            Command::SetAttributes { ino, set } => OwnerCommand::SetAttributes { ino, set },
            other => return other,
        };
        Command::AsOwner { users, deed }
    }
}

impl From<OwnerCommand> for Command {
    fn from(deed: OwnerCommand) -> Command {
        match deed {
            OwnerCommand::Unlink { parent, name } => Command::Unlink { parent, name },
            OwnerCommand::RemoveDirectory { parent, name } => {
                Command::RemoveDirectory { parent, name }
            }
            OwnerCommand::Rename { from, name, to, new_name, how } => {
                Command::Rename { from, name, to, new_name, how }
            }
            OwnerCommand::SetAttributes { ino, set } => Command::SetAttributes { ino, set },
        }
    }
}

impl Txn<'_> {
    /// Runs a command if one of `users` has the ownership that it requires.
    ///
    /// # Errors
    /// `NotPermitted` if none has; otherwise the errors of the command.
    pub fn execute_as_owner(
        &mut self,
        users: &[Range<u32>],
        deed: &OwnerCommand,
    ) -> Result<Reply, Refusal> {
        // A missing inode passes here; the command itself then reports the error.
        let is_caller = |uid| users.iter().any(|users| users.contains(&uid));
        let owns = |ino| self.inode(ino).ok().is_none_or(|inode| is_caller(inode.uid));
        let is_sticky = |ino| self.inode(ino).is_ok_and(|inode| inode.mode() & libc::S_ISVTX != 0);
        let may_remove = |parent, name: &[u8]| {
            !is_sticky(parent)
                || owns(parent)
                || self.tree.lookup(parent, name).ok().is_none_or(owns)
        };
        let is_allowed = match deed {
            OwnerCommand::Unlink { parent, name }
            | OwnerCommand::RemoveDirectory { parent, name } => may_remove(*parent, name),
            OwnerCommand::Rename { from, name, to, new_name, how } => {
                may_remove(*from, name) && (how.takes_nothing() || may_remove(*to, new_name))
            }
            OwnerCommand::SetAttributes { ino, .. } => owns(*ino),
        };
        if is_allowed { self.execute(&deed.clone().into()) } else { Err(Refusal::NotPermitted) }
    }
}
