//! A change is on its way before the replica's thread is awake: whoever asks for it while that
//! thread sleeps does the first part in its place, up to what is sent.
//!
//! The rest stays the replica's: what is written, applied, and told to callers. So whoever asks
//! waits for no disk, and nobody is answered on a thread that is asking itself.

use super::{Driver, DriverShift, Mounts, clock};
use crate::node::shared::{Errands, Job};
use crate::node::snapshots;
use crate::replica::PeerMessage;
use crate::tree::ReplicaId;

impl Errands for DriverShift {
    fn run(&self, job: Job) -> Option<Job> {
        self.with_sleeper(job, |driver, job| driver.run_errand(job))
    }
}

impl Driver {
    /// Gives the job back if something else comes first.
    fn run_errand(&mut self, job: Job) -> Option<Job> {
        if self.begun.is_some() || !self.shared.inbox.is_empty() {
            return Some(job);
        }
        let (now, wakes_at) = (clock::now(), self.replica.wakes_at());
        self.handle(now, job);
        let mounts = Mounts(&self.listeners, self.shared.config.visibility_timeout);
        if let Some(mut effects) = self.replica.ready(now, &mounts) {
            // Where followers write too, the caller waits for them and not for this thread.
            if effects.send.is_empty() && effects.persist.is_some() {
                self.affinity.call_over();
            }
            self.send(std::mem::take(&mut effects.send));
            self.shared.peers.flush();
            self.begun = (!effects.is_empty()).then_some(effects);
        }
        let is_earlier = |at| wakes_at.is_none_or(|before| at < before);
        if self.begun.is_some() || self.replica.wakes_at().is_some_and(is_earlier) {
            self.shared.peers.bell().ring();
        }
        None
    }

    /// Does the rest of what others have begun in its place.
    pub(super) fn finish_errand(&mut self) {
        if let Some(effects) = self.begun.take() {
            self.carry_out(effects);
        }
    }

    pub(super) fn send(&self, messages: Vec<(ReplicaId, PeerMessage)>) {
        for (to, message) in messages {
            match message {
                PeerMessage::Snapshot { index, term, message } => {
                    snapshots::send(&self.shared, to, index, term, message);
                }
                message => self.shared.queue(to, message),
            }
        }
    }
}
