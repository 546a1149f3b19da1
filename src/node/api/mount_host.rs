//! A node's clients as the hosts of mounts.

use super::clients::NodeClient;
use crate::cluster::mount_host::{HostedMounts, LeaseCallback, MountHost};
use crate::cluster::session_lease::SessionLease;
use crate::node::Node;
use crate::node::client_state::ClientState;
use crate::node::queues::Job;
use crate::node::shared::Shared;
use crate::replica::Input;
use crate::session::Deadlines;
use std::time::Duration;

/// The node's own client, or another one.
trait LocalClient {
    fn node(&self) -> &Shared;
    fn state(&self) -> &ClientState;
}

impl LocalClient for Node {
    fn node(&self) -> &Shared {
        self.shared()
    }

    fn state(&self) -> &ClientState {
        &self.shared().own_client
    }
}

impl LocalClient for NodeClient {
    fn node(&self) -> &Shared {
        self.node.shared()
    }

    fn state(&self) -> &ClientState {
        &self.state
    }
}

impl<C: LocalClient> MountHost for C {
    fn offline_after(&self) -> Option<Duration> {
        Some(self.node().config.op_timeout)
    }

    fn request_read_lease(&self, done: LeaseCallback) {
        self.node().queues.send_job(Job::ReadLease { client: self.state().id, done });
    }

    fn session_lease(&self) -> &SessionLease {
        &self.state().lease
    }

    fn outlast_lease(&self) {
        let input = Input::OutlastLease { client: self.state().id, outlasts: true };
        self.node().queues.send_job(Job::Input(input));
    }

    fn deadlines(&self) -> Deadlines {
        self.node().published.status.lock().deadlines
    }

    fn fail_pending(&self) {
        self.node().queues.send_job(Job::Input(Input::FailPending));
    }

    fn mounts(&self) -> &HostedMounts {
        &self.node().published.metrics.host.mounts
    }
}
