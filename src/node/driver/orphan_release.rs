//! Releases orphaned inodes on behalf of clients without a mount.
//!
//! An unlinked inode is kept until every session has released it. These clients never have a file
//! open, so they can release all of them.

use super::Driver;
use crate::replica::{ClientId, Input, Moment};
use std::time::Instant;

impl Driver {
    pub(super) fn release_orphans(&mut self, now: Moment) {
        if !self.orphan_rounds.try_start(Instant::now()) {
            return;
        }

        let is_idle = |client: &&ClientId| {
            !self.subscriptions.get(client).is_some_and(|subscription| subscription.opens_files())
        };
        let idle = self.clients.keys().filter(is_idle);
        let sessions: Vec<_> = idle.filter_map(|client| self.replica.session(*client)).collect();
        for session in sessions {
            let commands = self.shared.tree.read().letting_go(session);
            for command in commands {
                let id = self.register_request(self.orphan_rounds.callback());
                self.replica.step(now, Input::Submit { id, session, command });
            }
        }
    }
}
