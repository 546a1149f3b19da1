//! Fault injection (crashes, partitions, pauses, clock jumps, bad networks and bad disks) and the
//! final checks.

use super::{Event, World};
use crate::replica::Input;
use crate::sim::env::network::Network;
use crate::sim::host::{SESSION_TIMEOUT, serialize};
use crate::sim::{MILLISECOND, SECOND};

impl World {
    /// Injects one random fault and schedules the next. Injects nothing until the workload's files
    /// exist.
    pub fn inject_fault(&mut self) {
        if self.faults_ended || !self.settings.faults {
            return;
        }
        let next = self.rng.between(50 * MILLISECOND, 2 * SECOND);
        self.schedule(next, Event::Fault);
        if !self.workload.is_prepared() {
            return;
        }
        let any = self.rng.below(self.hosts.len());
        if self.settings.sleepers {
            return self.pause_lock_holder();
        }

        // A disk fault comes on top of another fault, so that the two overlap.
        match self.rng.below(25) {
            0 | 1 => self.break_disks(any..=any),
            2 | 3 => {
                let leader = self.leader().unwrap_or(any);
                self.break_disks(leader..=leader);
            }
            4 => self.break_disks(0..=self.hosts.len() - 1),
            _ => {}
        }

        match self.rng.below(18) {
            0 | 1 => self.crash_for_a_while(any),
            2 => self.crash_for_a_while(self.leader().unwrap_or(any)),
            3 if self.rng.chance(300) => {
                (0..self.hosts.len()).for_each(|host| self.crash_for_a_while(host));
            }
            3 => self.isolate(self.leader().unwrap_or(any)),
            4 if self.rng.chance(500) => self.isolate(any),
            4 => self.partition(),
            5 | 6 => self.network.heal(),
            7 if self.rng.chance(400) => self.pause(self.leader().unwrap_or(any)),
            7 => self.pause(any),
            8 => {
                self.trace.record(self.now, format_args!("h{any} has its clock set"));
                self.hosts[any].clock.jump(&mut self.rng);
            }
            9 => self.change_network(),
            10 => self.lose_a_disk(any),
            11..=13 => {
                let copied = self.hosts.iter().position(|host| host.copy.is_some());
                self.copy_or_roll_back_disk(copied.unwrap_or(any));
            }
            14 => self.upgrade_everyone(),
            15 => self.report_exit(self.leader().unwrap_or(any)),
            _ => self.change_members(),
        }
    }

    fn isolate(&mut self, host: usize) {
        self.trace.record(self.now, format_args!("h{host} is cut off"));
        self.network.isolate(host, self.hosts.len());
        self.counts.partitions += 1;
    }

    fn partition(&mut self) {
        self.network.partition(&mut self.rng, self.hosts.len());
        self.counts.partitions += 1;
        self.trace.record(self.now, format_args!("{:?}", self.network));
    }

    fn change_network(&mut self) {
        let other = if self.rng.chance(400) {
            Network::reliable()
        } else {
            Network::unreliable(&mut self.rng)
        };
        self.network.set_conditions(other);
        self.trace.record(self.now, format_args!("{:?}", self.network));
    }

    fn leader(&self) -> Option<usize> {
        let leads = |host: &crate::sim::host::Host| {
            host.running.as_ref().is_some_and(|running| running.replica.status().role == "leader")
        };
        self.hosts.iter().position(leads)
    }

    pub fn crash_for_a_while(&mut self, host: usize) {
        if self.hosts[host].running.is_some() {
            self.crash(host);
            let short = self.rng.chance(500);
            let most = if short { 500 * MILLISECOND } else { 2 * SESSION_TIMEOUT };
            let away = self.rng.between(10 * MILLISECOND, most);
            self.schedule(away, Event::Start { host });
        }
    }

    pub fn crash(&mut self, host: usize) {
        self.trace.record(self.now, format_args!("h{host} crashes"));
        self.counts.crashes += 1;
        self.hosts[host].crash(&mut self.rng);
        self.report_exit(host);
        self.checker.locks.release_host(host);
        self.workload.crashed(host);
    }

