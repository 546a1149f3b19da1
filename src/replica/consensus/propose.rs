//! Turns pending proposals into log entries on the leader, and forwards them on a follower.

use super::cluster_time::{self, ClusterTime};
use super::deferred::DeferredWork;
use super::early_commit;
use super::gather::Gatherer;
use super::lock_batching::LockBatcher;
use crate::limits::PROPOSALS_IN_FLIGHT_MAX;
use crate::replica::PeerMessage;
use crate::replica::clients::Clients;
use crate::replica::context::Context;
use crate::replica::inbound::InboundFilter;
use crate::replica::inbound::authorize::{ProposalContext, ProposalVerdict, authorize_proposal};
use crate::replica::log::slabs::Slab;
use crate::replica::membership::Membership;
use crate::replica::outbox::Outbox;
use crate::replica::session_table::SessionTable;
use crate::tree::{Command, Level, Outcome, Proposal, ReplicaId, SessionId, Stamp, Tree, entry};
use raft::eraftpb::Entry;
use std::collections::BTreeSet;

/// The maximum bytes of proposals in one forwarded message. A larger proposal is sent alone.
const FORWARD_BYTES: usize = 1 << 20;

/// The proposals that wait for the next Ready, and the state needed to build entries.
#[derive(Default)]
pub(crate) struct Proposer {
    /// Proposals forwarded by peers or observers that are not yet appended.
    forwarded: Vec<(ReplicaId, Proposal)>,
    work: DeferredWork,
    lock_batcher: LockBatcher,
    gatherer: Gatherer,
    slab: Slab,
    /// The latest timestamp issued or applied.
    last_stamp: Stamp,
    clocks: ClusterTime,
}

/// The state against which the leader authorizes proposals.
pub(crate) struct Admission<'a> {
    pub members: &'a Membership,
    /// The cluster's feature level.
    pub level: Level,
    pub sessions: &'a mut SessionTable,
    pub inbound: &'a mut InboundFilter,
}

/// Timestamped entries that the leader appends together.
pub(crate) struct EntryBatch {
    pub entries: Vec<Entry>,
    /// Whether followers may commit them early.
    pub may_offer: bool,
}

/// Wraps a replica's own command in a proposal without a session.
pub(crate) fn sessionless(command: Command) -> Proposal {
    Proposal { session: SessionId::NONE, sequence: 0, acknowledged: 0, command }
}

impl Proposer {
    /// Queues proposals that have reached the leader through replica `from`.
    pub(crate) fn queue_forwarded(&mut self, from: ReplicaId, proposals: Vec<Proposal>) {
        self.forwarded.extend(proposals.into_iter().map(|proposal| (from, proposal)));
    }

    /// Returns the entries for all proposals that are due: forwarded ones, the replica's own, then
    /// those of local clients. Returns `None` if there are none.
    pub(crate) fn next_batch(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        clients: &mut Clients,
        mut admission: Admission<'_>,
    ) -> Option<EntryBatch> {
        let mut proposals = self.admit_forwarded(ctx, &mut admission);
        let mut own = outbox.take_commands();
        own.retain(|command| admission.sessions.admit_move(command, ctx.now.monotonic));
        proposals.extend(own.into_iter().map(sessionless));
        self.encode_batch(ctx, &proposals, Some(clients))
    }

    /// Returns the entry for the bootstrap command, or `None` if none is queued.
    pub(crate) fn bootstrap_batch(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
    ) -> Option<EntryBatch> {
        let proposals: Vec<Proposal> =
            outbox.take_bootstrap_commands().into_iter().map(sessionless).collect();
        self.encode_batch(ctx, &proposals, None)
    }

