//! Fast failover: replaces a failed leader without waiting for Raft's randomized timeout.
//!
//! A leader has failed if its process has exited ([`crate::replica::Input::Deserted`]), or if it
//! has been silent for `election_timeout`. A replica that detects either reports it to its peers
//! every heartbeat. Once a majority of the voters, itself included, report the same, the voter with
//! the longest log campaigns. If that fails, the next one follows a heartbeat later, plus the time
//! that slow disks need (`patience.rs`). One follower's broken link therefore triggers nothing.
//!
//! A candidate reports no more, and asks for votes only once its disk has its term. So a later
//! candidate needs a majority that is still reporting: without one, it could only split the vote.
//!
//! The campaign bypasses the followers' leader lease, like one after a leadership transfer. That
//! lease only prevents needless elections; Raft is safe whenever an election happens. A late,
//! duplicated or false report thus costs at most an election. A leader is not challenged during the
//! first election timeout of its term.

use crate::replica::PeerMessage;
use crate::replica::context::{Context, Leadership};
use crate::replica::inbound::{InboundFilter, validate};
use crate::replica::outbox::Outbox;
use crate::tree::ReplicaId;

use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The number of heartbeats for which a report stays valid.
const REPORT_HEARTBEATS: u64 = 3;

/// The Raft ticks beyond `election_timeout` before a follower campaigns on its own. The first tick
/// can come right after the leader's last message, so this leaves one heartbeat for the reports.
pub(crate) const GRACE_TICKS: usize = 2;

/// The local and the peers' reports of a failed leader.
#[derive(Default)]
pub(crate) struct Failover {
    /// The term whose leader this replica has seen fail.
    term: Option<u64>,
    report_at: u64,
    reports: BTreeMap<ReplicaId, FailureReport>,
    /// When the first candidate may campaign. Set once a majority agrees.
    agreed: Option<u64>,
}

/// A replica's report that the leader of `term` has failed.
#[derive(Clone, Copy, Debug)]
struct FailureReport {
    term: u64,
    /// The term and index of the reporter's last entry.
    log: (u64, u64),
    received_at: u64,
}

/// The voters that can replace the failed leader.
struct Electorate {
    majority: usize,
    /// The other voters that were active recently, and so are expected to report.
    active: Vec<ReplicaId>,
}

impl Failover {
    /// Cancels the failover after a message from the leader of `term`.
    pub(crate) fn on_leader_message(&mut self, term: u64) {
        if self.term.is_some_and(|lost| lost <= term) {
            (self.term, self.agreed) = (None, None);
        }
    }

    /// Returns whether a report is due, and if so schedules the next.
    fn poll_report(&mut self, now: u64, heartbeat: u64) -> bool {
        let due = now >= self.report_at;
        if due {
            self.report_at = now + heartbeat;
        }
        due
    }

    /// Returns when the first candidate may campaign, once a majority agrees.
    pub(crate) fn agreed_at(&self) -> Option<u64> {
        self.agreed
    }

    /// Returns how long this replica waits for better candidates before it campaigns, or `None` if
    /// no majority agrees with its `own` report.
    fn campaign_delay(
        &self,
        id: ReplicaId,
        own: FailureReport,
        voters: &Electorate,
        heartbeat: u64,
        allowance: u64,
    ) -> Option<u64> {
        let report =
            |id: &ReplicaId| self.reports.get(id).filter(|report| report.confirms(own, heartbeat));
        let reported: Vec<_> =
            voters.active.iter().filter_map(|id| Some((*id, report(id)?.log))).collect();
        if reported.len() + 1 < voters.majority {
            return None;
        }
        let rank = |(id, log): (ReplicaId, (u64, u64))| (Reverse(log), id);
        let before =
            reported.iter().filter(|other| rank(**other) < rank((id, own.log))).count() as u64;
        // A voter that has not reported yet may have a longer log, or may also campaign.
        let for_report = u64::from(reported.len() < voters.active.len()) * heartbeat;
        Some(before * (heartbeat + allowance) + for_report)
    }

    /// Returns whether a majority has reported within the last heartbeat, with `own`.
    fn majority_still_reports(
        &self,
        own: FailureReport,
        voters: &Electorate,
        heartbeat: u64,
    ) -> bool {
        let reports = voters.active.iter().filter_map(|id| self.reports.get(id));
        let fresh = reports
            .filter(|report| report.term == own.term)
            .filter(|report| own.received_at < report.received_at + heartbeat);

        fresh.count() + 1 >= voters.majority
    }

