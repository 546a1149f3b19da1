//! Authorizes an observer's requests, and turns them into jobs for the driver.

use super::turn::Turn;
use crate::node::queues::Job;
use crate::node::send_queue::SendQueue;
use crate::node::shared::Shared;
use crate::peers::identity::Subject;
use crate::peers::rpc::observer::{Request, Update};
use crate::peers::wire::framed::invalid;
use crate::replica::clients::observers::{Observer, may_propose};
use crate::replica::clients::watermarks::reported_by;
use crate::replica::{ClientId, Failure, Input};
use crate::session::observer_name;
use crate::session::signals::BarrierId;
use crate::tree::projection::{Viewer, Wanted};
use crate::tree::{Proposal, SessionId};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// The receiving side of an observer's connection.
pub(super) struct RequestHandler {
    observer: Observer,
    /// The id of the token that the observer enrolled with.
    token: u64,
    /// The number of its certificate.
    key: u64,
    /// The timeout of the session in its last keep-alive.
    session_timeout: Duration,
    /// Whether it has sent a probe. It waits for the first one to learn that it has caught up.
    has_probed: bool,
}

impl RequestHandler {
    pub fn new(mount: &Subject, key: u64) -> RequestHandler {
        let observer =
            Observer { host: mount.name.as_bytes().into(), client: observer_name(key, None) };

        RequestHandler {
            observer,
            token: mount.incarnation,
            key,
            session_timeout: Duration::ZERO,
            has_probed: false,
        }
    }

    /// Handles a request that follows the first. Fails if the observer violates the protocol.
    pub fn handle(
        &mut self,
        turn: &mut Turn,
        queue: &Arc<SendQueue>,
        request: Request,
    ) -> io::Result<()> {
        let client = queue.client;
        let fanout = &turn.shared.queues.send_queues.fanout;
        match request {
            Request::Follow { .. } => {
                return Err(invalid("the observer sent a second follow request"));
            }
            Request::Propose(proposals) => {
                let proposals = self.authorize(turn.shared, proposals)?;
                let is_report = matches!(&proposals[..], [only] if reported_by(only).is_some());
                let job = Job::Input(Input::Relay { client, proposals });
                if is_report {
                    turn.jobs.defer(job, self.session_timeout, turn.now);
                } else {
                    turn.jobs.push(job, turn.now);
                }
            }
            Request::KeepAlive { session, sent } => self.keep_alive(turn, client, session, sent),
            Request::Visible { zxid } => turn.step(Input::Visible { client, zxid }),
            Request::Interest { id, as_of, marks } => {
                turn.step(Input::Interest { client, id, as_of, marks });
            }
            Request::Feeds { address } => {
                let address: SocketAddr = address
                    .parse()
                    .map_err(|_| invalid("the observer sent an invalid relay address"))?;
                fanout.lock().add_relay(client.0, address.to_string());
            }
            Request::FedBy { feeder } => fanout.lock().attach(client.0, feeder),
            Request::Unfed { .. } => fanout.lock().detach(client.0),
            Request::Barrier { id } => {
                let id = BarrierId::decode(id);
                let job = barrier(turn.shared, queue, id);
                if id == BarrierId::PROBE && std::mem::replace(&mut self.has_probed, true) {
                    turn.jobs.defer(job, self.session_timeout, turn.now);
                } else {
                    turn.jobs.push(job, turn.now);
                }
            }
        }
        Ok(())
    }

    /// Returns what the observer gets, or `None` if that is the log. Fails if its token is gone,
    /// and with it the record of what it may read.
    pub fn viewer(&self, shared: &Shared, wanted: Option<Wanted>) -> io::Result<Option<Viewer>> {
        let tree = shared.tree.read();
        if !tree.admits_mounts(self.token) {
            return Err(invalid("the observer's token is revoked"));
        }
        Ok(tree.viewer(self.token, self.key, wanted))
    }

    pub fn has_session(&self) -> bool {
        !self.session_timeout.is_zero()
    }

    pub fn owns(&self, shared: &Shared, session: SessionId) -> bool {
        self.observer.owns(session, &shared.tree.read()) == Some(true)
    }

    fn keep_alive(&mut self, turn: &mut Turn, client: ClientId, session: SessionId, sent: u64) {
        let timeout_ms = turn.shared.tree.read().session_timeout_ms(session);
        let Some(timeout_ms) = timeout_ms.filter(|_| self.owns(turn.shared, session)) else {
            return;
        };

        self.session_timeout = Duration::from_millis(timeout_ms.into());
        let job = Job::Input(Input::RelayKeepAlive { client, session, sent });
        turn.jobs.defer(job, self.session_timeout, turn.now);
    }

    /// Drops the proposals of expired sessions. Fails if any proposal is not the observer's to
    /// make.
    fn authorize(
        &self,
        shared: &Shared,
        mut proposals: Vec<Proposal>,
    ) -> io::Result<Vec<Proposal>> {
        let tree = shared.tree.read();
        // The observer retries, which helps if this replica has not applied its enrollment yet.
        if !tree.admits_proposals(self.token, self.key) {
            return Ok(Vec::new());
        }

        let mut is_forbidden = false;
        proposals.retain(|proposal| {
            let allowed = may_propose(&self.observer, shared.id, proposal, &tree);
            is_forbidden |= allowed == Some(false);
            allowed == Some(true)
        });
        match is_forbidden {
            true => Err(invalid("the observer sent a proposal that it is not allowed to make")),
            false => Ok(proposals),
        }
    }
}

/// Returns a read barrier that replies with the published zxid, or with `None` if it fails.
fn barrier(shared: &Arc<Shared>, queue: &Arc<SendQueue>, id: BarrierId) -> Job {
    let client = queue.client;
    let queue = Arc::clone(queue);
    let shared = Arc::downgrade(shared);

    let done = move |answer: Result<bool, Failure>| {
        let Some(shared) = shared.upgrade() else { return };
        let id = BarrierId { has_lease: id.has_lease && answer != Ok(false), ..id }.encode();
        let published = shared.queues.send_queues.published();

        queue.push_update(published, &Update::Barrier { id, zxid: answer.ok().map(|_| published) });
        queue.wake();
    };
    match id.has_lease {
        false => Job::Barrier { done: Box::new(move |answer| done(answer.map(|_| false))) },
        true => Job::ReadLease { client, done: Box::new(done) },
    }
}
