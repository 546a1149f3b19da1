//! The protocol between an observer and the replica that it follows. One connection carries
//! [`Request`]s to the replica and [`Update`]s back.

use super::call::Endpoint;
use crate::peers::handshake::{Purpose, Reason, TurnedAway, Welcome, greet_as_non_member};
use crate::peers::identity::MountCertificate;
use crate::peers::wire::backlog::Priority;
use crate::peers::wire::dial::dial_until;
use crate::peers::wire::framed::{Frames, append, kind};
use crate::peers::wire::split::{ReadHalf, WriteHalf};
use crate::peers::wire::tls_stream::AuthenticationError;
use crate::replica::clients::observers::Notice;
use crate::replica::{InterestReply, Mark};
use crate::tree::{Command, Proposal, ReplicaId, SessionId, Zxid};
use bincode::{Decode, Encode};
use std::io;
use std::net::TcpStream;
use std::time::Duration;

/// The bulk transfer kind of Raft snapshots.
pub const SNAPSHOTS: &str = "snapshot";
/// The name under which an observer fetches the newest snapshot.
pub const NEWEST_SNAPSHOT: &str = "newest";
/// The service that answers once the replica has little log after its newest snapshot.
pub(crate) const PREPARE_RESTART: Endpoint<(), ()> =
    Endpoint::new("prepare-restart", PREPARE_RESTART_TIMEOUT);
/// How long a daemon that is about to restart waits for a snapshot.
pub(crate) const PREPARE_RESTART_TIMEOUT: Duration = Duration::from_secs(10);

/// The time after which a replica repeats its status. After 2 s of silence, an observer looks
/// for another replica.
pub(crate) const STATUS_INTERVAL: Duration = Duration::from_millis(700);
/// The same after the status that goes with a keep-alive's ack. The next ack normally comes first,
/// so an idle observer gets no other packet.
pub(crate) const STATUS_INTERVAL_AFTER_ACK: Duration = Duration::from_millis(1500);

/// A message from an observer to its replica. The order of the variants is part of the wire format.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Request {
    /// The first request. The observer has applied the log up to `after`, and has `session` if any.
    /// With `relaxed`, writers do not wait for it to make changes visible.
    Follow { after: Zxid, session: Option<SessionId>, relaxed: bool },
    /// Proposals in the observer's session, or one that opens the session or moves it to this
    /// replica.
    Propose(Vec<Proposal>),
    /// Renews the session's lease. `sent` is the observer's monotonic time, echoed in the reply.
    KeepAlive { session: SessionId, sent: u64 },
    /// All changes up to `zxid` are visible on the observer.
    Visible { zxid: Zxid },
    /// Asks for the current commit index. `id` is echoed in the reply.
    Barrier { id: u64 },
    /// Registers the inodes that the observer caches or is about to. Writes to other inodes do not
    /// wait for it. With `as_of`, `marks` is the whole interest set at that index; with `None`, it
    /// is an addition. `id` is echoed in the reply.
    Interest { id: u64, as_of: Option<Zxid>, marks: Vec<Mark> },
    /// The observer is a relay for other observers at this address.
    Feeds { address: String },
    /// The observer has connected to this offered relay, and fetches large entries from it.
    FedBy { feeder: u64 },
    /// The observer's relay has failed. The replica must send the entries starting at `from`
    /// itself.
    Unfed { from: Zxid },
}

/// A message from a replica to an observer. The order of the variants is part of the wire format.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Update {
    /// Committed entries starting at index `first`, encoded as in the log. An empty entry has no
    /// proposal.
    Entries { first: Zxid, entries: Vec<Vec<u8>> },
    /// The entries that the observer needs are compacted, so it must fetch a snapshot.
    SnapshotNeeded,
    /// The reply to [`Request::KeepAlive`].
    KeptAlive { session: SessionId, sent: u64 },
    /// The observer's own changes up to `zxid` are visible on every mount that is in sync.
    Shown { zxid: Zxid },
    /// The reply to [`Request::Barrier`]. Everything committed before the request has an index up
    /// to `zxid`. `None` means that no quorum confirmed the index in time.
    Barrier { id: u64, zxid: Option<Zxid> },
    /// The cluster's status, sent when it changes and at least every 1.5 s.
    Standing(Standing),
    /// Writers are waiting for the observer to report [`Request::Visible`] for `zxid`.
    Awaited { zxid: Zxid },
    /// The reply to [`Request::Interest`]. The interest applies to entries after `as_of`. `None`
    /// means that the observer made a change in the meantime, and must send its whole interest set
    /// again. The highest ids answer no request, but carry signals (`session/signals.rs`).
    Interest { id: u64, as_of: Option<Zxid> },
    /// Relays that the observer could use, offered when the replica serves many observers.
    Feeders(Vec<Offer>),
    /// Sent instead of `Entries` to an observer that can fetch them from its relay by `digest`.
    Announced { first: Zxid, digest: Digest },
}

