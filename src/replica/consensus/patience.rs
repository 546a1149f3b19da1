//! Lets an election take as long as the disks need.
//!
//! A candidate syncs its term before it asks for votes, and each voter syncs before it answers. If
//! that takes longer than the election timeout, every campaign is abandoned or meets a rival. So a
//! replica that knows of an election stops its timer: until its own vote is durable, and then for
//! an *allowance*. The timer's random part runs afterward, and so still separates the candidates.
//!
//! The allowance is twice the wait of the write in progress, which is nothing on a healthy disk. An
//! earlier write does not count: it may have met a stall that is over. Each election that fails
//! also doubles the timeout. Only those that this process has seen count, so a partition or an
//! empty log adds nothing.

use crate::replica::context::Context;
use crate::replica::log::persistence::Persistence;
use crate::util::rules::Rule;
use raft::eraftpb::{Message, MessageType};

/// The election timeout grows to at most 16 times its setting.
const DOUBLINGS_MAX: u32 = 4;

/// What a replica has seen of elections since it last heard a leader.
pub(crate) struct Patience {
    term: u64,
    /// The number of terms that have begun.
    elections: u32,
    /// Whether it has granted a pre-vote in `term`. Only the first stops the timer, because a peer
    /// that hears nothing asks again and again.
    has_granted: bool,
    /// When the allowance began.
    since: Option<u64>,
}

impl Patience {
    pub(crate) fn new(term: u64) -> Patience {
        Patience { term, elections: 0, has_granted: false, since: None }
    }

    /// Looks at a message that Raft is about to send.
    pub(crate) fn on_sent(&mut self, message: &Message, now: u64) {
        let is_grant =
            message.get_msg_type() == MessageType::MsgRequestPreVoteResponse && !message.reject;

        if is_grant && !std::mem::replace(&mut self.has_granted, true) {
            self.since = Some(now);
        }
    }

    /// Notes the election that is under way, if any. Call it at each tick.
    pub(crate) fn update(&mut self, ctx: &Context, disk: &Persistence) {
        let raft = &ctx.raw.raft;
        if raft.state == raft::StateRole::Leader {
            *self = Patience::new(raft.term);
        } else if raft.term > self.term {
            let elections = self.elections.saturating_add(1);
            let since = Some(ctx.now.monotonic);
            *self = Patience { term: raft.term, elections, has_granted: false, since };
        } else if self.since.is_some() && !disk.term_is_durable() {
            self.since = Some(ctx.now.monotonic);
        }
    }

    /// Returns how much longer than on healthy hosts an election may take, in nanoseconds.
    pub(crate) fn allowance(&self, ctx: &Context, disk: &Persistence) -> u64 {
        if !Rule::ElectionsWaitForDisks.holds() {
            return 0;
        }

        let doubled = |times: u32| ((1 << times) - 1) * ctx.config.election_timeout;
        let failed = self.elections.saturating_sub(1).min(DOUBLINGS_MAX);
        let for_disk = 2 * disk.waiting_time(ctx.now.monotonic);
        for_disk.clamp(doubled(failed), doubled(DOUBLINGS_MAX))
    }

    /// Returns whether the election timer must stand still. `agreed_at` is when a majority has
    /// found the leader to have failed, which begins an election too.
    pub(crate) fn stops_timer(
        &self,
        ctx: &Context,
        disk: &Persistence,
        agreed_at: Option<u64>,
    ) -> bool {
        let raft = &ctx.raw.raft;
        // The same timer ends a follower's promise to ignore candidates.
        let has_promised =
            raft.leader_id != raft::INVALID_ID && raft.election_elapsed < raft.election_timeout();
        let is_awaited = |since| ctx.now.monotonic < since + self.allowance(ctx, disk);

        !has_promised && self.since.max(agreed_at).is_some_and(is_awaited)
    }
}
