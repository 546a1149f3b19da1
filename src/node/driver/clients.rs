//! Client sessions in the driver: lease updates, session events, and migration between nodes.

use super::{ClientState, Driver, clock};
use crate::cluster::Event;
use crate::cluster::kept_session::KeptSession;
use crate::node::Done;
use crate::node::client_state::DetachedClient;
use crate::replica::{ClientId, Input, Moment, SessionEvent};
use crate::tree::Name;
use std::sync::Arc;

impl Driver {
    pub(super) fn attach_client(
        &mut self,
        now: Moment,
        state: Arc<ClientState>,
        name: Name,
        kept: Option<KeptSession>,
    ) {
        let client = state.id;
        self.clients.insert(client, state);
        self.replica.step(now, Input::Attach { client, name });
        self.resume_session(client, kept);
    }

    /// Makes a new client resume its predecessor's session, if there is one.
    pub(crate) fn resume_session(&mut self, client: ClientId, kept: Option<KeptSession>) {
        let Some(kept) = kept else { return };
        self.awaiting_mount.insert(client, kept.session);
        self.replica.resume_session(clock::now(), client, kept, &self.shared.tree.read());
    }

    pub(super) fn close_client(&mut self, now: Moment, client: ClientId) {
        self.forward_visible(now);
        self.clients.remove(&client);
        self.awaiting_mount.remove(&client);

        let id = self.register_request(Box::new(|_| {}));
        self.replica.step(now, Input::EndSession { client, id });
    }

    /// Removes a client with its pending requests. Returns `None` if the client is unknown.
    pub(super) fn detach_client(&mut self, now: Moment, id: ClientId) -> Option<DetachedClient> {
        let mut client = self.replica.depart(now, id)?;
        if let Some(state) = self.clients.remove(&id) {
            state.lease.end();
        }
        let mut callbacks = Vec::new();
        client.renumber(|id| {
            let request = self.pending.remove(id).expect("every pending request has a callback");
            *id = callbacks.len() as u64;
            callbacks.push(request.done);
        });
        Some(DetachedClient { client, asked: callbacks })
    }

    /// Adopts a client from another node and gives its pending requests local ids.
    pub(super) fn resume_client(
        &mut self,
        now: Moment,
        state: Arc<ClientState>,
        detached: DetachedClient,
    ) {
        let DetachedClient { mut client, asked } = detached;
        let mut callbacks: Vec<Option<Done>> = asked.into_iter().map(Some).collect();
        client.renumber(|id| {
            let done =
                callbacks[*id as usize].take().expect("each callback belongs to one request");
            *id = self.register_request(done);
        });
        let id = state.id;
        self.clients.insert(id, state);
        let shared = Arc::clone(&self.shared);
        self.replica.arrive(now, id, client, &shared.tree.read());
    }

    /// Delivers the session events caused by applied entries.
    ///
    /// Call this under the tree's write lock. A client must not see a valid lease together with a
    /// tree in which its session has lost its locks.
    pub(super) fn deliver_session_events(&mut self) {
        for event in self.replica.take_session_events() {
            self.deliver_session_event(event);
        }
    }

    /// Starts or ends the client's session lease and notifies its subscriber.
    pub(super) fn deliver_session_event(&mut self, event: SessionEvent) {
        let (SessionEvent::Opened(client, _) | SessionEvent::Lost(client, _)) = event;
        let Some(state) = self.clients.get(&client) else { return };
        match event {
            SessionEvent::Opened(_, session) => {
                state.lease.begin(session, self.replica.session_deadline(client));
            }
            SessionEvent::Lost(..) => state.lease.end(),
        }
        let event = match event {
            SessionEvent::Opened(_, session) => Event::SessionOpened(session),
            SessionEvent::Lost(_, session) => Event::SessionLost(session),
        };
        self.notify(client, event);
    }

    /// Extends the leases of sessions whose keep-alives the leader has acknowledged.
    pub(super) fn extend_leases(&mut self) {
        for client in self.replica.take_extended() {
            if let Some(state) = self.clients.get(&client) {
                state.lease.extend(self.replica.session_deadline(client));
            }
        }
    }
}
