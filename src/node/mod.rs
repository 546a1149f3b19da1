//! A running replica: the Raft state machine with its disk, network and threads.
//!
//! # Using a node
//!
//! 1. Fill in a [`NodeConfig`]. Its [`Start`] says whether a new data directory bootstraps a
//!    cluster or joins one.
//! 2. Call [`Node::start`]. It returns before a leader is elected.
//! 3. Use the node through the [`Cluster`] trait: read the local tree, submit commands in a
//!    session, and subscribe to changes. [`Files`](crate::client::Files) offers the same by path.
//! 4. Call [`Node::hand_over`] and then [`Node::stop`] to shut down without an election.
//!
//! A node has one session of its own. [`Node::attach`] creates further clients, each with its own
//! session. Other methods manage members, join tokens and limits. The [`offline`] module works on
//! the data directory of a stopped replica.
//!
//! # Threads
//!
//! The replica state machine performs no I/O. One thread, the driver, feeds it all inputs and
//! executes its effects:
//!
//! ```text
//! clients --\                     /--> log writer: append, sync, then send acknowledgments
//! peers -----> inbox --> driver -----> peers
//! timer ----/    ^      (replica) \--> tree, change feed, observers, replies
//!                |                 \-> snapshot writer
//!                \------ completions of log and snapshot writes
//! ```
//!
//! Inputs that arrive while the driver is busy share one append and one sync. The driver never
//! waits for that sync. Reads take the tree's read lock and bypass the driver.
//!
//! # Failure
//!
//! A node stops by itself after a disk error, a state hash mismatch, or its removal from the
//! cluster. Pending requests then fail, and [`Node::failed`] returns the reason.

mod api;
mod client_state;
mod clock;
mod disk_watch;
mod driver;
mod fanout;
mod foreign_callers;
mod history;
mod history_calls;
pub(crate) mod key_file;
mod known_peers;
mod metrics;
mod observer_link;
pub mod offline;
mod patch_queue;
mod peer_handler;
mod queues;
mod received_snapshot;
mod recent_entries;
mod send_queue;
mod shared;
mod startup;
mod storage;
#[cfg(test)]
mod tests;
mod unsynced;

pub use crate::cluster::{
    Answer, Cluster, Done, Event, Failure, MemberStatus, SessionCallback, Status,
};
pub use crate::peers::identity::token::PREFIX as TOKEN_PREFIX;
pub(crate) use crate::tree::{Binding, ENROLL_AGAIN, Ino, NOBODY, Scope, Subtrees, check_name};
pub use crate::tree::{CLAIMED, Member, Program, ReplicaId, TOKEN_LIFE_MAX, TokenTerms, TokenView};
pub use api::clients::NodeClient;
pub use client_state::DetachedClient;
pub(crate) use history::HistoryLimits;
pub use startup::address::check_own as check_reachable;
pub use startup::identity::members_of as founders;
pub(crate) use startup::identity::{DirectoryMismatch, check_start};
pub(crate) use startup::lost_disk::note_new_key;
pub(crate) use startup::new_replica::NewReplica;
pub(crate) use startup::single_member::check_seed;

use crate::cluster::CacheSubscriber;
use crate::cluster::activity::Activity;
use crate::cluster::feed::Reader;
use crate::cluster::history::HistoryStore;
use crate::cluster::kept_session::{KeepsSession, KeptSession};
use crate::cluster::metrics::MetricSource;
use crate::cluster::mount_host::MountHostRef;
use crate::disk::FaultInjector;
use crate::error::Error;
use crate::peers::identity::{Keyring, Token};
use crate::peers::rpc::bulk::Bulk;
use crate::replica::{ClientId, MembersAnswer};
use crate::tree::{Command, Incarnation, Refusal, SessionId, Tree, Zxid};
use crate::util::threads::ThreadGroup;
use api::metrics_page;
use api::status;
use parking_lot::RwLockReadGuard;
use queues::Job;
use shared::Shared;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The name of the cluster key file in the data directory, used if [`NodeConfig::key`] is `None`.
pub const KEY_FILE: &str = "key";

/// The settings of a [`Node`].
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This replica's member name, which is also the host name of its sessions.
    pub name: String,
    /// The version and feature level of this build. Use [`Program::this`] except in tests.
    pub program: Program,
    /// The data directory, which holds the identity, the Raft log and the snapshots.
    pub data: PathBuf,
    /// `HOST:PORT` to listen on.
    pub listen: String,
    /// The `HOST:PORT` that peers dial, if it differs from `listen`.
    pub advertise: Option<String>,
    /// How a new data directory becomes part of a cluster.
    pub start: Start,
    /// The cluster's key file. `None` selects [`KEY_FILE`] in the data directory.
    pub key: Option<PathBuf>,
    /// How long a change waits for a leader before it fails.
    pub op_timeout: Duration,
    /// How long a session survives without a keep-alive.
    pub session_timeout: Duration,
    /// How long a follower waits for the leader before it campaigns. Randomized up to twice this.
    pub election_timeout: Duration,
    /// The interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// How long a reply waits for the change to become visible on other mounts.
    pub visibility_timeout: Duration,
    /// The tree's initial limits, used only at bootstrap. See [`Node::set_limits`].
    pub limits: crate::tree::TreeLimits,
}

