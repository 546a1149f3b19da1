//! In a run of writes that it has pledged ([`super::pledges`]), a follower does at once only what
//! their writer waits for, and the rest for many of them together.
//!
//! * That an entry is committed needs no answer, and wakes nobody ([`Replica::dozes`]).
//! * What is committed is applied later.
//! * A follower whose disk the leader can spare, for a quorum has kept up without it, only pledges:
//!   it writes later, and acknowledges then. If that quorum fails, this is what commits.
//!
//! To Raft all this is delay. It ends with the run, with any other entry or message, and so when
//! somebody uses a mount here, which then pledges no more.

use super::{Replica, Runs};
use crate::tree::ReplicaId;
use raft::StateRole;
use raft::eraftpb::{Entry, Message, MessageType};

/// Entries that are put off, at most.
const BEHIND_MAX: u64 = 32;
/// The context of an append that need not be written at once.
const SPARED: &[u8] = &[1];
/// The same in a run of writes to one file: its pledge may stand ([`super::standing`]).
const INVITED: &[u8] = &[2];

/// How much of what its leader says a follower sleeps through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doze {
    /// The word of one commit.
    Light,
    /// Less than [`super::WAKING_BYTES`].
    Deep,
}

/// Whether it is an append whose pledge may stand.
pub(super) fn invites(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppend && message.context == INVITED
}

#[derive(Default)]
pub(super) struct Leisure {
    /// The pledges of this run, and when it ends without another one.
    run: u64,
    until: u64,
    /// The most urgent of what raft has heard since its last Ready.
    heard: Urgency,
    /// The last entries came with [`INVITED`].
    is_invited: bool,
    /// Committed, and not handed out.
    unapplied: Vec<Entry>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    #[default]
    Nothing,
    /// Entries have to be written.
    Disk,
    Everything,
}

impl Leisure {
    /// `slept`: when the entries have come is not known.
    pub(super) fn pledged(&mut self, now: u64, runs: Runs, slept: bool) {
        self.run = if slept || now < self.until { self.run + 1 } else { 1 };
        self.until = now + runs.pause;
    }

    /// Somebody waits for what was put off.
    pub(super) fn end(&mut self) {
        (self.run, self.heard) = (0, Urgency::Everything);
    }

    pub(super) fn hear(&mut self, message: &Message) {
        if !message.entries.is_empty() {
            self.is_invited = invites(message);
        }
        let can_wait = message.entries.is_empty() || message.context == SPARED || self.is_invited;
        self.heard = self.heard.max(match message.get_msg_type() {
            MessageType::MsgAppend if can_wait => Urgency::Nothing,
            MessageType::MsgAppend => Urgency::Disk,
            _ => Urgency::Everything,
        });
    }
}

impl Replica {
    /// Whether all that has come is part of a run that goes on.
    pub(super) fn is_in_run(&self) -> bool {
        let raft = &self.raw.raft;
        self.showing.leisure.run >= self.config.runs.pledges
            && self.now.monotonic < self.showing.leisure.until
            && raft.state == StateRole::Follower
            && self.has_pledged(raft.raft_log.last_index(), ReplicaId(raft.leader_id))
    }

    /// Whether it is one in which a pledge may stand.
    pub(super) fn is_invited(&self) -> bool {
        self.showing.leisure.is_invited && self.is_in_run()
    }

    /// Until when this replica is at leisure, if it is.
    pub(super) fn at_leisure(&self) -> Option<u64> {
        let is = self.is_in_run()
            && self.showing.leisure.heard < Urgency::Everything
            && self.raw.raft.raft_log.last_index() < self.applied.0 + BEHIND_MAX;
        is.then_some(self.showing.leisure.until)
    }

    /// The leader, if some of what it says need not be heard before [`Replica::wakes_at`].
    pub fn dozes(&self) -> Option<(ReplicaId, Doze)> {
        let (log, leader) =
            (&self.raw.raft.raft_log, self.at_leisure().and(self.leadership.leader)?);
        match self.showing.standing.until() {
            Some(_) => self.showing.standing.is_in_force().then_some((leader, Doze::Deep)),
            None => (log.committed < log.last_index()).then_some((leader, Doze::Light)),
        }
    }

    /// Whether raft's next Ready can wait. Not behind a disk that is busy: it may be stuck.
    pub(super) fn puts_ready_off(&self) -> bool {
        self.at_leisure().is_some()
            && self.showing.leisure.heard == Urgency::Nothing
            && !self.persistence.outstanding()
            && self.raw.raft.msgs.iter().all(super::pledges::acknowledges)
    }

    /// Whether entries were put off that are to be applied now.
    pub(super) fn has_overdue(&self) -> bool {
        !self.showing.leisure.unapplied.is_empty() && self.at_leisure().is_none()
    }

    /// Takes the committed entries of a Ready, and gives those that are to be applied now. If it
    /// `restores` a snapshot, that has all before them.
    pub(super) fn due(&mut self, committed: Vec<Entry>, restores: bool) -> Vec<Entry> {
        let waits = self.at_leisure().is_some();
        let Leisure { heard, unapplied, .. } = &mut self.showing.leisure;
        *heard = Urgency::Nothing;
        match restores || unapplied.is_empty() {
            true => *unapplied = committed,
            false => unapplied.extend(committed),
        }
        if waits { Vec::new() } else { std::mem::take(unapplied) }
    }

    /// As the leader: if enough voters have everything before their appends, the others are spared.
    pub(super) fn spare(&self, messages: &mut [Message]) {
        let raft = &self.raw.raft;
        let (voters, last) = (raft.prs().conf().voters(), raft.raft_log.last_index());
        let is_news = |it: &Message| {
            it.get_msg_type() == MessageType::MsgAppend
                && it.entries.last().is_some_and(|entry| entry.index == last)
        };
        let has_kept_up = |it: &&Message| {
            let matched = raft.prs().get(it.to).map(|progress| progress.matched);
            is_news(it) && voters.contains(it.to) && matched == Some(it.index)
        };
        let mut needed: Vec<u64> = messages.iter().filter(has_kept_up).map(|it| it.to).collect();
        needed.sort_unstable();
        let besides_leader = raft.prs().iter().filter(|(id, _)| voters.contains(**id)).count() / 2;
        let Some(needed) = needed.get(..besides_leader) else { return };
        let is_one_file = self.showing.standing.has_run(self.config.runs.pledges, last);
        for append in messages.iter_mut().filter(|it| is_news(it) && !needed.contains(&it.to)) {
            append.context = if is_one_file { INVITED } else { SPARED }.into();
        }
    }
}
