//! The voters whose disks can commit the next entry, according to the committed log.

use crate::tree::ReplicaId;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, Entry, EntryType};
use std::collections::BTreeSet;

/// The term of the entries that list the initial members. Nobody votes on those.
const BOOTSTRAP_TERM: u64 = 1;

#[derive(Default)]
pub(crate) struct Voters {
    current: BTreeSet<ReplicaId>,
    /// The voters before the last change. They count until the leader has applied that change.
    previous: BTreeSet<ReplicaId>,
}

impl Voters {
    /// Takes the next committed entry. Returns whether a majority of the voters `stores` it.
    pub fn commit(&mut self, entry: &Entry, stores: impl Fn(ReplicaId) -> bool) -> bool {
        let has_majority = |voters: &BTreeSet<ReplicaId>| {
            voters.iter().filter(|id| stores(**id)).count() > voters.len() / 2
        };
        let is_stored = has_majority(&self.current) || has_majority(&self.previous);

        if entry.get_entry_type() == EntryType::EntryConfChangeV2 {
            self.change(entry);
        }
        is_stored || entry.term == BOOTSTRAP_TERM
    }

    fn change(&mut self, entry: &Entry) {
        let change = ConfChangeV2::parse_from_bytes(&entry.data).expect("a replica encoded it");
        self.previous = self.current.clone();

        for single in change.get_changes() {
            match single.get_change_type() {
                ConfChangeType::AddNode => self.current.insert(ReplicaId(single.node_id)),
                _ => self.current.remove(&ReplicaId(single.node_id)),
            };
        }
        if entry.term == BOOTSTRAP_TERM {
            self.previous = self.current.clone();
        }
    }
}
