//! What a replica keeps about the messages of others, before raft sees them.

use super::complaints::Complaints;
use super::reach::Reach;
use crate::tree::ReplicaId;
use raft::eraftpb::Message;
use std::collections::BTreeMap;

pub(super) struct Hearing {
    pub reach: Reach,
    pub complaints: Complaints,
    /// When each peer was last heard.
    pub heard: BTreeMap<ReplicaId, u64>,
    /// Vote answers that came before the own log was durable.
    pub early_votes: BTreeMap<ReplicaId, Message>,
}

impl Hearing {
    pub(super) fn new(here: ReplicaId) -> Hearing {
        let (complaints, heard, early_votes) = Default::default();
        Hearing { reach: Reach::new(here.0), complaints, heard, early_votes }
    }
}
