//! Timer-driven work, run on each [`super::Input::Tick`].

use super::consensus::{fast_failover, propose};
use super::health::StallAction;
use super::inbound::validate;
use super::membership::changes::LeaderAction;
use super::membership::plan::MemberChange;
use super::{Replica, rng, start};
use crate::tree::{Command, ReplicaId, entry};
use raft::eraftpb::{Message, MessageType};

/// The longest rest, in nanoseconds. Some timers do not grow with the heartbeat.
const REST_MAX: u64 = 150_000_000;

impl Replica {
    pub(super) fn tick(&mut self) {
        if let Some(recovered) = self.recovery.tick(&self.ctx, &mut self.outbox) {
            self.adopt_term(recovered);
        }
        self.monitor.update(&self.ctx, self.persistence.stall(self.ctx.now.monotonic));
        self.campaign_after_skip();
        self.patience.update(&self.ctx, &self.persistence);
        self.tick_raft();
        self.observe_leader();
        self.failover.check_silence(&self.ctx, &self.inbound);
        self.tick_failover();
        self.tick_sessions();
        self.balance_observers();
        self.levels.tick(&self.ctx, &mut self.outbox, &self.inbound);
        self.watermarks.tick(&self.ctx, &mut self.outbox);
        self.coherence.tick(&self.ctx, &mut self.outbox);
        self.proposer.broadcast_clock(&self.ctx, &mut self.outbox);
        self.expire(self.ctx.is_leader_overdue());
        if self.ctx.leadership.is_local {
            self.sessions.expire(self.ctx.now.monotonic, &mut self.outbox);
            self.proposer.propose_deferred_work(&self.ctx, &mut self.outbox);
            self.divergence.start_vote(&self.ctx, &mut self.outbox);
            self.change_members();
            self.resign();
        } else if let Some(leader) = self.ctx.leadership.leader {
            self.members.forward_requests(&self.ctx, &mut self.outbox, leader);
        }
        self.members.ask_to_stop(&self.ctx, &mut self.outbox);
        self.check_divergence();
    }

    /// Returns for how many nanoseconds an idle replica needs no tick after the one just made.
    ///
    /// A leader waits for its next heartbeat. A follower ticks when that arrives, so its own timer
    /// only has to notice a missing one. One burst of messages thus does all of an interval's work.
    pub(crate) fn begin_rest(&mut self) -> Option<u64> {
        let heartbeat = self.ctx.config.heartbeat;
        let leader = self.ctx.leadership.leader.filter(|_| self.coherence.is_idle())?;

        let rest = if self.ctx.leadership.is_local {
            self.next_tick.saturating_sub(self.ctx.now.monotonic)
        } else {
            (heartbeat * 3 / 2).checked_sub(self.inbound.silence_of(&self.ctx, leader)?)?
        };

        self.coherence.begin_rest();
        Some(rest.min(REST_MAX))
    }

    /// Opens and renews the sessions of local clients, as long as this replica can serve them.
    fn tick_sessions(&mut self) {
        if self.health().cannot_apply {
            return;
        }

        let may_open = self.levels.allows_sessions(&self.ctx);
        let sessions = self.clients.tick(&self.ctx, &mut self.outbox, may_open);
        if !sessions.is_empty() {
            self.send_keep_alive(sessions, self.ctx.now.monotonic);
        }
    }

    /// Passes observers on to the peers that are in sync, while there is a leader.
    fn balance_observers(&mut self) {
        if !self.balancer.is_due(&self.ctx) {
            return;
        }

        let Replica { ctx, outbox, sessions, relay, inbound, .. } = self;
        let works = |peer: &ReplicaId| {
            ctx.leadership.leader.is_some()
                && inbound.seen_within(ctx, *peer, ctx.config.election_timeout)
        };
        let working = self.coherence.in_sync_peers().into_iter().filter(works).collect();
        self.balancer.run_round(ctx, outbox, working, sessions, relay);
    }

    /// Moves leadership away from a stalled disk.
    fn tick_stalled_leader(&mut self) {
        match self.monitor.poll_leader(&self.ctx) {
            Some(StallAction::Probe) => self.propose_empty_entry(),
            Some(StallAction::TransferLeadership) => {
                ::log::warn!(
                    "transferring leadership: the other replicas commit without this disk"
                );
                self.transfer_to_successor();
            }
            None => {}
        }
    }

    fn propose_empty_entry(&mut self) {
        if let Err(error) = self.ctx.raw.propose(Vec::new(), Vec::new()) {
            ::log::debug!("raft dropped an empty entry: {error}");
        }
    }