    /// Starts a failover if the failed `peer` is the leader. Returns whether a new one has started.
    pub(crate) fn start_if_leader(&mut self, ctx: &Context, peer: ReplicaId) -> bool {
        let is_new = ctx.leadership.leader == Some(peer) && self.term != Some(ctx.leadership.term);
        if is_new {
            ::log::info!("the leader, replica {peer}, is down");
            self.term = Some(ctx.leadership.term);
            (self.report_at, self.agreed) = (0, None);
        }
        is_new
    }

    /// Starts a failover if the leader has been silent for `election_timeout`.
    pub(crate) fn check_silence(&mut self, ctx: &Context, inbound: &InboundFilter) {
        let Some(leader) = ctx.leadership.leader.filter(|_| !ctx.leadership.is_local) else {
            return;
        };

        // The clock alone would count a pause of this replica as silence. Raft's ticks skip it.
        let raft = &ctx.raw.raft;
        if raft.election_elapsed >= raft.election_timeout()
            && !inbound.seen_within(ctx, leader, ctx.config.election_timeout - 1)
        {
            self.start_if_leader(ctx, leader);
        }
    }

    /// Returns the `previous` leader if an election is replacing it after this replica saw it fail,
    /// and it has already been silent for as long as a reply would wait for its mounts.
    pub(crate) fn deposed_leader(
        &self,
        ctx: &Context,
        inbound: &InboundFilter,
        previous: Leadership,
    ) -> Option<ReplicaId> {
        let leader = previous.leader?;
        let is_replaced = self.term == Some(previous.term) && ctx.leadership.term > previous.term;
        let is_silent = !inbound.seen_within(ctx, leader, ctx.config.visibility_timeout);
        (is_replaced && is_silent).then_some(leader)
    }

    /// Records a peer's report that the leader of `term` has failed.
    pub(crate) fn on_failure_report(
        &mut self,
        ctx: &Context,
        from: ReplicaId,
        term: u64,
        log: (u64, u64),
    ) {
        self.reports.insert(from, FailureReport { term, log, received_at: ctx.now.monotonic });
    }

    /// Returns `true` if the leader has failed and it is this replica's turn to campaign. Otherwise
    /// reports a failure to the peers. `allowance` is the extra time for each earlier candidate.
    pub(crate) fn poll_campaign(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        inbound: &InboundFilter,
        allowance: u64,
    ) -> bool {
        let (now, heartbeat) = (ctx.now.monotonic, ctx.config.heartbeat);
        let Some(leader) = ctx.leadership.leader else { return false };
        let raft = &ctx.raw.raft;
        if self.term != Some(raft.term) {
            return false;
        }
        let log = (raft.raft_log.last_term(), raft.raft_log.last_index());
        let own = FailureReport { term: raft.term, log, received_at: now };
        let voters = electorate(ctx, inbound, leader);
        let delay = self.campaign_delay(ctx.config.id, own, &voters, heartbeat, allowance);
        let earliest = ctx.leadership.since + ctx.config.election_timeout;
        if let Some(delay) = delay
            && now >= *self.agreed.get_or_insert(now.max(earliest)) + delay
            && (delay == 0 || self.majority_still_reports(own, &voters, heartbeat))
            && validate::may_tick(&ctx.raw)
        {
            return true;
        }
        if self.poll_report(now, heartbeat) {
            let (term, log_term, index) = (own.term, log.0, log.1);
            for peer in ctx.peers().into_iter().filter(|peer| *peer != leader) {
                outbox.send(peer, PeerMessage::LeaderLost { term, log_term, index });
            }
        }
        false
    }
}

impl FailureReport {
    /// Returns whether this report is recent and concerns the same term as `own`.
    fn confirms(&self, own: FailureReport, heartbeat: u64) -> bool {
        self.term == own.term
            && own.received_at.saturating_sub(self.received_at) <= REPORT_HEARTBEATS * heartbeat
    }
}

fn electorate(ctx: &Context, inbound: &InboundFilter, leader: ReplicaId) -> Electorate {
    let voters = ctx.raw.raft.prs().conf().voters();
    let others = ctx.peers().into_iter().filter(|id| voters.contains(id.0) && *id != leader);
    let max_age = REPORT_HEARTBEATS * ctx.config.heartbeat;
    Electorate {
        majority: raft::majority(voters.ids().len()),
        active: others.filter(|id| inbound.seen_within(ctx, *id, max_age)).collect(),
    }
}
