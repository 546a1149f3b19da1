//! Injects the faults of the run's plan, and makes the final checks.

use super::plan::Fault;
use super::{Event, World};
use crate::sim::env::connection::Delay;
use crate::sim::env::network::Network;
use crate::sim::env::timing::SESSION_TIMEOUT_MAX;
use crate::sim::host::serialize;
use crate::sim::rng::Rng;
use crate::sim::{MILLISECOND, SECOND};

/// A lasting fault takes the second half of a run, or all from this time on.
const LASTING_FROM_MAX: u64 = 8 * SECOND;

impl World {
    /// Injects one random fault and schedules the next. Injects nothing until the workload's files
    /// exist.
    pub fn inject_fault(&mut self) {
        if self.faults_ended || !self.settings.faults {
            return;
        }
        let is_late = self.now >= LASTING_FROM_MAX.min(self.settings.length / 2);
        if self.plan.ends_lasting
            && is_late
            && self.workload.is_prepared()
            && !self.settings.sleepers
        {
            return self.prepare_lasting_fault();
        }

        let next = self.plan.next_gap(&mut self.rng);
        self.schedule(next, Event::Fault);
        if !self.workload.is_prepared() {
            return;
        }
        if self.settings.sleepers {
            return self.pause_lock_holder();
        }

        if self.plan.has(Fault::SickDisk) && self.rng.chance(150) {
            self.inject(Fault::SickDisk);
        }
        let fault = self.plan.next_fault(&mut self.rng);
        self.inject(fault);
    }

    /// Returns whether the run may inject `fault` now.
    pub(super) fn injects(&self, fault: Fault) -> bool {
        self.settings.faults
            && !self.settings.sleepers
            && !self.faults_ended
            && !self.has_lasting_fault
            && self.plan.has(fault)
    }

    fn inject(&mut self, fault: Fault) {
        let any = self.rng.below(self.hosts.len());
        let host = self.leader().filter(|_| self.rng.chance(400)).unwrap_or(any);
        let hosts = if self.rng.chance(150) { 0..=self.hosts.len() - 1 } else { host..=host };

        match fault {
            Fault::Kill => hosts.for_each(|host| self.kill_for_a_while(host)),
            Fault::PowerCut => hosts.for_each(|host| self.cut_power_for_a_while(host)),
            Fault::SickDisk => self.break_disks(hosts),
            Fault::Partition if self.rng.chance(300) => self.partition(),
            Fault::Partition => self.isolate(host),
            Fault::Heal => self.network.heal(),
            Fault::Hold => self.delay_connections(host, Delay::hold),
            Fault::Slow => self.delay_connections(host, Delay::slow),
            Fault::Loss => self.change_network(),
            Fault::Pause => self.pause(host),
            Fault::ClockJump => {
                self.trace.record(self.now, format_args!("h{any} has its clock set"));
                self.hosts[any].clock.jump(&mut self.rng);
            }
            Fault::FalseExit => self.report_exit(self.leader().unwrap_or(any)),
            Fault::DiskLoss => self.lose_a_disk(any),
            Fault::Rollback => {
                let copied = self.hosts.iter().position(|host| host.copy.is_some());
                self.copy_or_roll_back_disk(copied.unwrap_or(any));
            }
            Fault::Upgrade => self.upgrade_everyone(),
            Fault::Membership => self.change_members(),
            Fault::Stop => self.begin_stop(host),
            Fault::Transfer => self.transfer_leadership(),
            Fault::Lull => {
                let until = self.now + self.rng.between(SECOND / 2, 3 * SECOND);
                self.workload.lull_until = until.min(self.settings.length);
            }
        }
    }

    /// Delays one direction of one of a host's connections, or of all of them.
    fn delay_connections(&mut self, host: usize, draw: fn(&mut Rng, u64, u64) -> Delay) {
        let is_inbound = self.rng.chance(600);
        let one = self.rng.below(self.hosts.len());
        let peers = if self.rng.chance(600) { 0..self.hosts.len() } else { one..one + 1 };
        let is_alike = self.rng.chance(500);

        let mut delay = draw(&mut self.rng, self.now, self.settings.length);
        for peer in peers.filter(|peer| *peer != host) {
            let (from, to) = if is_inbound { (peer, host) } else { (host, peer) };
            self.delay_connection(from, to, delay);
            if !is_alike {
                delay = draw(&mut self.rng, self.now, self.settings.length);
            }
        }
    }

    pub(super) fn delay_connection(&mut self, from: usize, to: usize, delay: Delay) {
        self.trace.record(self.now, format_args!("h{from} > h{to} is {delay:?}"));
        self.network.set_delay(from, to, delay);
    }

    pub(super) fn isolate(&mut self, host: usize) {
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

    pub fn kill_for_a_while(&mut self, host: usize) {
        if self.hosts[host].running.is_some() {
            self.kill(host);
            self.restart_within(host, 2 * SESSION_TIMEOUT_MAX);
        }
    }

    fn cut_power_for_a_while(&mut self, host: usize) {
        self.cut_power(host);
        self.restart_within(host, 2 * SESSION_TIMEOUT_MAX);
    }

    /// Notifies the other hosts that `peer` has exited: soon, late or never. Also called for a live
    /// peer, to simulate false detections.
    pub(super) fn report_exit(&mut self, peer: usize) {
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
        let most = if self.rng.chance(500) { SECOND } else { 2 * SESSION_TIMEOUT_MAX };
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
            let timeout = self.hosts[host].timing.session_timeout;
            let length = self.rng.between(timeout / 2, 2 * timeout);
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