    /// Ticks Raft once per heartbeat. Ticks missed during a pause are skipped.
    fn tick_raft(&mut self) {
        let now = self.ctx.now.monotonic;
        if now < self.next_tick || !validate::may_tick(&self.ctx.raw) || !self.recovery.is_none() {
            return;
        }
        let late = now - self.next_tick >= self.ctx.config.heartbeat;
        self.next_tick = if late { now } else { self.next_tick } + self.ctx.config.heartbeat;
        self.persistence.flush_commit = true;
        self.tick_stalled_leader();

        let raft = &mut self.ctx.raw.raft;
        let only_voter = raft.promotable() && raft.prs().is_singleton();
        // A campaign reads all committed but unapplied entries at once.
        let caught_up = raft.raft_log.applied >= raft.raft_log.committed;
        if only_voter && caught_up && self.ctx.leadership.leader.is_none() {
            // A sole voter need not wait for the election timeout.
            if let Err(error) = self.ctx.raw.campaign() {
                ::log::debug!("cannot campaign: {error}");
            }
            return;
        }
        let base = start::election_base(&self.ctx.config);
        let ticks = rng::election_ticks(self.ctx.config.seed, raft.term, base);
        let grace = self.ctx.leadership.leader.map_or(0, |_| fast_failover::GRACE_TICKS);
        raft.set_randomized_election_timeout(ticks.max(base + grace));
        if !self.patience.stops_timer(&self.ctx, &self.persistence, self.failover.agreed_at()) {
            self.ctx.raw.tick();
        }
    }

    /// Fails the requests that have timed out, or all changes and barriers.
    pub(super) fn expire(&mut self, fail_all: bool) {
        let now = self.ctx.now.monotonic;
        let barriers =
            self.reads.expire(|since| fail_all || self.ctx.deadlines.is_late(since, now));
        let is_behind = self.is_catching_up();
        self.clients.expire_requests(&self.ctx, &mut self.outbox, barriers, is_behind, fail_all);
        self.members.expire_requests(&self.ctx, &mut self.outbox);
    }

    /// Advances membership requests on the leader, one change at a time. Waits until all entries of
    /// earlier terms are applied.
    pub(super) fn change_members(&mut self) {
        if !self.ctx.leadership.is_local
            || !self.bootstrap.is_done()
            || !self.ctx.raw.raft.apply_to_current_term()
        {
            return;
        }
        if self.members.dismiss_removed(&self.ctx, &mut self.outbox) {
            self.propose_empty_entry();
        }
        let level = self.levels.cluster_level();
        match self.members.next_action(&self.ctx, &mut self.outbox, &self.inbound, level) {
            Some(LeaderAction::Propose(step)) => self.propose_members(step),
            Some(LeaderAction::TransferLeadership(to)) => self.transfer_leadership(to),
            None => {}
        }
    }

    fn propose_members(&mut self, step: MemberChange) {
        let command = Command::SetMembers { members: step.members };
        let context =
            entry::encode(self.proposer.next_stamp(&self.ctx), &propose::sessionless(command));
        let change = start::single_change(step.id, step.change_type);
        if let Err(error) = self.ctx.raw.propose_conf_change(context, change) {
            ::log::debug!("raft dropped a membership change: {error}");
        }
    }

    /// Transfers leadership if this replica is a leader that is shutting down.
    pub(super) fn resign(&mut self) {
        if self.members.is_resigning() && self.ctx.leadership.is_local {
            self.transfer_to_successor();
        }
    }

    /// Transfers leadership to the best successor, if there is one. Raft drops proposals during a
    /// transfer, so a peer that may be down is never tried.
    fn transfer_to_successor(&mut self) {
        if let Some(id) = self.members.successor(&self.ctx, &self.inbound) {
            self.transfer_leadership(id);
        }
    }

    fn transfer_leadership(&mut self, id: ReplicaId) {
        if self.ctx.raw.raft.lead_transferee.is_none() {
            self.ctx.raw.transfer_leader(id.0);
        }
    }

    /// Advances a fast failover. Campaigns as if the failed leader had transferred leadership to
    /// this replica.
    pub(super) fn tick_failover(&mut self) {
        let can_campaign =
            self.ctx.raw.raft.promotable() && !self.members.is_removed() && self.recovery.is_none();
        let allowance = self.patience.allowance(&self.ctx, &self.persistence);

        if can_campaign
            && self.failover.poll_campaign(&self.ctx, &mut self.outbox, &self.inbound, allowance)
        {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgTimeoutNow);
            (message.from, message.to) = (self.ctx.config.id.0, self.ctx.config.id.0);
            self.step_raft(message);
        }
    }

    /// Counts the state-hash votes. An outvoted leader transfers leadership before it stops.
    pub(super) fn check_divergence(&mut self) {
        self.divergence.count_votes(&self.ctx, &mut self.inbound);
        if self.divergence.stop_or_step_down(&self.ctx, &mut self.outbox) {
            self.transfer_to_successor();
        }
    }
}
