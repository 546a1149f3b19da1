//! Lets a follower commit an entry without waiting for the leader's commit index.
//!
//! With two or three voters, the leader and one follower are a quorum. Once an entry of the current
//! term is durable on the leader, the leader sends each such follower an *offer*. The follower
//! commits the entry as soon as it is durable there too: a quorum then has stored it in the term
//! that created it, which is Raft's commit rule. This saves followers one round trip.
//!
//! A follower can now be ahead of the leader, so two rules apply:
//!
//! * A barrier gets its read index only after the leader has committed every entry that it had
//!   offered when the barrier arrived. A follower may have acknowledged those to a caller already.
//! * The leader applies changes of membership and of its session table before it offers any later
//!   entry, because it judges the followers' messages by them.
//!
//! An offer is an empty append with [`RaftSignal::Offer`], and its `index` is the offered entry.

use super::read_index::{ReadIndexQueue, ReadRequest};
use crate::replica::context::Context;
use crate::replica::log::persistence::encode_message;
use crate::replica::membership::Membership;
use crate::replica::outbox::Outbox;
use crate::session::signals::RaftSignal;
use crate::tree::{ReplicaId, Zxid};
use crate::util::rules::Rule;
use raft::ProgressState;
use raft::eraftpb::{Entry, Message, MessageType};

/// Offers start when commits follow the leader's own write by this much, nanoseconds. On a faster
/// network the additional message costs more than it saves.
const COMMIT_LAG_MIN: u64 = 700_000;
/// A larger batch is not offered, so that barriers do not wait for its transfer.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// Followers repeat the read index requests that are dropped beyond this number.
const DEFERRED_READS_MAX: usize = 1024;

/// The state of one leader's term; reset when the leader changes.
#[derive(Default)]
pub(crate) struct EarlyCommit {
    /// On the leader: the last entry that it has offered.
    offered: Zxid,
    /// On the leader: nothing is offered until this entry is applied.
    excluded: Zxid,
    /// On the leader: the entry whose commit is being timed.
    sample: Option<Sample>,
    /// On the leader: the last sample took at least [`COMMIT_LAG_MIN`].
    is_worthwhile: bool,
    /// On the leader: read index requests of followers, each with the entry that it waits for.
    deferred_reads: Vec<(Zxid, Message)>,
    /// On a follower: the last entry that its leader has offered.
    received: Zxid,
}

#[derive(Clone, Copy)]
struct Sample {
    index: Zxid,
    durable_at: u64,
}

/// Returns whether a batch is small enough to be offered.
pub(super) fn is_small(batch: &[Entry]) -> bool {
    batch.iter().map(|entry| entry.data.len()).sum::<usize>() <= BATCH_BYTES_MAX
}

impl EarlyCommit {
    /// Suspends offers until the entry at `index` is applied.
    pub(crate) fn exclude(&mut self, index: Zxid) {
        self.excluded = index;
    }

    /// Measures the delay from the leader's disk write to the commit, one entry at a time.
    fn measure(&mut self, durable: Zxid, committed: Zxid, now: u64) {
        if let Some(sample) = self.sample.take_if(|sample| sample.index <= committed) {
            self.is_worthwhile = now - sample.durable_at >= COMMIT_LAG_MIN;
        }
        if durable > committed {
            self.sample.get_or_insert(Sample { index: durable, durable_at: now });
        }
    }

    /// Offers the last durable entry to each follower that forms a quorum with this leader.
    pub(crate) fn offer(&mut self, ctx: &Context, outbox: &mut Outbox, members: &Membership) {
        let raft = &ctx.raw.raft;
        let (durable, committed) = (raft.raft_log.persisted, raft.raft_log.committed);
        self.measure(durable, committed, ctx.now.monotonic);
        let durable =
            if Rule::OffersFollowSync.holds() { durable } else { raft.raft_log.last_index() };
        let is_due = self.is_worthwhile && durable > committed.max(self.offered);
        if !is_due
            || ctx.applied < self.excluded
            || raft.has_pending_conf()
            || !raft.commit_to_current_term()
        {
            return;
        }
        for peer in ctx.peers() {
            if completes_quorum(ctx, members, peer, durable) {
                let mut offer = Message::default();
                offer.set_msg_type(MessageType::MsgAppend);
                (offer.from, offer.to) = (ctx.config.id.0, peer.0);
                (offer.term, offer.log_term) = (ctx.raw.raft.term, ctx.raw.raft.term);
                (offer.index, offer.commit) = (durable, committed);
                RaftSignal::Offer.attach_to(&mut offer);
                let (to, message) = encode_message(offer);
                outbox.send(to, message);
                self.offered = durable;
            }
        }
    }

    /// Consumes an offer, and a read index request that has to wait. Returns any other message.
    pub(crate) fn intercept(&mut self, ctx: &Context, message: Message) -> Option<Message> {
        let raft = &ctx.raw.raft;
        match (message.get_msg_type(), self.uncommitted_offer(ctx)) {
            (MessageType::MsgAppend, _)
                if RaftSignal::of(&message) == Some(RaftSignal::Offer)
                    && (message.from, message.term) == (raft.leader_id, raft.term) =>
            {
                self.received = self.received.max(message.index);
            }
            (MessageType::MsgReadIndex, Some(offered)) => {
                if self.deferred_reads.len() < DEFERRED_READS_MAX {
                    self.deferred_reads.push((offered, message));
                }
            }
            _ => return Some(message),
        }
        None
    }

    /// Starts a barrier of this replica or of one of its observers.
    pub(crate) fn start_barrier(
        &self,
        ctx: &Context,
        reads: &mut ReadIndexQueue,
        id: u64,
        is_lease: bool,
    ) {
        let barrier = ReadRequest::Barrier { id, since: ctx.now.monotonic, is_lease };
        match self.uncommitted_offer(ctx) {
            Some(offered) => reads.defer(offered, barrier),
            None => reads.push(barrier),
        }
    }

    /// Returns the last offered entry, if followers may have committed it and the leader has not.
    fn uncommitted_offer(&self, ctx: &Context) -> Option<Zxid> {
        let is_uncommitted = self.offered > ctx.raw.raft.raft_log.committed;
        (is_uncommitted && Rule::BarriersWaitBehindOffers.holds()).then_some(self.offered)
    }

    /// Returns the last entry that the leader has offered to this follower.
    pub(crate) fn received_offer(&self) -> Zxid {
        self.received
    }

    /// Removes and returns the followers' read index requests whose entry is now committed.
    pub(crate) fn take_resumed_reads(&mut self, committed: Zxid) -> Vec<Message> {
        let due = self.deferred_reads.extract_if(.., |(index, _)| *index <= committed);
        due.map(|(_, request)| request).collect()
    }
}

/// Returns whether the entry was sent to `peer`, and its acknowledgment would commit it.
fn completes_quorum(ctx: &Context, members: &Membership, peer: ReplicaId, index: Zxid) -> bool {
    let tracker = ctx.raw.raft.prs();
    let was_sent = tracker.get(peer.0).is_some_and(|progress| {
        progress.state == ProgressState::Replicate && progress.next_idx > index
    });
    was_sent
        && members.counts_toward_quorum(peer)
        && tracker.has_quorum(&[ctx.config.id.0, peer.0].into_iter().collect())
}
