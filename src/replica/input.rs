//! The inputs of a replica: its configuration, its recovered state and events.

use super::PeerMessage;
use crate::session::ClientId;
use crate::session::interest::Mark;
use crate::tree::{
    Command, Incarnation, Level, Member, Name, NameKey, Program, Proposal, ReplicaId, SessionId,
    Stamp, TreeLimits, Zxid,
};
use raft::eraftpb::{ConfState, Entry, HardState};

/// A reading of the host's two clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moment {
    /// `CLOCK_BOOTTIME` in nanoseconds, for deadlines. It never jumps, and includes suspend.
    pub monotonic: u64,
    /// Nanoseconds since the Unix epoch, for timestamps.
    pub wall: Stamp,
}

/// The configuration of a replica. All durations are in nanoseconds.
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    pub id: ReplicaId,
    /// The id of this replica's data directory. Must not be 0.
    pub incarnation: Incarnation,
    /// The version and feature level of this build.
    pub program: Program,
    /// The host name under which local clients open sessions.
    pub name: String,
    /// The heartbeat interval, which is also the length of a Raft tick.
    pub heartbeat: u64,
    /// The minimum election timeout, at least four heartbeats. The actual timeout is random, up to
    /// twice this value.
    pub election_timeout: u64,
    /// How long the leader keeps a session that sends no keep-alives.
    pub session_timeout: u64,
    /// How long a request waits for a cluster that makes no progress.
    pub op_timeout: u64,
    /// How long a reply waits for a mount to invalidate its cache.
    pub visibility_timeout: u64,
    pub log: LogBounds,
    /// The only source of randomness. Must differ between replicas and between restarts.
    pub seed: u64,
    /// Whether to attach [`ClientId::OWN`] at startup. Needed to mount or to submit changes.
    pub with_session: bool,
    /// Whether the data directory may have been rolled back to an older copy.
    pub doubtful: bool,
    /// The cluster id, initial members, tree limits and name-hash key of a new cluster. `None` to
    /// join or restart.
    ///
    /// All initial members must be given the same member list. The first leader's values are used.
    pub found: Option<(u128, Vec<Member>, TreeLimits, NameKey)>,
}

/// Limits on the log entries kept in memory and on disk.
#[derive(Clone, Copy, Debug)]
pub struct LogBounds {
    /// The bytes of entries cached in memory for slightly lagging followers. Unapplied entries are
    /// kept beyond this limit.
    pub window_bytes: usize,
    /// The number of entries cached in memory.
    pub window_entries: usize,
    /// The bytes of log that compaction keeps before a snapshot, for lagging followers.
    pub tail_bytes: usize,
    /// The number of entries that compaction keeps before a snapshot.
    pub tail_entries: u64,
}

impl Default for LogBounds {
    fn default() -> Self {
        LogBounds {
            window_bytes: 8 << 20,
            // Leaves room for one more batch before the queue's capacity of 16,384 doubles.
            window_entries: 12_288,
            tail_bytes: 4 << 20,
            tail_entries: 8_192,
        }
    }
}

/// The Raft state read from disk at startup.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    pub hard_state: HardState,
    /// The latest durable snapshot, already loaded into the tree. Its `index` is 0 if there is
    /// none.
    pub snapshot: SnapshotMark,
    /// The durable log is `first..=last`, or empty if `last < first`. It may begin before the
    /// snapshot.
    ///
    /// The log must contain the snapshot's index and term, begin right after it, or be empty. The
    /// driver must discard any other log, because a snapshot contains only committed entries.
    pub first: u64,
    pub last: u64,
    /// The last entries of the log, to fill the cache. Older ones are read through [`LogReader`].
    pub tail: Vec<Entry>,
}

/// The log position and Raft configuration of a snapshot. The driver stores the snapshot's data.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SnapshotMark {
    pub index: u64,
    pub term: u64,
    pub conf: ConfState,
}

/// Reads durable entries that are no longer cached in memory.
pub trait LogReader: Send {
    /// Returns the entries `low..high`, truncated to `max_bytes` but never to less than one entry.
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> std::io::Result<Vec<Entry>>;
}

