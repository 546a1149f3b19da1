//! The mounts' read leases, the cache coherence check, and the scheduling of replica timers.

use super::{Event, World};
use crate::replica::{Answer, ClientId, Input};
use crate::sim::observer::FIRST_HOST;
use crate::sim::{MICROSECOND, MILLISECOND, SECOND};
use crate::tree::Zxid;

/// The request id of a mount's barriers, of which one is in flight at a time.
pub(super) const LEASE_REQUEST: u64 = 1 << 60;
/// The ticks per thousand at which a mount is read. Its lease lapses now and then.
const READ_PERMILLE: u64 = 200;
const MOUNT_TICK: u64 = 25 * MILLISECOND;

impl World {
    /// Renews a mount's read lease if that is due.
    pub fn tick_mount(&mut self, host: usize) {
        let now = self.hosts[host].read_clock(self.now).monotonic;
        self.schedule(MOUNT_TICK, Event::MountTick { host, boot: self.hosts[host].boot });
        let running = self.hosts[host].running.as_mut();
        let Some(running) = running.filter(|running| running.is_mounted) else { return };

        let mount = &mut running.mount;
        mount.finish_barrier(now);
        if self.now >= self.workload.lull_until && self.rng.chance(READ_PERMILLE) {
            mount.lease.used_at = now;
        }

        let Some(mut barrier) = mount.lease.next_barrier(None, now) else { return };
        if !barrier.is_lease {
            mount.barrier = Some(barrier);
            return self.step(host, Input::Barrier { id: LEASE_REQUEST });
        }

        barrier.is_lease = self.request_read_lease(host, ClientId::OWN, LEASE_REQUEST);
        self.hosts[host].running.as_mut().expect("the replica runs").mount.barrier = Some(barrier);
        self.drain_effects(host);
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
        for (at, file) in self.checker.take_answered() {
            let mut stale = Vec::new();
            for (index, other) in self.hosts.iter().enumerate().filter(|(index, _)| *index != host)
            {
                let now = other.read_clock(self.now).monotonic;
                let current = other.running.iter().map(|running| &running.mount);
                if current.chain(&other.former_mounts).any(|mount| mount.serves_stale(at, now)) {
                    stale.push(index);
                }
            }

            let by_path = self.checker.last_path_write.filter(|write| write.at == at);
            for (index, observer) in (FIRST_HOST..).zip(&self.observers.hosts) {
                if by_path.is_some_and(|write| observer.follows_old_name(write, self.now)) {
                    let message = format!("h{index} follows an old name, past the write at {at}");
                    self.checker.violation(self.now, message);
                }
            }

            let observers = (FIRST_HOST..).zip(&self.observers.hosts);
            let observers = observers.filter(|(_, it)| it.serves_stale(at, file, self.now));
            stale.extend(observers.map(|(index, _)| index).filter(|index| *index != host));

            for index in stale {
                let message = format!("h{index} has a read lease without the write at {at}");
                self.checker.violation(self.now, message);
            }
            self.check_in_sync_peers(host, at);
        }
    }

    fn check_in_sync_peers(&mut self, host: usize, at: Zxid) {
        // An observer has no opinion of who is in sync.
        let Some(writer) = self.hosts.get(host).and_then(|it| it.running.as_ref()) else { return };
        let in_sync = writer.replica.status().attentive;

        for (index, other) in self.hosts.iter().enumerate() {
            let Some(peer) = other.running.as_ref().filter(|_| in_sync.contains(&other.id)) else {
                continue;
            };

            // A replica gives up on its own mount after its own timeout, if that is slow or paused.
            let was_paused = self.now < other.last_pause.end + SECOND;
            let may_lag = peer.mount.delay > other.timing.visibility_timeout || was_paused;
            // After a restart, the old process's reports may still count.
            let is_own_report = writer.reports_sent_at.get(&index) >= Some(&peer.mount.started_at);

            if is_own_report && !may_lag && !peer.mount.has_ended && !peer.mount.is_visible(at) {
                let message =
                    format!("the write at {at} acked on h{host} is not visible on h{index}");
                self.checker.violation(self.now, message);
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
