//! Turns a raft-rs Ready into [`Effects`].
//!
//! [`Replica::ready`] follows the asynchronous variant of the contract in the `raft` crate's
//! "Processing the Ready State":
//!
//! 1. Messages are sent at once, and persisted messages after this Ready is durable
//!    (`split_messages`, and the `after` field of a persist job).
//! 2. A snapshot replaces the log and entries are appended before Raft reads them
//!    (`update_log_cache`).
//! 3. Hard state, entries and snapshots become durable in Ready order (`persist_and_send`). A
//!    change of only the commit index waits for the next job or heartbeat.
//! 4. Committed entries are applied and reported to Raft ([`Replica::apply`]). The tree does not
//!    wait for the local disk (`ApplyCursor`).
//! 5. `advance_append_async` ends the Ready, and `on_persist_ready` follows once it is durable.
//!
//! The leader sends its appends in step 1, so it writes in parallel with the followers.

use super::consensus::propose::{self, Admission, EntryBatch};
use super::consensus::read_index::{ContextSerials, ReadRequest};
use super::consensus::{append_fix, probing};
use super::log::apply_cursor::{APPLY_BYTES, ApplyCursor};
use super::log::persistence::{self, PersistRequest};
use super::{Effects, Failure, Moment, PeerMessage, Replica, SnapshotMark, start};
use crate::tree::{ReplicaId, SessionId};
use raft::eraftpb::{Message, MessageType};
use raft::{Ready, StateRole};

/// The number of heartbeats after which an unanswered ReadIndex round is retried.
const READ_RETRY_HEARTBEATS: u64 = 3;
/// A follower whose disk is behind reports its visible index after this many jobs, which keeps the
/// leader's window of appends open.
const REPORT_JOBS: usize = start::APPENDS_IN_FLIGHT / 4;

impl Replica {
    /// Returns the next work for the driver, or `None` if there is none until the next input or
    /// [`Replica::wakes_at`].
    pub fn ready(&mut self, now: Moment) -> Option<Effects> {
        self.advance_clock(now);
        if self.stopped {
            return None;
        }
        self.clients.flush_replies(&mut self.outbox);
        self.commit_early();
        self.flush_keep_alives();
        self.flush_proposals();
        self.begin_reads();
        self.send_due_replies();

        while self.outbox.effects.fatal.is_none() && self.fetch_committed() && self.needs_ready() {
            probing::strip(&mut self.ctx.raw.raft);
            let ready = self.ctx.raw.ready();
            self.handle_ready(ready);
            self.observe_leader();
            // A Ready that only confirms a read has no effects, and no further call follows it.
            self.answer_reads();
            // Nor has one that only repeats applied entries, and Raft may have more after those.
            if !self.outbox.effects.is_empty() {
                break;
            }
        }

        // A cluster's first entries must be in the log before the identity file refers to them.
        if self.outbox.effects.fatal.is_none()
            && self.bootstrap.is_done()
            && !self.persistence.is_restoring()
        {
            self.cursor
                .take_unsynced(&self.ctx.raw.raft.raft_log, &mut self.outbox.effects.committed);
        }
        self.outbox.effects.wants_snapshot = self.ctx.raw.store().take_snapshot_request();
        self.stopped = self.outbox.effects.fatal.is_some();

        let effects = &mut self.outbox.effects;
        (!effects.is_empty()).then(|| std::mem::take(effects))
    }

    /// Sends offers as the leader, or commits what was offered as a follower.
    fn commit_early(&mut self) {
        let raft = &mut self.ctx.raw.raft;
        match raft.state {
            StateRole::Leader => {
                self.resume_reads();
                self.early_commit.offer(&self.ctx, &mut self.outbox, &self.members);
            }
            StateRole::Follower => {
                let index = self.early_commit.received_offer().min(raft.raft_log.persisted);
                let term = raft.term;
                raft.raft_log.maybe_commit(index, term);
            }
            StateRole::Candidate | StateRole::PreCandidate => {}
        }
    }

    /// Resumes the reads that waited for the leader to commit an offered entry.
    fn resume_reads(&mut self) {
        let committed = self.ctx.raw.raft.raft_log.committed;
        self.reads.resume(committed);
        for request in self.early_commit.take_resumed_reads(committed) {
            if let Err(error) = self.ctx.raw.step(request) {
                ::log::debug!("raft dropped a read index request: {error}");
            }
        }
    }

