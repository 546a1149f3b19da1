//! The network transport between replicas, and between observers and replicas. Only the join
//! token, [`identity::Token`], is public.
//!
//! Every connection uses mutual TLS with certificates of the cluster ([`identity`]). One thread
//! handles all connections that have not authenticated yet, under strict limits. A handshake then
//! checks the peer against the cluster id and the membership, and selects the protocol:
//!
//! * **Messages.** Each replica dials every other one to send, and receives on the connections that
//!   the others dial. Messages may be lost, but are never corrupted, misdelivered or reordered
//!   within a connection. Heartbeats and keep-alives use a second connection, so they can overtake
//!   other messages.
//! * **Bulk transfers** (`rpc::bulk`). Raft snapshots and backup files each get their own
//!   connection.
//! * **Observers** (`rpc::observer`). The replica streams its log and forwards the observer's
//!   proposals.
//! * **Joining.** A host exchanges a token for credentials (`redeem`). A new replica then asks to
//!   be added (`ask_to_join`).
//!
//! `Peers` owns a replica's connections and reports events to a `PeerHandler`.

mod accept;
mod ex_members;
pub(crate) mod fanout;
#[cfg(test)]
mod golden;
mod handshake;
mod hints;
pub mod identity;
mod link;
mod liveness_probe;
mod log_limit;
pub(crate) mod oldest_release;
mod peer_connection;
mod receiver;
#[cfg(feature = "testing")]
pub mod rpc;
#[cfg(not(feature = "testing"))]
pub(crate) mod rpc;
#[cfg(feature = "testing")]
pub mod wire;
#[cfg(not(feature = "testing"))]
pub(crate) mod wire;

internal! { pub use accept::Listener; }
internal! { pub use handshake::{Reason, TurnedAway, Welcome}; }
internal! { pub use receiver::PeerReader; }
internal! { pub use rpc::enroll::{EnrollError, redeem, redeem_mount}; }
internal! { pub use rpc::join::cluster_at; }
internal! { pub use wire::split::{ReadHalf, WriteHalf}; }

use crate::error::Error;
use crate::replica::PeerMessage;
use crate::tree::{Incarnation, Level, Member, ReplicaId, Zxid};
use crate::util::threads::ThreadGroup;
use crate::util::visibility::internal;
use crate::util::waker::Waker;
use accept::Remote;
use ex_members::ExMembers;
use identity::{Credentials, Keyring, Role, Subject};
use link::Link;
use liveness_probe::LastAddresses;
use oldest_release::TooOld;
use parking_lot::{Mutex, RwLock};
use receiver::SharedReceiver;
use rpc::bulk::Bulk;
use rpc::join;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use wire::framed::Frames;
use wire::tls_stream::AuthenticationError;

internal!(
    /// This replica's identity and its initial view of the cluster.
    #[derive(Clone, Debug)]
    pub struct PeersConfig {
        pub id: ReplicaId,
        pub name: String,
        pub incarnation: Incarnation,
        /// The boot id, which differs for each process of this replica.
        pub start: u64,
        /// Hash of the bootstrap member list; 0 if this replica joined later.
        pub bootstrap: u64,
        pub cluster: Option<u128>,
        pub members: Vec<Member>,
        pub keyring: Keyring,
    }
);

