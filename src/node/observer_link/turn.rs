//! What the connections share during one iteration of the event loop.

use super::jobs::Jobs;
use crate::cluster::health::KeyDifference;
use crate::node::api::status;
use crate::node::queues::Job;
use crate::node::shared::Shared;
use crate::peers::rpc::observer::{Update, update_frame};
use crate::replica::Input;
use crate::session::signals::Silence;
use crate::tree::ReplicaId;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Instant;

pub(super) struct Turn<'a> {
    pub shared: &'a Arc<Shared>,
    pub jobs: &'a mut Jobs,
    pub now: Instant,
    /// Empty until a connection needs it.
    status_frame: Vec<u8>,
    unreachable_peers: Option<BTreeMap<ReplicaId, Silence>>,
}

impl<'a> Turn<'a> {
    pub fn new(shared: &'a Arc<Shared>, jobs: &'a mut Jobs) -> Turn<'a> {
        Turn {
            shared,
            jobs,
            now: Instant::now(),
            status_frame: Vec::new(),
            unreachable_peers: None,
        }
    }

    /// Passes an input to the replica.
    pub fn step(&mut self, input: Input) {
        self.jobs.push(Job::Input(input), self.now);
    }

    /// Sends the jobs to the driver if they are due. Blocks while its inbox is full.
    pub fn send_jobs(&mut self) {
        if let Some(jobs) = self.jobs.take_due(self.now) {
            self.shared.queues.send_jobs_bounded(jobs);
        }
    }

    pub fn unreachable_peers(&mut self) -> &BTreeMap<ReplicaId, Silence> {
        self.unreachable_peers.get_or_insert_with(|| {
            let silent = status::unreachable_peers(self.shared).into_iter();
            let mut peers = BTreeMap::from_iter(silent.map(|peer| (peer, Silence::Unexplained)));

            let keys = status::other_keys(self.shared).into_iter();
            let older = keys.filter(|key| key.difference == KeyDifference::Older);
            peers.extend(older.map(|key| (ReplicaId(key.member), Silence::MissedRotation)));
            peers
        })
    }

    /// Returns the cluster's status as a frame.
    pub fn status_frame(&mut self) -> io::Result<&[u8]> {
        if self.status_frame.is_empty() {
            self.status_frame = update_frame(&Update::Standing(status::for_observer(self.shared)))?;
        }
        Ok(&self.status_frame)
    }
}