    /// Returns the forwarded proposals that the leader may append now. Deferred ones stay queued.
    fn admit_forwarded(&mut self, ctx: &Context, admission: &mut Admission<'_>) -> Vec<Proposal> {
        let now = ctx.now.monotonic;
        let last = ctx.raw.raft.raft_log.last_index();
        let mut admitted = Vec::new();
        for (from, proposal) in std::mem::take(&mut self.forwarded) {
            let context = ProposalContext {
                from,
                name: admission.members.name(from),
                session_owner: admission.sessions.replica(proposal.session),
                applied: ctx.applied,
                last,
                level: admission.level,
            };
            match authorize_proposal(&proposal, &context) {
                ProposalVerdict::Propose => {
                    if admission.sessions.admit_move(&proposal.command, now) {
                        admitted.push(proposal);
                    }
                }
                ProposalVerdict::Defer if self.forwarded.len() < PROPOSALS_IN_FLIGHT_MAX => {
                    self.forwarded.push((from, proposal));
                }
                // The sender retries a deferred proposal that does not fit in the queue.
                ProposalVerdict::Defer | ProposalVerdict::Drop => {}
                ProposalVerdict::Reject(reason) => {
                    admission.inbound.warn(ctx, from, &format!("rejecting a proposal: {reason}"));
                }
            }
        }
        admitted
    }

    /// Gathers `proposals`, followed by the due proposals of `clients`. Returns all that are
    /// gathered, with timestamps, if they are due.
    fn encode_batch(
        &mut self,
        ctx: &Context,
        proposals: &[Proposal],
        clients: Option<&mut Clients>,
    ) -> Option<EntryBatch> {
        let now = ctx.now.monotonic;
        let log = &ctx.raw.raft.raft_log;
        self.gatherer.written(log.committed.max(log.persisted), now);

        let changes_sessions = proposals.iter().any(|proposal| proposal.session == SessionId::NONE);
        let mut encoded = Vec::new();
        let mut append = |proposal: &Proposal| {
            if !self.lock_batcher.delay_if_contended(proposal, now) {
                encoded.push(self.slab.encode(proposal));
            }
        };
        proposals.iter().for_each(&mut append);
        if let Some(clients) = clients {
            clients.send_due(ctx.leadership.term, now, true, &mut append);
        }
        // Delayed lock requests go first, because a later proposal may cancel them.
        let delayed = self.lock_batcher.take(!encoded.is_empty(), now, ctx.config.heartbeat);
        delayed.iter().for_each(|proposal| self.gatherer.push_waiter(self.slab.encode(proposal)));
        encoded.into_iter().for_each(|entry| self.gatherer.push(entry));

        // The cluster's own commands were checked against the log as it is now, so they never wait.
        let is_due = changes_sessions || self.gatherer.is_due(now);
        let encoded = is_due.then(|| self.gatherer.take()).filter(|due| !due.is_empty())?;

        let time = self.clocks.time(ctx.now.wall, now);
        let stamped = encoded.into_iter().map(|mut data| {
            self.last_stamp = cluster_time::stamp_after(self.last_stamp, time);
            entry::stamp(&mut data, self.last_stamp);
            Entry { data: data.freeze(), ..Entry::default() }
        });
        let entries: Vec<Entry> = stamped.collect();
        let may_offer = !changes_sessions && early_commit::is_small(&entries);
        Some(EntryBatch { entries, may_offer })
    }

    /// Records that Raft has accepted the last batch.
    pub(crate) fn on_appended(&mut self, ctx: &Context) {
        self.gatherer.appended(ctx.raw.raft.raft_log.last_index(), ctx.now.monotonic);
    }

    /// Issues the timestamp for an entry that is not part of a batch.
    pub(crate) fn next_stamp(&mut self, ctx: &Context) -> Stamp {
        let time = self.clocks.time(ctx.now.wall, ctx.now.monotonic);
        self.last_stamp = cluster_time::stamp_after(self.last_stamp, time);
        self.last_stamp
    }

    /// Returns when the waiting proposals are due, or `None` if there are none.
    pub(crate) fn deadline(&self, ctx: &Context) -> Option<u64> {
        let locks = self.lock_batcher.deadline(ctx.config.heartbeat);
        locks.into_iter().chain(self.gatherer.deadline()).min()
    }