internal!(
    /// The callbacks through which the transport reports to its replica. They run on the
    /// transport's threads.
    pub trait PeerHandler: Send + Sync {
        /// Delivers messages that are not read through [`Peers::reader`]. Blocking here applies
        /// backpressure to the sender.
        fn received(&self, from: ReplicaId, messages: Vec<PeerMessage>);
        /// Reports that messages to `peer` were lost or will be.
        fn unreachable(&self, peer: ReplicaId);
        /// Reports that the process of `peer` has exited.
        fn deserted(&self, peer: ReplicaId);
        /// Returns this replica's applied index.
        fn applied(&self) -> Zxid;
        /// Adds a replica that supports feature level `level`. Returns the new membership, or the
        /// reason for the rejection.
        fn join(
            &self,
            name: &str,
            address: &str,
            incarnation: Incarnation,
            level: Level,
        ) -> Result<Vec<Member>, String>;
        /// Records the use of an authentic token in the log. Fails if the log does not allow it.
        fn redeem(&self, token: u64, name: &str, joiner: u64) -> Result<(), EnrollError>;
        /// Returns whether mounts that enrolled with `token` may connect, according to the local
        /// tree.
        fn admits_mounts(&self, token: u64) -> bool;
        /// Classifies a token that [`PeerHandler::admits_mounts`] has denied: `Forgotten` if it is
        /// revoked, `Cluster` if a quorum does not know it, and `Other` if this replica may be
        /// behind.
        fn classify_denied_token(&self, _token: u64) -> Reason {
            Reason::Other
        }
        /// Returns whether the mounts of an admitted token may read everything.
        fn reads_whole_tree(&self, _token: u64) -> bool {
            true
        }
        /// Serves an observer, or keeps `frames` for another thread to do so. `key` is the key
        /// number of its certificate.
        fn observe(self: Arc<Self>, mount: &Subject, key: u64, frames: Frames) -> io::Result<()>;
        /// Durably records the incarnation and boot id of member `id`. Called before any of its
        /// messages are delivered. An error closes the connection.
        fn meet(&self, id: ReplicaId, incarnation: Incarnation, start: u64) -> Result<(), String>;
        /// Returns the latest boot id seen from member `id`, or 0 if there is none.
        fn remembered(&self, id: ReplicaId) -> u64;
        /// Returns whether this data directory has recorded the boot id `start`.
        fn has_lived_through(&self, start: u64) -> bool;
        /// Reports that a peer has shown this data directory to be an old copy.
        fn is_copy(&self, reason: &str);
        /// Reports that `caller` has dialed this replica as a member of another `cluster`.
        fn called_by_other_cluster(&self, _caller: &str, _cluster: u128) {}
        /// Reports that a member has rejected this replica's handshake.
        fn turned_away(&self, by: ReplicaId, rejection: &TurnedAway);
    }
);

internal!(
    /// The connections of one replica. Cheap to clone.
    #[derive(Clone)]
    pub struct Peers {
        shared: Arc<Shared>,
        bulk: Bulk,
    }
);

/// The state that the transport's threads share.
struct Shared {
    id: ReplicaId,
    name: String,
    bootstrap: u64,
    /// Also part of the certificate.
    incarnation: Incarnation,
    boot_id: u64,
    /// Weak, because the handler owns the transport.
    handler: OnceLock<Weak<dyn PeerHandler>>,
    cluster: Mutex<Option<u128>>,
    credentials: RwLock<Arc<Credentials>>,
    members: RwLock<Vec<Member>>,
    ex_members: ExMembers,
    hints: hints::Hints,
    /// The time of the last message from each peer.
    last_message: Mutex<BTreeMap<ReplicaId, Instant>>,
    /// Whether a part of a large message or of a snapshot has arrived since it was last asked for.
    has_download: AtomicBool,
    last_addresses: LastAddresses,
    links: Mutex<BTreeMap<ReplicaId, Arc<Link>>>,
    listener: Listener,
    receiver: SharedReceiver,
    threads: ThreadGroup,
}

impl Shared {
    /// Returns the handler, or `None` if it is not set or was dropped.
    fn handler(&self) -> Option<Arc<dyn PeerHandler>> {
        self.handler.get()?.upgrade()
    }

    fn last_boot_id(&self, id: ReplicaId) -> u64 {
        self.handler().map_or(0, |handler| handler.remembered(id))
    }

    fn stopping(&self) -> bool {
        self.threads.shutdown().is_stopping()
    }

    /// Returns the credentials for new connections.
    fn credentials(&self) -> Arc<Credentials> {
        self.credentials.read().clone()
    }

    fn member(&self, id: ReplicaId) -> Option<Member> {
        self.members.read().iter().find(|member| member.id == id).cloned()
    }

    /// Returns whether this replica is the only initial member, and has no cluster yet.
    fn is_bootstrapping_alone(&self) -> bool {
        let has_cluster = self.cluster.lock().is_some();
        !has_cluster && matches!(&self.members.read()[..], [only] if only.id == self.id)
    }

