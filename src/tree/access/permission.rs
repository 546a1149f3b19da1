//! Who may propose each command.

use crate::tree::Command;

/// The proposers that a command is open to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// Any session. For an observer's, the rules of [`super::root_squash`] apply as well.
    AnySession,
    /// The sessions of replicas, which hold the cluster key. An observer that sends the command is
    /// disconnected.
    ReplicaSession,
    /// Like `ReplicaSession`, but an observer's attempt is logged, and refused with `Squashed`.
    ReplicaSessionWhenApplied,
    /// No session. The leader proposes the command, or a host about itself.
    Sessionless,
}

impl Command {
    /// Returns who may propose this command.
    pub(crate) fn permission(&self) -> Permission {
        match self {
            Command::CloseSession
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
            | Command::Orphans(_)
            | Command::Lock(_)
            | Command::Unlock { .. }
            | Command::CancelWait { .. }
            | Command::LeaveQueue { .. }
            | Command::JoinQueue { .. }
            | Command::DropTicket { .. }
            | Command::EndEntry { .. }
            | Command::EndEphemeral { .. }
            | Command::AsOwner { .. }
            | Command::DropSetId { .. }
            | Command::Probe { .. }
            | Command::Znodes(_)
            | Command::Graft(_)
            | Command::Authored(_)
            | Command::Attributed(_)
            | Command::Replace(_)
            | Command::Writer(_)
            | Command::Publication(_)
            | Command::ConditionalBreak(_) => Permission::AnySession,
            Command::RecordSnapshot { .. }
            | Command::AmendSnapshot { .. }
            | Command::ForgetSnapshot { .. }
            | Command::KeepSealed { .. }
            | Command::Follow(_)
            | Command::SetLimits { .. }
            | Command::SkipZxids(_)
            | Command::BreakLock { .. }
            | Command::IssueToken { .. }
            | Command::IssueScopedToken(_)
            | Command::IssueReadToken(_)
            | Command::RedeemToken { .. }
            | Command::RevokeToken { .. } => Permission::ReplicaSession,
            Command::Erase(_) => Permission::ReplicaSessionWhenApplied,
            Command::OpenSession { .. }
            | Command::MoveSession { .. }
            | Command::ExpireSessions { .. }
            | Command::Found { .. }
            | Command::SetMembers { .. }
            | Command::Work
            | Command::Watermark(_)
            | Command::DeclareProgram { .. }
            | Command::RaiseLevel { .. } => Permission::Sessionless,
        }
    }
}
