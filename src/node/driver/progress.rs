//! Tells the replica what its connections have done since the last tick.

use super::Driver;
use crate::node::api::status;
use crate::replica::{Input, Moment};

impl Driver {
    pub(super) fn report_connections(&mut self, now: Moment) {
        let peers = &self.shared.services.peers;

        for peer in peers.take_connected() {
            self.replica.step(now, Input::Connected { peer });
        }
        if peers.take_download() {
            self.replica.step(now, Input::Downloading);
        }

        let is_uploading = !self.pending.is_empty() && peers.take_upload();
        self.replica.step(now, Input::Progress { is_uploading, can_commit: self.can_commit() });
    }

    /// Returns whether a change of this host needs nothing but time.
    fn can_commit(&self) -> bool {
        let shared = &self.shared;
        let is_reached = |leader| leader == shared.id || shared.services.peers.can_send_to(leader);

        self.replica.known_leader().is_some_and(is_reached)
            && (status::can_commit(shared) || self.replica.is_catching_up())
            && status::disk_health(shared).outage.is_none()
    }
}
