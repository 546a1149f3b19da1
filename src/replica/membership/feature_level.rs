//! Negotiation of the cluster's feature level.
//!
//! Each member declares its version in the log, and the leader raises the level once all members
//! support it. A member that is down holds the level back until it is upgraded or removed.
//!
//! One exception is an initial member that is absent and has never declared a version. The leader
//! declares the level of the others on its behalf, so that a new cluster has every feature as soon
//! as it has a quorum. Every release applies such an entry in the same way. If the member arrives
//! with an older release, it stops at the entry that raised the level.
//!
//! The other is [`BASE_LEVEL`], without which no session opens. A member that lacks it could not
//! connect, so the leader declares it for all that have not done so. A leader of 0.1.9 does not,
//! and is asked to hand over.

use crate::replica::context::Context;
use crate::replica::effects::Fatal;
use crate::replica::inbound::InboundFilter;
use crate::replica::outbox::Outbox;
use crate::replica::{Failure, PeerMessage};
use crate::session::RETRY_AFTER;
use crate::session::signals::UNAWAITED;
use crate::tree::{
    BASE_LEVEL, Command, FIRST_LEVEL, Level, Member, Newer, Program, Refusal, ReplicaId, Tree,
};

/// The version that the leader declares for an absent member.
const UNKNOWN_VERSION: &str = "unknown";
/// The election timeouts that a leader gets to reach the base level, before it is asked to resign.
const HANDOVER_AFTER: u64 = 3;

/// The feature levels recorded in the tree, and the retry timers for changing them.
pub(crate) struct FeatureLevels {
    cluster: Level,
    /// The highest level that all members support.
    supported_by_all: Level,
    /// Whether the tree's record of this replica's version is out of date.
    undeclared: bool,
    /// When to propose the declaration next.
    declare_at: u64,
    raise_at: u64,
    holdback: Option<Holdback>,
    /// When to declare for absent members next.
    declare_absent_at: u64,
    /// The members that keep the cluster below the base level, with their last known versions.
    below_base: Vec<(ReplicaId, String)>,
    /// When to act for those next.
    reach_base_at: u64,
    /// The members that have declared another build than this replica's.
    other_builds: Vec<ReplicaId>,
}

/// The voters that keep the level from rising only because their version is unknown.
struct Holdback {
    voters: Vec<Member>,
    /// The highest level that all other voters support.
    level: Level,
}

impl Holdback {
    /// Returns `None` unless the voters of a known version support a higher level, and are a
    /// majority: the others may have to stop.
    fn find(tree: &Tree) -> Option<Holdback> {
        let own_level = |member: &Member| {
            tree.program(member.id).filter(|it| it.version != UNKNOWN_VERSION).map(|it| it.level)
        };
        let voters = || tree.members().iter().filter(|member| !member.learner);
        let known = || voters().filter_map(own_level);

        let level = known().min()?;
        if level <= tree.level() || known().count() < raft::majority(voters().count()) {
            return None;
        }

        let is_below = |member: &&Member| tree.program(member.id).is_none_or(|it| it.level < level);
        Some(Holdback { voters: voters().filter(is_below).cloned().collect(), level })
    }
}

impl Default for FeatureLevels {
    fn default() -> FeatureLevels {
        FeatureLevels {
            cluster: FIRST_LEVEL,
            supported_by_all: FIRST_LEVEL,
            undeclared: false,
            declare_at: 0,
            raise_at: 0,
            holdback: None,
            declare_absent_at: 0,
            below_base: Vec::new(),
            reach_base_at: 0,
            other_builds: Vec::new(),
        }
    }
}

impl FeatureLevels {
    /// Returns the cluster's feature level.
    pub(crate) fn cluster_level(&self) -> Level {
        self.cluster
    }

    /// Returns whether the cluster has the level that sessions need.
    pub(crate) fn allows_sessions(&self, ctx: &Context) -> bool {
        self.cluster >= base_level(ctx)
    }

    /// Reloads the levels after a change of the members, their versions or the cluster's level.
    pub(crate) fn reload(&mut self, ctx: &Context, tree: &Tree) {
        (self.cluster, self.supported_by_all) = (tree.level(), tree.level_of_all());
        let is_member = tree.members().iter().any(|member| member.id == ctx.config.id);
        let known = tree.program(ctx.config.id).cloned().unwrap_or_default();
        self.undeclared = is_member && tree.cluster().is_some() && known != ctx.config.program;
        self.holdback = Holdback::find(tree);

        self.below_base.clear();
        self.other_builds.clear();
        for member in tree.members().iter().filter(|member| member.id != ctx.config.id) {
            let program = tree.program(member.id);
            if program.is_some_and(|it| *it != ctx.config.program) {
                self.other_builds.push(member.id);
            }
            if program.map_or(FIRST_LEVEL, |it| it.level) < base_level(ctx) {
                let version = program.map_or(UNKNOWN_VERSION, |it| &it.version);
                self.below_base.push((member.id, version.to_owned()));
            }
        }
    }

