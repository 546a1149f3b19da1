//! Asserts that a dead session ends while a fault lasts, if a quorum works.
//!
//! A quorum works while one leader stays confirmed by a majority, and applies what it appends.

use super::{Event, World};
use crate::replica::ClientId;
use crate::sim::workload::migrants::Migrant;
use crate::sim::{MILLISECOND, SECOND};
use crate::tree::{SessionId, Zxid};
use std::collections::BTreeMap;

const INTERVAL: u64 = 250 * MILLISECOND;
/// The time for the leader's tick, for one retry of its proposal, and for the commit.
const SLACK: u64 = 2 * SECOND;

#[derive(Default)]
pub(in crate::sim) struct Expiry {
    /// The leader at the last check.
    leader: Option<Leader>,
    /// The simulated time since which a quorum has worked.
    works_since: u64,
    /// When a replica last got a sign of life from each session.
    signs: BTreeMap<SessionId, u64>,
}

#[derive(Clone, Copy)]
struct Leader {
    host: usize,
    term: u64,
    log_last: Zxid,
}

impl Expiry {
    pub fn record_sign(&mut self, session: SessionId, now: u64) {
        self.signs.insert(session, now);
    }
}

impl World {
    pub(super) fn check_expiry(&mut self) {
        self.schedule(INTERVAL, Event::ExpiryCheck);

        match self.working_leader() {
            Some(host) => {
                self.check_dead_sessions(host);
                self.check_dead_zookeeper_sessions(host, self.expiry.works_since);
            }
            None => self.expiry.works_since = self.now,
        }
    }

    /// Returns the leader, if it has worked since the last check.
    fn working_leader(&mut self) -> Option<usize> {
        let last = self.expiry.leader.take();
        let host = (0..self.hosts.len()).find(|host| self.is_newest_leader(*host))?;
        let running = self.hosts[host].running.as_ref()?;
        let status = running.replica.status();
        self.expiry.leader = Some(Leader { host, term: status.term, log_last: status.log_last });

        let last = last.filter(|last| (last.host, last.term) == (host, status.term))?;
        let works = status.applied >= last.log_last
            && self.now < running.rounds.confirmed_at + INTERVAL
            && self.now > self.hosts[host].last_pause.end + INTERVAL
            && running.stop.is_none();
        works.then_some(host)
    }

    fn check_dead_sessions(&mut self, leader: usize) {
        let running = self.hosts[leader].running.as_ref().expect("the leader runs");

        // The keep-alives of the leader's own clients cross no network.
        let migrants = self.migrants.all.iter().filter_map(|migrant| match migrant {
            Migrant::At { host, client, .. } if *host == leader => Some(*client),
            _ => None,
        });
        for session in migrants.chain([ClientId::OWN]).filter_map(|it| running.replica.session(it))
        {
            self.expiry.record_sign(session, self.now);
        }

        for view in running.tree.sessions() {
            let sign = *self.expiry.signs.entry(view.session).or_insert(self.now);
            let silence = self.now - sign.max(self.expiry.works_since);

            if silence > u64::from(view.timeout_ms) * MILLISECOND + SLACK {
                let message =
                    format!("the dead session {} lasts while a quorum works", view.session);
                self.checker.violation(self.now, message);
            }
        }
    }
}
