//! Early acknowledgment: saves a round trip for writes to files that no other host caches.
//!
//! A write is visible on every mount before it returns. That normally takes two round trips: one to
//! commit it, and one to confirm that all mounts have invalidated their caches. A follower that
//! does not cache the written files skips the second. It attaches an *early ack* to its append
//! response, and from then on blocks local reads until the entry is applied ([`ReadGate`]). An
//! observer that is about to cache a new inode waits too.
//!
//! * The leader relies on an early ack for half of `visibility_timeout`, counted from when it
//!   proposed the entry. Any later barrier includes the entry, so the follower is bound only until
//!   the read leases from before that time have run out.
//! * It is valid for one term and its leader. In another term, the index may hold another entry.
//! * It covers all entries up to its index, so it is given only if all earlier ones are visible or
//!   acknowledged early.
//! * It is given only for writes by clients of the leader.
//!
//! Raft sends the commit index to the followers before the leader applies the entry and replies.
//! The write thus becomes visible there even if the leader's process dies right afterwards.

use super::Coherence;
use crate::replica::PeerMessage;
use crate::replica::context::Context;
use crate::replica::outbox::Outbox;
use crate::replica::session_table::SessionTable;
use crate::session::READ_LEASE;
use crate::session::signals::RaftSignal;
use crate::tree::{Ino, ReplicaId, Zxid, entry};
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use std::collections::VecDeque;

/// The maximum bytes of uncommitted entries to inspect for an early ack.
const INSPECT_BYTES_MAX: usize = 64 << 10;

/// The local mounts' ability to block reads until an entry is applied.
pub trait ReadGate {
    /// Tries to block reads until `zxid` is applied, for at least `visibility_timeout`.
    ///
    /// The unapplied entries up to `zxid` only write to `files`. Returns `true` if no local kernel
    /// caches those files and no reader will see an older state from now on.
    fn pledge(&self, zxid: Zxid, files: &[Ino]) -> bool;

    /// Never called. Kept so that existing implementations compile.
    #[doc(hidden)]
    fn reduce(&self, _zxid: Zxid) {}
}

/// A gate that never acknowledges early.
impl ReadGate for () {
    fn pledge(&self, _: Zxid, _: &[Ino]) -> bool {
        false
    }
}

/// The early acks given as a follower, and the proposal times needed to accept them as the leader.
#[derive(Default)]
pub(super) struct EarlyAcks {
    /// On a follower: the term and index of the last early ack.
    given: (u64, Zxid),
    /// The highest index acknowledged early in any term, and when that lease expires.
    lease: (Zxid, u64),
    /// On the leader: the first index, last index and proposal time of each recent batch.
    batches: VecDeque<(Zxid, Zxid, u64)>,
}

/// Returns whether the message is a successful append response.
pub(crate) fn is_append_ack(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject
}

impl Coherence {
    /// Acknowledges the newly appended entries early, if the local mounts and observers allow it.
    pub(crate) fn try_early_ack(
        &mut self,
        ctx: &Context,
        sessions: &SessionTable,
        gate: &dyn ReadGate,
    ) {
        let raft = &ctx.raw.raft;
        if raft.state != StateRole::Follower || raft.leader_id == raft::INVALID_ID {
            return;
        }
        if self.early_acks.given.0 != raft.term {
            self.early_acks.given = (raft.term, 0);
        }
        let covered = self.early_acks.given.1.max(ctx.applied);
        let unstable = raft.raft_log.unstable_entries();
        let new = &unstable[unstable.partition_point(|entry| entry.index <= covered)..];
        let (next, last) = ((raft.term, covered + 1), covered + new.len() as u64);
        let follows = new.first().is_some_and(|first| (first.term, first.index) == next);
        if !follows || self.visible_index() < ctx.applied {
            return;
        }
        let Some(files) = files_written(ctx, sessions, new, ReplicaId(raft.leader_id)) else {
            return;
        };
        if self.is_observed(&files) || !gate.pledge(last, &files) {
            return;
        }
        self.early_acks.given.1 = last;
        let (now, (leased, until)) = (ctx.now.monotonic, self.early_acks.lease);
        let leased = if now < until { leased.max(last) } else { last };
        self.early_acks.lease = (leased, now + ctx.config.visibility_timeout + READ_LEASE);
    }

