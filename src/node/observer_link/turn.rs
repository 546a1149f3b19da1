//! What the connections share during one iteration of the event loop.

use super::jobs::Jobs;
use crate::node::api::status;
use crate::node::queues::Job;
use crate::node::shared::Shared;
use crate::peers::rpc::observer::{Update, update_frame};
use crate::replica::Input;
use crate::tree::ReplicaId;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Instant;

pub(super) struct Turn<'a> {
    pub shared: &'a Arc<Shared>,
    pub jobs: &'a mut Jobs,
    pub now: Instant,
    /// Empty until a connection needs it.
    status_frame: Vec<u8>,
    unreachable_peers: Option<BTreeSet<ReplicaId>>,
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

    pub fn unreachable_peers(&mut self) -> &BTreeSet<ReplicaId> {
        self.unreachable_peers.get_or_insert_with(|| status::unreachable_peers(self.shared))
    }

    /// Returns the cluster's status as a frame.
    pub fn status_frame(&mut self) -> io::Result<&[u8]> {
        if self.status_frame.is_empty() {
            self.status_frame = update_frame(&Update::Standing(status::for_observer(self.shared)))?;
        }
        Ok(&self.status_frame)
    }
}
