//! The signals that travel in fields which were meant for something else.
//!
//! These stay for as long as 0.1.9 is a peer, because it sends and expects them. Add none: a new
//! signal gets a variant of its own in the messages, at a new feature level.
//!
//! Only this module knows the values, and `tests/golden/signals.txt` pins them. Numbers in a
//! context have 8 bytes, little-endian.
//!
//! | Signal | Field | Value |
//! |---|---|---|
//! | [`Holders`] | `commit_term` of an append or heartbeat; `context` of a vote | One bit each |
//! | [`RaftSignal::Offer`] | `context` of an empty append | The byte 3 |
//! | [`RoundId`], [`LeaseMark`] | `context` of a read index request | Three numbers, one byte |
//! | [`Position::Nowhere`] | The index of `Visible` and `Follow` | 2^64 - 1 |
//! | [`Pledged::Visible`] | `term` of `Pledge` | 0 |
//! | [`UNAWAITED`] | The id of `AskLog` and `Lead` | 2^64 - 1 |
//! | [`BarrierId`] | The id of an observer's barrier | 0; the highest bit |
//! | [`InterestReply`] | The id of the reply to `Interest` | 2^64 - 1 to 2^64 - 4 |
//! | [`Checkpoint`] | The same | 2^63 plus the index |

use crate::tree::{ReplicaId, Zxid};
use raft::eraftpb::{Message, MessageType};

/// The id of a replica's request for whose answer no caller waits.
pub(crate) const UNAWAITED: u64 = u64::MAX;

/// The replicas that may hold a read lease. Those that share a bit only make writers wait longer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Holders(u64);

impl Holders {
    pub const ALL: Holders = Holders(u64::MAX);

    pub fn of(replica: ReplicaId) -> Holders {
        Holders(1 << (replica.0 % 64))
    }

    pub fn union(self, other: Holders) -> Holders {
        Holders(self.0 | other.0)
    }

    pub fn without(self, other: Holders) -> Holders {
        Holders(self.0 & !other.0)
    }

    pub fn may_have(self, replica: ReplicaId) -> bool {
        self.union(Holders::of(replica)) == self
    }
}

/// What a Raft message says besides its meaning in Raft.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum RaftSignal {
    /// The holders of leases that a leader knows.
    LeaderKnows(Holders),
    /// The holders of leases that a voter has heard of.
    VoterKnows(Holders),
    /// The entry at the message's index is durable on the leader.
    Offer,
}

impl RaftSignal {
    const OFFER: &[u8] = &[3];

    pub fn of(message: &Message) -> Option<RaftSignal> {
        let known = RaftSignal::LeaderKnows(Holders(message.commit_term));
        let number = message.context[..].try_into().map(u64::from_le_bytes).ok();

        match message.get_msg_type() {
            MessageType::MsgHeartbeat => Some(known),
            MessageType::MsgAppend if message.context.is_empty() => Some(known),
            MessageType::MsgAppend if message.entries.is_empty() => {
                (message.context == RaftSignal::OFFER).then_some(RaftSignal::Offer)
            }
            MessageType::MsgRequestVoteResponse => {
                Some(RaftSignal::VoterKnows(number.map_or(Holders::ALL, Holders)))
            }
            _ => None,
        }
    }

    pub fn attach_to(self, message: &mut Message) {
        match self {
            RaftSignal::LeaderKnows(holders) => message.commit_term = holders.0,
            RaftSignal::VoterKnows(Holders(number)) => {
                message.context = number.to_le_bytes().to_vec().into();
            }
            RaftSignal::Offer => message.context = RaftSignal::OFFER.into(),
        }

        debug_assert_eq!(RaftSignal::of(message), Some(self), "the message can carry the signal");
    }
}

/// How far a host shows, or has, the log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Position {
    At(Zxid),
    /// It serves no reads and wants no entries, because it stops or only tests a replica.
    Nowhere,
}

impl Position {
    pub fn decode(index: Zxid) -> Position {
        if index == Zxid::MAX { Position::Nowhere } else { Position::At(index) }
    }

    pub fn encode(self) -> Zxid {
        match self {
            Position::At(index) => index,
            Position::Nowhere => Zxid::MAX,
        }
    }
}

