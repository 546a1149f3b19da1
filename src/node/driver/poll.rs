//! Polls the driver's inbox and the peer sockets together.

use super::{Driver, clock};
use crate::node::queues::Job;
use crate::util::mailbox::Taken;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

impl Driver {
    /// Blocks until there is work or a timer is due, and appends the work to `jobs`.
    ///
    /// Preserves the order of each connection. Its first messages, and any that remain after it
    /// closes, arrive through the inbox; the others are read from the socket here.
    pub(super) fn wait(&self, jobs: &mut Vec<Job>) {
        self.shared.queues.awaits_disk.store(self.replica.awaits_disk(), Ordering::SeqCst);

        // List the connections before checking the inbox, which by then holds their first messages.
        let connections = self.intake.lent();
        let should_block = self.shared.queues.inbox.look(jobs, true) != Taken::Items;
        let received = self.intake.read(&connections, should_block.then(|| self.next_deadline()));
        let received =
            received.into_iter().map(|(from, messages)| Job::Received { from, messages });
        if should_block {
            // Jobs queued during the wait are newer than the messages just read.
            self.shared.queues.inbox.look(jobs, false);
            drop(jobs.splice(..0, received));
        } else {
            jobs.extend(received);
        }
    }

    /// Returns the next tick or the replica's next timer, whichever is earlier.
    fn next_deadline(&self) -> Instant {
        let replica_timer = self.replica.wakes_at().map(|at| {
            let remaining = at.saturating_sub(clock::now().monotonic);
            Instant::now() + Duration::from_nanos(remaining)
        });
        let tick = if self.is_busy { self.next_tick } else { self.next_tick.max(self.rest_ends) };

        replica_timer.map_or(tick, |at| at.min(tick))
    }

    /// Returns how long the tick after this one can wait.
    pub(super) fn begin_rest(&mut self) -> Duration {
        let is_idle = !std::mem::take(&mut self.is_busy)
            && self.pending.is_empty()
            && self.pending_membership.is_empty()
            && self.leader_transfer.is_none()
            && self.shutdown.is_none();

        let rest = if is_idle { self.replica.begin_rest() } else { None };
        Duration::from_nanos(rest.unwrap_or(0))
    }
}