    fn release_refusal(&self, peer: ReplicaId) -> Option<TooOld> {
        self.links.lock().get(&peer)?.release_refusal()
    }

    fn record_message(&self, id: ReplicaId) {
        self.last_message.lock().insert(id, Instant::now());
    }

    fn note_download(&self) {
        self.has_download.store(true, Ordering::Relaxed);
    }

    fn has_message_since(&self, id: ReplicaId, since: Instant) -> bool {
        self.last_message.lock().get(&id).is_some_and(|at| *at > since)
    }
}

impl Peers {
    pub(crate) fn note_download(&self) {
        self.shared.note_download();
    }

    /// Returns whether a part of a large message or of a snapshot has arrived since the last call.
    pub(crate) fn take_download(&self) -> bool {
        self.shared.has_download.swap(false, Ordering::Relaxed)
    }

    /// Returns the peers to which a connection has been made since the last call.
    pub(crate) fn take_connected(&self) -> Vec<ReplicaId> {
        let links = self.shared.links.lock();
        links.iter().filter(|(_, link)| link.take_connected()).map(|(peer, _)| *peer).collect()
    }

    /// Returns whether a part of a large message has left since the last call.
    pub(crate) fn take_upload(&self) -> bool {
        self.shared.links.lock().values().filter(|link| link.take_upload()).count() > 0
    }

    /// Creates the transport. It neither accepts nor dials until [`Peers::run`] is called.
    pub fn new(listener: Listener, config: PeersConfig) -> Result<Peers, Error> {
        let subject = replica_subject(&config.name, config.incarnation, config.cluster);
        let credentials = Credentials::new(config.keyring, subject)?;
        let shared = Arc::new(Shared {
            id: config.id,
            name: config.name,
            bootstrap: config.bootstrap,
            incarnation: config.incarnation,
            boot_id: config.start,
            handler: OnceLock::new(),
            cluster: Mutex::new(config.cluster),
            credentials: RwLock::new(Arc::new(credentials)),
            members: RwLock::new(config.members),
            ex_members: ExMembers::default(),
            hints: hints::Hints::default(),
            last_message: Mutex::default(),
            has_download: AtomicBool::new(false),
            last_addresses: LastAddresses::default(),
            links: Mutex::default(),
            listener,
            receiver: SharedReceiver::new().map_err(eventfd_error)?,
            threads: ThreadGroup::default(),
        });
        let bulk = Bulk::new(shared.clone());
        Ok(Peers { shared, bulk })
    }

    /// Returns a reader with which one thread receives messages directly. Only the first messages
    /// of each connection then go to [`PeerHandler::received`]. There must be at most one reader.
    pub fn reader(&self) -> PeerReader {
        PeerReader::open(self.shared.clone())
    }

    /// Returns the waker that interrupts [`PeerReader::read`].
    pub fn bell(&self) -> Arc<Waker> {
        self.shared.receiver.waker()
    }

    /// Starts accepting connections and dialing the members.
    pub fn run(&self, handler: Arc<dyn PeerHandler>) -> Result<(), Error> {
        let _ = self.shared.handler.set(Arc::downgrade(&handler));
        self.shared.listener.run(self.shared.clone(), self.bulk.clone(), handler.clone())?;
        let members = self.shared.members.read().clone();
        self.reconcile(&members, handler)
    }

    /// Applies a membership change. New members get a link, and members with a new address are
    /// dialed again. Removed members are disconnected, but can still be notified of their removal.
    pub fn set_members(
        &self,
        members: Vec<Member>,
        handler: Arc<dyn PeerHandler>,
    ) -> Result<(), Error> {
        let old = std::mem::replace(&mut *self.shared.members.write(), members.clone());
        self.shared.ex_members.note(&old, &members);
        let was_removed =
            |id| old.iter().any(|old| old.id == id) && self.shared.member(id).is_none();
        self.shared.listener.retain_connections(
            |remote| !matches!(remote, Remote::Replica(id) if was_removed(*id)),
        );
        self.reconcile(&members, handler)?;
        let links = self.shared.links.lock();
        for old_member in &old {
            let moved = |new_member: &Member| {
                new_member.id == old_member.id && new_member.address != old_member.address
            };
            if members.iter().any(moved)
                && let Some(link) = links.get(&old_member.id)
            {
                link.reconnect("its address has changed");
            }
        }
        Ok(())
    }

