//! Releases orphaned inodes on behalf of clients without a mount.
//!
//! An unlinked inode is kept until every session has released it. These clients never have a file
//! open, so they can release all of them. A session that passes between two processes has open
//! files even while no mount subscribes.

use super::Driver;
use crate::replica::{ClientId, Input, Moment};
use crate::tree::SessionId;

impl Driver {
    pub(super) fn release_orphans(&mut self, now: Moment) {
        if !self.orphan_rounds.try_start(now.monotonic) {
            return;
        }

        let sessions =
            Vec::from_iter(self.clients.keys().filter_map(|client| self.idle_session(*client)));
        for session in sessions {
            let commands = self.shared.tree.read().letting_go(session);
            for command in commands {
                let id = self.register_request(self.orphan_rounds.callback());
                self.replica.step(now, Input::Submit { id, session, command });
            }
        }
    }

    /// Returns the client's session, unless files can be open in it.
    fn idle_session(&self, client: ClientId) -> Option<SessionId> {
        let session = self.replica.session(client)?;
        let opens_files = self.subscriptions.get(&client).is_some_and(|it| it.opens_files())
            || self.awaiting_mount.get(&client) == Some(&session)
            || self.replica.is_session_kept(client);
        (!opens_files).then_some(session)
    }
}
