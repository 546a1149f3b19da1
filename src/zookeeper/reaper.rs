//! The reaper, which ends what no gateway is responsible for: sessions whose gateway is gone, and
//! container and TTL znodes that are due.
//!
//! It acts on the leader, whether or not that serves clients. Its commands are conditional, so two
//! reapers do no harm during a change of leader.

use super::gateway::SESSIONS_PER_COMMAND;
use crate::cluster::{Cluster, clock};
use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::tree::znodes::{Attachment, ZnodeCommand};
use crate::tree::{Ino, SessionId, Stamp, Tree};
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The interval between sweeps of container and TTL znodes.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The timers of one leader's term.
#[derive(Default)]
pub(crate) struct Reaper {
    term: Option<u64>,
    /// When each session without a gateway expires.
    deadlines: BTreeMap<Attachment, Duration>,
    next_sweep: Option<Duration>,
    /// Whether [`Reaper::tick_without_gateway`] has found no session. None can appear later.
    is_finished: bool,
}

impl Reaper {
    /// Proposes the commands that are due. Call it several times a second.
    pub fn tick(&mut self, cluster: &dyn Cluster) {
        if !cluster.tree().znodes().is_enabled() {
            return;
        }
        let status = cluster.status();
        let leads = status.quorum && status.leader == Some(status.name);
        let (session, now) =
            (cluster.session().filter(|_| leads), Duration::from_nanos(clock::now()));
        let mut commands =
            self.expire_sessions(&cluster.tree(), session.and(Some(status.term)), now);
        let Some(session) = session else { return };
        if now >= *self.next_sweep.get_or_insert(now + SWEEP_INTERVAL) {
            self.next_sweep = None;
            commands.extend(sweep(&cluster.frozen()));
        }
        for command in commands {
            cluster.submit(session, command.to_command(), Box::new(drop));
        }
    }

    /// Expires the clients of a predecessor's gateway, on an observer that has no listener. The
    /// leader does not, because this observer has resumed that gateway's keepfs session.
    pub fn tick_without_gateway(&mut self, cluster: &dyn Cluster) {
        if self.is_finished {
            return;
        }
        let Some(own) = cluster.session().filter(|_| cluster.has_quorum()) else {
            return self.deadlines.clear();
        };

        let now = Duration::from_nanos(clock::now());
        let commands = self.expire_where(&cluster.tree(), now, |gateway| gateway == own);
        self.is_finished = commands.is_empty() && self.deadlines.is_empty();
        for command in commands {
            cluster.submit(own, command.to_command(), Box::new(drop));
        }
    }

    /// Returns the commands that expire the sessions which have had no gateway for their timeout.
    /// `term` is the term in which this host leads a quorum, if it does.
    ///
    /// A gateway answers pings only under the lease of its keepfs session. Counting from the end of
    /// that session therefore never expires a client that still believes itself connected.
    pub fn expire_sessions(
        &mut self,
        tree: &Tree,
        term: Option<u64>,
        now: Duration,
    ) -> Vec<ZnodeCommand> {
        if std::mem::replace(&mut self.term, term) != term || term.is_none() {
            // Clients cannot resume their sessions without a leader, so that time does not count.
            self.deadlines.clear();
            return Vec::new();
        }
        self.expire_where(tree, now, |gateway| tree.client_of(gateway).is_none())
    }

    /// Times the sessions whose gateway `is_gone`, and returns the commands that expire them.
    fn expire_where(
        &mut self,
        tree: &Tree,
        now: Duration,
        is_gone: impl Fn(SessionId) -> bool,
    ) -> Vec<ZnodeCommand> {
        let earlier = std::mem::take(&mut self.deadlines);
        let mut expired = Vec::new();
        for (session, state) in tree.znodes().sessions() {
            if !is_gone(state.gateway) {
                continue;
            }
            let attachment = Attachment { session, epoch: state.epoch };
            let timeout = Duration::from_millis(state.timeout_ms.into());
            let deadline = earlier.get(&attachment).copied().unwrap_or(now + timeout);
            if now >= deadline {
                expired.push(attachment);
            } else {
                self.deadlines.insert(attachment, deadline);
            }
        }
        let chunks = expired.chunks(SESSIONS_PER_COMMAND);
        chunks.map(|sessions| ZnodeCommand::ExpireSessions(sessions.to_vec())).collect()
    }
}

fn sweep(tree: &Tree) -> Vec<ZnodeCommand> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let due: Vec<Ino> = tree.znodes().due_for_sweep(now.as_nanos() as Stamp).collect();
    due.chunks(WORK_IN_ONE_ENTRY_MAX).map(|znodes| ZnodeCommand::Sweep(znodes.to_vec())).collect()
}
