//! The reaper, which ends what no gateway attends to: the sessions of gateways that are absent or
//! gone, and container and TTL znodes that are due.
//!
//! Every replica runs one, whether or not it serves clients, and the leader's proposes. Its
//! commands are conditional, so two reapers do no harm during a change of leader.
//!
//! # A session never expires early
//!
//! A client believes that it is connected for less than its timeout after the last packet from its
//! gateway. The reaper therefore waits until the gateway has been silent for a whole timeout.
//!
//! A gateway is *gone* if its keepfs session has ended. Sessions that were imported or given up
//! count as having such a gateway. A keepfs session can be ended by force while its lease runs, so
//! a gateway that is gone gets the same wait as one that is absent.
//!
//! The leader declares a gateway *absent* after a second without a keep-alive. It may be wrong
//! about that. Safety rests on these steps alone:
//!
//! 1. A gateway sends to a client only within the *validity* of the start of a read barrier that
//!    has succeeded, and only while its tree does not show it as absent.
//! 2. A barrier that starts after the absence is committed brings it into that tree. From one
//!    validity after the commit, the gateway is thus silent until the absence ends.
//! 3. A reaper counts from when it has seen the absence, which is after the commit. It proposes an
//!    expiry when the count reaches the validity plus the session's timeout.
//! 4. The tree refuses that expiry if the absence has ended or the session was resumed.
//!
//! A resume takes a session from its gateway just as an absence does. The new gateway therefore
//! waits for the same [`takeover_wait`] before it expires that session.
//!
//! No step compares the clocks of two hosts. It does not matter whether the gateway ran on a
//! leader, a follower or an observer, nor whether it is dead, frozen or cut off.
//!
//! # A dead session always expires
//!
//! A gateway times its sessions while its barriers are answered, and otherwise lets itself be
//! declared absent.
//!
//! A count pauses without a quorum, when no client could resume its session, but never restarts.
//! Followers count too, so an election loses nothing. The leader saves its count in the tree, so a
//! restart loses little. A gateway that starts to serve gives up the sessions that it inherits,
//! instead of timing them from the start.

#[cfg(test)]
mod tests;

use super::gateway::{SESSIONS_PER_COMMAND, expiry_budget, takeover_wait};
use crate::cluster::{Cluster, clock};
use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::tree::znodes::{Attachment, Attendance, ZnodeCommand};
use crate::tree::{Ino, SessionId, Tree, Zxid};
use crate::util::clock::wall_clock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A gap between ticks that does not count, because this host cannot tell if it had a quorum.
const PAUSE: Duration = Duration::from_secs(1);
/// The least progress of a count that is saved in the tree.
const SAVE_STEP_MIN: Duration = Duration::from_millis(400);

/// One host's timers.
#[derive(Default)]
pub(crate) struct Reaper {
    /// The gateways that have sessions, and are absent or gone.
    counts: BTreeMap<SessionId, Count>,
    /// The gateways that have sessions, and no absence in the tree.
    unrecorded: BTreeSet<SessionId>,
    /// The time of the last tick, if it had a quorum.
    counted_at: Option<Duration>,
    last_sweep: Option<Duration>,
    /// Each unanswered command holds a clone.
    in_flight: Arc<()>,
    /// Whether [`Reaper::tick_without_gateway`] has found no session. None can appear later.
    is_finished: bool,
}

/// How long a gateway has not attended to its sessions.
#[derive(Clone, Copy, Default)]
struct Count {
    /// The entry that began its absence, if the tree has one.
    since: Option<Zxid>,
    is_gone: bool,
    /// The gateway has been silent for this long, less the validity of a pulse.
    waited: Duration,
    /// The part of that which the tree has recorded.
    saved: Duration,
    /// The time that this process has counted itself.
    witnessed: Duration,
}

impl Reaper {
    /// Proposes the commands that are due. Call it several times a second. `silent` lists the
    /// keepfs sessions that the leader has not heard from.
    pub fn tick(&mut self, cluster: &dyn Cluster, silent: &[SessionId], sweep_interval: Duration) {
        if !cluster.tree().znodes().is_enabled() {
            return;
        }
        let status = cluster.status();
        let session = cluster.session().filter(|_| status.quorum);
        let now = Duration::from_nanos(clock::now());
        self.count(&cluster.tree(), session.is_some(), now);

        let may_propose = status.leader == Some(status.name) && self.is_idle();
        let Some(session) = session.filter(|_| may_propose) else { return };
        let mut commands = self.due_commands(&cluster.tree(), silent);
        if now >= *self.last_sweep.get_or_insert(now) + sweep_interval {
            self.last_sweep = Some(now);
            commands.extend(sweep(&cluster.frozen()));
        }
        self.submit(cluster, session, commands);
    }

    /// Disposes of the clients of a predecessor's gateway, on an observer that has no listener but
    /// has resumed that gateway's keepfs session.
    pub fn tick_without_gateway(&mut self, cluster: &dyn Cluster) {
        if self.is_finished {
            return;
        }
        let Some(own) = cluster.session().filter(|_| cluster.has_quorum()) else {
            self.counted_at = None;
            return;
        };

        let tree = cluster.tree();
        self.count_where(&tree, true, Duration::from_nanos(clock::now()), |it| it == own);
        self.counts.retain(|gateway, _| *gateway == own);
        self.is_finished = self.counts.is_empty();
        let present = Attendance::Present { serving_since: tree.zxid() };
        drop(tree);

        if !self.is_finished && self.is_idle() {
            self.submit(cluster, own, vec![ZnodeCommand::Attendance(present)]);
        }
    }