/// What a `Pledge` says of its entry.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Pledged {
    /// Unused, and ignored.
    EarlyAck { term: u64 },
    /// This entry is visible on the sender's mounts, although an earlier one is not.
    Visible,
}

impl Pledged {
    /// Nobody leads in term 0.
    pub fn decode(term: u64) -> Pledged {
        if term == 0 { Pledged::Visible } else { Pledged::EarlyAck { term } }
    }

    pub fn encode(self) -> u64 {
        match self {
            Pledged::EarlyAck { term } => term,
            Pledged::Visible => 0,
        }
    }
}

/// The id of an observer's barrier, which the reply repeats.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct BarrierId {
    pub request: u64,
    /// Asks for a read lease. A replica that grants none clears this in its reply.
    pub has_lease: bool,
}

impl BarrierId {
    /// The barrier with which an observer tests its replica. Requests are numbered from 1.
    pub const PROBE: BarrierId = BarrierId { request: 0, has_lease: false };

    pub fn decode(id: u64) -> BarrierId {
        BarrierId { request: id << 1 >> 1, has_lease: id >> 63 == 1 }
    }

    pub fn encode(self) -> u64 {
        self.request | u64::from(self.has_lease) << 63
    }
}

/// The digest of a replica's tree at an index.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Checkpoint {
    pub zxid: Zxid,
    pub digest: u64,
}

/// Why a replica does not hear from a peer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Silence {
    Unexplained,
    MissedRotation,
}

/// What a replica tells an observer with a reply to `Interest`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum InterestReply {
    Answer {
        id: u64,
        as_of: Option<Zxid>,
    },
    /// The observer keeps delaying writers by this many nanoseconds.
    Delays(u64),
    /// The observer should move to this replica.
    MoveTo(ReplicaId),
    /// The replica hears from this peer again.
    PeerUp(ReplicaId),
    /// It does not hear from this peer. At the start of a connection, all count as up.
    PeerDown(ReplicaId),
    /// That is because the peer has missed a key rotation, until the next signal about it.
    PeerMissedRotation(ReplicaId),
    /// The observer's tree must have this digest once it has reached this index.
    Checkpoint(Checkpoint),
}

impl InterestReply {
    const DELAYS: u64 = u64::MAX;
    const MOVE_TO: u64 = u64::MAX - 1;
    const PEER_UP: u64 = u64::MAX - 2;
    const PEER_DOWN: u64 = u64::MAX - 3;
    const PEER_MISSED_ROTATION: u64 = u64::MAX - 4;
    const CHECKPOINT: u64 = 1 << 63;

    pub fn decode(id: u64, as_of: Option<Zxid>) -> InterestReply {
        match (id, as_of) {
            (InterestReply::DELAYS, Some(delay)) => InterestReply::Delays(delay),
            (InterestReply::MOVE_TO, Some(replica)) => InterestReply::MoveTo(ReplicaId(replica)),
            (InterestReply::PEER_UP, Some(peer)) => InterestReply::PeerUp(ReplicaId(peer)),
            (InterestReply::PEER_DOWN, Some(peer)) => InterestReply::PeerDown(ReplicaId(peer)),
            (InterestReply::PEER_MISSED_ROTATION, Some(peer)) => {
                InterestReply::PeerMissedRotation(ReplicaId(peer))
            }
            (InterestReply::CHECKPOINT.., Some(digest)) => {
                let zxid = id - InterestReply::CHECKPOINT;
                InterestReply::Checkpoint(Checkpoint { zxid, digest })
            }
            _ => InterestReply::Answer { id, as_of },
        }
    }

    /// Passes the two fields to `message`.
    pub fn encode<T>(self, message: impl FnOnce(u64, Option<Zxid>) -> T) -> T {
        match self {
            InterestReply::Answer { id, as_of } => message(id, as_of),
            InterestReply::Delays(delay) => message(InterestReply::DELAYS, Some(delay)),
            InterestReply::MoveTo(replica) => message(InterestReply::MOVE_TO, Some(replica.0)),
            InterestReply::PeerUp(peer) => message(InterestReply::PEER_UP, Some(peer.0)),
            InterestReply::PeerDown(peer) => message(InterestReply::PEER_DOWN, Some(peer.0)),
            InterestReply::PeerMissedRotation(peer) => {
                message(InterestReply::PEER_MISSED_ROTATION, Some(peer.0))
            }
            InterestReply::Checkpoint(Checkpoint { zxid, digest }) => {
                message(InterestReply::CHECKPOINT | zxid, Some(digest))
            }
        }
    }
}

