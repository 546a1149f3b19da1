//! Tracks the persist jobs handed to the disk, and decides which messages must wait for them.
//!
//! A follower's responses wait for every log write up to their own Ready, even if they acknowledge
//! nothing new. Heartbeat responses, read index requests and rejections promise nothing, so they
//! bypass a slow disk. A leader sends its appends while it writes, except while its term and vote
//! are not durable; that matters to a sole voter, which elects itself at once.

use crate::replica::{PeerMessage, Persist, SnapshotMark};
use crate::tree::ReplicaId;
use crate::util::rules::Rule;
use raft::eraftpb::{Entry, HardState, Message, MessageType};
use std::collections::VecDeque;

/// A disk write that takes this many nanoseconds is a stall.
pub(crate) const STALL: u64 = 1_000_000_000;
/// The memory that jobs may take while they wait for a stalled disk, in bytes.
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// The memory of a job besides its entries, in bytes.
const JOB_BYTES: usize = 1 << 10;

/// Outgoing messages, in the order in which Raft produced them.
type Messages = Vec<(ReplicaId, PeerMessage)>;

/// The progress of disk writes. A job has the number of the Ready that caused it.
pub(crate) struct Persistence {
    /// The number of the latest Ready.
    last_ready: u64,
    /// The latest job handed to the disk.
    emitted: u64,
    durable: u64,
    /// The jobs that are not yet durable, oldest first.
    backlog: VecDeque<PendingJob>,
    backlog_bytes: usize,
    /// The latest hard state handed to the disk.
    hard_state: HardState,
    /// The job that contains the current term and vote.
    term_job: u64,
    /// The job that installs a received snapshot, and the snapshot's index.
    restoring: Option<(u64, u64)>,
    compact_to: Option<u64>,
    bootstrap_entries: Vec<Entry>,
    /// Whether to write the commit index even if there is nothing else to write.
    pub flush_commit: bool,
}

struct PendingJob {
    number: u64,
    since: u64,
    bytes: usize,
}

/// The disk work that one Ready requires.
pub(crate) struct PersistRequest {
    pub number: u64,
    pub hard_state: HardState,
    pub entries: Vec<Entry>,
    pub snapshot: Option<SnapshotMark>,
    /// Whether to write the commit index even if there is nothing else to write.
    pub flush: bool,
}

impl Persistence {
    pub(crate) fn new(hard_state: HardState, bootstrap_entries: Vec<Entry>) -> Persistence {
        Persistence {
            last_ready: 0,
            emitted: 0,
            durable: 0,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            hard_state: if bootstrap_entries.is_empty() {
                hard_state
            } else {
                HardState::default()
            },
            term_job: 0,
            restoring: None,
            compact_to: None,
            bootstrap_entries,
            flush_commit: false,
        }
    }

    /// Schedules compaction of the log before `index` with the next job.
    pub(crate) fn compact(&mut self, index: u64) {
        self.compact_to = Some(index);
    }

    /// Returns whether any job is not yet durable.
    pub(crate) fn has_outstanding_jobs(&self) -> bool {
        self.durable < self.emitted
    }

    /// Returns the number of jobs that are not yet durable.
    pub(crate) fn backlog(&self) -> usize {
        self.backlog.len()
    }

    /// Returns for how long the oldest job has waited, or 0 if there is none.
    pub(crate) fn waiting_time(&self, now: u64) -> u64 {
        self.backlog.front().map_or(0, |job| now - job.since)
    }

    /// Returns for how long the oldest job has waited, if that is a stall.
    pub(crate) fn stall(&self, now: u64) -> Option<u64> {
        Some(self.waiting_time(now)).filter(|waited| *waited >= STALL)
    }

    /// Returns whether the disk has stalled, and no more work may queue up behind it.
    pub(crate) fn is_full(&self, now: u64) -> bool {
        self.backlog_bytes >= BACKLOG_BYTES_MAX && self.stall(now).is_some()
    }

    /// Returns whether a received snapshot is not yet durable.
    pub(crate) fn is_restoring(&self) -> bool {
        self.restoring.is_some()
    }

    /// Returns whether a compaction needs a job, even though Raft has no Ready.
    pub(crate) fn has_pending_compaction(&self) -> bool {
        self.compact_to.is_some()
    }

    /// Returns whether the commit index on disk is below `commit`.
    ///
    /// Raft tolerates that, but a replica that restarts without a quorum can serve only the entries
    /// that it knows to be committed.
    pub(crate) fn commit_is_behind(&self, commit: u64) -> bool {
        self.hard_state.commit < commit
    }

