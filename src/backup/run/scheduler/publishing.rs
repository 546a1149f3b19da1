//! What this replica tells everybody of all nodes' copies, and of what is wrong with them.

use super::Scheduler;
use crate::backup::run::board::Node;
use crate::backup::run::{alarms, matrix};
use jiff::tz::TimeZone;

impl Scheduler {
    pub(super) fn publish(&mut self, nodes: &[Node]) {
        let all = self.context.overview.all();
        let rows = matrix::rows(&self.board, &all);
        self.context.overview.count(rows.iter().map(|row| (&*row.node, row.there())));
        let location = &self.context.config.location;
        let published = matrix::publish_location(&self.board, &self.me, location)
            .and_then(|()| matrix::publish(&self.board, &self.me, &all, &rows));
        if let Err(error) = published {
            log::warn!("backup: {error}; will be tried again");
        }
        self.few.look(&rows);
        self.rows = rows;
        if self.board.is_first(&self.me) {
            match alarms::tell(&self.board, &*self.context.catalogue, nodes, &self.few) {
                Ok(next) => {
                    let next = next.map(|next| next.to_zoned(TimeZone::system()));
                    self.next = next.into_iter().chain(self.next.take()).min();
                }
                Err(error) => log::warn!("backup: {error}; will be tried again"),
            }
        }
    }
}
