//! Sessions that outlive their process, so that its successor on this host can resume them.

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
