//! What a driver needs to know about the read leases that this replica has granted.

use super::log::persistence::encode_message;
use super::{ClientId, Moment, PeerMessage, Replica};
use crate::session::signals::{LeaseMark, RoundId};
use crate::tree::ReplicaId;
use raft::eraftpb::{Entry, Message, MessageType};

impl Replica {
    /// Returns whether [`super::Input::ReadLease`] gives this client a lease.
    pub(crate) fn grants_read_lease(&self, client: ClientId) -> bool {
        self.coherence.may_lease(client)
    }

    pub(crate) fn has_observer_leases(&self, now: Moment) -> bool {
        self.coherence.has_observer_leases(now.monotonic)
    }

    /// Returns the nanoseconds until the last lease of this replica's mounts and observers ends.
    pub(crate) fn read_leases_left(&self, now: Moment) -> u64 {
        self.coherence.leased_until().saturating_sub(now.monotonic)
    }

    /// Returns the last message of a stopping replica, after which no writer waits for its leases.
    pub(crate) fn return_read_leases(&self, now: Moment) -> Option<(ReplicaId, PeerMessage)> {
        assert_eq!(self.read_leases_left(now), 0, "only leases that have ended are returned");
        let replica = self.ctx.config.id;
        let leader = self.ctx.leadership.leader.filter(|leader| *leader != replica)?;

        let round = RoundId { replica, process: self.ctx.process_id, number: 0 };
        let data = round.encode(Some(LeaseMark::Return)).into();
        let mut message = Message { from: replica.0, to: leader.0, ..Message::default() };
        message.set_msg_type(MessageType::MsgReadIndex);
        message.entries.push(Entry { data, ..Entry::default() });
        Some(encode_message(message))
    }
}