    /// Records the incarnation with which an initial member first connected, if the membership has
    /// none for it.
    pub fn keep_met(&self, id: ReplicaId, incarnation: Incarnation) {
        let mut members = self.shared.members.write();
        members
            .iter_mut()
            .filter(|member| member.id == id && member.incarnation == 0)
            .for_each(|member| member.incarnation = incarnation);
    }

    /// Starts and closes links until they match `members`.
    fn reconcile(&self, members: &[Member], handler: Arc<dyn PeerHandler>) -> Result<(), Error> {
        let mut links = self.shared.links.lock();
        links.retain(|id, link| {
            let is_member = members.iter().any(|member| member.id == *id);
            if !is_member {
                link.close();
            }
            is_member
        });
        for member in members.iter().filter(|member| member.id != self.shared.id) {
            if let Entry::Vacant(entry) = links.entry(member.id) {
                entry.insert(Link::start(member.id, self.shared.clone(), handler.clone())?);
            }
        }
        Ok(())
    }

    /// Queues a message for the next [`Peers::flush`]. Returns `false` and drops the message if the
    /// queue is full. A removed member can be sent only [`PeerMessage::Removed`].
    pub fn queue(&self, to: ReplicaId, message: PeerMessage) -> bool {
        let links = self.shared.links.lock();
        match links.get(&to) {
            Some(link) => link.queue(message),
            None if message == PeerMessage::Removed => {
                ex_members::notify(&self.shared, to, message)
            }
            None => false,
        }
    }

    /// Sends the queued messages, with one write per connection. Never blocks on the network.
    pub fn flush(&self) {
        self.shared.links.lock().values().for_each(|link| link.flush());
    }

    /// Sets the cluster id and reissues the certificate with it. Replicas of other clusters are
    /// rejected from now on.
    pub fn set_cluster(&self, cluster: u128) -> Result<(), Error> {
        *self.shared.cluster.lock() = Some(cluster);
        let mut credentials = self.shared.credentials.write();
        let subject = replica_subject(&self.shared.name, self.shared.incarnation, Some(cluster));
        if *credentials.subject() != subject {
            let keyring = credentials.keyring().clone();
            *credentials = Arc::new(Credentials::new(keyring, subject)?);
        }
        Ok(())
    }

    /// Replaces the keyring and reissues the certificate. If a secret is no longer trusted,
    /// existing connections are closed so that they authenticate again.
    pub fn set_keyring(&self, keyring: Keyring) -> Result<(), Error> {
        let mut credentials = self.shared.credentials.write();
        let is_trusted = |secret| keyring.trusted().contains(secret);
        let all_trusted = credentials.keyring().trusted().iter().all(is_trusted);
        let subject = credentials.subject().clone();
        *credentials = Arc::new(Credentials::new(keyring, subject)?);
        drop(credentials);
        if !all_trusted {
            self.shared.listener.retain_connections(|remote| *remote == Remote::Joining);
            self.shared.links.lock().values().for_each(|link| {
                link.reconnect("the cluster's key has changed");
            });
        }
        Ok(())
    }

    /// Closes the connections of mounts whose token `admits` no longer accepts. One that is in its
    /// handshake is left to that, or to the next call.
    pub fn review_mounts(&self, admits: impl Fn(u64) -> bool) {
        self.shared.listener.retain_mounts(admits);
    }

    /// Logs why the connection of an observer has ended, at a limited rate.
    pub(crate) fn log_closed(&self, address: std::net::SocketAddr, cause: &io::Error) {
        accept::log_closed(&self.shared, address, cause);
    }

    /// Returns the time since the last message from `peer`, or `None` if it has sent none.
    pub fn heard(&self, peer: ReplicaId) -> Option<Duration> {
        self.shared.last_message.lock().get(&peer).map(Instant::elapsed)
    }

