//! The results of [`crate::tree::Tree::apply`]: a reply for the caller and changes for subscribers.

use super::arguments::{LockOwner, OwnerCommand};
use super::ids::{Ino, Name, SessionId, Stamp, Zxid};
use crate::tree::level::Level;
use crate::tree::{Command, Proposal, RenameMode};
use bincode::{Decode, Encode};

/// The result of applying one log entry.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Outcome {
    pub reply: Result<Reply, Refusal>,
    /// The changes in the order they were made. Empty for a duplicate proposal, which gets the
    /// cached reply.
    pub changes: Vec<Change>,
}

/// The reply to a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub enum Reply {
    /// The command succeeded and has no result value.
    Done,
    /// The session that was opened or moved.
    Session { session: SessionId },
    /// The new inode. `name` is the generated name in a `sequential` directory.
    Created { ino: Ino, name: Option<Name> },
    /// The offset and length of the written data. The offset is informative for `O_APPEND`.
    Written { offset: u64, length: u32 },
    /// The lock or ticket is held. `token` is the fencing token: the zxid of the grant.
    Granted { ino: Ino, token: Zxid },
    /// The request is queued. A [`Change::Granted`] with this `waiter` follows unless it is
    /// canceled. `ino` is the ticket or the locked file.
    Queued { ino: Ino, waiter: Zxid },
}

/// The reason why a command was rejected. It is the same on every replica and maps to one errno.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub enum Refusal {
    /// The name does not exist, or the directory was removed.
    NotFound,
    AlreadyExists,
    NotADirectory,
    IsADirectory,
    NotEmpty,
    /// The inode no longer exists.
    Stale,
    NameTooLong,
    /// An argument is invalid, such as an unknown role or a move of a directory into itself.
    Invalid,
    FileTooBig,
    /// The tree's limit on bytes or inodes is reached.
    NoSpace,
    TooManyLinks,
    /// The operation is not allowed on this inode. Examples are a hard link to a directory, a
    /// non-ticket in a `lock` directory, and a rename or link of a ticket or backup stream.
    NotPermitted,
    /// A built-in entry would be removed, renamed or replaced.
    Busy,
    NoXattr,
    /// An xattr is too large, or a quota is used up.
    XattrTooBig,
    /// The lock is taken and the request does not wait.
    WouldBlock,
    /// Waiting would cause a deadlock.
    Deadlock,
    /// The lock queue is full.
    NoLocks,
    /// The session has ended or never existed.
    SessionExpired,
    /// The proposal is a late copy of one that its session has abandoned.
    GivenUp,
    /// The command needs a higher feature level than the cluster has.
    TooNew,
    /// The caller does not hold the lock that guards the inode; see [`crate::tree::Tree::fence`].
    Fenced,
    /// The operation is denied on an observer: it requires root on a replica's host, or is outside
    /// the scope of the observer's token.
    Squashed,
    /// The file's data is in a different store than the destination.
    CrossDevice,
}

impl Refusal {
    /// A quota is used up. Messages and the state hash have it as a variant whose errno is ENOSPC.
    /// Only `SetXattr` can have the other meaning; see [`crate::tree::Tree::xattr_fits`].
    pub(crate) const OVER_QUOTA: Refusal = Refusal::XattrTooBig;

    /// Like [`Refusal::errno`], but EDQUOT for [`Refusal::OVER_QUOTA`].
    pub(crate) fn errno_with_quotas(self) -> i32 {
        if self == Refusal::OVER_QUOTA { libc::EDQUOT } else { self.errno() }
    }

    /// Returns the errno for this rejection.
    pub fn errno(self) -> i32 {
        match self {
            Refusal::NotFound => libc::ENOENT,
            Refusal::AlreadyExists => libc::EEXIST,
            Refusal::NotADirectory => libc::ENOTDIR,
            Refusal::IsADirectory => libc::EISDIR,
            Refusal::NotEmpty => libc::ENOTEMPTY,
            // On ESTALE the kernel repeats the path lookup, once.
            Refusal::Stale => libc::ESTALE,
            Refusal::NameTooLong => libc::ENAMETOOLONG,
            Refusal::Invalid => libc::EINVAL,
            Refusal::FileTooBig => libc::EFBIG,
            Refusal::NoSpace => libc::ENOSPC,
            Refusal::TooManyLinks => libc::EMLINK,
            Refusal::NotPermitted => libc::EPERM,
            Refusal::Busy => libc::EBUSY,
            Refusal::NoXattr => libc::ENODATA,
            // As on ext4, both for one value and for the total of an inode.
            Refusal::XattrTooBig => libc::ENOSPC,
            Refusal::WouldBlock => libc::EAGAIN,
            Refusal::Deadlock => libc::EDEADLK,
            Refusal::NoLocks => libc::ENOLCK,
            Refusal::SessionExpired => libc::EIO,
            // No caller should still be waiting. If one is, the outcome is unknown.
            Refusal::GivenUp => libc::ETIMEDOUT,
            Refusal::TooNew => libc::EOPNOTSUPP,
            Refusal::Squashed => libc::EACCES,
            Refusal::CrossDevice => libc::EXDEV,
            Refusal::Fenced => libc::ENOLCK,
        }
    }
}

