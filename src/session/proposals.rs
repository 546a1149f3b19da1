//! One client's changes, from submission until their entry is applied.
//!
//! A change is bound to the session under which it was checked. It is queued until there is a
//! leader, then numbered and sent. It is resent after each leader change or reconnection, and
//! on a timer with backoff, until it is applied or the lease is lost. The tree drops duplicates and
//! proposals of ended sessions.
//!
//! A large change can take longer than the timer on a slow link, so the timer sends a *probe*
//! instead: a no-op proposal that follows the same path. If the probe is applied first, the change
//! was lost and is resent.
//!
//! A proposal also carries the first sequence number whose result the client has not acknowledged,
//! and the tree caches the session's results from there on. A client normally learns a result by
//! applying the entry itself. It consults the cache only after a snapshot skipped the entry, or
//! after it moved from another replica.

use super::{Answer, Deadlines, Failure, RETRY_AFTER};
use crate::limits::PROPOSALS_IN_FLIGHT_MAX;
use crate::tree::{Command, FIRST_LEVEL, Proposal, SessionId, Tree};
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of times that the retry delay doubles.
const RETRY_DOUBLINGS: u32 = 3;
/// A proposal with over 1 KiB of data is repeated to the same leader only after a probe has
/// overtaken it. [`Proposal::weight`] adds 1 KiB.
const SMALL_WEIGHT_MAX: usize = 2 << 10;

/// The queued and in-flight changes of one client.
#[derive(Debug, Default)]
pub(super) struct Proposals {
    queue: VecDeque<Queued>,
    /// The numbered proposals, by sequence number.
    pending: BTreeMap<u64, Pending>,
    last_sequence: u64,
    /// The session that the sequence numbers belong to.
    session: Option<SessionId>,
    progress: SendProgress,
}

#[derive(Debug)]
struct Queued {
    id: u64,
    since: u64,
    session: SessionId,
    command: Command,
}

#[derive(Debug)]
struct Pending {
    id: u64,
    since: u64,
    proposal: Proposal,
    last_send: SendAttempt,
}

/// How far sending has progressed in the current term.
#[derive(Debug, Default)]
struct SendProgress {
    term: u64,
    /// The highest sequence number processed.
    up_to: u64,
    /// The earliest retry time of any pending proposal.
    retry_at: u64,
    /// The earliest time of the next probe. Each takes a place in the session's window, so the
    /// large proposals share them.
    probe_at: u64,
}

/// The last transmission of a proposal.
#[derive(Clone, Copy, Debug, Default)]
struct SendAttempt {
    /// The term in which it was sent, or 0 if it never was.
    term: u64,
    /// The number of times it was sent in that term.
    times: u32,
    /// When to resend it in the same term. `u64::MAX` if it is in the local leader's log.
    retry_at: u64,
    /// The session's last sequence number at that time. Probes with a higher one were sent later.
    last_sequence: u64,
    is_overtaken: bool,
}

impl Pending {
    /// Returns whether the proposal is large and may still be in transit through the leader of
    /// `term`.
    fn needs_probe(&self, term: u64) -> bool {
        self.last_send.term == term
            && !self.last_send.is_overtaken
            && self.proposal.weight() > SMALL_WEIGHT_MAX
    }
}

impl SendAttempt {
    fn next(self, term: u64, now: u64, is_leader: bool, last_sequence: u64) -> SendAttempt {
        let times = if self.term == term { self.times + 1 } else { 1 };
        // Back off exponentially: duplicates only add load to a slow leader.
        let delay = RETRY_AFTER << (times - 1).min(RETRY_DOUBLINGS);
        let retry_at = if is_leader { u64::MAX } else { now + delay };
        SendAttempt { term, times, retry_at, last_sequence, is_overtaken: false }
    }
}

impl Proposals {
    /// Queues a change in `session`.
    pub(super) fn submit(&mut self, id: u64, session: SessionId, command: Command, now: u64) {
        // The level in a log entry's header must be that of the command which is decoded from it.
        let command = command.open_envelope();
        self.queue.push_back(Queued { id, since: now, session, command });
    }

