//! Moves leadership to a replica that reaches both the leader and a peer which the leader does not.
//!
//! That peer would otherwise go offline and lose its sessions over one broken link. It shows its
//! state by asking for votes. A follower that keeps getting such requests while it hears the leader
//! checks that the peer hears it too, and then asks for the leadership.

use crate::replica::PeerMessage;
use crate::replica::context::Context;
use crate::replica::inbound::InboundFilter;
use crate::replica::outbox::Outbox;
use crate::session::signals::UNAWAITED;
use crate::tree::ReplicaId;
use std::collections::BTreeMap;

/// The election timeouts for which a peer must have campaigned.
const STRANDED_AFTER: u64 = 2;
/// After this many election timeouts without a request, it has stopped.
const REQUEST_GAP_MAX: u64 = 3;
/// The session timeouts between two attempts. If no replica reaches all others, leadership moves on
/// and on, and each election postpones the expiry of sessions.
const ATTEMPT_INTERVAL: u64 = 6;

#[derive(Default)]
pub(crate) struct Detour {
    campaigns: BTreeMap<ReplicaId, Campaign>,
    next_attempt: u64,
}

/// The times of a peer's requests for votes.
struct Campaign {
    first: u64,
    last: u64,
}

impl Detour {
    pub(crate) fn on_vote_request(&mut self, ctx: &Context, outbox: &mut Outbox, from: ReplicaId) {
        let now = ctx.now.monotonic;
        let gap_max = REQUEST_GAP_MAX * ctx.config.election_timeout;
        self.campaigns.retain(|_, campaign| now - campaign.last < gap_max);
        self.campaigns.entry(from).or_insert(Campaign { first: now, last: now }).last = now;

        if self.is_due(ctx, from) {
            outbox.send(from, PeerMessage::AskLog { process: UNAWAITED });
        }
    }

    /// Handles a [`PeerMessage::Log`], on a replica that is fit to lead.
    pub(crate) fn on_reply(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        inbound: &InboundFilter,
        from: ReplicaId,
    ) {
        let is_alive = |id: &ReplicaId| inbound.seen_within(ctx, *id, ctx.config.election_timeout);

        if let Some(leader) = ctx.leadership.leader.filter(is_alive)
            && self.is_due(ctx, from)
        {
            ::log::warn!("replica {from} does not hear the leader: asking for the leadership");
            self.next_attempt = ctx.now.monotonic + ATTEMPT_INTERVAL * ctx.config.session_timeout;
            outbox.send(leader, PeerMessage::Lead { id: UNAWAITED, member: ctx.config.id });
        }
    }

    fn is_due(&self, ctx: &Context, peer: ReplicaId) -> bool {
        let is_stranded = |campaign: &Campaign| {
            let since = campaign.first.max(ctx.leadership.since);
            campaign.last >= since + STRANDED_AFTER * ctx.config.election_timeout
        };

        ctx.leadership.leader.is_some_and(|leader| leader != ctx.config.id)
            && ctx.raw.raft.promotable()
            && ctx.now.monotonic >= self.next_attempt
            && self.campaigns.get(&peer).is_some_and(is_stranded)
    }
}
