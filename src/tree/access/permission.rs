//! Who may propose each command.

use crate::tree::Op;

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

impl Op<'_> {
    /// Returns who may propose this command.
    pub fn permission(&self) -> Permission {
        match self {
            Op::CloseSession
            | Op::Create(_)
            | Op::Link { .. }
            | Op::Unlink { .. }
            | Op::RemoveDirectory { .. }
            | Op::Rename { .. }
            | Op::Write(_)
            | Op::SetAttributes { .. }
            | Op::Allocate { .. }
            | Op::Store(_)
            | Op::SetXattr { .. }
            | Op::RemoveXattr { .. }
            | Op::LetGo { .. }
            | Op::Orphans(_)
            | Op::Lock(_)
            | Op::Unlock { .. }
            | Op::CancelWait { .. }
            | Op::LeaveQueue { .. }
            | Op::JoinQueue { .. }
            | Op::DropTicket { .. }
            | Op::EndEntry { .. }
            | Op::EndEphemeral { .. }
            | Op::AsOwner { .. }
            | Op::DropSetId { .. }
            | Op::Probe { .. }
            | Op::Znodes(_)
            | Op::Graft(_)
            | Op::Authored(_)
            | Op::Attributed(_)
            | Op::Replace(_)
            | Op::Writer(_)
            | Op::Publication(_)
            | Op::ConditionalBreak(_) => Permission::AnySession,
            Op::RecordSnapshot { .. }
            | Op::AmendSnapshot { .. }
            | Op::ForgetSnapshot { .. }
            | Op::KeepSealed { .. }
            | Op::Follow(_)
            | Op::SetLimits { .. }
            | Op::SkipZxids(_)
            | Op::BreakLock { .. }
            | Op::IssueToken { .. }
            | Op::IssueScopedToken(_)
            | Op::IssueReadToken(_)
            | Op::RedeemToken { .. }
            | Op::RevokeToken { .. } => Permission::ReplicaSession,
            Op::Erase(_) => Permission::ReplicaSessionWhenApplied,
            Op::OpenSession { .. }
            | Op::MoveSession { .. }
            | Op::ExpireSessions { .. }
            | Op::Found { .. }
            | Op::SetMembers { .. }
            | Op::Work
            | Op::Watermark(_)
            | Op::DeclareProgram { .. }
            | Op::RaiseLevel { .. } => Permission::Sessionless,
        }
    }
}
