//! The ReadIndex queue, which serves barriers and, on the leader, keep-alives.
//!
//! All requests waiting at a Ready share one ReadIndex round. Raft silently drops a round when the
//! leader changes or a message is lost, so an unanswered round is retried with the same context.
//! Any response will do, because each was confirmed after the round's requests arrived.
//!
//! Raft must never see a context twice. It matches the answers to heartbeats by their context, so a
//! late answer to one copy would confirm the next, and every request before that
//! (etcd-io/etcd#20418). The leader therefore appends a serial number to each context that it gives
//! to Raft, and removes it from the response.

use crate::session::READ_LEASE;
use crate::session::signals::{LeaseMark, RoundId};
use crate::tree::{ReplicaId, SessionId, Zxid};
use crate::util::rules::Rule;
use raft::eraftpb::{Message, MessageType};
use raft::{Raft, StateRole, Storage};
use std::collections::VecDeque;

/// The maximum number of rounds in flight. Further requests wait for a later round.
const ROUNDS_MAX: usize = 16;

/// A request that needs a quorum to confirm the leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ReadRequest {
    /// A barrier that a local caller started at `since`.
    Barrier { id: u64, since: u64, is_lease: bool },
    /// A keep-alive for sessions of replica `from`.
    KeepAlive { from: ReplicaId, sessions: Vec<SessionId>, sent: u64 },
}

/// Read requests in each stage: waiting for a round, in flight, and confirmed.
pub(crate) struct ReadIndexQueue {
    waiting: Vec<ReadRequest>,
    /// Barriers that join `waiting` when the entry at this index is committed.
    deferred: Vec<(Zxid, ReadRequest)>,
    rounds: VecDeque<Round>,
    /// Confirmed requests, with the index that must be applied before they complete.
    confirmed: VecDeque<(Zxid, Vec<ReadRequest>)>,
    /// Distinguishes this process's contexts from those before a restart, whose responses may still
    /// arrive.
    process_id: u64,
    counter: u64,
}

/// The serial numbers that make the contexts in a leader's heartbeats unique. They restart with the
/// process, which never leads in a term of its predecessor.
#[derive(Default)]
pub(crate) struct ContextSerials {
    last: u64,
}

impl ContextSerials {
    /// Returns the context to give to Raft. A follower forwards its own unchanged.
    pub(crate) fn append<S: Storage>(&mut self, raft: &Raft<S>, context: &[u8]) -> Vec<u8> {
        if raft.state != StateRole::Leader {
            return context.to_vec();
        }

        self.last += u64::from(Rule::RoundContextsAreUnique.holds());
        [context, &self.last.to_le_bytes()].concat()
    }

    /// Appends a serial number to a peer's message, if that is a read index request.
    pub(crate) fn append_to_request<S: Storage>(&mut self, raft: &Raft<S>, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgReadIndex {
            let request = &mut message.entries[0];
            request.data = self.append(raft, &request.data).into();
        }
    }

    /// Restores the followers' contexts in the read index responses among `messages`.
    pub(crate) fn remove_from_responses(messages: &mut [Message]) {
        for message in messages {
            if message.get_msg_type() == MessageType::MsgReadIndexResp {
                let context = &mut message.entries[0].data;
                let length = context.len().checked_sub(size_of::<u64>());
                context.truncate(length.expect("a leader numbers every request"));
            }
        }
    }
}

struct Round {
    id: RoundId,
    /// When to send the round next.
    send_at: u64,
    requests: Vec<ReadRequest>,
}

impl Round {
    /// A round that is too old to yield a lease must not make writers wait.
    fn context(&self, now: u64) -> Vec<u8> {
        let takes_lease = self.requests.iter().any(|request| match *request {
            ReadRequest::Barrier { since, is_lease, .. } => is_lease && now < since + READ_LEASE,
            ReadRequest::KeepAlive { .. } => false,
        });

        self.id.encode(takes_lease.then_some(LeaseMark::Take))
    }
}

