//! The mounts' read leases, the cache coherence check, and the scheduling of replica timers.

use super::{Event, World};
use crate::replica::{Answer, ClientId, Input};
use crate::sim::{MICROSECOND, SECOND};

/// The request id of a mount's barriers, of which one is in flight at a time.
pub(super) const LEASE_REQUEST: u64 = 1 << 60;
/// The ticks per thousand at which a mount is read. Its lease lapses now and then.
const READ_PERMILLE: u64 = 200;

impl World {
    /// Renews a mount's read lease if that is due.
    pub fn tick_read_lease(&mut self, host: usize) {
        let now = self.hosts[host].read_clock(self.now);
        let Some(running) = &mut self.hosts[host].running else { return };

        let mount = &mut running.mount;
        mount.finish_barrier(now.monotonic);
        if self.rng.chance(READ_PERMILLE) {
            mount.lease.used_at = now.monotonic;
        }

        let Some(mut barrier) = mount.lease.next_barrier(None, now.monotonic) else { return };
        if barrier.is_lease {
            barrier.is_lease =
                running.replica.request_read_lease(now, ClientId::OWN, LEASE_REQUEST);
        } else {
            running.replica.step(now, Input::Barrier { id: LEASE_REQUEST });
        }
        mount.barrier = Some(barrier);
    }

    pub fn on_lease_answer(&mut self, host: usize, answer: &Answer) {
        let id = self.hosts[host].id;
        let now = self.hosts[host].read_clock(self.now).monotonic;
        let Some(running) = &mut self.hosts[host].running else { return };
        let mount = &mut running.mount;
        let barrier = mount.barrier.take().expect("a barrier is answered once");

        let is_member = running.tree.members().iter().any(|member| member.id == id);
        if barrier.is_lease && answer.is_ok() && !is_member {
            self.checker.violation(self.now, format!("h{host} gets a read lease as a non-member"));
        }

        match answer {
            Ok(_) => {
                mount.lease.on_applied(barrier);
                mount.applied_barrier = Some((barrier, running.tree.zxid()));
                mount.finish_barrier(now);
            }
            Err(failure) => mount.lease.on_failure(*failure, now),
        }
    }

    /// Checks that the writes just acknowledged on `host` are visible under every read lease, and
    /// on all peers that it considers in sync.
    pub fn check_visibility(&mut self, host: usize) {
        let answered = self.checker.take_answered();
        if answered.is_empty() {
            return;
        }

        // An observer has no opinion of who is in sync.
        let writer = self.hosts.get(host).and_then(|writer| writer.running.as_ref());
        let in_sync = writer.map(|running| running.replica.status().attentive).unwrap_or_default();
        for (index, other) in self.hosts.iter().enumerate() {
            let Some(peer) = &other.running else { continue };
            let clock = other.clock.read(self.now).monotonic;
            for write in
                answered.iter().filter(|it| index != host && peer.mount.serves_stale(**it, clock))
            {
                let message = format!("h{index} has a read lease without the write at {}", write.0);
                self.checker.violation(self.now, message);
            }

            if !in_sync.contains(&other.id) {
                continue;
            }

            // A slow mount is not waited for. After a restart, the old process's reports may still
            // count. A host that was paused at the time reads them only when it resumes.
            let (pause, started_at) = (&self.hosts[host].last_pause, peer.mount.started_at);
            let noticed_at = if pause.contains(&started_at) { pause.end } else { started_at };
            if peer.mount.lags() || self.now < noticed_at + SECOND {
                continue;
            }
            for write in &answered {
                if !peer.mount.is_visible(write.0) {
                    let message = format!(
                        "the write at {} acked on h{host} is not visible on h{index}",
                        write.0
                    );
                    self.checker.violation(self.now, message);
                }
            }
        }
    }

    /// Schedules a wake-up if the replica's timer has changed.
    pub fn schedule_wake(&mut self, host: usize) {
        let now = self.hosts[host].read_clock(self.now).monotonic;
        let Some(running) = &mut self.hosts[host].running else { return };
        let wakes_at = running.replica.wakes_at();
        if wakes_at != running.wakes_at {
            running.wakes_at = wakes_at;
            let boot = self.hosts[host].boot;
            if let Some(at) = wakes_at {
                let after = at.saturating_sub(now) + MICROSECOND;
                self.schedule(after, Event::Wake { host, boot });
            }
        }
    }
}