/// How a new data directory becomes part of a cluster.
///
/// For a directory that already has an identity, the value must not contradict it.
#[derive(Clone, Debug)]
pub enum Start {
    /// Bootstraps a cluster of these `(name, address)` members. Each must start with the same list.
    Bootstrap(Vec<(String, String)>),
    /// Joins a running cluster through any of these addresses.
    Join(Vec<String>),
    /// Joins a running cluster with a token, which is also exchanged for the cluster's key.
    JoinByToken(Token),
    /// Requires a data directory that already has an identity.
    Existing,
}

/// A handle to a running replica.
///
/// Clones are cheap and refer to the same replica, which stops when the last one is dropped.
#[derive(Clone)]
pub struct Node {
    running: Arc<Running>,
}

struct Running {
    shared: Arc<Shared>,
    threads: ThreadGroup,
}

impl Node {
    /// Recovers the data directory and starts the threads. Does not wait for a leader.
    ///
    /// Before a bootstrap, it listens for two seconds for members of an existing cluster.
    pub fn start(config: NodeConfig) -> Result<Node, Error> {
        Node::start_with_faults(config, None)
    }

    /// Like [`Node::start`], but injects `faults` into the log's disk operations. For tests.
    pub fn start_with_faults(
        config: NodeConfig,
        faults: Option<FaultInjector>,
    ) -> Result<Node, Error> {
        let running = startup::start(config, faults, HistoryLimits::default(), None)?;
        Ok(Node { running: Arc::new(running) })
    }

    /// Like [`Node::start`], with other limits for the history. Resumes the session `kept` if it is
    /// still open.
    pub(crate) fn start_resuming(
        config: NodeConfig,
        history: HistoryLimits,
        kept: Option<KeptSession>,
    ) -> Result<Node, Error> {
        Ok(Node { running: Arc::new(startup::start(config, None, history, kept)?) })
    }

    fn shared(&self) -> &Shared {
        &self.running.shared
    }

    /// Returns this replica's Raft id.
    pub fn id(&self) -> ReplicaId {
        self.shared().id
    }

    /// Returns this replica's member name.
    pub fn name(&self) -> &str {
        &self.shared().config.name
    }

    /// Returns the absolute path of the data directory.
    pub fn data(&self) -> &Path {
        &self.shared().data
    }

    /// Returns the membership as applied on this replica.
    pub fn members(&self) -> Vec<Member> {
        self.shared().tree.read().members().to_vec()
    }

    /// Adds a replica, waits for the commit, and returns the new membership.
    ///
    /// The replica is a learner until it has caught up.
    pub fn add_member(
        &self,
        name: String,
        address: String,
        incarnation: Incarnation,
    ) -> MembersAnswer {
        let level = self.shared().config.program.level;
        let job = |reply| Job::AddMember { name, address, incarnation, level, reply };
        self.shared().queues.change_members(job)
    }

    /// Permanently removes a replica from the cluster and waits for the commit.
    pub fn remove_member(&self, member: ReplicaId) -> MembersAnswer {
        self.shared().queues.change_members(|reply| Job::RemoveMember { member, reply })
    }

    /// Transfers leadership to another member and waits until it leads.
    pub fn transfer_leadership(&self, to: ReplicaId) -> MembersAnswer {
        self.shared().queues.change_members(|reply| Job::TransferLeadership { to, reply })
    }

    /// Returns the path of the cluster's key file, which may be changed while the node runs.
    pub fn key_file(&self) -> PathBuf {
        let config = &self.shared().config;
        config.key.clone().unwrap_or_else(|| config.data.join(KEY_FILE))
    }

    /// Reloads the key file, for key rotation.
    pub fn read_key_again(&self) -> Result<(), Error> {
        self.set_keyring(Keyring::read(&self.key_file())?)
    }

    pub(crate) fn set_keyring(&self, keyring: Keyring) -> Result<(), Error> {
        self.shared().services.peers.set_keyring(keyring)
    }

    /// Returns the channel for large transfers between replicas.
    pub fn bulk(&self) -> &Bulk {
        self.shared().services.peers.bulk()
    }

    pub(crate) fn peers(&self) -> &crate::peers::Peers {
        &self.shared().services.peers
    }

    /// Returns why the node stopped by itself, such as a disk error or a state hash mismatch, or
    /// `None` if it has not.
    pub fn failed(&self) -> Option<String> {
        self.shared().failed().cloned()
    }

    /// Returns the time since the driver's last tick. A healthy driver ticks twice per heartbeat.
    pub fn silent_for(&self) -> Duration {
        let ticked_at = self.shared().published.ticked_at.load(Ordering::Relaxed);
        Duration::from_nanos(clock::now().monotonic.saturating_sub(ticked_at))
    }

