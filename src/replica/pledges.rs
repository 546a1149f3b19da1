//! A write that no other host looks at costs one round trip.
//!
//! A change is on every mount before its call returns. That takes two round trips: until it is
//! committed, and until all have applied it and said so. A follower whose mounts hold nothing of
//! what is written spares the second: with its acknowledgement it *pledges* that nobody there is
//! shown anything older from now on. Whoever asks there earlier than the entry is applied waits for
//! it ([`Onlookers`]), and so does an observer that is about to show something new.
//!
//! * A pledge holds for `visibility_timeout` from when it is made. The leader relies on it for half
//!   of that, from when it proposed the entry, which was earlier: whatever is late on the way, it
//!   ends here before it ends there. A host that stands still for longer is a laggard, as without.
//! * It is one term's, to the leader of that term: in another, another entry may be at that index.
//! * It covers everything up to its index. So it is made only if all before was shown or pledged.
//!
//! Raft tells them that an entry is committed before it is applied and its caller is answered. So
//! the entry is shown there, whatever becomes of the leader's process a moment later.

use super::{PeerMessage, Replica};
use crate::tree::{Ino, ReplicaId, Zxid, entry};
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use std::collections::VecDeque;

/// More than this is not looked into before it is committed, bytes.
const WRITES_MAX: usize = 64 << 10;

/// The mounts of this host, before an entry is committed.
pub trait Onlookers {
    /// Whether nobody is shown anything older than `zxid` from now on, for `visibility_timeout` at
    /// least, and no kernel here holds anything of these files. The entries up to `zxid` that are
    /// not applied yet write to them, and do nothing else. With the largest number there is
    /// nobody is shown anything, until that is [reduced](Onlookers::reduce).
    fn pledge(&self, zxid: Zxid, files: &[Ino]) -> bool;

    /// Nothing is owed beyond `zxid`, whatever was pledged.
    fn reduce(&self, _zxid: Zxid) {}
}

/// Nobody who could pledge anything.
impl Onlookers for () {
    fn pledge(&self, _: Zxid, _: &[Ino]) -> bool {
        false
    }
}

#[derive(Default)]
pub(super) struct Pledges {
    /// As a follower: what was pledged last, and in which term.
    given: (u64, Zxid),
    /// The same of whichever term, and until when it holds.
    pub owed: (Zxid, u64),
    /// As the leader: when each batch was proposed, by its first and its last index.
    asked: VecDeque<(Zxid, Zxid, u64)>,
}

/// Whether it says that entries are on a follower's disk.
pub(super) fn acknowledges(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppendResponse && !message.reject
}

impl Replica {
    /// Asks the mounts here about the entries that have come. If they pledge more by that, the file
    /// that is written last.
    pub(super) fn pledge(&mut self, onlookers: &dyn Onlookers) -> Option<Ino> {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Follower || raft.leader_id == raft::INVALID_ID {
            return None;
        }
        if self.showing.pledges.given.0 != raft.term {
            self.showing.pledges.given = (raft.term, 0);
        }
        let covered = self.showing.pledges.given.1.max(self.applied.0);
        let come = raft.raft_log.unstable_entries();
        let new = &come[come.partition_point(|entry| entry.index <= covered)..];
        let (next, last) = ((raft.term, covered + 1), covered + new.len() as u64);
        let follows = new.first().is_some_and(|first| (first.term, first.index) == next);
        if !follows || self.showing.visibility.shown() < self.applied.0 {
            return None;
        }
        let files = self.files_written(new, ReplicaId(raft.leader_id))?;
        if self.showing.visibility.is_observed(&files) || !onlookers.pledge(last, &files) {
            return None;
        }
        self.showing.pledges.given.1 = last;
        let (now, (owed, until)) = (self.now.monotonic, self.showing.pledges.owed);
        let owed = if now < until { owed.max(last) } else { last };
        self.showing.pledges.owed = (owed, now + self.config.visibility_timeout);
        self.showing.leisure.pledged(now, self.config.runs, self.showing.standing.is_in_force());
        files.last().copied()
    }

    /// The pledge goes ahead of its acknowledgement.
    pub(super) fn send_pledge(&mut self) {
        let (term, zxid) = self.showing.pledges.given;
        self.tell_leader(PeerMessage::Pledge { term, zxid });
    }

