//! Applies log entries or patches to the tree, publishes the changes, and replies to local callers.

use super::{DeferredReply, Driver};
use crate::cluster::Failure;
use crate::observer::ObserverKind;
use crate::session::{PendingResult, READ_LEASE};
use crate::tree::entry::{self, EntryError};
use crate::tree::projection::{Patched, Piece, Proposed};
use crate::tree::{
    Applied, Batch, Change, Command, Outcome, Proposal, Refusal, Reply, SetAttributes, TimeOrStamp,
    Tree, Zxid,
};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The changes that the local mount must show before a reply. The replica waits only for the other
/// mounts.
#[derive(Clone, Copy, PartialEq)]
enum LocalWait {
    Nothing,
    /// On a relaxed mount, for which earlier writers did not wait.
    EarlierChanges,
    /// For a change that this host's kernel did not request, such as a ZooKeeper client's.
    OwnChange,
}

impl Driver {
    /// Applies `entries`, which start at index `first`. Skips those that are already applied.
    pub(super) fn apply(&mut self, first: Zxid, entries: &[Vec<u8>]) {
        if let Err(error) = self.advance_image(entries) {
            return self.reject_image(&error);
        }

        let shared = Arc::clone(&self.shared);
        let mut tree = shared.tree.write();
        let now = self.now;
        let mut applied = Vec::new();
        for (zxid, bytes) in (first..).zip(entries) {
            let next = tree.zxid() + 1;
            if Piece::end_of(bytes, zxid) < next {
                continue;
            }
            let outcome = match Piece::parse(bytes) {
                Some(patch) => self.apply_patch(&mut tree, patch, now),
                None => self.apply_entry(&mut tree, zxid, bytes, now),
            };
            shared.has_bad_data.store(outcome.is_err(), Ordering::Relaxed);
            match outcome {
                Ok(_) if self.history.is_refuted_by(&tree) => return self.fail_as_diverged(),
                Ok(batch_item) => {
                    batch_item.iter().for_each(|item| self.follow_names(&tree, item));
                    applied.extend(batch_item);
                    if shared.config.cache.is_some() {
                        shared.unsaved.lock().push(next, bytes);
                    }
                }
                Err(EntryError::Newer(newer)) => {
                    return shared.fail(format!("entry {zxid} of the log is {newer}"));
                }
                Err(error) => {
                    log::warn!("entry {zxid} cannot be applied ({error}); asking another replica");
                    if let Some(upstream) = &self.upstream {
                        upstream.close();
                    }
                    break;
                }
            }
        }
        let last = tree.zxid();
        drop(tree);
        self.breaker.reset();
        self.publish(Batch { last, applied, reset: false });
    }

    fn follow_names(&mut self, tree: &Tree, applied: &Applied) {
        let reply = self.deferred_replies.last().filter(|reply| reply.zxid == applied.zxid);
        let is_for_kernel = reply.is_some_and(|reply| reply.local_zxid < reply.zxid);

        self.unanswered_names.on_applied(tree, &applied.changes, is_for_kernel);
    }

    /// Applies one entry. Returns `None` if it changed nothing.
    fn apply_entry(
        &mut self,
        tree: &mut Tree,
        zxid: Zxid,
        bytes: &[u8],
        now: u64,
    ) -> Result<Option<Applied>, EntryError> {
        if tree.is_projection() {
            return Err(EntryError::Damaged("this host has only parts of the tree".into()));
        }
        if zxid != tree.zxid() + 1 {
            return Err(EntryError::Damaged(format!("the tree is at index {}", tree.zxid())));
        }
        if bytes.is_empty() {
            tree.skip(zxid);
            return Ok(None);
        }
        let (stamp, proposal) = entry::decode(bytes, self.shared.config.program.level)?;
        self.shared.apply_hook.call(tree, &proposal);
        let Outcome { reply, changes } = tree.apply(zxid, stamp, &proposal);

        let origin = proposal.origin();
        self.handle_outcome(zxid, Some(&Proposed { proposal, reply }), &changes, now);
        Ok((!changes.is_empty()).then_some(Applied { zxid, stamp, origin, changes }))
    }

