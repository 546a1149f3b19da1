//! The replica state machine: raft-rs plus the protocols that keepfs adds to it.
//!
//! [`Replica`] is pure. It uses no threads, sockets, files, clocks or system randomness. Time and
//! ids are arguments, so the simulator can replay a whole history from one seed.
//!
//! # Driving a replica
//!
//! A driver (the node, or the simulator) owns the tree and performs all I/O in this loop:
//!
//! ```text
//! replica.step(now, input)                       for every queued input
//! while let Some(effects) = replica.ready(now)   execute the effects in field order
//!     batch = replica.apply(&mut tree, effects.committed, hook)
//! ```
//!
//! # Structure
//!
//! [`Replica`] only coordinates. Each part (clients, coherence, membership and so on) keeps its
//! state private, reads the configuration, the time and Raft through a `Context`, and writes its
//! output to an `Outbox`. Only the modules `step`, `tick`, `ready` and `apply` change Raft.
//!
//! # The path of a write
//!
//! 1. A client submits a command in its session ([`Input::Submit`]). It gets a sequence number, so
//!    the tree applies it once even if it is retried.
//! 2. A follower forwards the proposal to the leader, which authorizes, timestamps and appends it.
//! 3. Once Raft has committed the entry, every replica applies it to its tree, even before its own
//!    disk has it.
//! 4. The originating replica holds the reply until all in-sync mounts have invalidated their
//!    caches. A mount that takes longer than `visibility_timeout` is marked as lagging, and is
//!    waited for only until its read lease ends.
//!
//! # Other responsibilities
//!
//! * Sessions: the leader acknowledges keep-alives and expires silent sessions.
//! * Barriers: linearizable reads through Raft's ReadIndex.
//! * Membership: bootstrap, single-member changes, leadership transfer and the feature level.
//! * Fault handling: validation of peer messages, divergence detection by state hash, recovery
//!   after a disk rollback, stalled disks, and fast failover when the leader's process exits.

mod apply;
pub(crate) mod clients;
mod coherence;
mod consensus;
mod context;
mod divergence;
mod effects;
mod health;
mod inbound;
mod input;
pub(crate) mod log;
mod membership;
mod message;
mod outbox;
mod read_leases;
mod ready;
mod rng;
mod session_table;
mod skip;
mod start;
mod status;
mod step;
#[cfg(test)]
mod tests;
mod tick;

pub use crate::session::interest::Mark;
pub(crate) use crate::session::signals::InterestReply;
pub use crate::session::{Answer, ClientId, Failure};
pub use crate::tree::{Applied, Batch};
#[cfg(feature = "testing")]
pub use effects::Notice;
pub use effects::{Effects, Fatal, MembersAnswer, Persist, SessionEvent};
pub(crate) use health::Health;
pub use inbound::incarnation::{IncarnationCheck, merge_incarnations};
pub use input::{Input, LogBounds, LogReader, Moment, Recovered, ReplicaConfig, SnapshotMark};
pub(crate) use membership::plan::is_permanent_refusal;
pub use message::PeerMessage;
pub use status::ReplicaStatus;

use crate::error::Error;
use crate::session::{Client, Deadlines, KeptSession};
use crate::tree::projection::Viewers;
use crate::tree::{SessionId, Tree};
use crate::util::splitmix::mix;
use clients::Clients;
use clients::balance::Balancer;
use clients::observers::Relay;
use clients::watermarks::ObserverWatermarks;
use coherence::Coherence;
use consensus::commit_notice::LastAck;
use consensus::detour::Detour;
use consensus::early_commit::EarlyCommit;
use consensus::fast_failover::Failover;
use consensus::late_votes::Campaign;
use consensus::patience::Patience;
use consensus::propose::Proposer;
use consensus::read_index::{ContextSerials, ReadIndexQueue};
use context::{Context, Leadership};
use divergence::DivergenceCheck;
use health::HealthMonitor;
use inbound::InboundFilter;
use log::apply_cursor::ApplyCursor;
use log::persistence::Persistence;
use membership::Membership;
use membership::bootstrap::Bootstrap;
use membership::feature_level::FeatureLevels;
use membership::recovery::Recovery;
use outbox::Outbox;
use session_table::SessionTable;

/// One member of the cluster: a Raft node with sessions, cache coherence and membership.
///
/// The driver owns the tree and lends it to [`Replica::apply`].
pub struct Replica {
    ctx: Context,
    outbox: Outbox,
    persistence: Persistence,
    cursor: ApplyCursor,
    monitor: HealthMonitor,
    inbound: InboundFilter,

    proposer: Proposer,
    reads: ReadIndexQueue,
    context_serials: ContextSerials,
    early_commit: EarlyCommit,
    last_ack: LastAck,
    failover: Failover,
    patience: Patience,
    campaign: Campaign,
    detour: Detour,

    clients: Clients,
    relay: Relay,
    balancer: Balancer,
    watermarks: ObserverWatermarks,
    /// The observers that get a projection in place of the log.
    pub(crate) viewers: Viewers<ClientId>,
    sessions: SessionTable,
    coherence: Coherence,

    members: Membership,
    bootstrap: Bootstrap,
    levels: FeatureLevels,
    recovery: Recovery,
    divergence: DivergenceCheck,
    skip: skip::Skip,

    /// When to tick Raft next, on the monotonic clock.
    next_tick: u64,
    /// Whether [`Replica::restored`] has been called.
    is_tree_loaded: bool,
    /// Set once [`Effects::fatal`] has been returned. No further effects are produced.
    stopped: bool,
}