impl ReadIndexQueue {
    pub(crate) fn new(process_id: u64) -> ReadIndexQueue {
        ReadIndexQueue {
            waiting: Vec::new(),
            deferred: Vec::new(),
            rounds: VecDeque::new(),
            confirmed: VecDeque::new(),
            process_id,
            counter: 0,
        }
    }

    pub(crate) fn push(&mut self, request: ReadRequest) {
        self.waiting.push(request);
    }

    /// Queues a request once the entry at `index` is committed, or the leader has changed.
    pub(super) fn defer(&mut self, index: Zxid, request: ReadRequest) {
        self.deferred.push((index, request));
    }

    /// Queues the requests that were deferred up to `committed`.
    pub(crate) fn resume(&mut self, committed: Zxid) {
        let due = self.deferred.extract_if(.., |(index, _)| *index <= committed);
        self.waiting.extend(due.map(|(_, request)| request));
    }

    /// Starts a round for the waiting requests. Returns the contexts to pass to Raft now, including
    /// those of rounds unanswered for `retry_interval`.
    pub(crate) fn due(&mut self, id: ReplicaId, now: u64, retry_interval: u64) -> Vec<Vec<u8>> {
        if !self.waiting.is_empty() && self.rounds.len() < ROUNDS_MAX {
            self.counter += 1;
            let requests = std::mem::take(&mut self.waiting);
            let id = RoundId { replica: id, process: self.process_id, number: self.counter };
            self.rounds.push_back(Round { id, send_at: now, requests });
        }
        let mut contexts = Vec::new();
        for round in self.rounds.iter_mut().filter(|round| now >= round.send_at) {
            round.send_at = now + retry_interval;
            contexts.push(round.context(now));
        }
        contexts
    }

    /// Records that a quorum confirmed the round with this `context` at `index`.
    pub(crate) fn confirm(&mut self, context: &[u8], index: Zxid) {
        let id = RoundId::decode(context);
        if let Some(position) = self.rounds.iter().position(|round| Some(round.id) == id)
            && let Some(round) = self.rounds.remove(position)
        {
            self.confirmed.push_back((index, round.requests));
        }
    }

    /// Schedules all rounds to be resent to the new leader.
    pub(crate) fn leader_changed(&mut self) {
        self.rounds.iter_mut().for_each(|round| round.send_at = 0);
        self.resume(Zxid::MAX);
    }

    /// Drops all keep-alives, which only a leader may acknowledge.
    pub(crate) fn drop_keep_alives(&mut self) {
        let barrier = |request: &ReadRequest| matches!(request, ReadRequest::Barrier { .. });
        self.waiting.retain(barrier);
        self.rounds.iter_mut().for_each(|round| round.requests.retain(barrier));
        self.confirmed.iter_mut().for_each(|(_, requests)| requests.retain(barrier));
    }

    /// Removes and returns the confirmed requests whose index is applied.
    pub(crate) fn take_completed(&mut self, applied: Zxid) -> Vec<ReadRequest> {
        let mut answered = Vec::new();
        self.confirmed.retain_mut(|(index, requests)| {
            if *index <= applied {
                answered.append(requests);
            }
            *index > applied
        });
        answered
    }

    /// Removes the barriers whose start `is_late`, and returns their ids.
    pub(crate) fn expire(&mut self, is_late: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut expired = Vec::new();
        let mut keep = |request: &ReadRequest| match *request {
            ReadRequest::Barrier { id, since, .. } if is_late(since) => {
                expired.push(id);
                false
            }
            _ => true,
        };
        self.waiting.retain(&mut keep);
        self.deferred.retain(|(_, request)| keep(request));
        self.rounds.iter_mut().for_each(|round| round.requests.retain(&mut keep));
        self.confirmed.iter_mut().for_each(|(_, requests)| requests.retain(&mut keep));
        expired
    }
}
