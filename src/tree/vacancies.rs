//! The replicas that `keepfs member replace` or a recovery has removed, and whose places no voter
//! has taken yet.
//!
//! The record says how many voters the cluster should have. A successor thus ends a vacancy under
//! any name, and without a write.

use super::{Member, Tree};
use serde::{Deserialize, Serialize};

/// The content of [`Vacancies::FILE`].
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Vacancies {
    names: Vec<String>,
    wanted_voters: usize,
}

impl Vacancies {
    /// The file in `/backup`, where only replicas can change it.
    pub const FILE: &str = ".vacancies";

    pub fn new(names: Vec<String>, present_voters: usize) -> Vacancies {
        Vacancies { wanted_voters: present_voters + names.len(), names }
    }

    pub fn to_text(&self) -> String {
        serde_json::to_string(self).expect("vacancies are plain data") + "\n"
    }

    fn open_among(self, members: &[Member]) -> Vec<String> {
        let voters = || members.iter().filter(|member| !member.learner);
        let lacking = self.wanted_voters.saturating_sub(voters().count());

        let is_open = |name: &String| voters().all(|voter| voter.name != *name);
        self.names.into_iter().filter(is_open).take(lacking).collect()
    }
}

impl Tree {
    /// Returns the names of the replicas that still lack a successor.
    pub(crate) fn vacancies(&self) -> Vec<String> {
        let text = self.backup_text(Vacancies::FILE).unwrap_or_default();
        serde_json::from_str::<Vacancies>(&text).unwrap_or_default().open_among(self.members())
    }

    /// Returns the places that a cluster must fill to succeed this one.
    pub(crate) fn vacancies_of_successor(&self) -> Vacancies {
        let voters = self.members().iter().filter(|member| !member.learner);
        let names = voters.map(|voter| voter.name.clone()).chain(self.vacancies());
        Vacancies::new(names.collect(), 0)
    }

    /// Records vacancies without a log entry, in a tree from which a new cluster will start.
    pub(crate) fn set_vacancies(&mut self, vacancies: &Vacancies) {
        self.seed_txn().set_backup_text(Vacancies::FILE, &vacancies.to_text());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::ReplicaId;

    #[test]
    fn only_a_voter_fills_a_vacancy() {
        let member = |letter: char| Member {
            id: ReplicaId(letter.into()),
            name: letter.to_lowercase().collect(),
            address: String::new(),
            learner: letter.is_uppercase(),
            incarnation: 1,
        };

        for (members, open) in [("a", "bc"), ("aB", "bc"), ("ab", "c"), ("ax", "b"), ("acx", "")] {
            let vacancies = Vacancies::new(vec!["b".into(), "c".into()], 1);
            let members = Vec::from_iter(members.chars().map(member));
            assert_eq!(vacancies.open_among(&members).concat(), open);
        }
    }
}
