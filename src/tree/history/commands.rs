//! The history's log commands: a command with its author or its origin, and an erasure.

use super::origin::Origin;
use super::record::User;
use crate::tree::level::{HISTORY_LEVEL, ORIGIN_LEVEL, RESERVE_LEVEL};
use crate::tree::txn::Txn;
use crate::tree::{
    Command, OwnerCommand, Permission, Refusal, RenameMode, Reply, SetAttributes, TimeOrStamp, Tree,
};
use bincode::{Decode, Encode};

/// The process that issued a command, as its host reports it. An entry without one counts as
/// root's.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(crate) struct Author {
    pub uid: u32,
    pub pid: u32,
}

/// An ordinary command with the process that issued it.
#[derive(Encode, Decode)]
pub(crate) struct Authored {
    pub author: Author,
    pub command: Command,
}

/// A command of the log with its origin.
#[derive(Encode, Decode)]
pub(crate) struct Attributed {
    /// [`Command::bypasses_own_kernel`] of the command, so that nobody must decode it to know that.
    pub bypasses_own_kernel: bool,
    pub origin: Origin,
    pub command: Command,
}

/// Erases the history of the files at and below `path` on all replicas.
#[derive(Encode, Decode)]
pub(crate) struct Erase {
    pub path: Vec<u8>,
}

impl Command {
    /// Returns whether the command can be wrapped with an author. Replicas and observers inspect
    /// locks, claims and write-backs before the tree does, so those travel unwrapped.
    ///
    /// The list is part of level 3, and can gain only commands of a later level.
    pub(super) fn takes_author(&self) -> bool {
        match self {
            Command::Rename { how, .. }
            | Command::AsOwner { deed: OwnerCommand::Rename { how, .. }, .. } => {
                !matches!(how, RenameMode::Claim(_))
            }
            Command::SetAttributes { set, .. } => {
                *set != SetAttributes { mtime: Some(TimeOrStamp::Stamp), ..Default::default() }
            }
            Command::SetXattr { .. }
            | Command::Link { .. }
            | Command::Unlink { .. }
            | Command::RemoveDirectory { .. }
            | Command::Write(_)
            | Command::Allocate { .. }
            | Command::RemoveXattr { .. }
            | Command::AsOwner { .. }
            | Command::Writer(_)
            | Command::DropSetId { .. } => true,
            _ => false,
        }
    }

    /// Returns whether the command can be wrapped with an origin. The list is part of level 4.
    pub(crate) fn takes_origin(&self) -> bool {
        match self {
            Command::Create(create) => create.ticket.is_none(),
            Command::Graft(_) | Command::Replace(_) | Command::Publication(_) => true,
            _ => self.takes_author(),
        }
    }

    fn is_removal(&self) -> bool {
        use OwnerCommand::{RemoveDirectory, Unlink};
        matches!(
            self,
            Command::Unlink { .. }
                | Command::RemoveDirectory { .. }
                | Command::AsOwner { deed: Unlink { .. } | RemoveDirectory { .. }, .. }
        )
    }
}

impl Tree {
    /// Wraps a command with its origin, if the command and the feature level allow that.
    pub(crate) fn with_origin(&self, command: Command, origin: Origin) -> Command {
        if self.level < ORIGIN_LEVEL || !command.takes_origin() {
            return command;
        }
        if !origin.is_within_limits() {
            return self.with_user(command, Author { uid: origin.uid, pid: 0 });
        }

        let bypasses_own_kernel = command.bypasses_own_kernel();
        Attributed { bypasses_own_kernel, origin, command }.to_command()
    }

    /// Wraps a user's command with its author, so that it cannot take root's reserve.
    pub(crate) fn with_user(&self, command: Command, author: Author) -> Command {
        let is_needed = author.uid != 0 && self.level >= RESERVE_LEVEL;
        if is_needed { self.with_author(command, author) } else { command }
    }

    /// Wraps a command with its author, if the history needs that. An unwrapped command counts as
    /// root's. A removal is always wrapped, because the pid shows where an `rm -rf` began.
    pub(crate) fn with_author(&self, command: Command, author: Author) -> Command {
        let is_needed = author.uid != 0 || command.is_removal();
        if is_needed && self.level >= HISTORY_LEVEL && command.takes_author() {
            Authored { author, command }.to_command()
        } else {
            command
        }
    }
}

impl Txn<'_> {
    /// Runs the command inside [`Tree::with_author`], with all of its checks.
    pub fn execute_authored(&mut self, authored: Authored) -> Result<Reply, Refusal> {
        let Authored { author, command } = authored;
        if !command.takes_author() {
            return Err(Refusal::Invalid);
        }
        assert_eq!(command.permission(), Permission::AnySession, "admission sees only the wrapper");

        self.act_for(author.uid);
        let series = command.is_removal().then_some(author.pid.into());
        self.tree.note_user(|| User::Uid(author.uid), series);
        self.execute(&command)
    }

    /// Runs the command inside [`Tree::with_origin`], with all of its checks.
    pub fn execute_attributed(&mut self, attributed: Attributed) -> Result<Reply, Refusal> {
        let Attributed { bypasses_own_kernel, origin, command } = attributed;
        let is_consistent = command.bypasses_own_kernel() == bypasses_own_kernel;
        if !command.takes_origin() || !is_consistent || !origin.is_within_limits() {
            return Err(Refusal::Invalid);
        }
        assert_eq!(command.permission(), Permission::AnySession, "admission sees only the wrapper");

        self.act_for(origin.uid);
        // Noted last, because a graft notes a user of its own.
        let reply = self.execute(&command);
        self.tree.note_user(|| User::Command(origin), None);
        reply
    }

    pub fn execute_erase(&mut self, erase: Erase) -> Result<Reply, Refusal> {
        self.tree.note_erasure(erase.path);
        Ok(Reply::Done)
    }
}
