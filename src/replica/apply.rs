//! Applies committed entries to the tree and updates the replica's state from their outcome.

use super::coherence::Extent;
use super::membership::feature_level;
use super::{Applied, Batch, Failure, Fatal, Replica};
use crate::tree::entry::{self, EntryError};
use crate::tree::{Change, Outcome, Proposal, ReplicaId, Stamp, Tree, Zxid};
use protobuf::Message as _;
use raft::INVALID_ID;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, Entry, EntryType};
use std::collections::BTreeSet;

/// A function that sees a proposal, and the tree just before it is applied.
type Hook<'a> = &'a dyn Fn(&Tree, &Proposal);

impl Replica {
    /// Applies committed entries to `tree` and returns the resulting changes. Calls `hook` before
    /// each proposal of a client.
    ///
    /// Replies to local proposals come from a later [`Replica::ready`], once the change is visible
    /// on other mounts. An entry that cannot be decoded stops the replica at the next `ready`.
    pub fn apply(&mut self, tree: &mut Tree, committed: Vec<Entry>, hook: Hook<'_>) -> Batch {
        if !self.is_tree_loaded {
            self.restored(tree);
        }
        tree.set_watched(!self.viewers.is_empty());

        let (before, mut applied) = (self.ctx.applied, Vec::with_capacity(committed.len()));
        for entry in committed {
            match self.apply_entry(tree, &entry, hook) {
                Ok(_) if self.due_skip().is_some() => break,
                Ok(done) => applied.extend(done),
                Err(Fatal::Broken(reason)) => {
                    self.outbox.fail(format!("cannot apply entry {}: {reason}", entry.index));
                    break;
                }
                Err(fatal) => {
                    self.outbox.stop(fatal);
                    break;
                }
            }
        }
        if self.ctx.applied > before {
            self.clients.find_kept(&self.ctx, tree);
            self.watermarks.follow_orphans(tree, self.ctx.config.id);
            self.report_applied();
            self.observe_leader();
            self.change_members();
            self.levels.raise(&self.ctx, &mut self.outbox);
        }
        self.bootstrap.propose_if_due(&self.ctx, &mut self.outbox, &self.members, tree);
        self.proposer.track_deferred_work(tree);
        self.proposer.propose_deferred_work(&self.ctx, &mut self.outbox);
        Batch { last: self.ctx.applied, applied, reset: false }
    }

    /// Tells Raft which of the entries that it has handed out are applied. A restored snapshot is
    /// reported when it is durable, not here.
    pub(super) fn report_applied(&mut self) {
        let index = self.ctx.applied.min(self.cursor.durable());
        if index > self.ctx.raw.raft.raft_log.applied && !self.persistence.is_restoring() {
            self.ctx.raw.advance_apply_to(index);
            self.evict();
        }
    }

    /// Reloads the state derived from `tree`. Call it before the first step and after each
    /// [`super::Effects::restore`].
    pub fn restored(&mut self, tree: &Tree) {
        let now = self.ctx.now.monotonic;
        self.is_tree_loaded = true;
        self.bootstrap.reload(tree);
        self.sessions.reload(tree, now);
        self.watermarks.reload(tree, self.ctx.config.id);
        self.viewers.restart(tree);
        self.reload_members(tree);
        if let Err(fatal) = feature_level::check_level(&self.ctx, tree) {
            self.outbox.stop(fatal);
        }
        self.members.detect_past_removal(&self.ctx, tree.zxid());
        // The leader's provisional snapshot has the same index as ours, but another term.
        if tree.zxid() != self.ctx.applied || tree.zxid() == super::log::provisional::INDEX {
            let term = raft::Storage::term(self.ctx.raw.store(), tree.zxid());
            (self.ctx.applied, self.ctx.applied_term) = (tree.zxid(), term.unwrap_or(0));
        }
        self.proposer.on_restored(tree);
        self.divergence.on_restored(tree.zxid(), tree.digest());
        self.coherence.on_restored(tree.zxid());
        self.clients.on_restored(&self.ctx, &mut self.outbox, &mut self.coherence, tree);
        self.clients.find_kept(&self.ctx, tree);
    }

