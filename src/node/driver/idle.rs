//! Clients without a mount have no file open, and say so: what has lost its last name is kept until
//! every session has let go of it.

use super::Driver;
use crate::replica::{ClientId, Input, Moment};
use std::time::{Duration, Instant};

/// How often. Nobody waits for it.
const LET_GO_EVERY: Duration = Duration::from_secs(1);

impl Driver {
    pub(super) fn let_go_of_orphans(&mut self, now: Moment) {
        if self.let_go_at > Instant::now() {
            return;
        }
        self.let_go_at = Instant::now() + LET_GO_EVERY;
        let is_idle =
            |client: &&ClientId| !self.listeners.get(client).is_some_and(|it| it.opens_files());
        let idle = self.seats.keys().filter(is_idle);
        let sessions: Vec<_> = idle.filter_map(|client| self.replica.session(*client)).collect();
        for session in sessions {
            let commands = self.shared.tree.read().letting_go(session);
            for command in commands {
                let id = self.remember(Box::new(|_| {}));
                self.replica.step(now, Input::Submit { id, session, command });
            }
        }
    }
}
