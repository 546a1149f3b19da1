//! Finds the hosts whose jobs an entry may let start, or has registered.

use super::effects::Effects;
use crate::tree::access::observer_certificate;
use crate::tree::jobs::{self, JobState, REGISTRY};
use crate::tree::level::TEAMS_LEVEL;
use crate::tree::{Command, Ino, Proposal, Tree};
use std::collections::{BTreeMap, BTreeSet};

/// All jobs of some hosts, by their certificates.
pub(super) type JobNews = BTreeMap<u64, Vec<JobState>>;

/// The locks behind which the jobs of each certificate wait. Normally there are none.
#[derive(Default)]
pub(super) struct WaitingJobs(BTreeMap<u64, BTreeSet<Ino>>);

impl Tree {
    /// Returns the jobs of a host, if the cluster's level lets a projection have them.
    pub(super) fn jobs_of_host(&self, certificate: u64) -> Vec<JobState> {
        let is_own = |session| {
            self.client_of(session).and_then(|it| observer_certificate(it.1)) == Some(certificate)
        };

        // This test spares most hosts the decoding of all records.
        if self.level < TEAMS_LEVEL || !self.locks.range_holders(REGISTRY).any(is_own) {
            return Vec::new();
        }
        jobs::states(self, |lock| is_own(lock.session))
    }
}

impl WaitingJobs {
    /// Returns the jobs of a host, and notes what they wait for.
    pub fn refresh(&mut self, tree: &Tree, certificate: u64) -> Vec<JobState> {
        let states = tree.jobs_of_host(certificate);
        let queues =
            BTreeSet::from_iter(states.iter().flat_map(|it| &it.waits_for).map(|it| it.queue));

        match queues.is_empty() {
            true => self.0.remove(&certificate),
            false => self.0.insert(certificate, queues),
        };
        states
    }

    /// Returns the news after an entry. `proposer` is set if a host of this replica has made it.
    pub fn follow(
        &mut self,
        tree: &Tree,
        effects: &Effects,
        proposal: &Proposal,
        proposer: Option<u64>,
    ) -> JobNews {
        let has_changed = |queue: &Ino| effects.queues.inodes().any(|ino| ino == *queue);
        let has_registry_changed = has_changed(&REGISTRY);

        // A process that resumes a session may have started from a cache, which has no jobs.
        let is_move = matches!(proposal.command, Command::MoveSession { .. });
        let own =
            proposer.filter(|_| tree.level >= TEAMS_LEVEL && (has_registry_changed || is_move));

        let waiting =
            self.0.iter().filter(|it| has_registry_changed || it.1.iter().any(has_changed));
        let hosts = BTreeSet::from_iter(waiting.map(|(certificate, _)| *certificate).chain(own));
        hosts
            .into_iter()
            .map(|certificate| (certificate, self.refresh(tree, certificate)))
            .collect()
    }
}
