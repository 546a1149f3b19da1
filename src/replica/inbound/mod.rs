//! The filter that peer messages pass before Raft or any other part sees them.
//!
//! It also records when each peer was last heard from, which the other parts use to judge whether
//! a peer is alive.

pub(crate) mod authorize;
pub(crate) mod incarnation;
mod log_limit;
mod term_bounds;
pub(crate) mod validate;

use super::PeerMessage;
use super::context::Context;
use crate::tree::{ReplicaId, zxid_at};
use authorize::{Sender, authorize_message};
use log_limit::PeerWarnings;
use raft::eraftpb::Message;
use std::collections::BTreeMap;
use term_bounds::TermBounds;
use validate::MessageVerdict;

/// Authorizes and validates peer messages, and tracks which peers are active.
pub(crate) struct InboundFilter {
    bounds: TermBounds,
    warnings: PeerWarnings,
    /// When the last message from each peer arrived.
    last_seen: BTreeMap<ReplicaId, u64>,
    /// Vote responses that arrived before the local log was durable.
    deferred_votes: BTreeMap<ReplicaId, Message>,
}

impl InboundFilter {
    pub(crate) fn new(local_id: ReplicaId) -> InboundFilter {
        let (warnings, last_seen, deferred_votes) = Default::default();
        InboundFilter { bounds: TermBounds::new(local_id.0), warnings, last_seen, deferred_votes }
    }

    /// Returns whether `from` may send `message`. Records the peer as active if so, and logs a
    /// warning if not.
    pub(crate) fn admit(&mut self, ctx: &Context, from: ReplicaId, message: &PeerMessage) -> bool {
        let sender = Sender {
            member: ctx.raw.raft.prs().get(from.0).is_some(),
            is_leader: ctx.leadership.leader == Some(from),
        };
        if let Err(reason) = authorize_message(message, sender) {
            // A replica that has just joined has yet to apply the membership.
            if ctx.raw.raft.prs().get(ctx.raw.raft.id).is_some() {
                self.ignore(ctx, from, reason);
            }
            return false;
        }
        self.last_seen.insert(from, ctx.now.monotonic);
        true
    }

    /// Returns what to do with a Raft message. `writing` is whether a persist job is outstanding.
    pub(crate) fn validate(
        &self,
        ctx: &Context,
        writing: bool,
        from: ReplicaId,
        message: &Message,
    ) -> MessageVerdict {
        validate::validate(&ctx.raw, &self.bounds, writing, from, message)
    }

    /// Returns what to do with a `MsgSnapshot` whose data has arrived.
    pub(crate) fn validate_snapshot(
        &self,
        ctx: &Context,
        from: ReplicaId,
        message: &Message,
    ) -> MessageVerdict {
        validate::validate_snapshot(&ctx.raw, &self.bounds, from, message)
    }

    /// Raises the highest accepted term as time passes.
    pub(crate) fn update_bounds(&mut self, ctx: &Context) {
        self.bounds.update(ctx.raw.raft.term, ctx.now.monotonic, ctx.config.heartbeat);
        self.bounds.skip_target = zxid_at(ctx.now.wall);
    }

    pub(crate) fn accepts_term(&self, term: u64) -> bool {
        self.bounds.accepts_term(term)
    }

    /// Keeps a vote response until the next disk write. Only each sender's latest one matters.
    pub(crate) fn defer_vote(&mut self, from: ReplicaId, message: Message) {
        self.deferred_votes.insert(from, message);
    }

    pub(crate) fn take_deferred_votes(&mut self) -> BTreeMap<ReplicaId, Message> {
        std::mem::take(&mut self.deferred_votes)
    }

    /// Logs a rate-limited warning about a peer.
    pub(crate) fn warn(&mut self, ctx: &Context, peer: ReplicaId, text: &str) {
        self.warnings.warn(peer, text, ctx.now.monotonic);
    }

    /// Logs why a message of `from` is ignored.
    pub(crate) fn ignore(&mut self, ctx: &Context, from: ReplicaId, reason: &str) {
        self.warn(ctx, from, &format!("ignoring a message: {reason}"));
    }

    /// Returns whether a message from `id` arrived in the last `limit` nanoseconds.
    pub(crate) fn seen_within(&self, ctx: &Context, id: ReplicaId, limit: u64) -> bool {
        self.silence_of(ctx, id).is_some_and(|silence| silence <= limit)
    }

    /// Returns the nanoseconds since the last message from `id`.
    pub(crate) fn silence_of(&self, ctx: &Context, id: ReplicaId) -> Option<u64> {
        self.last_seen.get(&id).map(|at| ctx.now.monotonic.saturating_sub(*at))
    }

    /// Treats a peer as inactive until its next message.
    pub(crate) fn mark_inactive(&mut self, peer: ReplicaId) {
        self.last_seen.remove(&peer);
    }
}