impl Update {
    /// Returns `None` if the notice only asks to send the queued entries.
    pub(crate) fn of_notice(notice: Notice) -> Option<Update> {
        let interest = |id, as_of| Update::Interest { id, as_of };

        Some(match notice {
            Notice::KeptAlive { session, sent } => Update::KeptAlive { session, sent },
            Notice::Shown { zxid } => Update::Shown { zxid },
            Notice::Awaited { zxid } => Update::Awaited { zxid },
            Notice::Interest { id, as_of } => interest(id, as_of),
            Notice::Delays(delay) => InterestReply::Delays(delay).encode(interest),
            Notice::MoveTo(replica) => InterestReply::MoveTo(replica).encode(interest),
            Notice::PeerUp(peer) => InterestReply::PeerUp(peer).encode(interest),
            Notice::News => return None,
        })
    }
}

/// The SHA-256 of a frame's payload.
pub type Digest = [u8; 32];

/// A relay with capacity for another observer.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Offer {
    pub feeder: u64,
    pub address: String,
    /// The number of relays between this one and the replica.
    pub tier: u32,
    /// The number of observers that it serves.
    pub load: u32,
}

/// The cluster's status, as the replica sees it.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Standing {
    pub term: u64,
    pub leader: Option<ReplicaId>,
    /// Whether changes can commit.
    pub quorum: bool,
    /// The reason why there is no quorum, for operators.
    pub reason: Option<String>,
    /// The replica's applied index.
    pub applied: Zxid,
}

/// Encodes an [`Update::Entries`] as a frame.
pub fn entries_frame<'a>(
    first: Zxid,
    entries: impl Iterator<Item = &'a [u8]>,
) -> io::Result<Vec<u8>> {
    let entries = entries.map(<[u8]>::to_vec).collect();
    update_frame(&Update::Entries { first, entries })
}

/// Encodes an update as a frame.
pub fn update_frame(update: &Update) -> io::Result<Vec<u8>> {
    let mut frame = Vec::new();
    append(&mut frame, kind::UPDATE, update)?;
    Ok(frame)
}

/// An observer's connection to a replica.
pub struct ReplicaConnection {
    pub welcome: Welcome,
    pub speaking: WriteHalf,
    pub hearing: Frames<ReadHalf>,
}

/// Connects to the replica at `address` as an observer. The caller must send [`Request::Follow`]
/// first.
pub fn follow(address: &str, certificate: &MountCertificate) -> io::Result<ReplicaConnection> {
    follow_with(address, certificate, &|_| {})
}

/// Like [`follow`], and passes each socket to `on_connect` before its handshake.
pub(crate) fn follow_with(
    address: &str,
    certificate: &MountCertificate,
    on_connect: &dyn Fn(&TcpStream),
) -> io::Result<ReplicaConnection> {
    let (frames, welcome) = dial_until(address, |stream| {
        on_connect(&stream);
        greet_as_non_member(stream, address, &certificate.client(), Purpose::Observe)
    })?;

    certificate.forget_retired(frames.wire().chain());
    let (speaking, hearing) = frames.split();
    Ok(ReplicaConnection { welcome, speaking, hearing })
}

/// A rejection of an observer that retrying the same address will not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("the token is revoked")]
    Revoked,
    /// The replica has the same key, but another cluster id or no record of the token.
    #[error("it is of another cluster")]
    OtherCluster,
    /// The TLS handshake failed on a certificate.
    #[error("it has another key")]
    OtherKey,
    /// The replica accepts the certificate, but the observer's tree has another cluster id.
    #[error("it is of another cluster than the tree that this host holds")]
    OtherTree,
}

impl Rejection {
    /// Classifies an error of a handshake. Returns `None` if it may be transient.
    pub(crate) fn of(error: &io::Error) -> Option<Rejection> {
        // Errors of the operating system, such as a firewall's EPERM, have no inner error.
        let inner = error.get_ref()?;
        match inner.downcast_ref::<TurnedAway>().map(|rejection| rejection.reason) {
            Some(Reason::Forgotten) => Some(Rejection::Revoked),
            Some(Reason::Cluster) => Some(Rejection::OtherCluster),
            Some(Reason::Other) => None,
            None if inner.is::<AuthenticationError>() => Some(Rejection::OtherKey),
            None => inner.downcast_ref().copied(),
        }
    }
}

impl WriteHalf {
    /// Sends a request, or queues it if it is large or follows a large one. Requests keep their
    /// order, except that `KeepAlive`, `Visible` and the move of a session overtake the queue.
    pub fn request(&self, request: &Request) -> io::Result<()> {
        let mut frame = Vec::new();
        append(&mut frame, kind::REQUEST, request)?;

        let is_move = |it: &Proposal| matches!(it.command, Command::MoveSession { .. });
        let priority = match request {
            Request::KeepAlive { .. } | Request::Visible { .. } => Priority::Urgent,
            Request::Propose(proposals) if proposals.iter().all(is_move) => Priority::Urgent,
            _ => Priority::Ordered,
        };
        self.send(frame, priority)
    }
}

impl Frames<ReadHalf> {
    #[cfg(feature = "testing")]
    pub fn next_request(&mut self) -> io::Result<Request> {
        self.expect(kind::REQUEST)
    }

    pub fn next_update(&mut self) -> io::Result<Update> {
        self.expect(kind::UPDATE)
    }
}