    /// Rejects a command that needs a higher level than the cluster has.
    pub(crate) fn check_command(&self, command: &Command) -> Result<(), Failure> {
        if command.level() > self.cluster { Err(Failure::Refused(Refusal::TooNew)) } else { Ok(()) }
    }

    /// Declares this replica's version if needed. On the leader, also raises the level.
    pub(crate) fn tick(&mut self, ctx: &Context, outbox: &mut Outbox, inbound: &InboundFilter) {
        let now = ctx.now.monotonic;
        if self.undeclared && ctx.leadership.leader.is_some() && now >= self.declare_at {
            self.declare_at = now + RETRY_AFTER;
            let (replica, program) = (ctx.config.id, ctx.config.program.clone());
            outbox.propose(Command::DeclareProgram { replica, program });
        }
        self.declare_absent(ctx, outbox, inbound);
        self.reach_base(ctx, outbox);
        self.raise(ctx, outbox);
    }

    /// Declares the base level for the members that have not done so within an election timeout of
    /// this leader. They keep their versions, so each still holds back the higher levels.
    ///
    /// A follower asks for the leadership if a leader of another build fails to do that.
    fn reach_base(&mut self, ctx: &Context, outbox: &mut Outbox) {
        let now = ctx.now.monotonic;
        let Some(leader) = ctx.leadership.leader else { return };
        // Until its own declaration is applied, this replica may only be behind.
        if self.allows_sessions(ctx) || self.undeclared || self.below_base.is_empty() {
            return;
        }

        let timeouts = if ctx.leadership.is_local { 1 } else { HANDOVER_AFTER };
        let due = ctx.leadership.since + timeouts * ctx.config.election_timeout;
        if now < due.max(self.reach_base_at) {
            return;
        }
        self.reach_base_at = now + RETRY_AFTER;

        if ctx.leadership.is_local {
            for (replica, version) in self.below_base.iter().cloned() {
                let program = Program { level: base_level(ctx), version };
                outbox.propose(Command::DeclareProgram { replica, program });
            }
        } else if ctx.raw.raft.promotable() && self.other_builds.contains(&leader) {
            ::log::info!("the leader does not reach the base level: asking for the leadership");
            outbox.send(leader, PeerMessage::Lead { id: UNAWAITED, member: ctx.config.id });
        }
    }

    /// On the leader, declares a level for each voter of an unknown version that is not running.
    fn declare_absent(&mut self, ctx: &Context, outbox: &mut Outbox, inbound: &InboundFilter) {
        let now = ctx.now.monotonic;
        let Some(holdback) = &self.holdback else { return };
        if !ctx.leadership.is_local || now < self.declare_absent_at {
            return;
        }

        // A member that has connected before gets an election timeout to answer a new leader.
        let timeout = ctx.config.election_timeout;
        let has_waited = now.saturating_sub(ctx.leadership.since) >= timeout;
        let is_absent = |member: &&Member| {
            member.id != ctx.config.id
                && !inbound.seen_within(ctx, member.id, timeout)
                && (member.incarnation == 0 || has_waited)
        };

        for member in holdback.voters.iter().filter(is_absent) {
            self.declare_absent_at = now + RETRY_AFTER;
            let program = Program { level: holdback.level, version: UNKNOWN_VERSION.to_owned() };
            outbox.propose(Command::DeclareProgram { replica: member.id, program });
        }
    }

    /// Proposes a higher level once all members support it. Waits for a pending membership change,
    /// because the new member may not.
    pub(crate) fn raise(&mut self, ctx: &Context, outbox: &mut Outbox) {
        let now = ctx.now.monotonic;
        let may_raise = || {
            ctx.leadership.is_local
                && ctx.raw.raft.apply_to_current_term()
                && !ctx.raw.raft.has_pending_conf()
        };
        if self.supported_by_all > self.cluster && may_raise() && now >= self.raise_at {
            self.raise_at = now + RETRY_AFTER;
            outbox.propose(Command::RaiseLevel { to: self.supported_by_all });
        }
    }
}

/// Returns the level that sessions need. Only the scripted tests of Raft run a build below
/// [`BASE_LEVEL`], so that their logs have no entries about levels.
fn base_level(ctx: &Context) -> Level {
    BASE_LEVEL.min(ctx.config.program.level)
}

/// Fails if this build does not support the cluster's level, because it could misinterpret
/// later entries.
pub(crate) fn check_level(ctx: &Context, tree: &Tree) -> Result<(), Fatal> {
    let newer = Newer::check(tree.level(), ctx.config.program.level);
    newer.map_err(|newer| Fatal::Newer(format!("the cluster's state was {newer}")))
}
