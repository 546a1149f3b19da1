//! A replica's support for observers: mounts on hosts that are not replicas.
//!
//! An observer manages its own session and proposals, and follows the log. The replica relays its
//! proposals and keep-alives to the leader, and waits for its cache invalidations as for a local
//! mount.
//!
//! The driver must authorize each proposal with [`may_propose`] first.
//!
//! Each connection is a client, and the driver numbers them in the order in which it accepts them.
//! A session belongs to one connection, whose interest set learns the session's new inodes. If two
//! name one session, the older is *superseded*, in whichever order their requests arrive. It counts
//! as disconnected, and what it still delivers is ignored.

pub use crate::replica::effects::Notice;

use super::keep_alives::RelayedKeepAlives;
use crate::replica::coherence::{Coherence, Extent};
use crate::replica::context::Context;
use crate::replica::outbox::Outbox;
use crate::session::interest::Mark;
use crate::session::{ClientId, PendingResult, is_of_observer};
use crate::tree::{
    Change, Command, Name, Permission, Proposal, ReplicaId, Reply, SessionId, Tree, Zxid,
};
use crate::util::rules::Rule;
use std::collections::{BTreeMap, BTreeSet};

/// The observers connected to this replica.
#[derive(Default)]
pub(crate) struct Relay {
    observers: BTreeSet<ClientId>,
    /// The newest connection that has named each session.
    by_session: BTreeMap<SessionId, ClientId>,
    /// The superseded connections that are still open.
    superseded: BTreeSet<ClientId>,
    /// Those of them that the driver has yet to learn of.
    to_close: BTreeSet<ClientId>,
    /// The nonce with which each observer is opening a session.
    opening: BTreeMap<ClientId, u64>,
    /// Proposals to send to the leader.
    proposals: Vec<Proposal>,
    /// Observers that are waiting for entries that were just applied.
    to_wake: BTreeSet<ClientId>,
    pub(crate) keep_alives: RelayedKeepAlives,
}

/// The fields of [`crate::replica::Input::Interest`].
pub(crate) struct InterestUpdate {
    pub client: ClientId,
    pub id: u64,
    pub as_of: Option<Zxid>,
    pub marks: Vec<Mark>,
}

/// An observer's identity, from its certificate.
#[derive(Clone, Debug)]
pub struct Observer {
    pub host: Name,
    pub client: Name,
}

impl Observer {
    /// Returns whether the observer owns `session`, or `None` if the session has ended or is not
    /// yet known on this replica.
    pub fn owns(&self, session: SessionId, tree: &Tree) -> Option<bool> {
        let (host, client) = tree.client_of(session)?;
        Some(host == &self.host && is_of_observer(client, &self.client))
    }
}

/// Returns whether an observer may submit `proposal` through replica `by`.
///
/// Returns `None` if the session has ended, which the observer learns from the log, or is not yet
/// known here, in which case the observer retries.
pub fn may_propose(
    observer: &Observer,
    by: ReplicaId,
    proposal: &Proposal,
    tree: &Tree,
) -> Option<bool> {
    match &proposal.command {
        Command::OpenSession { host, client, replica, .. } => Some(
            proposal.session == SessionId::NONE
                && (host, *replica) == (&observer.host, by)
                && is_of_observer(client, &observer.client),
        ),
        Command::MoveSession { session, replica, .. } => {
            let is_own = observer.owns(*session, tree)?;
            Some(is_own && proposal.session == SessionId::NONE && *replica == by)
        }
        _ if proposal.session == SessionId::NONE => Some(false),
        command => match command.permission() {
            Permission::AnySession | Permission::ReplicaSessionWhenApplied => {
                observer.owns(proposal.session, tree)
            }
            Permission::ReplicaSession | Permission::Sessionless => Some(false),
        },
    }
}

