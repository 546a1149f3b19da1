//! The outputs of a replica: work for the driver, replies and fatal errors.

use super::{PeerMessage, SnapshotMark};
use crate::session::{Answer, ClientId};
use crate::tree::Zxid;
use crate::tree::{Member, ReplicaId, SessionId};
use raft::eraftpb::{Entry, HardState};

/// The work that a replica asks of its driver. The driver must execute it in field order.
#[derive(Debug, Default)]
pub struct Effects {
    /// Session events caused by timeouts. For those caused by entries, see
    /// [`super::Replica::take_session_events`].
    pub events: Vec<SessionEvent>,
    /// Messages to send now. They may be lost or reordered, although in-order delivery is faster.
    pub send: Vec<(ReplicaId, PeerMessage)>,
    /// A job to make durable. Afterwards, send its `after` messages and step
    /// [`super::Input::Persisted`].
    pub persist: Option<Persist>,
    /// A previously received snapshot that must replace the tree. Afterwards, call
    /// [`super::Replica::restored`].
    pub restore: Option<SnapshotMark>,
    /// Entries to pass to [`super::Replica::apply`].
    pub committed: Vec<Entry>,
    /// Whether to take a snapshot soon. A replica that joined after the latest snapshot needs one
    /// that lists it as a member.
    pub wants_snapshot: bool,
    /// Replies to requests, by request id.
    pub answers: Vec<(u64, Answer)>,
    /// Notices to send to observers.
    pub notices: Vec<(ClientId, Notice)>,
    /// Replies to membership requests, by request id.
    pub members: Vec<(u64, MembersAnswer)>,
    /// The reason why this replica must stop, if it must.
    pub fatal: Option<Fatal>,
}

/// The reason why a replica must stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fatal {
    /// It was removed from the cluster, and its vote is no longer needed.
    Removed,
    /// Its disk or tree cannot be trusted. Contains the error message.
    Broken(String),
    /// The log requires a newer version of keepfs. Contains the error message.
    Newer(String),
}

impl From<String> for Fatal {
    fn from(reason: String) -> Fatal {
        Fatal::Broken(reason)
    }
}

impl std::fmt::Display for Fatal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Fatal::Removed => "it was removed from the cluster",
            Fatal::Broken(why) | Fatal::Newer(why) => why,
        })
    }
}

impl Effects {
    /// Returns whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
            && self.send.is_empty()
            && self.persist.is_none()
            && self.restore.is_none()
            && self.committed.is_empty()
            && !self.wants_snapshot
            && self.answers.is_empty()
            && self.notices.is_empty()
            && self.members.is_empty()
            && self.fatal.is_none()
    }
}

/// One disk write. Jobs must become durable atomically and in order.
#[derive(Debug)]
pub struct Persist {
    /// The job's number. Numbers increase, but may have gaps.
    pub number: u64,
    pub hard_state: Option<HardState>,
    /// Entries to append. They replace the log from the first entry's index onward.
    pub entries: Vec<Entry>,
    /// A snapshot after which the log restarts, before `entries` are appended.
    pub snapshot: Option<SnapshotMark>,
    /// The log before this index may be dropped. The entry at the index must stay.
    pub compact_to: Option<u64>,
    /// Messages to send once the job is durable.
    pub after: Vec<(ReplicaId, PeerMessage)>,
}

/// A change in the state of a client's session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionEvent {
    /// The session was opened, or has moved to this replica.
    Opened(ClientId, SessionId),
    /// The session's lease expired, or the log ended the session.
    Lost(ClientId, SessionId),
}

/// The member list after a membership request, or the reason why the request failed.
pub type MembersAnswer = Result<Vec<Member>, String>;

/// A message to an observer, other than log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The leader acknowledged the keep-alive sent at `sent`, on the observer's clock.
    KeptAlive { session: SessionId, sent: u64 },
    /// The observer's changes up to `zxid` are visible on all in-sync mounts.
    Shown { zxid: Zxid },
    /// A reply is waiting for the observer to make the changes up to `zxid` visible.
    Awaited { zxid: Zxid },
    /// The observer's interest set is registered as of this log index. `None` means that it must
    /// send the whole set again.
    Interest { id: u64, as_of: Option<Zxid> },
    /// The observer keeps delaying writers by this many nanoseconds.
    Delays(u64),
    /// The observer should move to this replica.
    MoveTo(ReplicaId),
    /// The connection to this replica is back.
    PeerUp(ReplicaId),
    /// Entries that the observer is waiting for are available.
    News,
}