    /// Returns whether `peer` is connected, and has sent a message within `limit`.
    pub(crate) fn is_reachable(&self, peer: ReplicaId, limit: Duration) -> bool {
        self.shared.listener.is_connected(peer) && self.heard(peer).is_some_and(|age| age < limit)
    }

    /// Returns whether `peer` has admitted this process, and its host acknowledges what is sent.
    pub(crate) fn can_send_to(&self, peer: ReplicaId) -> bool {
        self.shared.links.lock().get(&peer).is_some_and(|link| link.is_connected())
    }

    /// Returns why the last dial of `peer` has failed, if a certificate was the cause.
    pub(crate) fn key_refusal(&self, peer: ReplicaId) -> Option<AuthenticationError> {
        self.shared.links.lock().get(&peer)?.key_refusal()
    }

    /// Returns why the last dial of `peer` has failed, if its release was the cause.
    pub(crate) fn release_refusal(&self, peer: ReplicaId) -> Option<TooOld> {
        self.shared.release_refusal(peer)
    }

    /// Returns the members under whose id a second process has tried to connect, with its address.
    pub(crate) fn duplicates(&self) -> BTreeMap<ReplicaId, std::net::IpAddr> {
        self.shared.listener.duplicates()
    }

    /// Returns the network round-trip time to `peer`, or `None` without a connection.
    pub(crate) fn round_trip(&self, peer: ReplicaId) -> Option<Duration> {
        let link = self.shared.links.lock().get(&peer).cloned()?;
        link.round_trip()
    }

    pub fn bulk(&self) -> &Bulk {
        &self.bulk
    }

    /// Returns the number of queued messages across all links.
    pub fn queued(&self) -> usize {
        self.shared.links.lock().values().map(|link| link.queued()).sum()
    }

    /// Returns the listening address, with the actual port if port 0 was configured.
    pub fn address(&self) -> std::net::SocketAddr {
        self.shared.listener.address()
    }

    pub fn is_stopping(&self) -> bool {
        self.shared.stopping()
    }

    /// Closes every connection and joins the threads.
    #[cfg(feature = "testing")]
    pub fn stop(&self) {
        self.stop_threads();
    }

    /// Closes the port and every connection, and does not wait for their threads.
    pub(crate) fn disconnect(&self) {
        self.shared.threads.signal();
        let links = std::mem::take(&mut *self.shared.links.lock());
        links.values().for_each(|link| link.close());
        self.shared.listener.stop();
    }

    /// Like [`Peers::stop`]. Returns `false` if the thread of a connection is still running.
    pub(crate) fn stop_threads(&self) -> bool {
        self.disconnect();

        let have_ended = self.shared.threads.stop();
        self.bulk.close();
        have_ended
    }
}

/// Calls `service` on a bulk connection, for the handshake, on which `rpc` itself builds.
fn open_call_with_timeout(
    frames: Frames,
    service: &str,
    timeout: Duration,
) -> io::Result<impl io::Read + io::Write + use<>> {
    let mut call = rpc::bulk::open_call(frames, service)?;
    call.set_timeout(Some(timeout))?;
    Ok(call)
}

fn eventfd_error(error: std::io::Error) -> Error {
    Error::Other(format!("cannot create an eventfd for the replica's connections: {error}"))
}

fn replica_subject(name: &str, incarnation: Incarnation, cluster: Option<u128>) -> Subject {
    Subject { role: Role::Replica, name: name.into(), incarnation, cluster }
}

internal!(
    /// Asks the cluster at `address` to add this replica, which supports feature level `level`. If
    /// it is a member already, its address is changed to `own_address`.
    ///
    /// Returns the handshake reply and the new membership.
    pub fn ask_to_join(
        address: &str,
        name: &str,
        incarnation: Incarnation,
        keyring: Keyring,
        own_address: &str,
        level: Level,
    ) -> Result<(Welcome, Vec<Member>), Error> {
        let subject = replica_subject(name, incarnation, None);
        join::join(address, &Credentials::new(keyring, subject)?, own_address, level)
    }
);
