//! Sessions that outlive their process, so that its successor on this host can resume them.
//!
//! If the successor's tree has the session, with that nonce and name, it proposes `MoveSession`
//! until the session has moved or ended. If the tree is past the session's opening and lacks it, it
//! opens a new session. If the tree is not that far, it asks for a new session, which the log
//! refuses while the client has one that it has not seen.
//!
//! - Moves and proposals are numbered from `CLOCK_BOOTTIME` in nanoseconds. They thus never repeat,
//!   even if a successor fails and another resumes the same session.
//! - The session keeps the timeout that it was opened with, and the lease follows that one. A new
//!   `session_timeout` applies from the next session.
//! - Its orphans are not released between the two mounts.
//!
//! Before it stops serving, a replica writes a snapshot if more than 20,000 entries or 8 MiB of log
//! follow its last one. An observer without a cache asks all replicas to do that, because it starts
//! from the snapshot of any one. Each waits up to 10 s for the snapshot.

use super::Cluster;

pub(crate) use crate::session::KeptSession;

/// A client that can leave its session open when it stops.
///
/// A client that resumes a session starts as if it had kept it. Only a mount releases the orphans
/// of a session while it is kept.
pub(crate) trait KeepsSession: Cluster {
    /// Returns the session, even one that is still moving, and leaves it open when this client
    /// stops or is dropped. Returns `None` if there is no session, or the client has stopped.
    ///
    /// Must not be called from a [`Done`](super::Done) callback.
    fn keep_session(&self) -> Option<KeptSession>;

    /// Undoes [`KeepsSession::keep_session`].
    fn close_session_at_stop(&self);
}