    /// Advances the counts.
    pub fn count(&mut self, tree: &Tree, has_quorum: bool, now: Duration) {
        self.count_where(tree, has_quorum, now, |gateway| tree.client_of(gateway).is_none());
    }

    fn count_where(
        &mut self,
        tree: &Tree,
        has_quorum: bool,
        now: Duration,
        is_gone: impl Fn(SessionId) -> bool,
    ) {
        let last = std::mem::replace(&mut self.counted_at, has_quorum.then_some(now));
        let step = last.map(|last| now.saturating_sub(last));
        let step = step.filter(|step| has_quorum && *step <= PAUSE).unwrap_or_default();

        let mut gateways = BTreeSet::new();
        gateways.extend(tree.znodes().sessions().map(|(_, state)| state.gateway));
        let earlier = std::mem::take(&mut self.counts);
        for &gateway in &gateways {
            let absence = tree.znodes().absence(gateway);
            let is_gone = is_gone(gateway);
            if absence.is_none() && !is_gone {
                continue;
            }

            // A gateway that was not yet gone may have served between two absences.
            let since = absence.map(|absence| absence.since);
            let continued = earlier.get(&gateway).filter(|it| it.is_gone || it.since == since);
            let witnessed = continued.map_or(Duration::ZERO, |count| count.witnessed + step);
            let counted = continued.map_or(Duration::ZERO, |count| count.waited + step);

            let saved = Duration::from_millis(absence.map_or(0, |absence| absence.waited_ms));
            let waited = counted.max(saved);
            self.counts.insert(gateway, Count { since, is_gone, waited, saved, witnessed });
        }

        gateways.retain(|gateway| tree.znodes().absence(*gateway).is_none());
        self.unrecorded = gateways;
    }

    /// Returns the commands that the leader must propose, as of the last [`Reaper::count`].
    pub fn due_commands(&self, tree: &Tree, silent: &[SessionId]) -> Vec<ZnodeCommand> {
        let mut commands = self.expiries(tree);

        let is_missing = |it: &&SessionId| self.counts.contains_key(*it) || silent.contains(it);
        let absent = self.unrecorded.iter().filter(is_missing);
        let absent = absent.map(|&gateway| Attendance::Absent { gateway });
        let saves = self.counts.iter().filter_map(|(gateway, count)| count.save(*gateway));
        commands.extend(absent.chain(saves).map(ZnodeCommand::Attendance));
        commands
    }

    /// Returns the commands that expire the next sessions whose time is up.
    fn expiries(&self, tree: &Tree) -> Vec<ZnodeCommand> {
        if self.counts.is_empty() {
            return Vec::new();
        }

        let is_due = |gateway: SessionId, timeout_ms: u32| {
            let limit = takeover_wait(Duration::from_millis(timeout_ms.into()));
            self.counts.get(&gateway).is_some_and(|count| count.waited >= limit)
        };
        let due = tree.znodes().sessions().filter(|(_, it)| is_due(it.gateway, it.timeout_ms));
        let mut fits = expiry_budget(tree.znodes());
        let mut by_gateway = BTreeMap::<SessionId, Vec<Attachment>>::new();
        for (session, state) in due.take_while(|(session, _)| fits(*session)) {
            let attachment = Attachment { session, epoch: state.epoch };
            by_gateway.entry(state.gateway).or_default().push(attachment);
        }

        let mut commands = Vec::new();
        for (gateway, sessions) in by_gateway {
            let chunks = sessions.chunks(SESSIONS_PER_COMMAND);
            commands.extend(chunks.map(|it| self.counts[&gateway].expiry(gateway, it.to_vec())));
        }
        commands
    }

    fn is_idle(&self) -> bool {
        Arc::strong_count(&self.in_flight) == 1
    }

    fn submit(&self, cluster: &dyn Cluster, session: SessionId, commands: Vec<ZnodeCommand>) {
        for command in commands {
            let in_flight = Arc::clone(&self.in_flight);
            cluster.submit(session, command.to_command(), Box::new(move |_| drop(in_flight)));
        }
    }
}

impl Count {
    /// Returns the command that saves the count, if a restart would lose more than a quarter of
    /// what this process has counted. A long timeout thus costs few entries.
    fn save(&self, gateway: SessionId) -> Option<Attendance> {
        let is_due = self.waited >= self.saved + SAVE_STEP_MIN.max(self.witnessed / 4);
        let since = self.since.filter(|_| is_due)?;
        Some(Attendance::Waited { gateway, since, milliseconds: self.waited.as_millis() as u64 })
    }

    fn expiry(&self, gateway: SessionId, sessions: Vec<Attachment>) -> ZnodeCommand {
        if self.is_gone {
            return ZnodeCommand::ExpireSessions(sessions);
        }

        let since = self.since.expect("a gateway that is not gone is counted only while absent");
        ZnodeCommand::Attendance(Attendance::Expire { gateway, since, sessions })
    }
}

fn sweep(tree: &Tree) -> Vec<ZnodeCommand> {
    let due: Vec<Ino> = tree.znodes().due_for_sweep(wall_clock()).collect();
    due.chunks(WORK_IN_ONE_ENTRY_MAX).map(|znodes| ZnodeCommand::Sweep(znodes.to_vec())).collect()
}
