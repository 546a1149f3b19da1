//! The first entry of a cluster: who is in it. Until it is applied, nothing else is proposed.

use super::Replica;
use crate::tree::{Command, Proposal, Tree};

#[derive(Default)]
pub(super) struct Founding {
    /// Whether [`Replica::restored`] was told of the tree.
    pub knows_tree: bool,
    /// The tree has a cluster id.
    pub is_done: bool,
    /// The term in which this leader proposed one.
    pub term: u64,
}

impl Replica {
    /// The first leader of a cluster names it, once the log before its term is applied.
    pub(super) fn found(&mut self, tree: &Tree) {
        self.roster.founding.is_done = tree.cluster().is_some();
        if self.roster.founding.is_done
            || !self.leadership.here
            || self.roster.founding.term == self.leadership.term
        {
            return;
        }
        if let Some((cluster, founders, limits, name_key)) = &self.config.found
            && self.raw.raft.apply_to_current_term()
            && let Some(members) = self.roster.membership.founders(founders)
        {
            let (cluster, limits, name_key) = (*cluster, *limits, *name_key);
            self.proposing.own_commands.push(Command::Found { cluster, members, limits, name_key });
            self.roster.founding.term = self.leadership.term;
        }
    }

    pub(super) fn founding_proposal(&mut self) -> Vec<Proposal> {
        let founds = |command: &Command| matches!(command, Command::Found { .. });
        let (found, later) =
            std::mem::take(&mut self.proposing.own_commands).into_iter().partition(founds);
        self.proposing.own_commands = found;
        let found = self.own_proposals();
        self.proposing.own_commands = later;
        found
    }
}