impl Relay {
    /// Registers an observer whose tree is at `zxid`. Replies wait for it once it has caught up, or
    /// never if `zxid` is `None`.
    pub(crate) fn add_observer(
        &mut self,
        ctx: &Context,
        coherence: &mut Coherence,
        client: ClientId,
        session: Option<SessionId>,
        zxid: Option<Zxid>,
    ) {
        if session.is_some_and(|session| !self.bind(coherence, client, session)) {
            return;
        }

        self.observers.insert(client);
        if let Some(zxid) = zxid {
            coherence.add_observer(client, zxid);
        }
        let Some(session) = session else { return };
        // Its previous replica may have been waiting for its changes to become visible. Resume that
        // wait here.
        notify_when_visible(ctx, coherence, client, session, ctx.applied, Extent::Log);
    }

    pub(crate) fn remove_observer(&mut self, coherence: &mut Coherence, client: ClientId) {
        self.observers.remove(&client);
        self.superseded.remove(&client);
        self.to_close.remove(&client);
        self.opening.remove(&client);
        self.by_session.retain(|_, owner| *owner != client);
        coherence.set_mount(client, false);
        coherence.drop_replies(client);
    }

    /// Records that a connection uses `session`. Returns `false` if the connection is superseded.
    fn bind(&mut self, coherence: &mut Coherence, client: ClientId, session: SessionId) -> bool {
        if self.superseded.contains(&client) {
            return false;
        }

        if !Rule::NewConnectionEndsOlder.holds() {
            self.by_session.remove(&session);
        }

        let bound = *self.by_session.entry(session).or_insert(client);
        if bound != client {
            self.supersede(coherence, bound.min(client));
            self.by_session.insert(session, bound.max(client));
        }
        client >= bound
    }

    /// Writers wait out its read lease, so this is safe even if the observer still uses it.
    fn supersede(&mut self, coherence: &mut Coherence, client: ClientId) {
        self.remove_observer(coherence, client);
        self.superseded.insert(client);
        self.to_close.insert(client);
    }

    /// Takes the connections that were superseded since the last call.
    pub(crate) fn take_superseded(&mut self) -> BTreeSet<ClientId> {
        std::mem::take(&mut self.to_close)
    }

    /// Queues a keep-alive. Nothing else names the new session of an observer that never writes.
    pub(crate) fn queue_keep_alive(
        &mut self,
        coherence: &mut Coherence,
        client: ClientId,
        session: SessionId,
        sent: u64,
    ) {
        if self.bind(coherence, client, session) {
            self.keep_alives.push(session, sent);
        }
    }

    pub(crate) fn by_session(&self) -> &BTreeMap<SessionId, ClientId> {
        &self.by_session
    }

    /// Queues an observer's proposals for the leader.
    pub(crate) fn queue_proposals(
        &mut self,
        coherence: &mut Coherence,
        client: ClientId,
        proposals: Vec<Proposal>,
    ) {
        if self.superseded.contains(&client) {
            return;
        }

        for proposal in &proposals {
            if let Command::OpenSession { nonce, .. } = proposal.command {
                self.opening.insert(client, nonce);
            }

            let session = match &proposal.command {
                Command::MoveSession { session, .. } => *session,
                _ => proposal.session,
            };
            if session != SessionId::NONE && !self.bind(coherence, client, session) {
                return;
            }
        }
        self.proposals.extend(proposals);
    }

    /// Takes the observers' proposals. They are dropped if there is no leader; the observers resend
    /// them to the next.
    pub(crate) fn take_proposals(&mut self) -> Vec<Proposal> {
        std::mem::take(&mut self.proposals)
    }

    /// Tells all observers that `peer` is connected again.
    pub(crate) fn announce_peer(&self, outbox: &mut Outbox, peer: ReplicaId) {
        self.observers.iter().for_each(|client| outbox.notify(*client, Notice::PeerUp(peer)));
    }

