//! The client side of sessions: leases, and exactly-once submission of changes.
//!
//! A [`Client`] is a pure state machine that runs inside a replica or an observer. It holds one
//! session at a time and opens a new one when that is lost.
//!
//! * The client trusts its session only while its lease is valid. The lease ends before the leader
//!   can expire the session, so two clients never both rely on the same exclusive lock.
//! * Every change has a sequence number within its session. The tree drops duplicates, so the
//!   client can resend it after a timeout, a reconnection or a leader change.
//! * A client proposes through one replica, and can move to another without losing its session. See
//!   [`Client::depart`].
//! * A client can leave its session open for the next process, which resumes it by such a move.
//! * A mount's client resumes its session in the same way after its lease has expired.
//!
//! A client opens a session with its host, client name and a nonce, which ends an older session of
//! the same host. It sends a keep-alive every eighth of `session_timeout`. The leader acknowledges
//! it after a ReadIndex round, once it has applied what was committed by then. A pause of the
//! leader counts for at most a second.
//!
//! A mount's session outlasts its lease: the client moves it until the log shows that it has moved
//! or ended. Every other client gives its session up with the lease.

mod breaker;
mod client;
pub(crate) mod deadlines;
pub mod interest;
mod lease;
mod path_effect;
mod proposals;
pub(crate) mod read_lease;
pub(crate) mod signals;
#[cfg(test)]
mod tests;
mod transition;
mod unanswered_names;

pub(crate) use breaker::Breaker;
pub(crate) use lease::KeptSession;
pub(crate) use path_effect::PathEffect;
pub(crate) use transition::{LeaseChange, Transition, has_ended};
pub(crate) use unanswered_names::UnansweredNames;

pub use client::{Client, ClientId, PendingResult};
pub use deadlines::Deadlines;
pub use interest::Interest;
pub use lease::LeaseAction;

use crate::tree::{Name, OBSERVER_PREFIX, Refusal, Reply};

/// Returns the client name of the observer whose certificate has the number `key`. `process`
/// distinguishes processes that share the certificate.
pub fn observer_name(key: u64, process: Option<u64>) -> Name {
    let process = process.map_or_else(String::new, |number| format!(".{number:016x}"));
    [OBSERVER_PREFIX, format!("{key:016x}{process}").as_bytes()].concat().into()
}

/// Returns whether `client` is the name of `observer` or of one of its processes.
pub fn is_of_observer(client: &[u8], observer: &[u8]) -> bool {
    client.strip_prefix(observer).is_some_and(|rest| rest.first().is_none_or(|byte| *byte == b'.'))
}

/// The delay before an unanswered request is resent, in nanoseconds.
pub const RETRY_AFTER: u64 = 1_000_000_000;

/// The length of a read lease, in nanoseconds from the start of its barrier. Readers and writers
/// must agree on it, so it is part of the protocol and not a setting.
pub(crate) const READ_LEASE: u64 = 400_000_000;

/// The reason why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// The tree rejected the command.
    Refused(Refusal),
    /// There was no leader within `op_timeout`. A change that was sent to an earlier leader may
    /// still take effect. Maps to `EROFS`.
    NoQuorum,
    /// The change was sent to a leader but not answered. It may or may not take effect. Maps to
    /// `ETIMEDOUT`.
    Unknown,
    /// The session ended before the change was applied. Maps to `EIO`.
    SessionLost,
    /// The node is stopping. Maps to `EIO`.
    Stopping,
}

impl Failure {
    /// Returns whether a change that failed this way may still be applied while its session lives.
    pub fn may_take_effect(self) -> bool {
        matches!(self, Failure::NoQuorum | Failure::Unknown)
    }

    /// Returns the errno for this failure. See also [`Refusal::errno`].
    pub fn errno(self) -> i32 {
        match self {
            Failure::Refused(refusal) => refusal.errno(),
            Failure::NoQuorum => libc::EROFS,
            Failure::Unknown => libc::ETIMEDOUT,
            Failure::SessionLost | Failure::Stopping => libc::EIO,
        }
    }

    /// Like [`Failure::errno`], but EDQUOT if a quota has refused the change.
    pub(crate) fn errno_with_quotas(self) -> i32 {
        match self {
            Failure::Refused(refusal) => refusal.errno_with_quotas(),
            other => other.errno(),
        }
    }

    /// Returns the errno for an operation on a name. A deleted parent or link source gives
    /// `ENOENT`, as on a local filesystem.
    pub fn errno_by_name(self) -> i32 {
        if self == Failure::Refused(Refusal::Stale) { libc::ENOENT } else { self.errno() }
    }
}

/// The result of a request.
pub type Answer = Result<Reply, Failure>;

/// Turns a lock grant or queue position into [`Failure::SessionLost`]. Neither outlives its
/// session.
pub fn revoke_grant(answer: &mut Answer) {
    if let Ok(Reply::Granted { .. } | Reply::Queued { .. }) = answer {
        *answer = Err(Failure::SessionLost);
    }
}