    /// Notifies the other hosts that `peer` has exited: soon, late or never. Also called for a live
    /// peer, to simulate false detections.
    fn report_exit(&mut self, peer: usize) {
        for host in (0..self.hosts.len()).filter(|host| *host != peer) {
            if self.rng.chance(900) {
                let late = if self.rng.chance(100) { SECOND } else { 5 * MILLISECOND };
                let (delay, boot) = (self.rng.between(0, late), self.hosts[host].boot);
                self.schedule(delay, Event::PeerExited { host, boot, peer });
            }
        }
    }

    /// Pauses a host's process for a random time. If its clients keep running, their requests are
    /// handled when it resumes.
    fn pause(&mut self, host: usize) {
        let most = if self.rng.chance(500) { SECOND } else { 2 * SESSION_TIMEOUT };
        let length = self.rng.between(100 * MILLISECOND, most);
        let clients_run = self.rng.chance(500);
        self.pause_for(host, length, clients_run);
    }

    /// Pauses a replica whose client holds a lock, for between half and twice the session timeout.
    fn pause_lock_holder(&mut self) {
        let is_paused = |host: &crate::sim::host::Host| host.paused_until > self.now;
        if self.hosts.iter().any(is_paused) {
            return;
        }
        if let Some(host) = self.rng.pick(&self.workload.exclusive_lock_hosts()).copied() {
            let length = self.rng.between(SESSION_TIMEOUT / 2, 2 * SESSION_TIMEOUT);
            self.pause_for(host, length, true);
        }
    }

    fn pause_for(&mut self, host: usize, length: u64, clients_run: bool) {
        if self.hosts[host].running.is_none() || self.hosts[host].paused_until > self.now {
            return;
        }
        let length = length.min(self.settings.length - self.now);
        self.trace.record(self.now, format_args!("h{host} stands still for {length}ns"));
        self.hosts[host].paused_until = self.now + length;
        self.hosts[host].last_pause = self.now..self.now + length;
        self.hosts[host].clients_run = clients_run;
        self.checker.locks.suspend(host);
        let boot = self.hosts[host].boot;
        self.schedule(length, Event::Resume { host, boot });
    }

    /// Resumes a paused host. It checks its clock before anything else.
    pub fn resume(&mut self, host: usize) {
        self.hosts[host].paused_until = 0;
        self.step(host, Input::Tick);
        if let Some(violation) = self.checker.locks.resume(host) {
            self.checker.violation(self.now, violation);
        }
    }

    /// Ends fault injection: heals the network, starts all hosts and removes those that lost data.
    pub fn end_faults(&mut self) {
        self.trace.record(self.now, format_args!("calm"));
        self.faults_ended = true;
        self.workload.end_faults();
        self.network = Network::reliable();
        for host in 0..self.hosts.len() {
            self.start(host);
        }
        self.remove_lost_hosts();
    }

    /// Returns whether all running members have applied the same index.
    pub fn has_converged(&self) -> bool {
        let running = |host: &usize| self.hosts[*host].running.as_ref();
        let members = self.members();
        let mut applied = members.iter().filter_map(running).map(|running| running.tree.zxid());
        let first = applied.next();
        applied.all(|zxid| Some(zxid) == first)
    }

    /// Runs the final checks: all requests were answered, and all members have the same, correct
    /// tree.
    pub fn final_check(&mut self) {
        // Skip the last second: replies may wait for lagging mounts, and late grants are released
        // late.
        for (id, operation) in self.workload.unanswered(self.now.saturating_sub(SECOND)) {
            self.checker.violation(self.now, format!("{id} was never answered: {operation}"));
        }
        let mut first: Option<Vec<u8>> = None;
        for host in self.members() {
            let Some(running) = &self.hosts[host].running else {
                self.checker.violation(self.now, format!("h{host} is down at the end"));
                continue;
            };
            if running.session.is_none() {
                self.checker.violation(self.now, format!("h{host} has no session at the end"));
            }
            let bytes = serialize(&running.tree);
            match &first {
                None => first = Some(bytes),
                Some(first) if *first == bytes => {}
                Some(_) => {
                    let zxid = running.tree.zxid();
                    let message = format!("h{host} ends with a different tree, at {zxid}");
                    self.checker.violation(self.now, message);
                }
            }
        }
        self.check_levels();
        let first = self.members().first().and_then(|host| self.hosts[*host].running.as_ref());
        match first {
            Some(running) => self.checker.final_check(self.now, &running.tree),
            None => self.checker.violation(self.now, "no member is running at the end".to_string()),
        }
    }
}