impl Replica {
    /// Creates a replica from its recovered state. Nothing is sent or proposed before the first
    /// step.
    ///
    /// # Errors
    /// `Error::Configuration` if the settings are invalid, `Error::Other` if the recovered state is
    /// inconsistent or unreadable.
    pub fn new(
        config: ReplicaConfig,
        recovered: Recovered,
        log: Box<dyn LogReader>,
    ) -> Result<Replica, Error> {
        let hard_state = recovered.hard_state.clone();
        let (applied, applied_term) = (recovered.snapshot.index, recovered.snapshot.term);
        let (raw, bootstrap_entries) = start::open(&config, recovered, log)?;
        let process_id = mix(config.seed, raw.raft.raft_log.last_index());
        let mut replica = Replica {
            outbox: Outbox::default(),
            persistence: Persistence::new(hard_state, bootstrap_entries),
            cursor: ApplyCursor::after(applied),
            monitor: HealthMonitor::default(),
            inbound: InboundFilter::new(config.id),
            proposer: Proposer::default(),
            reads: ReadIndexQueue::new(process_id),
            context_serials: ContextSerials::default(),
            early_commit: EarlyCommit::default(),
            last_ack: LastAck::default(),
            failover: Failover::default(),
            patience: Patience::new(raw.raft.term),
            campaign: Campaign::default(),
            detour: Detour::default(),
            clients: Clients::default(),
            relay: Relay::default(),
            balancer: Balancer::default(),
            watermarks: ObserverWatermarks::default(),
            viewers: Viewers::default(),
            sessions: SessionTable::default(),
            coherence: Coherence::new(config.id, config.visibility_timeout),
            members: Membership::new(config.id, config.incarnation),
            bootstrap: Bootstrap::default(),
            levels: FeatureLevels::default(),
            recovery: Recovery::new(config.doubtful),
            divergence: DivergenceCheck::default(),
            skip: skip::Skip::None,
            next_tick: 0,
            is_tree_loaded: false,
            stopped: false,
            ctx: Context {
                deadlines: Deadlines::new(config.op_timeout),
                config,
                process_id,
                now: Moment::default(),
                raw,
                leadership: Leadership::none(0),
                applied,
                applied_term,
            },
        };
        if replica.ctx.config.with_session {
            replica.clients.attach(&replica.ctx, ClientId::OWN, b"");
        }
        Ok(replica)
    }

    /// Returns the log position after the last [`Replica::apply`], which labels a snapshot of the
    /// tree taken now.
    pub fn applied(&self) -> SnapshotMark {
        let mut conf = self.ctx.raw.raft.prs().conf().to_conf_state();
        conf.voters.sort_unstable();
        conf.learners.sort_unstable();
        SnapshotMark { index: self.ctx.applied, term: self.ctx.applied_term, conf }
    }

    /// Returns the client's session, or `None` if it has no valid lease.
    pub fn session(&self, client: ClientId) -> Option<SessionId> {
        self.clients.client(client)?.session()
    }

    /// Returns the time at which the client's session lease expires unless it is renewed, on the
    /// [`Moment::monotonic`] clock. Returns 0 if there is no lease.
    pub fn session_deadline(&self, client: ClientId) -> u64 {
        self.clients.client(client).map_or(0, Client::deadline)
    }

    /// Makes a client resume its predecessor's session. Call it before the first tick after the
    /// client was attached.
    pub(crate) fn resume_session(
        &mut self,
        now: Moment,
        client: ClientId,
        kept: KeptSession,
        tree: &Tree,
    ) {
        self.advance_clock(now);
        self.clients.resume_kept(client, kept);
        self.clients.find_kept(&self.ctx, tree);
    }

    /// Sets whether [`Input::EndSession`] leaves the client's session open, and returns it if so.
    pub(crate) fn set_session_kept(
        &mut self,
        client: ClientId,
        is_kept: bool,
    ) -> Option<KeptSession> {
        self.clients.set_kept(client, is_kept)
    }

    pub(crate) fn is_session_kept(&self, client: ClientId) -> bool {
        self.clients.client(client).is_some_and(Client::is_kept)
    }

    /// Returns the clients whose lease was renewed since the last call.
    pub fn take_extended(&mut self) -> Vec<ClientId> {
        self.clients.take_extended()
    }

    /// Returns the observers' connections that the driver must close, because newer ones have their
    /// sessions.
    pub(crate) fn take_superseded(&mut self) -> impl Iterator<Item = ClientId> + use<> {
        self.relay.take_superseded().into_iter()
    }

    /// Returns the observer's connection to which `session` is bound.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn connection_of(&self, session: SessionId) -> Option<ClientId> {
        self.relay.by_session().get(&session).copied()
    }

    /// Returns the session events of the last [`Replica::apply`] or [`Replica::restored`].
    ///
    /// The driver must deliver them before the changes, so that no lock is granted to a lost
    /// session.
    pub fn take_session_events(&mut self) -> Vec<SessionEvent> {
        std::mem::take(&mut self.outbox.effects.events)
    }

    /// Advances the clock and expires leases, so that no later step sees an overdue one. The
    /// monotonic time never decreases.
    fn advance_clock(&mut self, now: Moment) {
        if self.ctx.now == Moment::default() {
            self.ctx.leadership.since = now.monotonic;
            self.coherence.peer_leases.start(now.monotonic);
        }
        self.ctx.now.monotonic = self.ctx.now.monotonic.max(now.monotonic);
        self.ctx.now.wall = now.wall;
        self.inbound.update_bounds(&self.ctx);
        self.clients.expire_leases(&self.ctx, &mut self.outbox, &mut self.coherence);
    }
}