    /// Records a Ready and returns whether it has anything to write.
    pub(crate) fn record_ready(&mut self, request: &PersistRequest) -> bool {
        self.last_ready = request.number;
        let vote_changed = request.hard_state.term != self.hard_state.term
            || request.hard_state.vote != self.hard_state.vote;
        if vote_changed {
            self.term_job = request.number;
        }
        if let Some(mark) = &request.snapshot {
            self.restoring = Some((request.number, mark.index));
        }
        vote_changed
            || !request.entries.is_empty()
            || request.snapshot.is_some()
            || self.compact_to.is_some()
            || !self.bootstrap_entries.is_empty()
            || (request.flush && self.commit_is_behind(request.hard_state.commit))
    }

    /// Returns whether the current term and vote are durable.
    pub(crate) fn term_is_durable(&self) -> bool {
        self.term_job <= self.durable
    }

    /// Returns the job for a Ready, and records that it is handed to the disk.
    pub(crate) fn emit(&mut self, request: PersistRequest, after: Messages, now: u64) -> Persist {
        let PersistRequest { number, hard_state, mut entries, snapshot, .. } = request;
        entries.splice(..0, self.bootstrap_entries.drain(..));

        let bytes = JOB_BYTES + entries.iter().map(super::size).sum::<usize>();
        self.backlog.push_back(PendingJob { number, since: now, bytes });
        self.backlog_bytes += bytes;
        self.emitted = number;

        let previous = std::mem::replace(&mut self.hard_state, hard_state.clone());
        let hard_state = (hard_state != previous).then_some(hard_state);
        Persist { number, hard_state, entries, snapshot, compact_to: self.compact_to.take(), after }
    }

    /// Returns a job that writes nothing, and only sends `after` behind the earlier jobs.
    pub(crate) fn emit_messages(&mut self, number: u64, after: Messages, now: u64) -> Persist {
        let hard_state = self.hard_state.clone();
        let request = PersistRequest {
            number,
            hard_state,
            entries: Vec::new(),
            snapshot: None,
            flush: false,
        };
        self.emit(request, after, now)
    }

    /// Records that all jobs up to `number` are durable.
    ///
    /// Returns the Ready number to report to Raft, or `None` if it was already reported.
    pub(crate) fn persisted(&mut self, number: u64) -> Option<u64> {
        assert!(number <= self.emitted, "the disk reports job {number}, which it was never given");
        if number <= self.durable {
            return None;
        }

        self.durable = number;
        let done = self.backlog.partition_point(|job| job.number <= number);
        self.backlog_bytes -= self.backlog.drain(..done).map(|job| job.bytes).sum::<usize>();
        Some(if self.has_outstanding_jobs() { number } else { self.last_ready })
    }

    /// Returns the index of a received snapshot, once, after it has become durable.
    pub(crate) fn take_restored(&mut self) -> Option<u64> {
        let (job, index) = self.restoring?;
        (job <= self.durable).then(|| {
            self.restoring = None;
            index
        })
    }
}

/// Splits a Ready's messages into those to send now and those to send after the disk write.
///
/// Once its term is durable, a leader sends in parallel with its own write. A follower's messages
/// wait, except those that acknowledge no entries: a slow disk must not cost the leader its quorum,
/// nor delay barriers or the repair of a lost append. During a stall, rejections wait too, because
/// the leader would keep resending entries for which there may be no room.
pub(crate) fn split_messages(
    is_leader: bool,
    term_is_durable: bool,
    is_stalled: bool,
    messages: Vec<Message>,
) -> (Messages, Messages) {
    let (mut now, mut after) = (Vec::new(), Vec::new());
    for message in messages {
        let bypasses_disk = match message.get_msg_type() {
            MessageType::MsgHeartbeatResponse | MessageType::MsgReadIndex => true,
            MessageType::MsgAppendResponse => {
                message.reject && !is_stalled || !Rule::AcksFollowSync.holds()
            }
            _ => false,
        };
        let list = match term_is_durable && (is_leader || bypasses_disk) {
            true => &mut now,
            false => &mut after,
        };
        list.push(encode_message(message));
    }
    (now, after)
}

/// Encodes a Raft message and returns it with its recipient.
pub(crate) fn encode_message(message: Message) -> (ReplicaId, PeerMessage) {
    let bytes = protobuf::Message::write_to_bytes(&message).expect("a message encodes into memory");
    let to = ReplicaId(message.to);
    if message.get_msg_type() != MessageType::MsgSnapshot {
        return (to, PeerMessage::Raft(bytes));
    }
    let mark = message.get_snapshot().get_metadata();
    (to, PeerMessage::Snapshot { index: mark.index, term: mark.term, message: bytes })
}
