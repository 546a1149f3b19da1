//! Counts the votes that arrive after the candidate's timeout.
//!
//! A vote waits for the voter's disk, whose speed the candidate cannot know. At its timeout,
//! raft-rs begins the next pre-vote, and ignores the votes of the current term from then on. But
//! the candidate's term, vote and log are unchanged until that pre-vote succeeds, so it can go on
//! with its campaign. Each voter answers in order, and its vote thus comes before its next
//! pre-vote. An election without a rival therefore succeeds at any speed.

use crate::util::rules::Rule;
use raft::eraftpb::{Message, MessageType};
use raft::{Raft, StateRole, Storage};
use std::collections::BTreeSet;

/// The last campaign of this process, until it learns of a leader.
#[derive(Default)]
pub(crate) struct Campaign {
    term: Option<u64>,
    voters: BTreeSet<u64>,
}

impl Campaign {
    /// Looks at a message that Raft is about to send.
    pub(crate) fn on_sent(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgRequestVote {
            *self = Campaign { term: Some(message.term), voters: BTreeSet::from([message.from]) };
        }
    }

    /// Returns whether the message is a vote for this campaign, and Raft would ignore it.
    pub(crate) fn is_late<S: Storage>(&self, raft: &Raft<S>, message: &Message) -> bool {
        raft.state == StateRole::PreCandidate
            && self.is_vote(raft, message)
            && Rule::ElectionsWaitForDisks.holds()
    }

    /// Records a vote. If it is late, makes Raft a candidate again, with the earlier votes.
    pub(crate) fn before_step<S: Storage>(&mut self, raft: &mut Raft<S>, message: &Message) {
        if self.is_late(raft, message) {
            assert_eq!(raft.vote, raft.id, "a candidate's own vote lasts for its term");
            raft.state = StateRole::Candidate;
            raft.mut_prs().reset_votes();
            self.voters.iter().for_each(|voter| raft.mut_prs().record_vote(*voter, true));
        }

        if self.is_vote(raft, message) {
            self.voters.insert(message.from);
        }
    }

    fn is_vote<S: Storage>(&self, raft: &Raft<S>, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgRequestVoteResponse
            && !message.reject
            && message.term == raft.term
            && self.term == Some(raft.term)
    }
}

/// Returns whether the message grants a pre-vote for a term that has begun. raft-rs would count it
/// for the next term, and so end an election whose votes are still on their way.
pub(crate) fn is_old_pre_vote<S: Storage>(raft: &Raft<S>, message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgRequestPreVoteResponse
        && !message.reject
        && message.term <= raft.term
        && Rule::ElectionsWaitForDisks.holds()
}

/// Returns whether the message asks for a pre-vote while this replica's vote is not durable. That
/// vote may yet elect a leader, whom the candidate that has lost would depose with a grant.
pub(crate) fn is_early_pre_vote(term_is_durable: bool, message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgRequestPreVote
        && !term_is_durable
        && Rule::ElectionsWaitForDisks.holds()
}
