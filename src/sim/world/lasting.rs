//! The end of some runs: one fault that lasts, in a cluster that otherwise works.
//!
//! Dead sessions must end meanwhile. Among frequent faults, a quorum seldom works for that long.

use super::{Event, World};
use crate::sim::env::connection::Delay;
use crate::sim::env::network::Network;
use crate::sim::{MILLISECOND, SECOND};

/// The time in which the cluster elects a leader, and the clients find their servers.
const SETTLING: u64 = 1500 * MILLISECOND;

impl World {
    /// Ends the other faults, and schedules the one that lasts.
    pub(super) fn prepare_lasting_fault(&mut self) {
        self.trace.record(self.now, format_args!("a lasting fault follows"));
        self.has_lasting_fault = true;
        self.network = Network::reliable();

        for host in 0..self.hosts.len() {
            self.hosts[host].disk_fault = None;
            self.start(host);
        }
        self.zookeeper.make_clients_idle(self.now + 3 * SETTLING);
        self.schedule(SETTLING, Event::LastingFault);
    }

    pub(super) fn inject_lasting_fault(&mut self) {
        let followers = (0..self.hosts.len()).filter(|host| !self.is_newest_leader(*host));
        let Some(&host) = self.rng.pick(&Vec::from_iter(followers)) else { return };
        if self.faults_ended {
            return;
        }

        let dies_at = self.now + self.rng.one_of([0, 2 * SECOND]);
        self.zookeeper.silence_clients_of(host, dies_at..self.settings.length);

        match self.rng.below(8) {
            0 if self.hosts[host].running.is_some() => self.kill(host),
            0..=2 => self.isolate(host),
            _ => self.slow_down(host),
        }
    }

    /// Makes a host's messages later than a pulse is valid, but not always than a lease lasts.
    fn slow_down(&mut self, host: usize) {
        let by = self.rng.between(1400 * MILLISECOND, 2200 * MILLISECOND);
        let delay = Delay::Slow { by, until: self.settings.length };
        let is_inbound = self.rng.chance(800);

        for peer in (0..self.hosts.len()).filter(|peer| *peer != host) {
            let (from, to) = if is_inbound { (peer, host) } else { (host, peer) };
            self.delay_connection(from, to, delay);
        }
        if self.rng.chance(300) {
            let after = self.rng.between(SECOND, 4 * SECOND);
            self.schedule(after, Event::Isolation { host });
        }
    }
}