    fn apply_entry(
        &mut self,
        tree: &mut Tree,
        entry: &Entry,
        hook: Hook<'_>,
    ) -> Result<Option<Applied>, Fatal> {
        if entry.index != tree.zxid() + 1 {
            return Err(format!("the last applied entry is {}", tree.zxid()).into());
        }
        let applied = match entry.get_entry_type() {
            EntryType::EntryNormal if entry.data.is_empty() => {
                tree.skip(entry.index);
                None
            }
            EntryType::EntryNormal => {
                let (stamp, proposal) = self.decode(entry.index, &entry.data)?;
                if self.begin_skip(tree, entry, &proposal) {
                    return Ok(None);
                }
                hook(tree, &proposal);
                self.apply_proposal(tree, entry.index, stamp, proposal)?
            }
            EntryType::EntryConfChange => {
                return Err("it uses an unsupported membership change format".to_owned().into());
            }
            EntryType::EntryConfChangeV2 => self.apply_members(tree, entry)?,
        };
        assert_eq!(tree.zxid(), entry.index, "the tree's index must match the applied entry");
        (self.ctx.applied, self.ctx.applied_term) = (entry.index, entry.term);
        self.coherence.applied(entry.index);
        self.divergence.record_digest(&self.ctx, &mut self.outbox, entry.index, tree.digest());
        Ok(applied)
    }

    fn decode(&self, zxid: Zxid, bytes: &[u8]) -> Result<(Stamp, Proposal), Fatal> {
        entry::decode(bytes, self.ctx.config.program.level).map_err(|error| match error {
            EntryError::Newer(newer) => Fatal::Newer(format!("entry {zxid} of the log is {newer}")),
            damaged => Fatal::Broken(damaged.to_string()),
        })
    }

    fn apply_proposal(
        &mut self,
        tree: &mut Tree,
        zxid: Zxid,
        stamp: Stamp,
        proposal: Proposal,
    ) -> Result<Option<Applied>, Fatal> {
        let outcome = tree.apply(zxid, stamp, &proposal);
        self.viewers.follow(tree, &proposal, &outcome);

        let applied = self.handle_outcome(tree, zxid, stamp, proposal, outcome);
        feature_level::check_level(&self.ctx, tree).map(|()| applied)
    }

    /// Applies a membership change, which updates the Raft configuration and the tree's member list
    /// in one entry.
    fn apply_members(&mut self, tree: &mut Tree, entry: &Entry) -> Result<Option<Applied>, Fatal> {
        let mut change = ConfChangeV2::default();
        change.merge_from_bytes(&entry.data).map_err(|error| error.to_string())?;
        let was_member = self.ctx.raw.raft.prs().get(self.ctx.config.id.0).is_some();
        self.ctx.raw.apply_conf_change(&change).map_err(|error| error.to_string())?;
        for single in change.get_changes() {
            if single.get_change_type() == ConfChangeType::RemoveNode {
                self.on_member_removed(ReplicaId(single.node_id), was_member);
            }
        }
        if entry.context.is_empty() {
            tree.skip(entry.index);
            return Ok(None);
        }
        let (stamp, proposal) = self.decode(entry.index, &entry.context)?;
        self.apply_proposal(tree, entry.index, stamp, proposal)
    }