    /// Updates an observer's interest set and replies with [`Notice::Interest`].
    pub(crate) fn on_interest(
        &self,
        ctx: &Context,
        outbox: &mut Outbox,
        coherence: &mut Coherence,
        update: InterestUpdate,
    ) {
        let InterestUpdate { client, id, as_of, marks } = update;
        if self.superseded.contains(&client) {
            return;
        }

        let is_accepted = coherence.update_interest(client, as_of, &marks);
        let as_of = is_accepted.then_some(ctx.applied);
        outbox.notify(client, Notice::Interest { id, as_of });
    }

    /// Records which observers an applied entry invalidates or wakes.
    pub(crate) fn track_changes(
        &mut self,
        coherence: &mut Coherence,
        tree: &Tree,
        by: SessionId,
        changes: &[Change],
    ) {
        if self.observers.is_empty() {
            return;
        }
        let of_session = |session: &SessionId| self.by_session.get(session).copied();
        let by = of_session(&by);
        coherence.changed(tree, by, changes);
        let concerned = changes.iter().filter_map(|change| match change {
            Change::Granted { session, .. }
            | Change::SessionMoved { session }
            | Change::SessionEnded { session } => of_session(session),
            _ => None,
        });
        let concerned: Vec<ClientId> = concerned.chain(by).collect();
        self.to_wake.extend(concerned);
    }

    /// Wakes the observer that has asked for a session with this applied command, if any.
    pub(crate) fn wake_opener(&mut self, command: &Command) {
        if let Command::OpenSession { nonce, .. } = command
            && let Some((&client, _)) = self.opening.iter().find(|(_, own)| *own == nonce)
        {
            self.opening.remove(&client);
            self.to_wake.insert(client);
        }
    }

    /// Sends the notices that are due to observers.
    pub(crate) fn notify_observers(
        &mut self,
        ctx: &Context,
        outbox: &mut Outbox,
        coherence: &mut Coherence,
    ) {
        for client in std::mem::take(&mut self.to_wake) {
            outbox.notify(client, Notice::News);
        }
        for (client, zxid) in coherence.take_confirm_requests(ctx.now.monotonic) {
            outbox.notify(client, Notice::Awaited { zxid });
        }
    }

    /// Schedules [`Notice::Shown`] for when `zxid` is visible, if `session` belongs to an observer
    /// of this replica.
    pub(crate) fn await_visible(
        &self,
        ctx: &Context,
        coherence: &mut Coherence,
        session: SessionId,
        zxid: Zxid,
        extent: Extent,
    ) {
        if let Some(client) = self.by_session.get(&session).copied() {
            notify_when_visible(ctx, coherence, client, session, zxid, extent);
        }
    }

    /// Sends the held replies whose changes are now visible.
    pub(crate) fn release_visible_replies(
        &self,
        ctx: &Context,
        outbox: &mut Outbox,
        coherence: &mut Coherence,
    ) {
        let is_observer = |client| self.observers.contains(&client);
        for held in coherence.take_deliverable(ctx.now.monotonic, is_observer) {
            if is_observer(held.client) {
                outbox.notify(held.client, Notice::Shown { zxid: held.index });
            } else {
                outbox.answer(held.id, held.answer);
            }
        }
    }

    /// Passes a keep-alive acknowledgment to the sessions' observers, each with its own time.
    pub(crate) fn forward_keep_alive_ack(
        &mut self,
        outbox: &mut Outbox,
        sessions: &[SessionId],
        sent: u64,
    ) {
        for session in sessions {
            if let Some(sent) = self.keep_alives.acknowledge(*session, sent)
                && let Some(client) = self.by_session.get(session).copied()
            {
                outbox.notify(client, Notice::KeptAlive { session: *session, sent });
            }
        }
    }
}

/// Schedules [`Notice::Shown`] for an observer, for when `zxid` is visible.
fn notify_when_visible(
    ctx: &Context,
    coherence: &mut Coherence,
    client: ClientId,
    session: SessionId,
    zxid: Zxid,
    extent: Extent,
) {
    let result = PendingResult { id: 0, shows: Some(zxid), answer: Ok(Reply::Done) };
    coherence.hold((client, session), zxid, extent, result, ctx.now.monotonic);
}