    /// Passes on the keep-alives that observers have sent since the last call, as one.
    fn flush_keep_alives(&mut self) {
        let now = self.ctx.now.monotonic;
        let timeout = self.ctx.config.session_timeout;
        if let Some(sessions) = self.relay.keep_alives.take_batch(now, timeout) {
            self.send_keep_alive(sessions, now);
        }
    }

    /// Proposes or forwards all pending proposals as one batch.
    fn flush_proposals(&mut self) {
        let relayed = self.relay.take_proposals();
        let Some(leader) = self.ctx.leadership.leader else { return };
        if leader != self.ctx.config.id {
            return propose::forward(
                &self.ctx,
                &mut self.outbox,
                &mut self.clients,
                leader,
                &relayed,
            );
        }
        self.proposer.queue_forwarded(leader, relayed);
        let batch = if self.bootstrap.is_done() {
            let admission = Admission {
                members: &self.members,
                level: self.levels.cluster_level(),
                sessions: &mut self.sessions,
                inbound: &mut self.inbound,
            };
            self.proposer.next_batch(&self.ctx, &mut self.outbox, &mut self.clients, admission)
        } else {
            // No client change is accepted before the log records whose votes count.
            self.proposer.bootstrap_batch(&self.ctx, &mut self.outbox)
        };
        if let Some(batch) = batch {
            self.append(batch);
        }
    }

    /// Appends a batch to the leader's log.
    fn append(&mut self, batch: EntryBatch) {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.ctx.config.id.0;
        message.set_entries(batch.entries.into());
        match self.ctx.raw.step(message) {
            Ok(()) => {
                self.proposer.on_appended(&self.ctx);
                if !batch.may_offer {
                    self.early_commit.exclude(self.ctx.raw.raft.raft_log.last_index());
                }
            }
            Err(error) => {
                ::log::debug!("raft dropped proposals: {error}");
                self.clients.dropped(self.ctx.now.monotonic);
            }
        }
    }

    /// Starts or retries ReadIndex rounds. Waits until a leader can serve them: Raft silently drops
    /// a request to a leader that has committed nothing in its term.
    fn begin_reads(&mut self) {
        let raft = &self.ctx.raw.raft;
        let can_serve = match raft.state {
            StateRole::Leader => raft.commit_to_current_term(),
            _ => self.ctx.leadership.leader.is_some(),
        };
        if !can_serve {
            return;
        }
        let retry_interval = READ_RETRY_HEARTBEATS * self.ctx.config.heartbeat;
        for context in self.reads.due(self.ctx.config.id, self.ctx.now.monotonic, retry_interval) {
            self.coherence.peer_leases.on_request(
                self.ctx.config.id,
                &context,
                self.ctx.now.monotonic,
            );

            let context = self.context_serials.append(&self.ctx.raw.raft, &context);
            self.ctx.raw.read_index(context);
        }
    }

    /// Answers the barriers and keep-alives that are confirmed and applied.
    fn answer_reads(&mut self) {
        for request in self.reads.take_completed(self.ctx.applied) {
            match request {
                ReadRequest::Barrier { id, is_lease: true, .. } if !self.coherence.is_member() => {
                    self.outbox.answer(id, Err(Failure::NoQuorum))
                }
                ReadRequest::Barrier { id, .. } => {
                    self.outbox.answer(id, Ok(crate::tree::Reply::Done))
                }
                ReadRequest::KeepAlive { from, sessions, sent } => {
                    self.ack_keep_alive(from, sessions, sent)
                }
            }
        }
    }

    /// Sends the replies and notices that became due because entries were applied or became
    /// visible.
    fn send_due_replies(&mut self) {
        if self.ctx.leadership.is_local {
            let committed = self.ctx.raw.raft.raft_log.committed;
            self.coherence.peer_leases.cover_as_leader(committed, self.ctx.now.monotonic);
        }

        self.answer_reads();
        self.relay.release_visible_replies(&self.ctx, &mut self.outbox, &mut self.coherence);
        self.relay.notify_observers(&self.ctx, &mut self.outbox, &mut self.coherence);
        self.coherence.notify_peers(&mut self.outbox);
    }

    /// Acknowledges a keep-alive for the sessions that are still alive. A quorum has confirmed this
    /// leader since it arrived, and all earlier entries are applied.
    pub(super) fn ack_keep_alive(
        &mut self,
        to: ReplicaId,
        mut sessions: Vec<SessionId>,
        sent: u64,
    ) {
        sessions.retain(|session| self.sessions.is_alive(*session));
        if to == self.ctx.config.id {
            self.on_keep_alive_ack(&sessions, sent);
        } else if !sessions.is_empty() {
            self.outbox.send(to, PeerMessage::KeepAliveAck { sessions, sent });
        }
    }