    /// Updates the replica from an entry's outcome: replies, sessions and visibility. Returns the
    /// entry's changes, or `None` if it made none.
    fn handle_outcome(
        &mut self,
        tree: &Tree,
        zxid: Zxid,
        stamp: Stamp,
        proposal: Proposal,
        outcome: Outcome,
    ) -> Option<Applied> {
        self.proposer.on_applied(&self.ctx, tree, &proposal.command, &outcome);
        let Outcome { reply, changes } = outcome;
        self.relay.track_changes(&mut self.coherence, tree, proposal.session, &changes);
        self.relay.wake_opener(&proposal.command);
        let affects_mounts = changes.iter().any(Change::shows);
        let answer = || reply.clone().map_err(Failure::Refused);
        let is_local = self.clients.answer_applied(
            &self.ctx,
            &mut self.coherence,
            zxid,
            &proposal,
            answer,
            affects_mounts,
        );
        self.coherence.follow_names(tree, &changes);
        if !is_local
            && affects_mounts
            && let Some(origin) = self.sessions.replica(proposal.session)
        {
            if origin == self.ctx.config.id {
                self.relay.await_visible(
                    &self.ctx,
                    &mut self.coherence,
                    proposal.session,
                    zxid,
                    Extent::Entry,
                );
            } else {
                self.coherence.await_visible(zxid, origin, self.ctx.now.monotonic);
            }
        }
        for change in &changes {
            self.handle_change(tree, change);
        }
        self.clients.on_session_command(
            &self.ctx,
            &mut self.outbox,
            &mut self.coherence,
            &proposal.command,
            &reply,
        );
        let origin = proposal.origin();
        (!changes.is_empty()).then_some(Applied { zxid, stamp, origin, changes })
    }

    fn handle_change(&mut self, tree: &Tree, change: &Change) {
        match change {
            Change::SessionOpened { session } | Change::SessionMoved { session } => {
                if let Some(view) = tree.session(*session) {
                    self.sessions.opened(&view, self.ctx.now.monotonic);
                }
                self.watermarks.follow_session(tree, self.ctx.config.id, *session);
                // The observer's earlier changes may not be visible on other mounts yet.
                self.relay.await_visible(
                    &self.ctx,
                    &mut self.coherence,
                    *session,
                    tree.zxid(),
                    Extent::Log,
                );
            }
            Change::SessionEnded { session } => {
                self.sessions.ended(*session);
                self.watermarks.follow_session(tree, self.ctx.config.id, *session);
                self.clients.session_ended(
                    &self.ctx,
                    &mut self.outbox,
                    &mut self.coherence,
                    *session,
                );
            }
            Change::Members => self.reload_members(tree),
            Change::Programs | Change::Level { .. } => self.levels.reload(&self.ctx, tree),
            _ => {}
        }
    }

    /// Reloads the member list, and stops the replica if the list has another incarnation for it.
    fn reload_members(&mut self, tree: &Tree) {
        self.members.set(tree.members());
        self.levels.reload(&self.ctx, tree);
        let own = tree.members().iter().find(|member| member.id == self.ctx.config.id);
        if let Some(own) = own
            && ![0, self.ctx.config.incarnation].contains(&own.incarnation)
        {
            self.outbox.fail(format!(
                "the cluster has a different data directory registered for {}: this one was \
                 wiped or belongs to another replica",
                own.name
            ));
        }
        let ids: BTreeSet<ReplicaId> = tree.members().iter().map(|member| member.id).collect();
        self.coherence.retain_members(&ids, self.ctx.now.monotonic);
        self.divergence.retain_members(&ids);
        self.proposer.retain_members(&ids);
    }

    /// Handles an applied entry that removes `id`.
    fn on_member_removed(&mut self, id: ReplicaId, was_member: bool) {
        self.inbound.mark_inactive(id);
        if id == self.ctx.config.id && was_member {
            ::log::info!("this replica was removed; it votes until it is told to stop");
            // raft-rs cannot lead without being a member.
            let term = self.ctx.raw.raft.term;
            self.ctx.raw.raft.become_follower(term, INVALID_ID);
            self.members.on_own_removal(&self.ctx);
        } else if self.ctx.leadership.is_local {
            self.members.begin_dismissal(id, self.ctx.raw.raft.raft_log.last_index() + 1);
        }
    }
}