/// One effect of an applied entry. Kernel cache invalidation and all other subscribers consume
/// these.
///
/// The order of the variants must not change: their indexes are part of the state hash.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub enum Change {
    /// The mode, owner, times, link count, xattrs or role changed. Also emitted for a directory
    /// after each change to its entries.
    Attributes {
        ino: Ino,
    },
    /// The bytes `offset..offset + length` changed, along with the size, times, version and
    /// possibly the set-id bits. After a truncation or replacement, the range extends to the larger
    /// of the old and new size.
    Data {
        ino: Ino,
        offset: u64,
        length: u64,
    },
    /// Like `Data`, for the write-back of a shared mapping. The writer already sees the bytes and
    /// does not wait for other mounts until it calls `msync`.
    Stored {
        ino: Ino,
        offset: u64,
        length: u64,
    },
    /// The entry `name` was added to `parent` and refers to `ino`.
    Added {
        parent: Ino,
        name: Name,
        ino: Ino,
    },
    /// The entry `name`, which referred to `ino`, was removed from `parent`.
    Removed {
        parent: Ino,
        name: Name,
        ino: Ino,
    },
    /// The entry `name` in `parent` now refers to `new` instead of `old`.
    Replaced {
        parent: Ino,
        name: Name,
        old: Ino,
        new: Ino,
    },
    /// A rename. It follows the rename's [`Change::Removed`] and [`Change::Added`] (or `Replaced`),
    /// so that a subscriber can distinguish a move from a removal and a creation.
    Moved {
        from: Ino,
        name: Name,
        to: Ino,
        new_name: Name,
        ino: Ino,
    },
    /// The last name of `ino` was removed. Each session responds with
    /// [`crate::tree::Command::LetGo`] once it no longer has the inode open.
    Orphaned {
        ino: Ino,
    },
    /// The inode was deleted.
    Freed {
        ino: Ino,
    },
    /// A queued request of `session` was granted.
    Granted {
        session: SessionId,
        ino: Ino,
        waiter: Zxid,
        token: Zxid,
    },
    SessionOpened {
        session: SessionId,
    },
    /// The session moved to another replica.
    SessionMoved {
        session: SessionId,
    },
    /// The session ended. The resulting removals and grants follow in this outcome, or in later
    /// ones if the cleanup is large.
    SessionEnded {
        session: SessionId,
    },
    /// The member list changed.
    Members,
    /// A member declared its version and feature level.
    Programs,
    /// The cluster's feature level was raised.
    Level {
        level: Level,
    },
    /// An operator forcibly released the locks that `owner` in `session` held on a file.
    /// With [`SessionId::NONE`], it concerns no lock, and subscribers can ignore it.
    Broken {
        session: SessionId,
        ino: Ino,
        owner: LockOwner,
    },
}

impl Change {
    /// Returns the inodes whose cached state this change invalidates. A change to an entry includes
    /// its directory.
    pub fn touched(&self) -> impl Iterator<Item = Ino> + use<> {
        let touched = match self {
            Change::Attributes { ino }
            | Change::Data { ino, .. }
            | Change::Stored { ino, .. }
            | Change::Freed { ino } => [Some(*ino), None, None],
            Change::Added { parent, ino, .. } | Change::Removed { parent, ino, .. } => {
                [Some(*parent), Some(*ino), None]
            }
            Change::Replaced { parent, old, new, .. } => [Some(*parent), Some(*old), Some(*new)],
            // A move is covered by the changes that precede it.
            Change::Moved { .. }
            | Change::Orphaned { .. }
            | Change::Granted { .. }
            | Change::Broken { .. }
            | Change::SessionOpened { .. }
            | Change::SessionMoved { .. }
            | Change::SessionEnded { .. }
            | Change::Members
            | Change::Programs
            | Change::Level { .. } => [None; 3],
        };
        touched.into_iter().flatten()
    }