    /// Attaches the early ack to its append response, and drops the responses for earlier entries.
    pub(crate) fn attach_early_ack(&self, ctx: &Context, messages: &mut Vec<Message>) {
        let ((term, given), leader) = (self.early_acks.given, ctx.raw.raft.leader_id);
        let is_ack_to_leader = |message: &Message| {
            is_append_ack(message) && (message.term, message.to) == (term, leader)
        };
        if given > ctx.applied
            && messages.iter().any(|message| is_ack_to_leader(message) && message.index >= given)
        {
            messages.retain(|message| !is_ack_to_leader(message) || message.index >= given);
            for answer in messages.iter_mut().filter(|message| is_ack_to_leader(message)) {
                RaftSignal::EarlyAck(given).attach_to(answer);
            }
        }
    }

    /// Returns whether `to` is the leader and was given an early ack that covers `zxid`. It
    /// travels with the append response, so it leaves only once the entry is durable here.
    pub(crate) fn has_acked_early(&self, ctx: &Context, zxid: Zxid, to: ReplicaId) -> bool {
        self.early_acks.given.0 == ctx.raw.raft.term
            && zxid <= self.early_acks.given.1.min(ctx.raw.raft.raft_log.persisted)
            && ctx.leadership.leader == Some(to)
    }

    /// Records the proposal time of the last `count` entries.
    pub(crate) fn record_proposal_time(&mut self, ctx: &Context, count: usize) {
        let (now, last) = (ctx.now.monotonic, ctx.raw.raft.raft_log.last_index());
        let (batches, validity) = (&mut self.early_acks.batches, ctx.config.visibility_timeout / 2);
        while batches.front().is_some_and(|(.., at)| now - at >= validity) {
            batches.pop_front();
        }
        batches.push_back((last + 1 - count as Zxid, last, now));
    }

    /// Records the early ack attached to an append response, if there is one.
    pub(crate) fn extract_early_ack(&mut self, ctx: &Context, message: &Message) {
        if let Some(RaftSignal::EarlyAck(zxid)) = RaftSignal::of(message) {
            self.record_early_ack(
                ctx,
                ReplicaId(message.from),
                message.term,
                zxid.min(message.index),
            );
        }
    }

    /// Records a follower's early ack of all entries up to `zxid`. Ignores it unless this replica
    /// leads in `term` and still knows when it proposed that entry.
    pub(crate) fn record_early_ack(
        &mut self,
        ctx: &Context,
        from: ReplicaId,
        term: u64,
        zxid: Zxid,
    ) {
        if !ctx.leads_in(term) {
            return;
        }
        let batches = &self.early_acks.batches;
        let at = batches.partition_point(|(_, last, _)| *last < zxid);
        if let Some((.., proposed)) = batches.get(at).filter(|(first, ..)| *first <= zxid) {
            let until = proposed + ctx.config.visibility_timeout / 2;
            self.peers.entry(from).and_modify(|peer| peer.early_ack = (zxid, until));
        }
    }

    /// Discards the received early acks after a change of leader or term.
    pub(crate) fn clear_early_acks(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.early_ack = (0, 0));
        self.early_acks.batches.clear();
    }

    /// Returns the highest index acknowledged early in any term, and when that lease expires.
    pub(crate) fn early_ack_lease(&self) -> (Zxid, u64) {
        self.early_acks.lease
    }
}

/// Answers [`PeerMessage::Recall`]. A follower of an older version blocks its mounts until it
/// learns where its open-ended early ack ends, and this leader relies on nothing after `zxid`.
pub(crate) fn release_open_early_ack(
    ctx: &Context,
    outbox: &mut Outbox,
    follower: ReplicaId,
    term: u64,
    zxid: Zxid,
) {
    if ctx.leads_in(term) {
        let filler = Vec::new();
        outbox.send(follower, PeerMessage::Discharge { term, zxid, end: zxid, filler });
    }
}

/// Returns the file that each entry writes, or `None` unless all entries are writes by clients
/// of the leader.
fn files_written(
    ctx: &Context,
    sessions: &SessionTable,
    entries: &[Entry],
    leader: ReplicaId,
) -> Option<Vec<Ino>> {
    if entries.iter().map(|entry| entry.data.len()).sum::<usize>() > INSPECT_BYTES_MAX {
        return None;
    }
    entries.iter().map(|entry| file_written(ctx, sessions, entry, leader)).collect()
}

/// Returns the file that `entry` writes, or `None` unless it is a write by a client of the
/// leader.
fn file_written(
    ctx: &Context,
    sessions: &SessionTable,
    entry: &Entry,
    leader: ReplicaId,
) -> Option<Ino> {
    if entry.get_entry_type() != EntryType::EntryNormal || entry.data.len() > INSPECT_BYTES_MAX {
        return None;
    }
    let (session, file) = entry::writer_and_file(&entry.data, ctx.config.program.level)?;
    (sessions.replica(session) == Some(leader)).then_some(file)
}
