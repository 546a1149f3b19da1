//! A run of writes to one file does not wake the followers that are spared ([`super::leisure`]).
//!
//! The leader invites them, and a follower lets its pledge ([`super::pledges`]) *stand*: it covers
//! all further writes of that run, unseen. Whoever comes to a mount there waits until the leader
//! has *discharged* it, by saying where it ends, and that is applied.
//!
//! * The follower sleeps while appends gather in its kernel, and renews the pledge with each lot.
//!   When none has come, or it cannot pledge, it *recalls* the pledge, and is discharged.
//! * With anything else for it the leader discharges it unasked, in a word long enough to wake it.
//! * Without a word it ends as any pledge does, or when an entry of a later term is applied: all
//!   that the former leader has committed is before that one.
//!
//! Each append leaves with the word of its commit, before its caller is answered.

use super::{Onlookers, PeerMessage, Replica, persistence};
use crate::tree::{Ino, ReplicaId, Zxid};
use raft::eraftpb::{Entry, Message, MessageType};
use std::collections::BTreeMap;

/// So many bytes wake a follower whose pledge stands.
pub const WAKING_BYTES: usize = 4096;

/// Standing pledges, as a follower and as the leader.
#[derive(Default)]
pub(super) struct Standing {
    given: Option<Given>,
    /// The log ends in writes of this host to this file, from that index on.
    run: Option<(Ino, Zxid)>,
    relied: BTreeMap<ReplicaId, Relied>,
    /// The newest that each follower has made or recalled: no older one counts.
    newest: BTreeMap<ReplicaId, Zxid>,
}

/// The one that was made here. Its term and index name it.
struct Given {
    term: u64,
    zxid: Zxid,
    until: u64,
    is_recalled: bool,
    /// Where the leader says that it ends.
    end: Option<Zxid>,
}

/// A follower's, which the leader counts on.
struct Relied {
    zxid: Zxid,
    file: Ino,
    until: u64,
    /// An append that waits for the word of its commit.
    held: Option<Message>,
}

impl Standing {
    /// Until when nothing may be shown here, if a pledge stands.
    pub(super) fn until(&self) -> Option<u64> {
        self.given.as_ref().map(|given| given.until)
    }

    /// Whether the leader counts on it, as far as is known here.
    pub(super) fn is_in_force(&self) -> bool {
        self.given.as_ref().is_some_and(|given| !given.is_recalled && given.end.is_none())
    }

    /// Whether the log, which ends at `last`, ends in so many writes to one file.
    pub(super) fn has_run(&self, writes: u64, last: Zxid) -> bool {
        self.run.is_some_and(|(_, first)| last + 1 >= first + writes)
    }

    /// The leader is another. What was given to the former one stays.
    pub(super) fn forget_followers(&mut self) {
        *self = Standing { given: self.given.take(), ..Standing::default() };
    }
}

/// As a follower.
impl Replica {
    /// Lets the pledge stand that was just made for `file`. Whether the leader is told so.
    pub(super) fn stand(&mut self, file: Ino, onlookers: &dyn Onlookers) -> bool {
        let (term, zxid) = (self.raw.raft.term, self.raw.raft.raft_log.last_index());
        let is_open = |given: &Given| given.term != term || given.is_recalled;
        if !self.is_invited() || self.showing.standing.given.as_ref().is_some_and(is_open) {
            return false;
        }
        let until = self.now.monotonic + self.config.visibility_timeout;
        self.showing.standing.given =
            Some(Given { term, zxid, until, is_recalled: false, end: None });
        let stands = onlookers.pledge(Zxid::MAX, &[file]);
        match stands {
            true => self.tell_leader(PeerMessage::Stand { term, zxid, file }),
            false => self.showing.leisure.end(),
        }
        stands
    }

    /// Recalls a pledge whose run is over, and ends one that nobody can count on any more.
    pub(super) fn review_standing(&mut self, onlookers: &dyn Onlookers) {
        let runs_on = self.showing.standing.given.is_some() && self.is_in_run();
        let Some(given) = &mut self.showing.standing.given else { return };
        let has_lapsed = given.until <= self.now.monotonic || given.term < self.applied.1;
        if has_lapsed || given.end.is_some() {
            let end = given.end.unwrap_or(0).max(self.showing.pledges.owed.0);
            self.showing.pledges.owed = (end, given.until.max(self.showing.pledges.owed.1));
            self.showing.standing.given = None;
            self.relay.reduce_looks(end);
            onlookers.reduce(end);
        } else if !runs_on && !std::mem::replace(&mut given.is_recalled, true) {
            let (term, zxid) = (given.term, given.zxid);
            self.tell_leader(PeerMessage::Recall { term, zxid });
        }
    }

