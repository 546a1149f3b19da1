//! The calls by which a driver takes and ends read leases. [`super::Input`] is released, and cannot
//! gain them as variants.

use super::log::persistence::encode_message;
use super::{ClientId, Moment, PeerMessage, Replica};
use crate::session::signals::{LeaseMark, RoundId};
use crate::tree::ReplicaId;
use raft::eraftpb::{Entry, Message, MessageType};

impl Replica {
    /// Starts the barrier `id`. Returns whether its success gives the client's mount a read lease.
    pub(crate) fn request_read_lease(&mut self, now: Moment, client: ClientId, id: u64) -> bool {
        self.advance_clock(now);

        let is_granted = self.coherence.grant_lease(client, self.ctx.now.monotonic);
        self.on_barrier(id, is_granted);
        is_granted
    }

    /// Honors the leases that a crashed predecessor may have granted. Call it before any step.
    pub(crate) fn inherit_read_leases(&mut self, now: Moment) {
        self.coherence.inherit_leases(now.monotonic);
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
