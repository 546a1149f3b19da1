//! A mount's side of [`crate::cluster::mount_host`], and the thread that keeps its leases.

use crate::cluster::health::Health;
use crate::cluster::mount_host::HostedMount;
use crate::mount::{MountCore, read_lease};
use crate::util::threads::Shutdown;
use std::io;
use std::sync::Arc;

impl MountCore {
    /// Registers a mount that has subscribed to the change feed, and starts its thread.
    pub(super) fn join_host(self: &Arc<Self>) -> io::Result<()> {
        let Some(host) = self.cluster.mount_host() else { return Ok(()) };
        let core = Arc::downgrade(self);
        host.0.mounts().add(core.clone());

        Ok(self.threads.spawn("mount-leases", move || {
            let tick = || core.upgrade().map(|core| core.tick_read_lease());
            while tick().is_some() && Shutdown::current().sleep(read_lease::TICK) {}
        })?)
    }
}

impl HostedMount for MountCore {
    fn revoke_read_lease(&self) {
        self.read_lease.revoke();
    }

    fn is_ready(&self) -> bool {
        self.read_lease.is_ready()
    }

    fn report(&self, health: &mut Health) {
        health.offline_mounts.extend(self.read_lease.offline());
    }
}
