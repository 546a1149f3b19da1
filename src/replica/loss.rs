//! A leader whose process is gone is replaced at once, not after an election timeout.
//!
//! A replica that finds the leader gone ([`super::Input::Deserted`]) says so to the others, each
//! heartbeat anew. When a majority of the voters say it, this one among them, the one whose log is
//! furthest campaigns, and the next one a heartbeat later if nothing came of that. One follower's
//! broken cable so disturbs nobody.
//!
//! Such an election passes the lease that the others grant a leader they have heard lately: raft-rs
//! holds it as it does one after a leader handed its office over. Elections are safe whenever they
//! come, and leases spare the cluster needless ones. So nothing rests on the truth of these words:
//! one that is late, repeated or a lie costs an election, and a leader is left alone for the first
//! election timeout of its term.

use super::{PeerMessage, Replica, guard};
use crate::tree::ReplicaId;
use raft::eraftpb::{Message, MessageType};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Heartbeats for which a word counts.
const FRESH: u64 = 3;

/// What this replica and the others say of a leader that is gone.
#[derive(Default)]
pub(super) struct Loss {
    /// The term whose leader is gone, as far as this replica can see.
    term: Option<u64>,
    say_at: u64,
    words: BTreeMap<ReplicaId, Word>,
    /// From when on a majority was found to say so, and may be followed.
    agreed: Option<u64>,
}

/// "The leader of this term is gone, and my log ends there."
#[derive(Clone, Copy, Debug)]
pub(super) struct Word {
    pub term: u64,
    /// Term and index of the last entry.
    pub log: (u64, u64),
    pub heard: u64,
}

/// The voters, but for the leader that is gone.
struct Electorate {
    majority: usize,
    /// Those who can be expected to say something.
    present: Vec<ReplicaId>,
}

impl Loss {
    /// The leader of this term speaks.
    pub(super) fn found(&mut self, term: u64) {
        if self.term.is_some_and(|lost| lost <= term) {
            (self.term, self.agreed) = (None, None);
        }
    }

    fn says(&mut self, now: u64, heartbeat: u64) -> bool {
        let due = now >= self.say_at;
        if due {
            self.say_at = now + heartbeat;
        }
        due
    }

    /// How many heartbeats this replica leaves the others to campaign before it does, if a majority
    /// agrees; `own` is its word.
    fn patience(
        &self,
        id: ReplicaId,
        own: Word,
        voters: &Electorate,
        heartbeat: u64,
    ) -> Option<u64> {
        let word = |id: &ReplicaId| self.words.get(id).filter(|word| word.counts(own, heartbeat));
        let said: Vec<_> =
            voters.present.iter().filter_map(|id| Some((*id, word(id)?.log))).collect();
        if said.len() + 1 < voters.majority {
            return None;
        }
        let rank = |(id, log): (ReplicaId, (u64, u64))| (Reverse(log), id);
        let before = said.iter().filter(|other| rank(**other) < rank((id, own.log))).count() as u64;
        // Whoever has not spoken yet may have the longer log, or think the same of itself.
        Some(before + u64::from(said.len() < voters.present.len()))
    }
}

impl Word {
    fn counts(&self, own: Word, heartbeat: u64) -> bool {
        self.term == own.term && own.heard.saturating_sub(self.heard) <= FRESH * heartbeat
    }
}

impl Replica {
    /// Nobody speaks for a peer any more: its connections are closed, and so is its port.
    pub(super) fn deserted(&mut self, peer: ReplicaId) {
        self.hearing.heard.remove(&peer);
        self.showing.visibility.gone(peer);
        self.raw.report_unreachable(peer.0);
        if self.leadership.leader == Some(peer) && self.loss.term != Some(self.leadership.term) {
            ::log::info!("replica {peer}, which leads, is gone");
            self.loss.term = Some(self.leadership.term);
            (self.loss.say_at, self.loss.agreed) = (0, None);
            self.tend_loss();
        }
    }

    /// Another replica says that the leader of a term is gone.
    pub(super) fn hear_of_loss(&mut self, from: ReplicaId, term: u64, log: (u64, u64)) {
        self.loss.words.insert(from, Word { term, log, heard: self.now.monotonic });
        self.tend_loss();
    }

    /// If the leader is gone: takes its place when it is time, or says so.
    pub(super) fn tend_loss(&mut self) {
        let (now, heartbeat) = (self.now.monotonic, self.config.heartbeat);
        let Some(leader) = self.leadership.leader else { return };
        let raft = &self.raw.raft;
        let votes =
            raft.promotable() && self.roster.departure.removed.is_none() && self.doubt.is_none();
        if self.loss.term != Some(raft.term) || !votes {
            return;
        }
        let log = (raft.raft_log.last_term(), raft.raft_log.last_index());
        let own = Word { term: raft.term, log, heard: now };
        let patience = self.loss.patience(self.config.id, own, &self.electorate(leader), heartbeat);
        let settled = self.leadership.since + self.config.election_timeout;
        if let Some(patience) = patience
            && now >= *self.loss.agreed.get_or_insert(now.max(settled)) + patience * heartbeat
            && guard::may_tick(&self.raw)
        {
            return self.take_lost_office();
        }
        if self.loss.says(now, heartbeat) {
            let (term, log_term, index) = (own.term, log.0, log.1);
            for peer in self.peers().into_iter().filter(|peer| *peer != leader) {
                self.send(peer, PeerMessage::LeaderLost { term, log_term, index });
            }
        }
    }

    fn electorate(&self, leader: ReplicaId) -> Electorate {
        let voters = self.raw.raft.prs().conf().voters();
        let others = self.peers().into_iter().filter(|id| voters.contains(id.0) && *id != leader);
        let lately = FRESH * self.config.heartbeat;
        Electorate {
            majority: raft::majority(voters.ids().len()),
            present: others.filter(|id| self.heard_within(*id, lately)).collect(),
        }
    }

    /// Campaigns as if the leader had asked for it.
    fn take_lost_office(&mut self) {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgTimeoutNow);
        (message.from, message.to) = (self.config.id.0, self.config.id.0);
        self.step_raft(message);
    }
}
