//! Decides who may change what: fences, ownership, root squashing, scopes and reserved paths.

pub(crate) mod backup_nodes;
pub(crate) mod fence;
pub(crate) mod own_strategy;
mod ownership;
pub(crate) mod permission;
pub(crate) mod reserved;
pub(crate) mod root_squash;
mod scope;
mod sqlite_shm;

/// The prefix of the client names of observers. No other client uses it.
pub const OBSERVER_PREFIX: &[u8] = b"mount-";

/// An observer, or a client without a mount, as its certificate identifies it.
#[derive(Clone, Copy)]
pub(crate) struct ObserverId<'a> {
    pub name: &'a str,
    /// The number of its certificate.
    pub key: u64,
}

/// Returns the number of the certificate in an observer's client name, or `None` for other clients.
pub(super) fn observer_certificate(client: &[u8]) -> Option<u64> {
    let digits = client.strip_prefix(OBSERVER_PREFIX)?.split(|byte| *byte == b'.').next()?;
    u64::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

/// Matches the commands that no rule about files restricts. They manage the session and release
/// its own resources, or are reserved for replicas.
macro_rules! exempt_from_file_rules {
    () => {
        Command::OpenSession { .. }
            | Command::MoveSession { .. }
            | Command::CloseSession
            | Command::ExpireSessions { .. }
            | Command::LetGo { .. }
            | Command::Unlock { .. }
            | Command::CancelWait { .. }
            | Command::LeaveQueue { .. }
            | Command::EndEntry { .. }
            | Command::EndEphemeral { .. }
            | Command::BreakLock { .. }
            | Command::RecordSnapshot { .. }
            | Command::AmendSnapshot { .. }
            | Command::ForgetSnapshot { .. }
            | Command::KeepSealed { .. }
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
            | Command::Follow(_)
            | Command::SetLimits { .. }
            | Command::SkipZxids(_)
    };
}
pub(super) use exempt_from_file_rules;
