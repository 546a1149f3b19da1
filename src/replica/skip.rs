//! Continues the log at a higher index, so that the zxids of a new cluster exceed a lost one's.
//!
//! The request is a committed entry, `SkipZxids`. A replica that reaches it applies neither that
//! entry nor those after it. It installs a snapshot of its tree instead, with the new index and the
//! entry's term. All replicas make the same snapshot, so one that lags can also receive it from the
//! leader. The leader steps down, and clients send their unanswered proposals to the next one, as
//! after any election. The request itself is among them, and then has nothing left to do.
//!
//! Elections stay safe. Only a leader that has not skipped yet appends entries that are dropped,
//! and it cannot be elected once an entry after the snapshot is committed.

use super::inbound::validate;
use super::{Moment, Replica, SnapshotMark};
use crate::tree::{Command, Proposal, Tree, Zxid, entry};
use raft::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot};
use raft::{INVALID_ID, StateRole};

/// The shortest skip. It exceeds the number of entries that can follow an uncommitted one.
const SKIP_MIN: Zxid = 1 << 24;

/// How far a replica is with a skip.
#[derive(Default)]
pub(super) enum Skip {
    #[default]
    None,
    /// The driver must store the tree as this snapshot.
    Due(SnapshotMark),
    /// This replica led in this term, and campaigns as soon as its log is reset.
    Campaign(u64),
}

/// Returns the index at which the log continues, if the proposal at `index` is a skip.
pub(super) fn target(index: Zxid, proposal: &Proposal) -> Option<Zxid> {
    let Command::SkipZxids(payload) = &proposal.command else { return None };
    let to = payload.decode().ok()?.to;
    (to > index).then(|| to.max(index + SKIP_MIN))
}

impl Replica {
    /// Makes the skip due that `entry` asks for. Returns `false` if it is an entry to apply.
    pub(super) fn begin_skip(&mut self, tree: &Tree, entry: &Entry, proposal: &Proposal) -> bool {
        let Some(index) = target(entry.index, proposal) else { return false };
        if proposal.command.level() > tree.level() {
            return false;
        }

        self.skip = Skip::Due(SnapshotMark { index, term: entry.term, ..self.applied() });
        true
    }

    /// Returns the snapshot at which the log continues, if the last [`Replica::apply`] ended at a
    /// skip. Store the tree under that mark, and then call [`Replica::finish_skip`].
    pub(crate) fn due_skip(&self) -> Option<&SnapshotMark> {
        match &self.skip {
            Skip::Due(mark) => Some(mark),
            _ => None,
        }
    }

    /// Restarts the log after the due snapshot. The next effects restore it.
    pub(crate) fn finish_skip(&mut self, now: Moment) {
        self.advance_clock(now);
        let Skip::Due(mark) = std::mem::take(&mut self.skip) else { return };
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (mark.index, mark.term);
        metadata.set_conf_state(mark.conf);

        let raft = &mut self.ctx.raw.raft;
        if raft.state == StateRole::Leader {
            self.skip = Skip::Campaign(raft.term);
        }
        if raft.state != StateRole::Follower {
            raft.become_follower(raft.term, INVALID_ID);
        }
        if !raft.restore(snapshot) {
            self.outbox.fail(format!("cannot continue the log at {}", mark.index));
        }
        self.observe_leader();
    }

    /// Ends the pause after a skip, for which the others would wait an election timeout.
    pub(super) fn campaign_after_skip(&mut self) {
        let Skip::Campaign(term) = self.skip else { return };
        if self.persistence.has_outstanding_jobs() || !validate::may_tick(&self.ctx.raw) {
            return;
        }

        self.skip = Skip::None;
        if self.ctx.raw.raft.term == term {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgTimeoutNow);
            (message.from, message.to) = (self.ctx.config.id.0, self.ctx.config.id.0);
            self.step_raft(message);
        }
    }

    /// Commits a skip that a follower has carried out already, which `message` shows. That follower
    /// acknowledges no entry before its snapshot, so this leader might lack a quorum for them.
    pub(super) fn learn_of_skip(&mut self, message: &Message) {
        let log = &mut self.ctx.raw.raft.raft_log;
        if message.get_msg_type() != MessageType::MsgAppendResponse
            || message.reject
            || message.index <= log.last_index()
        {
            return;
        }

        let level = self.ctx.config.program.level;
        let leads_there = |entry: &&Entry| {
            let decoded = entry::decode(&entry.data, level).ok();
            entry.get_entry_type() == EntryType::EntryNormal
                && decoded.and_then(|(_, it)| target(entry.index, &it)) == Some(message.index)
        };
        let mut uncommitted =
            (log.committed + 1..=log.last_index()).filter_map(|index| log.store.cached(index));
        if let Some(index) = uncommitted.find(leads_there).map(|entry| entry.index) {
            log.commit_to(index);
        }
    }
}
