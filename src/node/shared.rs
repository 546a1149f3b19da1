//! The state shared by a node's threads: its services, the tree, its queues and what it publishes.

use super::client_state::ClientState;
use super::foreign_callers::Callers;
use super::history::History;
use super::metrics::Metrics;
use super::queues::{Job, Queues};
use super::{NodeConfig, SessionCallback, clock};
use crate::cluster::LimitHits;
use crate::cluster::disk_stalls::DiskStall;
use crate::cluster::pipelining::ApplyHookSlot;
use crate::disk::{BootIds, DataDirectory, Disk, Identity, Snapshots};
use crate::peers::Peers;
use crate::replica::{Answer, ClientId, Failure, Health, Input, PeerMessage, ReplicaStatus};
use crate::tree::{ReplicaId, Reply, SessionId, Tree};
use crate::util::mailbox::Mailbox;
use crate::util::threads::{SpawnError, Spawner};
use crate::util::waker::Waker;
use crate::util::{oneshot, panics};
use crossbeam_channel::{Receiver, Sender, bounded};
use log::error;
use parking_lot::{MappedRwLockReadGuard, Mutex, MutexGuard, RwLock, RwLockReadGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// The state shared by all threads of a node.
pub struct Shared {
    pub config: NodeConfig,
    pub id: ReplicaId,
    /// The absolute path of the data directory.
    pub data: PathBuf,
    pub services: Services,
    pub tree: RwLock<Tree>,
    pub(crate) apply_hook: ApplyHookSlot,
    pub history: Arc<History>,
    pub queues: Queues,
    /// The node's own client.
    pub own_client: Arc<ClientState>,
    /// The next client id to allocate.
    pub next_client_id: AtomicU64,
    pub published: Published,
    pub threads: Spawner,
    failed: OnceLock<String>,
    refused: AtomicBool,
}

/// The node's disk and network, and the identity under which it uses them.
pub struct Services {
    pub directory: DataDirectory,
    /// The current content of the identity file.
    pub identity: Mutex<Identity>,
    /// Held while that file is changed. Every handshake reads `identity`, and must not wait for
    /// the disk: a restarted peer would not hear from its leader meanwhile.
    pub identity_writer: Mutex<()>,
    pub boot_ids: BootIds,
    /// `None` once the node has stopped. The log holds a lock and a thread of its own.
    disk: RwLock<Option<Arc<dyn Disk>>>,
    pub snapshots: Snapshots,
    pub peers: Peers,
}

/// The figures that the node's threads publish for status reports and metrics.
pub struct Published {
    /// The number of mounts that this node serves.
    pub mounted: AtomicUsize,
    /// The replica's status as of the last tick.
    pub status: Mutex<ReplicaStatus>,
    pub(crate) health: Mutex<Health>,
    /// The two ends of the signal that the disk has stalled.
    on_stall: Sender<()>,
    pub(crate) stalled: Receiver<()>,
    /// On the leader: the sessions that have sent no keep-alive for a second.
    pub(crate) silent_sessions: Mutex<Vec<SessionId>>,
    /// The monotonic time of the last tick, in nanoseconds.
    pub ticked_at: AtomicU64,
    pub metrics: Metrics,
    /// The limits that this host's changes have hit recently.
    pub limit_hits: LimitHits,
    /// The members that report belonging to another cluster.
    pub foreign_members: Mutex<BTreeSet<ReplicaId>>,
    /// The members of other clusters that take this replica for one of theirs.
    pub(crate) foreign_callers: Mutex<Callers>,
    /// The stalls that other replicas are reporting, by their names.
    pub(crate) peer_stalls: Mutex<BTreeMap<String, DiskStall>>,
}

/// The arguments of [`Shared::new`].
pub struct Parts {
    pub threads: Spawner,
    pub config: NodeConfig,
    pub id: ReplicaId,
    pub directory: DataDirectory,
    pub disk: Arc<dyn Disk>,
    pub snapshots: Snapshots,
    pub peers: Peers,
    /// For the thread that serves the observers.
    pub observers_waker: Waker,
    pub tree: Tree,
    pub history: Arc<History>,
    pub status: ReplicaStatus,
    pub identity: Identity,
    pub boot_ids: BootIds,
}

impl Services {
    /// Returns the Raft log. Fails once the node has stopped.
    pub fn disk(&self) -> io::Result<MappedRwLockReadGuard<'_, dyn Disk>> {
        RwLockReadGuard::try_map(self.disk.read(), Option::as_deref)
            .map_err(|_| io::Error::other("the replica has stopped"))
    }

    /// Makes all uses of the log wait until the result is dropped.
    #[cfg(test)]
    pub fn block_disk(&self) -> impl Drop {
        self.disk.write()
    }

    /// Closes the log and unlocks the data directory, whoever still holds a handle to the node.
    pub fn release_directory(&self) {
        *self.disk.write() = None;
        if let Err(error) = self.directory.unlock() {
            error!("{error}");
        }
    }
}

