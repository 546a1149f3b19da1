//! An observer as the host of a mount.

use super::Observer;
use super::shared::Job;
use crate::cluster::Answer;
use crate::cluster::mount_host::{HostedMounts, LeaseCallback, MountHost};
use crate::cluster::session_lease::SessionLease;
use crate::session::Deadlines;
use std::time::Duration;

impl MountHost for Observer {
    fn offline_after(&self) -> Option<Duration> {
        let config = &self.running.shared.config;
        (!config.guest.is_relaxed()).then_some(config.op_timeout)
    }

    /// The driver revokes a lease that the replica has refused.
    fn request_read_lease(&self, done: LeaseCallback) {
        let done = Box::new(move |answer: Answer| done(answer.map(|_| true)));
        self.running.shared.send_job(Job::Barrier { done, is_lease: true });
    }

    fn session_lease(&self) -> &SessionLease {
        &self.running.shared.lease
    }

    fn outlast_lease(&self) {
        self.running.shared.send_job(Job::OutlastLease);
    }

    fn deadlines(&self) -> Deadlines {
        self.running.shared.seen.lock().deadlines
    }

    fn fail_pending(&self) {
        self.running.shared.send_job(Job::FailPending);
    }

    fn is_clone(&self) -> bool {
        self.has_original()
    }

    fn mounts(&self) -> &HostedMounts {
        &self.running.shared.metrics.host.mounts
    }
}
