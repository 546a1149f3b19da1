//! Waits for jobs and for what other replicas say, at once.

use super::{Driver, clock};
use crate::mailbox::Taken;
use crate::node::shared::Job;
use std::sync::Arc;
use std::time::{Duration, Instant};

impl Driver {
    /// Sleeps until something is to be done, and brings it in its order: what a replica says first
    /// on a connection comes by the inbox, and so does what is left when the connection has ended.
    pub(super) fn wait(mut self: Box<Self>, jobs: &mut Vec<Job>) -> Box<Driver> {
        let (shared, intake) = (Arc::clone(&self.shared), Arc::clone(&self.intake));
        // Before the inbox is looked at: it has the first words of all of these by now.
        let lent = intake.lent();
        lent.doze(self.replica.dozes());
        let sleeps = shared.inbox.look(jobs, true) != Taken::Items;
        let heard = if sleeps {
            let (shift, until) = (Arc::clone(&self.shift), self.wakes_at());
            shift.fall_asleep(self);
            let heard = intake.read(&lent, Some(until));
            self = shift.wake_up();
            self.affinity.set_free();
            self.finish_errand();
            heard
        } else {
            intake.read(&lent, None)
        };
        let heard = heard.into_iter().map(|(from, messages)| Job::Received { from, messages });
        if sleeps {
            // What has come there since came later than what was read.
            shared.inbox.look(jobs, false);
            drop(jobs.splice(..0, heard));
        } else {
            jobs.extend(heard);
        }
        self
    }

    /// By itself.
    fn wakes_at(&self) -> Instant {
        let replica = self.replica.wakes_at().map(|at| {
            let left = at.saturating_sub(clock::now().monotonic);
            Instant::now() + Duration::from_nanos(left)
        });
        replica.map_or(self.next_tick, |at| at.min(self.next_tick))
    }
}