    /// Continues a predecessor's `session`, with sequence numbers above `last_sequence`.
    pub(super) fn continue_after(&mut self, session: SessionId, last_sequence: u64) {
        assert!(self.is_empty(), "no change is accepted before the session is resumed");
        self.session = Some(session);
        self.last_sequence = last_sequence;
    }

    /// Returns the session that may still have unanswered proposals in the log.
    pub(super) fn session(&self) -> Option<SessionId> {
        self.session
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len() + self.pending.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Prepares to resend everything through another replica. `rebase` converts a start time to
    /// that replica's clock.
    pub(super) fn arrive(&mut self, rebase: impl Fn(u64) -> u64) {
        self.progress = SendProgress::default();
        self.queue.iter_mut().for_each(|queued| queued.since = rebase(queued.since));
        for pending in self.pending.values_mut() {
            (pending.since, pending.last_send) = (rebase(pending.since), SendAttempt::default());
        }
    }

    /// Calls `change` on the id of every pending request.
    pub(super) fn renumber(&mut self, change: &mut impl FnMut(&mut u64)) {
        self.queue.iter_mut().for_each(|queued| change(&mut queued.id));
        self.pending.values_mut().for_each(|pending| change(&mut pending.id));
    }

    /// Assigns sequence numbers to the queued changes of `session`. Stays within the window of
    /// results that the tree stores per session, counted from the oldest unanswered proposal.
    pub(super) fn assign_sequences(&mut self, session: SessionId) {
        self.session = Some(session);
        while self.has_room()
            && self.queue.front().is_some_and(|first| first.session == session)
            && let Some(Queued { id, since, command, .. }) = self.queue.pop_front()
        {
            self.last_sequence += 1;
            let sequence = self.last_sequence;
            let proposal = Proposal { session, sequence, acknowledged: 0, command };
            let last_send = SendAttempt::default();
            self.pending.insert(sequence, Pending { id, since, proposal, last_send });
        }
    }

    fn has_room(&self) -> bool {
        let oldest = self.pending.keys().next().copied().unwrap_or(self.last_sequence + 1);
        self.last_sequence + 1 - oldest < PROPOSALS_IN_FLIGHT_MAX as u64
    }

    /// Calls `send` with each proposal that is due to be sent to the leader of `term`: new ones,
    /// and those to retry after a leader change or a timeout. Sends nothing unless their session is
    /// `leased`.
    pub(super) fn send_due(
        &mut self,
        leased: Option<SessionId>,
        term: u64,
        now: u64,
        is_leader: bool,
        mut send: impl FnMut(&Proposal),
    ) {
        if leased != self.session {
            return;
        }
        let Some(acknowledged) = self.pending.keys().next().copied() else { return };
        let rescan = self.progress.term != term || now >= self.progress.retry_at;
        let from = if rescan { 0 } else { self.progress.up_to + 1 };
        if rescan {
            self.progress = SendProgress { term, up_to: 0, retry_at: u64::MAX, ..self.progress };
        }
        let is_probe_due = now >= self.progress.probe_at;
        let next_probe_at = if is_probe_due { now + RETRY_AFTER } else { self.progress.probe_at };
        let (may_probe, mut probes) = (!is_leader && self.has_room(), false);
        for pending in self.pending.range_mut(from..).map(|(_, pending)| pending) {
            let is_due = pending.last_send.term != term || now >= pending.last_send.retry_at;
            if is_due && may_probe && pending.needs_probe(term) {
                (pending.last_send.retry_at, probes) = (next_probe_at, is_probe_due);
            } else if is_due {
                pending.proposal.acknowledged = acknowledged;
                pending.last_send =
                    pending.last_send.next(term, now, is_leader, self.last_sequence);
                send(&pending.proposal);
            }
            self.progress.retry_at = self.progress.retry_at.min(pending.last_send.retry_at);
        }
        if probes && let Some(session) = leased {
            self.progress.probe_at = next_probe_at;
            self.last_sequence += 1;
            let command = Command::Probe { level: FIRST_LEVEL };
            send(&Proposal { session, sequence: self.last_sequence, acknowledged, command });
        }
        self.progress.up_to = self.last_sequence;
    }

    /// Schedules a retry after Raft has dropped proposals. Ones that it accepted earlier may be
    /// resent too; the tree drops the duplicates.
    pub(super) fn dropped(&mut self, now: u64) {
        for pending in self.pending.values_mut() {
            if pending.last_send.retry_at == u64::MAX {
                pending.last_send.retry_at = now + RETRY_AFTER;
            }
        }
        self.progress.retry_at = self.progress.retry_at.min(now + RETRY_AFTER);
    }

    /// Makes the retries due at once, and restarts their backoff. A large proposal may have arrived
    /// nonetheless, so it is still probed first.
    pub(super) fn reconnected(&mut self) {
        let sends = self.pending.values_mut().map(|pending| &mut pending.last_send);
        for send in sends.filter(|send| send.retry_at != u64::MAX) {
            (send.times, send.retry_at) = (0, 0);
        }
        (self.progress.retry_at, self.progress.probe_at) = (0, 0);
    }

    /// Records that `sequence` was applied. Returns its request id if it was pending.
    pub(super) fn applied(&mut self, sequence: u64) -> Option<u64> {
        if let Some(pending) = self.pending.remove(&sequence) {
            return Some(pending.id);
        }
        // A probe or a duplicate. Large proposals that were sent before it are lost.
        for pending in self.pending.range_mut(..sequence).map(|(_, pending)| pending) {
            if pending.last_send.last_sequence < sequence
                && pending.last_send.retry_at != u64::MAX
                && pending.needs_probe(self.progress.term)
            {
                (pending.last_send.is_overtaken, pending.last_send.retry_at) = (true, 0);
                self.progress.retry_at = 0;
            }
        }
        None
    }

    /// Completes the proposals whose entries a snapshot skipped, using the results stored in
    /// `tree`.
    pub(super) fn recover_results(&mut self, tree: &Tree) -> Vec<(u64, Answer)> {
        let mut answers = Vec::new();
        let Some(session) = self.session else { return answers };
        self.pending.retain(|sequence, pending| match tree.answer(session, *sequence) {
            None => true,
            Some(answer) => {
                answers.push((pending.id, answer.map_err(Failure::Refused)));
                false
            }
        });
        answers
    }

    /// Drops the queued changes of sessions other than `new`, and returns their request ids.
    pub(super) fn drop_older_sessions(&mut self, new: SessionId) -> Vec<u64> {
        let mut dropped = Vec::new();
        self.queue.retain(|queued| {
            let keeps = queued.session == new;
            if !keeps {
                dropped.push(queued.id);
            }
            keeps
        });
        dropped
    }

    /// Drops the numbered proposals of the ended session, and returns their request ids.
    pub(super) fn session_ended(&mut self) -> Vec<u64> {
        (self.last_sequence, self.session, self.progress) = (0, None, SendProgress::default());
        std::mem::take(&mut self.pending).into_values().map(|pending| pending.id).collect()
    }

    /// Removes the changes that have timed out, and returns their ids and failures.
    /// `fail_all` fails them regardless of their age, after a long time without a leader.
    pub(super) fn expire(
        &mut self,
        now: u64,
        deadlines: Deadlines,
        leader_known: bool,
        fail_all: bool,
    ) -> Vec<(u64, Failure)> {
        let mut failed = Vec::new();
        let is_late = |since| fail_all || deadlines.is_late(since, now);
        while self.queue.front().is_some_and(|first| is_late(first.since)) {
            let queued = self.queue.pop_front().expect("the queue is not empty");
            failed.push((queued.id, Failure::NoQuorum));
        }
        self.pending.retain(|_, pending| {
            let failure = match is_late(pending.since) {
                false => return true,
                true if pending.last_send.term == 0 || !leader_known => Failure::NoQuorum,
                true => Failure::Unknown,
            };
            failed.push((pending.id, failure));
            false
        });
        failed
    }
}
