//! The scheduler's last duty: ends the work in progress when the daemon stops.

use super::node_state::NodeState;
use super::{Message, Scheduler};
use crate::backup::run::after_hooks::DRAIN_TIMEOUT;
use crate::backup::run::requests::reply::RunReply;
use crossbeam_channel::Receiver;
use std::time::Instant;

impl Scheduler {
    /// Cancels all work, waits for the runs and their hooks, and records how they ended. Without a
    /// quorum, the node's next owner records them as interrupted.
    pub(super) fn drain(&mut self, inbox: &Receiver<Message>) {
        for owned in self.owned.values() {
            owned
                .running
                .iter()
                .chain(&owned.drilling)
                .for_each(|job| job.stop("keepfs is stopping"));
        }

        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while self.owned.values().any(NodeState::is_backing_up)
            && let Ok(message) = inbox.recv_deadline(deadline)
        {
            match message {
                Message::RunFinished { node, .. } if !self.backup_dir.0.has_quorum() => {
                    self.owned.remove(&node);
                }
                Message::Request { done, .. } => done(RunReply::stopping()),
                // A canceled drill says nothing about its snapshot.
                Message::DrillFinished(_) => {}
                message => self.handle(message),
            }
        }

        if self.backup_dir.0.has_quorum() {
            self.record_unfinished();
            self.requests.poll();
        }
        self.requests.fail_all();
    }

    /// Takes the prunes and the runs that have not ended out of their nodes' status.
    fn record_unfinished(&mut self) {
        for node in self.backup_dir.nodes() {
            if let Some(owned) = self.owned.get_mut(&node.name)
                && owned.running.take().is_some()
            {
                owned.record_interruption();
                self.tick_node(&node, None);
            }
        }
    }
}