    /// Like [`Driver::apply_entry`], for a projection.
    fn apply_patch(
        &mut self,
        tree: &mut Tree,
        patch: Piece<'_>,
        now: u64,
    ) -> Result<Option<Applied>, EntryError> {
        let hook = |tree: &Tree, proposal: &Proposal| self.shared.apply_hook.call(tree, proposal);
        let Patched { own, origin, changes } =
            tree.apply_patch(patch, self.shared.config.program.level, &hook)?;

        let zxid = patch.zxid;
        self.handle_outcome(zxid, own.as_ref(), &changes, now);
        Ok((!changes.is_empty()).then(|| Applied { zxid, stamp: tree.stamp(), origin, changes }))
    }

    /// Updates the requests, the session and the interest set. A patch has only own proposals.
    fn handle_outcome(
        &mut self,
        zxid: Zxid,
        proposed: Option<&Proposed>,
        changes: &[Change],
        now: u64,
    ) {
        if let Some(Proposed { proposal, reply }) = proposed {
            self.complete_request(zxid, proposal, reply, changes);
        }

        for change in changes {
            if let Change::SessionEnded { session } = change
                && let Some(transition) = self.client.on_session_ended(*session)
            {
                self.carry_out(transition);
            }
        }
        if let Some(Proposed { proposal, reply }) = proposed
            && let Some(transition) = self.client.on_session_command(&proposal.command, reply, now)
        {
            self.carry_out(transition);
        }

        let proposer = proposed.map(|it| it.proposal.session);
        let is_own = self.client.sessions().any(|own| Some(own) == proposer);
        if is_own {
            self.shared.interest.learn_own(changes);
        }
        if let Some(pins) = self.caching.pins() {
            pins.note(changes, is_own);
        }
    }

    /// Completes the local request that `proposal` belongs to, if any. If it made a visible change,
    /// the reply waits until that change is visible on all mounts.
    fn complete_request(
        &mut self,
        zxid: Zxid,
        proposal: &Proposal,
        reply: &Result<Reply, Refusal>,
        changes: &[Change],
    ) {
        let Some(id) = self.client.applied(proposal.session, proposal.sequence) else { return };
        let answer = reply.clone().map_err(Failure::Refused);
        let visible_at = (answer.is_ok() && changes.iter().any(Change::shows)).then_some(zxid);
        let results =
            self.client.check(proposal.session, PendingResult { id, shows: visible_at, answer });
        let wait = self.local_wait(Some(&proposal.command));
        results.into_iter().for_each(|told| self.reply_when_visible(told, wait));
    }

    pub(super) fn deliver(&mut self, result: PendingResult) {
        self.reply_when_visible(result, self.local_wait(None));
    }

    /// Returns what the reply to `command`, if that is known, awaits on this host's mount.
    fn local_wait(&self, command: Option<&Command>) -> LocalWait {
        match command {
            Some(command) if command.bypasses_own_kernel() => LocalWait::OwnChange,
            Some(command) if may_be_write_back(command) => LocalWait::Nothing,
            _ if self.shared.config.guest == ObserverKind::RelaxedMount => {
                LocalWait::EarlierChanges
            }
            _ => LocalWait::Nothing,
        }
    }

    /// Replies now, or defers the reply until the change is visible on all mounts.
    fn reply_when_visible(&mut self, result: PendingResult, wait: LocalWait) {
        match result.shows {
            Some(zxid) if zxid > self.visible_everywhere || wait != LocalWait::Nothing => {
                let local_zxid = match wait {
                    LocalWait::Nothing => 0,
                    LocalWait::EarlierChanges => zxid - 1,
                    LocalWait::OwnChange => zxid,
                };
                let (id, answer, since) = (result.id, result.answer, self.now);
                self.deferred_replies.push(DeferredReply { zxid, local_zxid, id, answer, since });
            }
            _ => self.queue_reply(result.id, result.answer),
        }
    }

