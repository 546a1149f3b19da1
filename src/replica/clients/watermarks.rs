//! Collects the watermarks of this replica's observers, and proposes the lowest when that passes an
//! orphan. See `tree/ops/watermarks.rs`.

use crate::replica::context::Context;
use crate::replica::outbox::Outbox;
use crate::tree::{
    Command, OBSERVER_PREFIX, OrphanCommand, Proposal, ReplicaId, ReplicaWatermark, SessionId,
    Tree, Zxid,
};
use std::collections::BTreeMap;

/// The least time between two proposals, in nanoseconds.
const PROPOSAL_INTERVAL: u64 = 200_000_000;

#[derive(Default)]
pub(crate) struct ObserverWatermarks {
    /// One for each observer's session that the tree has at this replica, connected or not.
    by_session: BTreeMap<SessionId, Zxid>,
    /// The entry that unlinked the next orphan to pass.
    next_orphan: Option<Zxid>,
    propose_at: u64,
}

impl ObserverWatermarks {
    /// Rebuilds the sessions from a restored tree.
    pub fn reload(&mut self, tree: &Tree, own: ReplicaId) {
        self.by_session.retain(|session, _| tree.client_of(*session).is_some());
        for view in tree.sessions() {
            self.follow_session(tree, own, view.session);
        }

        self.follow_orphans(tree, own);
    }

    /// Handles a session that was opened, moved or ended.
    pub fn follow_session(&mut self, tree: &Tree, own: ReplicaId, session: SessionId) {
        let view = tree.session(session);
        if view.is_some_and(|it| it.replica == own && it.client.starts_with(OBSERVER_PREFIX)) {
            // It has no claim on what was unlinked before it was opened.
            self.by_session.entry(session).or_insert(session.0);
        } else {
            self.by_session.remove(&session);
        }
    }

    pub fn follow_orphans(&mut self, tree: &Tree, own: ReplicaId) {
        self.next_orphan = tree.next_orphan_at(own).map(|orphan| orphan.unlinked_at);
    }

    /// Records a proposal that reports a watermark. Returns `false` for any other.
    pub fn take_report(&mut self, proposal: &Proposal) -> bool {
        let Some(up_to) = reported_by(proposal) else { return false };

        if let Some(known) = self.by_session.get_mut(&proposal.session) {
            *known = up_to.max(*known);
        }
        true
    }

    pub fn tick(&mut self, ctx: &Context, outbox: &mut Outbox) {
        let now = ctx.now.monotonic;
        let Some(next_orphan) = self.next_orphan else { return };
        if now < self.propose_at || ctx.leadership.leader.is_none() {
            return;
        }

        let lowest = self.by_session.values().min().map(|lowest| ctx.applied.min(*lowest));
        if let Some(up_to) = lowest.filter(|lowest| *lowest >= next_orphan) {
            self.propose_at = now + PROPOSAL_INTERVAL;
            let watermark = ReplicaWatermark { replica: ctx.config.id, up_to, as_of: ctx.applied };
            outbox.propose(watermark.to_command());
        }
    }
}

/// Returns the watermark that a proposal reports, if it is such a report.
pub(crate) fn reported_by(proposal: &Proposal) -> Option<Zxid> {
    let Command::Orphans(payload) = &proposal.command else { return None };
    let Ok(OrphanCommand::Report(up_to)) = payload.decode() else { return None };
    Some(up_to)
}
