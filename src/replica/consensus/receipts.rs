//! Tells the sender of a large change when that has reached a majority, before the disks have it.
//!
//! A client bounds the bytes that it has on the network (`session/window.rs`). If it had only the
//! commit to go by, it would take slow disks for a slow link. So a follower whose disk is behind
//! reports how far it has received the log, and the leader passes that on to the sessions.
//!
//! Both do so only at a tick. With fast disks the commit comes first, and nothing is sent.

use crate::replica::PeerMessage;
use crate::replica::context::Context;
use crate::replica::log::persistence::Persistence;
use crate::replica::outbox::Outbox;
use crate::session::LARGE_BYTES;
use crate::session::signals::Receipt;
use crate::tree::{ReplicaId, SessionId, Zxid, entry};
use raft::eraftpb::Entry;
use std::collections::{BTreeMap, VecDeque};

/// The state of one leader's term; reset when the leader changes.
#[derive(Default)]
pub(crate) struct Receipts {
    /// On the leader: the large entries that have not reached a majority, oldest first.
    in_transit: VecDeque<LargeEntry>,
    /// On the leader: how far each follower has received the log.
    received: BTreeMap<ReplicaId, Zxid>,
    /// On a follower: the last index that it has reported.
    reported: Zxid,
}

struct LargeEntry {
    index: Zxid,
    session: SessionId,
    sequence: u64,
}

impl From<Receipt> for PeerMessage {
    fn from(receipt: Receipt) -> PeerMessage {
        receipt.encode(|term, zxid, end, filler| PeerMessage::Discharge { term, zxid, end, filler })
    }
}

impl Receipts {
    /// Notes the large ones among the entries that the leader is about to append.
    pub(crate) fn on_append(&mut self, ctx: &Context, entries: &[Entry]) {
        let indexes = ctx.raw.raft.raft_log.last_index() + 1..;

        for (index, entry) in indexes.zip(entries).filter(|(_, it)| it.data.len() > LARGE_BYTES) {
            if let Some((session, sequence)) = entry::sender(&entry.data) {
                self.in_transit.push_back(LargeEntry { index, session, sequence });
            }
        }
    }

    /// Forgets the entries that Raft has refused to append.
    pub(crate) fn on_dropped(&mut self, ctx: &Context) {
        self.in_transit.retain(|entry| entry.index <= ctx.raw.raft.raft_log.last_index());
    }

    pub(crate) fn on_received(&mut self, ctx: &Context, from: ReplicaId, term: u64, index: Zxid) {
        if ctx.leads_in(term) {
            self.received.insert(from, index);
        }
    }

    /// Returns whether this leader is sending a large entry.
    pub(crate) fn is_sending(&self) -> bool {
        !self.in_transit.is_empty()
    }

    /// Tells the leader how far this follower has the log, if much of that waits for its disk.
    pub(crate) fn report(&mut self, ctx: &Context, outbox: &mut Outbox, disk: &Persistence) {
        let Some(leader) = ctx.leadership.leader else { return };
        let raft = &ctx.raw.raft;
        let index = raft.raft_log.last_index();

        if disk.backlog_bytes() > LARGE_BYTES
            && index > self.reported
            && raft.raft_log.last_term() == raft.term
        {
            self.reported = index;
            outbox.send(leader, Receipt::Log { term: raft.term, index }.into());
        }
    }

    /// Returns the last sequence number of each session that has reached a majority since the last
    /// call, and is not committed.
    pub(crate) fn take_arrived(&mut self, ctx: &Context) -> BTreeMap<SessionId, u64> {
        let raft = &ctx.raw.raft;
        let has_arrived = |entry: &LargeEntry| {
            let holders = raft.prs().iter().filter(|(id, progress)| {
                let received = self.received.get(&ReplicaId(**id)).copied().unwrap_or(0);
                **id == raft.id || progress.matched.max(received) >= entry.index
            });
            raft.prs().has_quorum(&holders.map(|(id, _)| *id).collect())
        };

        let mut arrived = BTreeMap::new();
        while let Some(first) = self.in_transit.front() {
            if first.index > raft.raft_log.committed {
                if !has_arrived(first) {
                    break;
                }
                arrived.insert(first.session, first.sequence);
            }
            self.in_transit.pop_front();
        }
        arrived
    }
}
