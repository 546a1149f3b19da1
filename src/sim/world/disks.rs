//! Log writes, on disks that work, hang, are slow or fail.

use super::{Event, World};
use crate::replica::{Input, Persist};
use crate::sim::env::disk::{DiskFault, Symptom};
use crate::sim::env::timing::SESSION_TIMEOUT_MAX;
use crate::sim::{MICROSECOND, MILLISECOND};
use std::ops::RangeInclusive;

impl World {
    /// Gives the disks of `hosts` the same fault, for up to twice the session timeout.
    pub fn break_disks(&mut self, hosts: RangeInclusive<usize>) {
        let symptom = match self.rng.below(4) {
            0 => Symptom::Failing,
            1 => Symptom::Slow(self.rng.between(10 * MILLISECOND, 1500 * MILLISECOND)),
            _ => Symptom::Hung,
        };
        let length = self.rng.between(100 * MILLISECOND, 2 * SESSION_TIMEOUT_MAX);
        let fault = DiskFault { symptom, until: self.settings.length.min(self.now + length) };

        for host in hosts {
            self.trace.record(self.now, format_args!("h{host} has a {fault:?}"));
            self.hosts[host].disk_fault = Some(fault);
        }
    }

    fn disk_fault(&self, host: usize) -> Option<DiskFault> {
        self.hosts[host].disk_fault.filter(|fault| self.now < fault.until)
    }

    pub fn persist(&mut self, host: usize, job: Persist) {
        if self.hosts[host].disk.submit(job) {
            self.begin_write(host);
        }
    }

    fn begin_write(&mut self, host: usize) {
        let slow = if self.rng.chance(20) { 100 } else { 1 };
        let usual = slow * self.rng.between(100 * MICROSECOND, 2 * MILLISECOND);

        // Jobs that only send messages need no sync. Trials of safety delay them all the same, but
        // those of progress must not: answers to pre-votes would keep every disk busy for ever.
        let is_exempt = self.bandwidth.is_some() && !self.hosts[host].disk.needs_sync();
        let fault = self.disk_fault(host).filter(|_| !is_exempt);
        let extra = fault.map_or(0, |fault| match fault.symptom {
            Symptom::Hung => fault.until - self.now,
            Symptom::Slow(delay) => delay,
            Symptom::Failing => 0,
        });

        let boot = self.hosts[host].boot;
        self.schedule(usual + extra, Event::Written { host, boot });
    }

    pub fn finish_write(&mut self, host: usize) {
        if let Some(DiskFault { symptom: Symptom::Failing, .. }) = self.disk_fault(host) {
            return self.kill_for_a_while(host);
        }

        let (jobs, again) = self.hosts[host].disk.finish_write();
        if again {
            self.begin_write(host);
        }

        for job in jobs {
            self.trace.record(self.now, format_args!("h{host} wrote job {}", job.number));
            for (to, message) in job.after {
                self.send(host, to, message);
            }
            self.step(host, Input::Persisted { number: job.number });
        }
    }
}