    /// The leader has counted on this pledge up to `end` at most.
    pub(super) fn hear_discharge(&mut self, pledge: (u64, Zxid), end: Zxid) {
        if let Some(given) =
            self.showing.standing.given.as_mut().filter(|it| (it.term, it.zxid) == pledge)
        {
            given.end = Some(end);
        }
    }
}

/// As the leader.
impl Replica {
    pub(super) fn hear_stand(&mut self, from: ReplicaId, term: u64, zxid: Zxid, file: Ino) {
        let Some(until) = self.hear_pledge(from, term, zxid) else { return };
        if self.is_newest(from, zxid) {
            let held = self.showing.standing.relied.remove(&from).and_then(|former| former.held);
            self.showing.standing.relied.insert(from, Relied { zxid, file, until, held });
            self.rely_on(from);
        }
    }

    pub(super) fn hear_recall(&mut self, from: ReplicaId, term: u64, zxid: Zxid) {
        if self.leads_in(term) && (self.is_newest(from, zxid) || self.newest(from) == zxid) {
            self.discharge(from, 0);
        }
    }

    fn newest(&self, of: ReplicaId) -> Zxid {
        self.showing.standing.newest.get(&of).copied().unwrap_or(0)
    }

    /// Notes it if it is.
    fn is_newest(&mut self, of: ReplicaId, zxid: Zxid) -> bool {
        let is = zxid > self.newest(of);
        if is {
            self.showing.standing.newest.insert(of, zxid);
        }
        is
    }

    /// The log has grown by these.
    pub(super) fn follow_run(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        let (mut files, run) =
            (entries.iter().map(|it| self.own_write(it)), self.showing.standing.run);
        let file = files.next().flatten().filter(|file| files.all(|it| it == Some(*file)));
        self.showing.standing.run =
            file.map(|file| run.filter(|(of, _)| *of == file).unwrap_or((file, first.index)));
        for follower in self.showing.standing.relied.keys().copied().collect::<Vec<_>>() {
            self.rely_on(follower);
        }
    }

    fn own_write(&self, entry: &Entry) -> Option<Ino> {
        let may_spare = self.raw.raft.prs().iter().len() > 2;
        may_spare.then(|| self.file_written(entry, self.config.id)).flatten()
    }

    /// Counts on a follower's pledge for all that was handed out of the log, or discharges it.
    pub(super) fn rely_on(&mut self, follower: ReplicaId) {
        let Some(&Relied { zxid, file, until, .. }) = self.showing.standing.relied.get(&follower)
        else {
            return;
        };
        let covers = |(of, first): (Ino, Zxid)| of == file && first <= zxid + 1;
        if self.showing.standing.run.is_some_and(covers) && self.now.monotonic < until {
            let last = raft::Storage::last_index(self.raw.store()).unwrap_or(zxid);
            self.showing.visibility.pledged_there(follower, last, until);
        } else {
            self.discharge(follower, WAKING_BYTES);
        }
    }

    /// Of what goes to followers that sleep, holds appends back until their commit, and wakes them
    /// for what cannot wait.
    pub(super) fn let_sleep(&mut self, messages: Vec<Message>) -> Vec<Message> {
        let mut now = Vec::with_capacity(messages.len());
        for message in messages {
            let to = ReplicaId(message.to);
            let Some(relied) = self.showing.standing.relied.get_mut(&to) else {
                now.push(message);
                continue;
            };
            let is_append = message.get_msg_type() == MessageType::MsgAppend;
            match relied.held.take() {
                Some(held) if is_append && only_commits(&message, &held) => {
                    now.push(Message { commit: message.commit, ..held });
                    continue;
                }
                held => now.extend(held),
            }
            if super::leisure::invites(&message) {
                relied.held = Some(message);
                continue;
            }
            let is_short = is_append && message.entries.is_empty();
            if !is_short && message.get_msg_type() != MessageType::MsgHeartbeat {
                self.discharge(to, WAKING_BYTES);
            }
            now.push(message);
        }
        now
    }

    /// Of its newest pledge, with so many bytes more.
    fn discharge(&mut self, follower: ReplicaId, filler: usize) {
        let held = self.showing.standing.relied.remove(&follower).and_then(|relied| relied.held);
        self.outbox.send.extend(held.map(persistence::envelope));
        let (term, end) = (self.raw.raft.term, self.raw.raft.raft_log.last_index());
        let (zxid, filler) = (self.newest(follower), vec![0; filler]);
        self.send(follower, PeerMessage::Discharge { term, zxid, end, filler });
    }
}

/// Whether an append says nothing after `held` but how far the log is committed.
fn only_commits(append: &Message, held: &Message) -> bool {
    append.entries.is_empty() && held.entries.last().is_some_and(|it| it.index == append.index)
}