    /// Sends the deferred replies whose changes are now visible on all mounts.
    ///
    /// The replica reports that, and stops waiting for lagging mounts. In case the replica itself
    /// fails, a reply is deferred for at most twice the visibility timeout, or one read lease.
    pub(super) fn release_visible_replies(&mut self) {
        let (now, visible_everywhere, visible_locally) =
            (self.now, self.visible_everywhere, self.shared.poll_visible());
        let max_delay = 2 * self.shared.config.visibility_timeout.as_nanos() as u64;
        let due = |reply: &mut DeferredReply| {
            reply.zxid <= visible_everywhere && reply.local_zxid <= visible_locally
                || now >= reply.since + max_delay.max(READ_LEASE)
        };
        let released: Vec<DeferredReply> = self.deferred_replies.extract_if(.., due).collect();
        released.into_iter().for_each(|reply| self.queue_reply(reply.id, reply.answer));

        let deferred = &self.deferred_replies;
        self.unanswered_names.retain(|index| deferred.iter().any(|reply| reply.zxid == index));
    }

    /// Takes a snapshot or an image. It replaces the tree if it is newer.
    pub(super) fn restore(&mut self, new: Tree) {
        if self.shared.has_failed() {
            return;
        }

        let is_newer = new.zxid() > self.shared.tree.read().zxid();
        if is_newer {
            self.replace_tree(new);
        } else if new.is_projection() {
            self.check_image(new);
        }
    }

    pub(super) fn replace_tree(&mut self, new: Tree) {
        let shared = Arc::clone(&self.shared);
        let last = new.zxid();
        let mut tree = shared.tree.write();

        self.history.on_restored();
        shared.has_bad_data.store(false, Ordering::Relaxed);
        let old = std::mem::replace(&mut *tree, new);
        for transition in self.client.catch_up(&tree) {
            self.carry_out(transition);
        }

        let subscribers = self.subscriber.iter().filter_map(|mount| mount.audience.as_ref());
        subscribers.for_each(|audience| audience.jumps(&old, &tree));
        drop(tree);
        drop(old);
        self.publish(Batch { last, applied: Vec::new(), reset: true });
    }

    /// Publishes a batch on the change feed, and completes the barriers and reads that waited for
    /// it.
    ///
    /// If the mount is up to date and caches nothing that the batch touches, the batch becomes
    /// visible immediately. The mount's thread is then woken only if it has other work for the
    /// batch.
    fn publish(&mut self, batch: Batch) {
        let (last, mut skipped_reader) = (batch.last, None);
        match &self.subscriber {
            None => drop(self.shared.visible.fetch_max(last, Ordering::AcqRel)),
            Some(mount) => {
                let is_up_to_date = self.shared.visible.load(Ordering::Acquire) >= self.published;
                let audience = mount.audience.as_ref().filter(|_| is_up_to_date);
                if let Some(audience) = audience.filter(|audience| audience.is_untouched_by(&batch))
                {
                    skipped_reader = audience.takes(&batch).then_some(mount.reader);
                    self.shared.visible.fetch_max(last, Ordering::AcqRel);
                }
            }
        }
        self.published = last;
        self.deadlines.record_progress(self.now);
        self.shared.feed.publish_past(batch, skipped_reader.as_slice());
        self.complete_barriers();
        self.complete_ready_reads();
        self.check_caught_up();
    }
}

/// Returns whether `command` may be a write-back of mapped pages, changed or not. Its reply must
/// not wait for earlier invalidations, because the kernel may block those until the write-back
/// completes.
fn may_be_write_back(command: &Command) -> bool {
    let touch = SetAttributes { mtime: Some(TimeOrStamp::Stamp), ..SetAttributes::default() };
    match command {
        Command::SetAttributes { set, .. } => *set == touch,
        command => matches!(command, Command::Store(_)),
    }
}