    /// Returns whether the reply must wait until this change is visible on other mounts.
    pub fn shows(&self) -> bool {
        match self {
            Change::Attributes { .. }
            | Change::Data { .. }
            | Change::Added { .. }
            | Change::Removed { .. }
            | Change::Replaced { .. }
            | Change::Moved { .. } => true,
            // Invalidating pages waits for their write-back. Two mounts that write back the same
            // file would deadlock if each waited for the other's invalidation.
            Change::Stored { .. }
            | Change::Orphaned { .. }
            | Change::Freed { .. }
            | Change::Granted { .. }
            | Change::Broken { .. }
            | Change::SessionOpened { .. }
            | Change::SessionMoved { .. }
            | Change::SessionEnded { .. }
            | Change::Members
            | Change::Programs
            | Change::Level { .. } => false,
        }
    }
}

/// A batch of applied entries, as delivered to subscribers.
#[derive(Debug)]
pub struct Batch {
    /// Index of the last entry of the batch.
    pub last: Zxid,
    pub applied: Vec<Applied>,
    /// Whether changes are missing, for example because a snapshot replaced the tree. The
    /// subscriber must then invalidate everything it has cached.
    pub reset: bool,
}

/// One applied entry and its changes.
#[derive(Debug)]
pub struct Applied {
    pub zxid: Zxid,
    pub stamp: Stamp,
    /// The session whose kernel already knows of these changes; see [`Proposal::origin`].
    pub origin: SessionId,
    pub changes: Vec<Change>,
}

impl Proposal {
    /// Returns the session whose kernel requested this command and so needs no invalidation.
    /// Returns [`SessionId::NONE`] for commands that no kernel requested as such.
    pub fn origin(&self) -> SessionId {
        match &self.command {
            Command::EndEphemeral { .. }
            | Command::EndEntry { .. }
            | Command::Rename { how: RenameMode::Claim(_), .. }
            | Command::AsOwner {
                deed: OwnerCommand::Rename { how: RenameMode::Claim(_), .. },
                ..
            } => SessionId::NONE,
            command if command.bypasses_own_kernel() => SessionId::NONE,
            _ => self.session,
        }
    }
}

impl Command {
    /// Returns whether the command changes the tree without its host's mount knowing. That mount
    /// must then invalidate its caches like any other, before the reply.
    pub(crate) fn bypasses_own_kernel(&self) -> bool {
        match self {
            Command::Znodes(_)
            | Command::Follow(_)
            | Command::Graft(_)
            | Command::Erase(_)
            | Command::Replace(_)
            | Command::Publication(_)
            | Command::ConditionalBreak(_) => true,
            Command::Attributed(payload) => payload.bypasses_own_kernel(),
            Command::OpenSession { .. }
            | Command::MoveSession { .. }
            | Command::CloseSession
            | Command::ExpireSessions { .. }
            | Command::Create(_)
            | Command::Link { .. }
            | Command::Unlink { .. }
            | Command::RemoveDirectory { .. }
            | Command::Rename { .. }
            | Command::Write(_)
            | Command::SetAttributes { .. }
            | Command::Allocate { .. }
            | Command::Store(_)
            | Command::SetXattr { .. }
            | Command::RemoveXattr { .. }
            | Command::LetGo { .. }
            | Command::Lock(_)
            | Command::Unlock { .. }
            | Command::CancelWait { .. }
            | Command::JoinQueue { .. }
            | Command::DropTicket { .. }
            | Command::RecordSnapshot { .. }
            | Command::Found { .. }
            | Command::SetMembers { .. }
            | Command::Work
            | Command::IssueToken { .. }
            | Command::IssueScopedToken(_)
            | Command::IssueReadToken(_)
            | Command::Orphans(_)
            | Command::Watermark(_)
            | Command::RedeemToken { .. }
            | Command::RevokeToken { .. }
            | Command::DeclareProgram { .. }
            | Command::RaiseLevel { .. }
            | Command::Probe { .. }
            | Command::KeepSealed { .. }
            | Command::AmendSnapshot { .. }
            | Command::ForgetSnapshot { .. }
            | Command::SetLimits { .. }
            | Command::SkipZxids(_)
            | Command::BreakLock { .. }
            | Command::EndEphemeral { .. }
            | Command::AsOwner { .. }
            | Command::DropSetId { .. }
            | Command::LeaveQueue { .. }
            | Command::EndEntry { .. }
            | Command::Writer(_)
            | Command::Authored(_) => false,
        }
    }
}