    /// Returns the sessions that have sent no keep-alive for a second. Only a leader knows any.
    pub(crate) fn silent_sessions(&self) -> Vec<SessionId> {
        self.shared().published.silent_sessions.lock().clone()
    }

    /// Returns whether the node stopped because the cluster rejects it, for example because its
    /// data directory was wiped or copied, or belongs to another cluster.
    pub fn was_refused(&self) -> bool {
        self.shared().was_refused()
    }

    /// Returns whether the node is still waiting for its cluster's bootstrap to commit.
    pub fn is_founding(&self) -> bool {
        self.shared().services.identity.lock().cluster.is_none()
    }

    /// Transfers leadership to another replica, if this one leads and another can take over. Waits
    /// for at most one election timeout, and until the observers' read leases have run out.
    ///
    /// Call this at shutdown, before closing anything that other hosts wait for.
    pub fn hand_over(&self) {
        let (on_done, finished) = crossbeam_channel::bounded::<()>(0);
        self.shared().queues.send_job(Job::HandOver { on_done });
        let _ = finished.recv();
    }

    /// Writes a snapshot if the next start would have much of the log to replay. Also waits for one
    /// in progress, which would delay [`Node::stop`]. The node keeps serving meanwhile.
    pub(crate) fn prepare_restart(&self) {
        self.shared().queues.prepare_restart();
    }

    /// Passes most observers to the other replicas. Call it after [`Node::hand_over`], which has
    /// ended their read leases.
    pub(crate) fn drain_observers(&self) {
        observer_link::drain(self.shared());
    }

    /// Ends the sessions, fails pending requests with [`Failure::Stopping`], syncs the log and
    /// joins the threads.
    ///
    /// The tree stays readable. The data directory is free when this returns, unless a write to
    /// it hangs: the call then gives up, and the lock stays until a later call or the last drop.
    ///
    /// Must not be called from a [`Done`] callback.
    pub fn stop(&self) {
        self.running.stop();
    }
}

/// Acts as the node's own client, which its mount uses.
impl Cluster for Node {
    fn tree(&self) -> RwLockReadGuard<'_, Tree> {
        self.shared().tree.read()
    }

    fn session(&self) -> Option<SessionId> {
        self.shared().own_client.lease.session()
    }

    fn await_session(&self, callback: SessionCallback) {
        self.shared().await_session(&self.shared().own_client, callback);
    }

    fn submit(&self, session: SessionId, command: Command, done: Done) {
        self.shared().submit(session, command, done);
    }

    fn time_limit(&self) -> Option<Duration> {
        let config = &self.shared().config;
        Some(crate::cluster::time_limit(config.op_timeout, config.visibility_timeout))
    }

    fn mount_host(&self) -> Option<MountHostRef<'_>> {
        Some(MountHostRef(self))
    }

    fn barrier(&self, done: Done) {
        self.shared().queues.send_job(Job::Barrier { done });
    }

    fn subscribe(&self, subscriber: Option<Arc<dyn CacheSubscriber>>) -> Reader {
        self.shared().subscribe(&self.shared().own_client, subscriber)
    }

    fn wake_on_change(&self, waker: &std::task::Waker) {
        self.shared().queues.feed.wake_on_publish(waker);
    }

    fn made_visible(&self, zxid: Zxid) {
        self.shared().made_visible(&self.shared().own_client, zxid);
    }

    fn history(&self) -> Option<&dyn HistoryStore> {
        Some(&*self.shared().history)
    }

    fn has_quorum(&self) -> bool {
        status::can_commit(self.shared())
    }

    fn status(&self) -> Status {
        status::gather(self.shared(), &self.shared().own_client)
    }

    fn metrics(&self) -> String {
        metrics_page::render(self.shared())
    }

    fn add_metrics(&self, source: Weak<dyn MetricSource>) {
        self.shared().published.metrics.host.add_source(source);
    }

    fn activity(&self) -> Activity {
        metrics_page::activity(self.shared())
    }

    fn note_refusal(&self, refusal: Refusal) {
        self.shared().published.limit_hits.note(refusal, || self.tree().usage());
    }

    fn set_mounted(&self, mounted: bool) {
        let mounts = &self.shared().published.mounted;
        match mounted {
            true => mounts.fetch_add(1, Ordering::Relaxed),
            false => mounts.fetch_sub(1, Ordering::Relaxed),
        };
    }
}

impl KeepsSession for Node {
    fn keep_session(&self) -> Option<KeptSession> {
        self.shared().queues.keep_session(ClientId::OWN)
    }

    fn close_session_at_stop(&self) {
        self.shared().queues.send_job(Job::CloseSessionAtStop { client: ClientId::OWN });
    }
}

impl Running {
    fn stop(&self) {
        let _ = self.shared.queues.inbox.send(Job::Stop);
        let has_writers = !self.threads.stop();
        let has_connections = !self.shared.services.peers.stop_threads();
        self.shared.history.stop();

        // A late write to the log or a snapshot would corrupt the state of the next user.
        if !has_writers && !has_connections {
            self.shared.services.release_directory();
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop();
    }
}