    /// Prefetches committed entries that are not cached, because Raft cannot report a read error.
    /// Returns `false`, and stops the replica, if a read has failed.
    fn fetch_committed(&mut self) -> bool {
        let log = &self.ctx.raw.raft.raft_log;
        let low = self.cursor.durable() + 1;
        let high = log.committed.min(log.persisted) + 1;
        let fetched = self.ctx.raw.mut_store().fetch(low, high, APPLY_BYTES);
        let failed = fetched.err().or_else(|| self.ctx.raw.store().take_failure());
        if let Some(error) = &failed {
            self.outbox.fail(format!("cannot read the log: {error}"));
        }
        failed.is_none()
    }

    fn needs_ready(&self) -> bool {
        self.ctx.raw.has_ready()
            || self.persistence.has_pending_compaction()
            || self.commit_flush_due()
    }

    fn handle_ready(&mut self, mut ready: Ready) {
        let is_leader = self.ctx.raw.raft.state == StateRole::Leader;
        let mut messages = ready.take_messages();
        messages.extend(ready.take_persisted_messages());
        self.coherence.peer_leases.mark(&mut messages, self.ctx.now.monotonic);
        ContextSerials::remove_from_responses(&mut messages);
        for message in &messages {
            self.patience.on_sent(message, self.ctx.now.monotonic);
            self.campaign.on_sent(message);
        }
        for state in ready.take_read_states() {
            self.monitor.record_read_index(state.index);
            self.reads.confirm(&state.request_ctx, state.index);
        }

        let snapshot = self.update_log_cache(&ready);
        let request = PersistRequest {
            number: ready.number(),
            hard_state: self.ctx.raw.raft.hard_state(),
            entries: ready.take_entries(),
            snapshot,
            flush: self.commit_flush_due(),
        };
        self.persistence.flush_commit = false;
        self.outbox.effects.committed = self.cursor.take_durable(ready.take_committed_entries());

        if is_leader {
            append_fix::fix_prev_index(&self.ctx.raw.raft, &mut messages);
            messages = append_fix::split_large(messages, start::APPEND_BYTES);
        }
        self.ctx.raw.advance_append_async(ready);
        self.persist_and_send(is_leader, request, messages);
        self.report_applied();
    }

    /// Adds a Ready's snapshot and entries to the log cache. Returns the snapshot's position, if it
    /// has one.
    fn update_log_cache(&mut self, ready: &Ready) -> Option<SnapshotMark> {
        let metadata = ready.snapshot().get_metadata();
        let mark = (metadata.index > 0).then(|| SnapshotMark {
            index: metadata.index,
            term: metadata.term,
            conf: metadata.get_conf_state().clone(),
        });
        if let Some(mark) = &mark {
            self.ctx.raw.mut_store().restart_at(mark.clone());
            self.cursor = ApplyCursor::after(mark.index);
            self.outbox.effects.restore = Some(mark.clone());
        }
        self.ctx.raw.mut_store().append(ready.entries());
        mark
    }

    /// Emits a persist job if needed, and sends each message now or after that job.
    fn persist_and_send(
        &mut self,
        is_leader: bool,
        request: PersistRequest,
        messages: Vec<Message>,
    ) {
        let needs_job = self.persistence.record_ready(&request);
        let term_is_durable = self.persistence.term_is_durable();
        let now = self.ctx.now.monotonic;
        let is_stalled = self.persistence.stall(now).is_some();
        let (send, after) =
            persistence::split_messages(is_leader, term_is_durable, is_stalled, messages);
        self.outbox.effects.send.extend(send);

        if needs_job {
            self.outbox.effects.persist = Some(self.persistence.emit(request, after, now));
            if self.persistence.backlog().is_multiple_of(REPORT_JOBS) {
                self.coherence.report_to_leader(&self.ctx, &mut self.outbox);
            }
        } else if !self.persistence.has_outstanding_jobs() {
            self.outbox.effects.send.extend(after);
            self.ctx.raw.on_persist_ready(request.number);
        } else if !after.is_empty() && !self.persistence.is_full(now) {
            self.outbox.effects.persist =
                Some(self.persistence.emit_messages(request.number, after, now));
        }
    }

    /// Returns whether to write the commit index by itself, which happens at most once per
    /// heartbeat.
    fn commit_flush_due(&self) -> bool {
        self.persistence.flush_commit
            && !self.persistence.has_outstanding_jobs()
            && self.persistence.commit_is_behind(self.ctx.raw.raft.raft_log.committed)
    }
}