    /// Updates the timestamp, the contended locks and the deferred work from an applied entry.
    pub(crate) fn on_applied(
        &mut self,
        ctx: &Context,
        tree: &Tree,
        command: &Command,
        outcome: &Outcome,
    ) {
        // The leader has already issued later timestamps.
        if !ctx.leadership.is_local {
            self.last_stamp = tree.stamp();
        }
        self.lock_batcher.on_applied(command, &outcome.reply, &outcome.changes);
        if *command == Command::Work {
            self.work.done();
        }
    }

    /// Reloads the timestamp and the deferred work from a restored tree.
    pub(crate) fn on_restored(&mut self, tree: &Tree) {
        self.track_deferred_work(tree);
        self.last_stamp = self.last_stamp.max(tree.stamp());
    }

    /// Drops the proposals that are not appended yet. Their clients resend them to the next leader.
    pub(crate) fn on_leadership_lost(&mut self) {
        self.forwarded.clear();
        self.lock_batcher.clear();
        self.gatherer = Gatherer::default();
    }

    /// Records whether the tree has deferred work.
    pub(crate) fn track_deferred_work(&mut self, tree: &Tree) {
        self.work.set_pending(tree.has_work());
    }

    /// Proposes the next batch of deferred work, if this replica leads and one is due.
    pub(crate) fn propose_deferred_work(&mut self, ctx: &Context, outbox: &mut Outbox) {
        if ctx.leadership.is_local
            && ctx.raw.raft.apply_to_current_term()
            && self.work.is_due(ctx.now.monotonic)
        {
            outbox.propose(Command::Work);
        }
    }

    /// Sends the local wall clock to the peers when due.
    pub(crate) fn broadcast_clock(&mut self, ctx: &Context, outbox: &mut Outbox) {
        if self.clocks.poll_broadcast(ctx.now.monotonic) {
            for peer in ctx.peers() {
                outbox.send(peer, PeerMessage::Clock { wall: ctx.now.wall });
            }
        }
    }

    /// Records a peer's wall clock.
    pub(crate) fn record_clock(&mut self, ctx: &Context, from: ReplicaId, wall: Stamp) {
        self.clocks.record(from, wall, ctx.now.monotonic);
    }

    /// Returns each member's clock offset from the median, in nanoseconds.
    pub(crate) fn clock_offsets(&self, ctx: &Context) -> Vec<(ReplicaId, i64)> {
        self.clocks.offsets(ctx.config.id, ctx.now.wall, ctx.now.monotonic)
    }

    /// Drops the clock readings of former members.
    pub(crate) fn retain_members(&mut self, members: &BTreeSet<ReplicaId>) {
        self.clocks.retain_members(members);
    }
}

/// Sends local proposals and the observers' `relayed` ones to the leader.
pub(crate) fn forward(
    ctx: &Context,
    outbox: &mut Outbox,
    clients: &mut Clients,
    leader: ReplicaId,
    relayed: &[Proposal],
) {
    let mut frames: Vec<(usize, Vec<Proposal>)> = Vec::new();
    let mut append = |proposal: &Proposal| {
        let weight = proposal.weight();
        match frames.last_mut() {
            Some((bytes, frame)) if *bytes + weight <= FORWARD_BYTES => {
                *bytes += weight;
                frame.push(proposal.clone());
            }
            _ => frames.push((weight, vec![proposal.clone()])),
        }
    };
    relayed.iter().for_each(&mut append);
    outbox.take_commands().into_iter().for_each(|command| append(&sessionless(command)));
    let (term, now) = (ctx.leadership.term, ctx.now.monotonic);
    clients.send_due(term, now, false, &mut append);
    for (_, frame) in frames {
        outbox.send(leader, PeerMessage::Forward(frame));
    }
}