    pub(super) fn tell_leader(&mut self, message: PeerMessage) {
        if let Some(leader) = self.leadership.leader.filter(|it| *it != self.config.id) {
            self.send(leader, message);
        }
    }

    /// The pledge goes with its acknowledgement, which makes those of earlier entries needless.
    pub(super) fn enclose_pledge(&self, messages: &mut Vec<Message>) {
        let ((term, given), leader) = (self.showing.pledges.given, self.raw.raft.leader_id);
        let answers = |it: &Message| acknowledges(it) && (it.term, it.to) == (term, leader);
        if given > self.applied.0 && messages.iter().any(|it| answers(it) && it.index >= given) {
            messages.retain(|it| !answers(it) || it.index >= given);
            for answer in messages.iter_mut().filter(|it| answers(it)) {
                answer.context = given.to_le_bytes().to_vec().into();
            }
        }
    }

    /// Whether `to` counts on it that what was applied at this index is shown here.
    pub(super) fn has_pledged(&self, zxid: Zxid, to: ReplicaId) -> bool {
        self.showing.pledges.given.0 == self.raw.raft.term
            && zxid <= self.showing.pledges.given.1
            && self.leadership.leader == Some(to)
    }

    /// Whether nobody waits for committed entries to be applied here: others were pledged to.
    pub fn is_in_no_hurry(&self, committed: &[Entry]) -> bool {
        let leader = self.leadership.leader;
        let pledged = |last: &Entry| leader.is_some_and(|to| self.has_pledged(last.index, to));
        committed.last().is_some_and(pledged)
    }

    /// Raft has taken so many entries.
    pub(super) fn has_proposed(&mut self, count: usize) {
        let (now, last) = (self.now.monotonic, self.raw.raft.raft_log.last_index());
        let (asked, reliance) =
            (&mut self.showing.pledges.asked, self.config.visibility_timeout / 2);
        while asked.front().is_some_and(|(.., at)| now - at >= reliance) {
            asked.pop_front();
        }
        asked.push_back((last + 1 - count as Zxid, last, now));
    }

    /// An acknowledgement may bring a pledge.
    pub(super) fn look_for_pledge(&mut self, message: &Message) {
        if acknowledges(message)
            && let Ok(zxid) = message.context[..].try_into().map(u64::from_le_bytes)
        {
            self.hear_pledge(ReplicaId(message.from), message.term, zxid.min(message.index));
        }
    }

    /// Until when it is counted on, if it is.
    pub(super) fn hear_pledge(&mut self, from: ReplicaId, term: u64, zxid: Zxid) -> Option<u64> {
        if !self.leads_in(term) {
            return None;
        }
        let at = self.showing.pledges.asked.partition_point(|(_, last, _)| *last < zxid);
        // Of a batch that was proposed too long ago nothing is left.
        let (.., asked) =
            self.showing.pledges.asked.get(at).filter(|(first, ..)| *first <= zxid)?;
        let until = asked + self.config.visibility_timeout / 2;
        self.showing.visibility.pledged_there(from, zxid, until);
        self.rely_on(from);
        Some(until)
    }

    pub(super) fn leads_in(&self, term: u64) -> bool {
        term == self.raw.raft.term && self.raw.raft.state == StateRole::Leader
    }

    /// Another leader, or another term.
    pub(super) fn forget_pledges(&mut self) {
        self.showing.visibility.forget_pledges();
        self.showing.pledges.asked.clear();
        self.showing.standing.forget_followers();
    }

    /// The files that entries write to, if they do nothing else, and for nobody but clients of the
    /// leader's host.
    fn files_written(&self, entries: &[Entry], leader: ReplicaId) -> Option<Vec<Ino>> {
        if entries.iter().map(|entry| entry.data.len()).sum::<usize>() > WRITES_MAX {
            return None;
        }
        entries.iter().map(|entry| self.file_written(entry, leader)).collect()
    }

    /// The same of one entry.
    pub(super) fn file_written(&self, entry: &Entry, leader: ReplicaId) -> Option<Ino> {
        if entry.get_entry_type() != EntryType::EntryNormal || entry.data.len() > WRITES_MAX {
            return None;
        }
        let (session, file) = entry::writer_and_file(&entry.data, self.config.program.level)?;
        (self.sessions.replica(session) == Some(leader)).then_some(file)
    }
}