/// The start of a read index request's context, which the leader echoes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct RoundId {
    pub replica: ReplicaId,
    pub process: u64,
    pub number: u64,
}

/// The optional last byte of that context.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum LeaseMark {
    Take = 1,
    /// The process holds no read lease, and will take none.
    Return = 2,
}

impl RoundId {
    pub fn encode(self, mark: Option<LeaseMark>) -> Vec<u8> {
        let words = [self.replica.0, self.process, self.number];
        words.into_iter().flat_map(u64::to_le_bytes).chain(mark.map(|mark| mark as u8)).collect()
    }

    pub fn decode(context: &[u8]) -> Option<RoundId> {
        let words: &[[u8; 8]; 3] = context.as_chunks().0.first_chunk()?;
        let [replica, process, number] = words.map(u64::from_le_bytes);
        Some(RoundId { replica: ReplicaId(replica), process, number })
    }
}

impl LeaseMark {
    pub fn of(context: &[u8]) -> Option<LeaseMark> {
        let (_, rest) = context.as_chunks::<8>();
        [LeaseMark::Take, LeaseMark::Return].into_iter().find(|mark| rest == [*mark as u8])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protobuf::Message as _;

    fn raft_lines() -> [String; 4] {
        let holders = Holders::of(ReplicaId(1)).union(Holders::of(ReplicaId(66)));
        let signals = [
            (MessageType::MsgAppend, RaftSignal::LeaderKnows(holders)),
            (MessageType::MsgHeartbeat, RaftSignal::LeaderKnows(holders)),
            (MessageType::MsgRequestVoteResponse, RaftSignal::VoterKnows(holders)),
            (MessageType::MsgAppend, RaftSignal::Offer),
        ];

        signals.map(|(kind, signal)| {
            let mut message = Message::default();
            message.set_msg_type(kind);
            signal.attach_to(&mut message);

            let decoded = RaftSignal::of(&message).unwrap();
            format!("{decoded:?}: {:?}", message.write_to_bytes().unwrap())
        })
    }

    /// U4: each line has a decoded signal, and its encoding.
    #[test]
    fn signals_keep_their_encodings() {
        let mut lines = Vec::from(raft_lines());

        let round = RoundId { replica: ReplicaId(1), process: 2, number: 3 };
        for mark in [None, Some(LeaseMark::Take), Some(LeaseMark::Return)] {
            let context = round.encode(mark);
            assert_eq!(RoundId::decode(&context), Some(round));
            lines.push(format!("{:?}: {context:?}", LeaseMark::of(&context)));
        }

        let index = Position::Nowhere.encode();
        let term = Pledged::Visible.encode();
        lines.push(format!("{:?}: {index:x}", Position::decode(index)));
        lines.push(format!("{:?}: {term:x}", Pledged::decode(term)));
        lines.push(format!("UNAWAITED: {UNAWAITED:x}"));

        for id in [BarrierId::PROBE, BarrierId { request: 7, has_lease: true }] {
            lines.push(format!("{:?}: {:x}", BarrierId::decode(id.encode()), id.encode()));
        }
        for reply in [
            InterestReply::Delays(9),
            InterestReply::MoveTo(ReplicaId(2)),
            InterestReply::PeerUp(ReplicaId(2)),
            InterestReply::PeerDown(ReplicaId(2)),
            InterestReply::Checkpoint(Checkpoint { zxid: 7, digest: 9 }),
        ] {
            let fields = reply.encode(|id, as_of| format!("{id:x} {as_of:?}"));
            lines.push(format!("{:?}: {fields}", reply.encode(InterestReply::decode)));
        }

        let golden = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/signals.txt"));
        assert_eq!(lines, Vec::from_iter(golden.lines()));
    }
}