impl Published {
    fn new(status: ReplicaStatus) -> Published {
        let (on_stall, stalled) = bounded(1);

        Published {
            mounted: AtomicUsize::new(0),
            status: Mutex::new(status),
            health: Mutex::default(),
            on_stall,
            stalled,
            silent_sessions: Mutex::default(),
            ticked_at: AtomicU64::new(clock::now().monotonic),
            metrics: Metrics::default(),
            limit_hits: LimitHits::default(),
            foreign_members: Mutex::default(),
            foreign_callers: Mutex::default(),
            peer_stalls: Mutex::default(),
        }
    }

    pub(crate) fn set_health(&self, health: Health) {
        *self.health.lock() = health;

        if health.disk_stalled_for.is_some() {
            let _ = self.on_stall.try_send(());
        }
    }

    /// Records the time of a tick and locks the status for the driver to update.
    pub fn record_tick(&self) -> MutexGuard<'_, ReplicaStatus> {
        self.ticked_at.store(clock::now().monotonic, Ordering::Relaxed);
        self.status.lock()
    }
}

impl Shared {
    pub fn new(parts: Parts) -> Shared {
        let path = parts.directory.path();
        let data = std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
        let inbox = Mailbox::with_bell(parts.peers.bell());
        let queues = Queues::new(inbox, parts.tree.zxid(), parts.observers_waker);
        Shared {
            config: parts.config,
            id: parts.id,
            data,
            services: Services {
                directory: parts.directory,
                identity: Mutex::new(parts.identity),
                identity_writer: Mutex::default(),
                boot_ids: parts.boot_ids,
                disk: RwLock::new(Some(parts.disk)),
                snapshots: parts.snapshots,
                peers: parts.peers,
            },
            tree: RwLock::new(parts.tree),
            apply_hook: ApplyHookSlot::default(),
            history: parts.history,
            queues,
            own_client: Arc::new(ClientState::new(ClientId::OWN)),
            next_client_id: AtomicU64::new(ClientId::OWN.0 + 1),
            published: Published::new(parts.status),
            threads: parts.threads,
            failed: OnceLock::new(),
            refused: AtomicBool::new(false),
        }
    }

    /// Stops the replica permanently: it no longer votes, writes or answers. The first reason is
    /// kept.
    pub fn fail(&self, reason: String) {
        if self.failed.set(reason.clone()).is_ok() {
            error!("this replica stops: {reason}");
        }
        let _ = self.queues.inbox.send(Job::Wake);
    }

    /// Like [`Shared::fail`], and records that the cluster rejects this replica.
    pub fn fail_as_rejected(&self, reason: String) {
        self.refused.store(true, Ordering::Release);
        self.fail(reason);
    }

    pub fn was_refused(&self) -> bool {
        self.refused.load(Ordering::Acquire)
    }

    pub fn failed(&self) -> Option<&String> {
        self.failed.get()
    }

    /// Returns the stall of this replica's disk, as of the last tick.
    pub(crate) fn disk_stall(&self) -> Option<DiskStall> {
        let seconds = self.published.health.lock().disk_stalled_for?.as_secs();
        let data = self.data.display().to_string();
        Some(DiskStall { member: self.config.name.clone(), data, seconds })
    }

    /// Counts an answer in the metrics and in the limit hits. `submitted` is set for a change.
    pub fn record_answer(&self, answer: &Answer, submitted: Option<Instant>) {
        if let Some(submitted) = submitted {
            self.published.metrics.host.record_change(answer, submitted.elapsed());
        }
        self.published.metrics.record_answer(answer);
        if let Err(Failure::Refused(refusal)) = answer {
            self.published.limit_hits.note_answer(*refusal, &self.tree.read());
        }
    }

    /// Calls `callback` with the client's session, waiting for one to open if needed.
    pub fn await_session(&self, state: &ClientState, callback: SessionCallback) {
        if let Some(session) = state.lease.session() {
            return callback(Ok(session));
        }
        let done = |answer: Answer| match answer {
            Ok(Reply::Session { session }) => callback(Ok(session)),
            Ok(_) => callback(Err(Failure::SessionLost)),
            Err(failure) => callback(Err(failure)),
        };
        self.queues.send_job(Job::AwaitSession { client: state.id, done: Box::new(done) });
    }

    /// Blocks until the client has a session.
    pub fn wait_for_session(&self, state: &ClientState) -> Result<SessionId, Failure> {
        oneshot::call(|done| self.await_session(state, done))
            .recv()
            .unwrap_or(Err(Failure::Stopping))
    }

    /// Queues a message for a peer; [`Peers::flush`] sends it. If the queue is full, reports the
    /// peer as unreachable.
    pub fn queue(&self, to: ReplicaId, message: PeerMessage) {
        if !self.services.peers.queue(to, message) {
            let _ = self.queues.inbox.send(Job::Input(Input::Unreachable { peer: to }));
        }
    }

    /// Starts a node thread. A panic in it fails the node, unless [`panics::end_the_process`] has
    /// made panics fatal.
    pub fn spawn(
        self: &Arc<Shared>,
        name: &str,
        run: impl FnOnce(&Arc<Shared>) + Send + 'static,
    ) -> Result<(), SpawnError> {
        let shared = self.clone();
        let thread = name.to_string();
        self.threads.spawn(name, move || {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run(&shared))) {
                shared.fail(format!("the {thread} thread panicked: {}", panics::text(&*panic)));
            }
        })
    }
}
