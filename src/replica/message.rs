//! The messages exchanged between replicas.

use crate::tree::{Incarnation, Ino, Level, Member, Proposal, ReplicaId, SessionId, Stamp, Zxid};
use bincode::{Decode, Encode};
use raft::eraftpb::MessageType;

/// A message between replicas, encoded with bincode in a checksummed frame.
///
/// A variant's position is its tag on the wire, so the order must not change.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum PeerMessage {
    /// A protobuf-encoded Raft message other than `MsgSnapshot`.
    Raft(Vec<u8>),
    /// A protobuf-encoded `MsgSnapshot`, which has only metadata. The tree at `index` is sent
    /// first, over the bulk channel. Once that is verified and durable, the receiver steps
    /// [`super::Input::SnapshotArrived`] with `message`.
    Snapshot { index: Zxid, term: u64, message: Vec<u8> },
    /// Proposals of the sender's sessions, for the leader to timestamp and append.
    Forward(Vec<Proposal>),
    /// Renews sessions of the sender. `sent` is its monotonic time and is echoed in the reply.
    KeepAlive { sessions: Vec<SessionId>, sent: u64 },
    /// Acknowledges a keep-alive. The leader sends it only after a quorum has confirmed its
    /// leadership since the keep-alive arrived.
    KeepAliveAck { sessions: Vec<SessionId>, sent: u64 },
    /// All changes up to `zxid` are visible on the sender's mounts. `Zxid::MAX` means that the
    /// sender is stopping and no longer serves reads.
    Visible { zxid: Zxid },
    /// The sender's state hash at `zxid`. From the leader, it also requests the receiver's.
    Digest { zxid: Zxid, digest: u64 },
    /// Forwards a request to add a member to the leader. `id` is echoed in the reply.
    Join {
        id: u64,
        name: String,
        address: String,
        incarnation: Incarnation,
        /// The highest feature level that the new member supports.
        level: Level,
    },
    /// Forwards a request to remove a member to the leader.
    Leave { id: u64, member: ReplicaId },
    /// The leader's reply to a forwarded membership request.
    MemberAnswer { id: u64, result: Result<Vec<Member>, String> },
    /// Tells a removed replica that its vote is no longer needed and that it may stop.
    Removed,
    /// Asks whether the sender may stop. Its removal is at or before index `applied`.
    MayStop { applied: Zxid },
    /// The sender's wall clock.
    Clock { wall: Stamp },
    /// Forwards a request to transfer leadership to `member`.
    Lead { id: u64, member: ReplicaId },
    /// Requests the receiver's term and log end, for rollback recovery. `process` is echoed in the
    /// reply.
    AskLog { process: u64 },
    /// The reply to [`PeerMessage::AskLog`]: the sender's term and the position of its last entry.
    Log { process: u64, term: u64, log_term: u64, index: u64 },
    /// Reports that the leader of `term` has failed, with the position of the sender's last entry.
    LeaderLost { term: u64, log_term: u64, index: u64 },
    /// The entry at `zxid` is visible on the sender's mounts. `term` is 0.
    Pledge { term: u64, zxid: Zxid },
    /// Unused, like the next two. They keep their tags, which the golden frames pin.
    Stand { term: u64, zxid: Zxid, file: Ino },
    /// Unused.
    Recall { term: u64, zxid: Zxid },
    /// Unused.
    Discharge { term: u64, zxid: Zxid, end: Zxid, filler: Vec<u8> },
}

impl PeerMessage {
    /// Returns whether this is a heartbeat, a keep-alive, a read index request or the answer to
    /// one. These may overtake all other messages. Observers judge a replica by its barriers.
    pub(crate) fn is_urgent(&self) -> bool {
        /// The protobuf tag of `msg_type`, the first field of a raft message.
        const TYPE_TAG: u8 = 8;
        const URGENT: [MessageType; 4] = [
            MessageType::MsgHeartbeat,
            MessageType::MsgHeartbeatResponse,
            MessageType::MsgReadIndex,
            MessageType::MsgReadIndexResp,
        ];
        match self {
            PeerMessage::KeepAlive { .. } | PeerMessage::KeepAliveAck { .. } => true,
            PeerMessage::Raft(bytes) => {
                URGENT.iter().any(|kind| bytes.starts_with(&[TYPE_TAG, *kind as u8]))
            }
            _ => false,
        }
    }

    /// Returns the approximate size in bytes, in memory and on the wire.
    pub fn weight(&self) -> usize {
        64 + match self {
            PeerMessage::Raft(bytes) | PeerMessage::Discharge { filler: bytes, .. } => bytes.len(),
            PeerMessage::Forward(proposals) => proposals.iter().map(Proposal::weight).sum(),
            _ => 0,
        }
    }
}