/// An event for [`super::Replica::step`].
#[derive(Debug)]
pub enum Input {
    /// Drives timers. Must be stepped at least every half heartbeat.
    Tick,
    /// A message from an authenticated peer.
    Received { from: ReplicaId, message: PeerMessage },
    /// Submits a change. It is applied in `session`, under which it was checked, or not at all. The
    /// caller chooses `id`, which comes back in [`super::Effects::answers`].
    Submit { id: u64, session: SessionId, command: Command },
    /// Adds a client. `name` identifies it among the clients of this host.
    Attach { client: ClientId, name: Name },
    /// Replies to `id` with [`crate::tree::Reply::Session`] once the client has a session.
    AwaitSession { client: ClientId, id: u64 },
    /// Closes the client's session, even one that is still opening, and then replies to `id`. The
    /// client opens no further session.
    EndSession { client: ClientId, id: u64 },
    /// Replies to `id` once all entries committed before now are applied on this replica.
    Barrier { id: u64 },
    /// A barrier whose success gives the client's mount a read lease, if
    /// `Replica::grants_read_lease` holds right after this step.
    ReadLease { client: ClientId, id: u64 },
    /// The predecessor has crashed, so the read leases that it may have granted must be honored.
    /// Must be the first input.
    InheritReadLeases,
    /// Sets whether the client's session lasts beyond its lease, for as long as the cluster keeps
    /// it.
    OutlastLease { client: ClientId, outlasts: bool },
    /// Makes the client's next keep-alive due at the next tick.
    HastenKeepAlive { client: ClientId },
    /// Fails all changes and barriers that are waiting.
    FailPending,
    /// A part of a large message, or of a snapshot, has arrived.
    Downloading,
    /// Lengthens the deadlines of the requests, if entries or large messages have moved. Stepped
    /// before each tick.
    Progress {
        /// Whether a part of a large message has left since the last tick.
        is_uploading: bool,
        /// Whether this replica reaches a leader, and that a majority whose disks work.
        can_commit: bool,
    },
    /// All persist jobs up to `number` are durable.
    Persisted { number: u64 },
    /// All changes up to `zxid` are visible on the client's mount.
    Visible { client: ClientId, zxid: Zxid },
    /// Registers or unregisters the client's mount for cache invalidation. With no mounts, a change
    /// is visible as soon as it is applied.
    Watches { client: ClientId, watches: bool },
    /// An observer has connected. It follows the log after `zxid` and proposes in `session`, if it
    /// has one. If `zxid` is `None`, replies never wait for it.
    ///
    /// A later connection must have a higher `client`. It ends the session's earlier one.
    ObserverCame { client: ClientId, session: Option<SessionId>, zxid: Option<Zxid> },
    /// An observer has disconnected.
    ObserverLeft { client: ClientId },
    /// An observer reports the inodes that it caches or is about to cache.
    ///
    /// With `as_of`, `marks` is its whole interest set at that index. With `None`, `marks` is added
    /// to the set. The reply is [`super::clients::observers::Notice::Interest`] with the same `id`.
    Interest { client: ClientId, id: u64, as_of: Option<Zxid>, marks: Vec<Mark> },
    /// An observer's proposals, already authorized by `clients::observers::may_propose`.
    Relay { client: ClientId, proposals: Vec<Proposal> },
    /// An observer's keep-alive. `sent` is on the observer's clock.
    RelayKeepAlive { client: ClientId, session: SessionId, sent: u64 },
    /// A snapshot at `mark` is durable, so the log before it can be compacted.
    SnapshotTaken { mark: SnapshotMark },
    /// The data announced by a [`PeerMessage::Snapshot`] has arrived, and is verified and durable.
    SnapshotArrived { from: ReplicaId, message: Vec<u8> },
    /// Sending a snapshot has succeeded or failed.
    SnapshotSent { to: ReplicaId, ok: bool },
    /// There is a new connection to the peer. Messages that were sent before may be lost.
    Connected { peer: ReplicaId },
    /// The peer cannot be reached at the moment.
    Unreachable { peer: ReplicaId },
    /// The peer's process has exited: its connections are closed and its port refuses new ones.
    Deserted { peer: ReplicaId },
    /// An initial member's incarnation was seen and stored durably. It is used until the member
    /// list records one. Must be stepped before any message from that peer.
    Met { peer: ReplicaId, incarnation: Incarnation },
    /// Adds a member. The reply, in [`super::Effects::members`], lists it with its new id.
    AddMember {
        id: u64,
        name: String,
        address: String,
        incarnation: Incarnation,
        /// The highest feature level that the new member supports.
        level: Level,
    },
    /// Removes a member. The reply is in [`super::Effects::members`].
    RemoveMember { id: u64, member: ReplicaId },
    /// Transfers leadership. The reply, in [`super::Effects::members`], comes once `to` leads.
    TransferLeadership { id: u64, to: ReplicaId },
    /// This replica is about to stop, and transfers leadership if it leads. See
    /// [`super::Replica::is_resigning`].
    Resign,
}
