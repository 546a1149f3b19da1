//! The state that an observer's threads share, and the jobs that they send to the driver.

use super::ObserverConfig;
use super::counters::Counters;
use super::interest::InterestSet;
use super::journal_buffer::Unsaved;
use crate::cluster::cache_control::CacheControl;
use crate::cluster::feed::{Feed, Reader};
use crate::cluster::kept_session::KeptSession;
use crate::cluster::pipelining::ApplyHookSlot;
use crate::cluster::session_lease::SessionLease;
use crate::cluster::{CacheSubscriber, Done, Failure, LimitHits, SessionCallback};
use crate::error::Error;
use crate::limits::PENDING_CHANGES_MAX;
use crate::peers::WriteHalf;
use crate::peers::rpc::observer::{Request, Standing, Update};
use crate::session::Deadlines;
use crate::session::signals::Silence;
use crate::tree::projection::Wanted;
use crate::tree::{BASE_LEVEL, Command, Ino, Level, Name, ReplicaId, SessionId, Tree, Zxid};
use crate::util::mailbox::Mailbox;
use crossbeam_channel::Sender;
use parking_lot::{Condvar, Mutex, RwLock};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

pub struct Shared {
    pub config: ObserverConfig,
    pub tree: RwLock<Tree>,
    pub feed: Feed,
    pub(crate) apply_hook: ApplyHookSlot,
    /// The driver's job queue.
    pub inbox: Mailbox<Job>,
    pub lease: SessionLease,
    /// The highest index that is visible on the mount, if one subscribes.
    pub visible: AtomicU64,
    /// Whether the driver was already woken to read `visible`.
    is_wakeup_pending: AtomicBool,
    pub mounted: AtomicBool,
    /// The name of this mount's client, if its certificate belongs to another machine id.
    pub(super) yielding_as: OnceLock<Name>,
    pub interest: InterestSet,
    pub limit_hits: LimitHits,
    pub metrics: Arc<Counters>,
    /// The link thread's current connection, for its round-trip time.
    pub upstream: Mutex<Option<Upstream>>,
    /// The driver's latest view of the cluster, for the status.
    pub seen: Mutex<ClusterView>,
    /// The members that the followed replica does not hear from.
    pub peers_down: Mutex<BTreeMap<ReplicaId, Silence>>,
    /// Whether a replica has admitted this observer at least once.
    pub has_followed: AtomicBool,
    /// Whether the last entry, image or snapshot could not be used. Fetching it again is no
    /// progress, and the tree is no base for an image.
    pub has_bad_data: AtomicBool,
    /// Bytes of entries received from a relay.
    pub relayed_bytes: AtomicU64,
    /// The monotonic time of the driver's last tick, in nanoseconds.
    pub ticked_at: AtomicU64,
    /// When the tree was last known to be current, in this process or in the cache.
    pub current_at: Mutex<Option<SystemTime>>,
    /// Filled and emptied while `tree` is locked, so that both agree.
    pub unsaved: Mutex<Unsaved>,
    /// Set when another tree of the same index has replaced `tree`.
    pub is_cache_outdated: AtomicBool,
    /// The only paths that this observer needs, if it has named any.
    pub(crate) wanted: Mutex<Option<Wanted>>,
    /// The address to dial first after the current connection has ended.
    pub next_replica: Mutex<Option<String>>,
    /// The number of a connection that is about to be closed, on which no read lease is taken.
    pub leaving: AtomicU64,
    /// Whether a replica has rejected this observer while the others still have time to admit it.
    pub is_refusal_pending: AtomicBool,
    readiness: Mutex<Readiness>,
    readiness_changed: Condvar,
    /// The reason why no replica can be followed.
    connect_error: Mutex<Option<String>>,
    pub stopping: AtomicBool,
    /// The cause of a permanent failure.
    failed: OnceLock<String>,
}

/// The best state that the tree has reached since the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    /// Empty, from the cache, or still receiving the log.
    Incomplete,
    /// As new as the tree of a replica that has no quorum.
    Unconfirmed,
    /// Has everything that was committed before the start.
    Current,
}

/// The observer's view of the cluster.
#[derive(Clone, Default)]
pub struct ClusterView {
    pub status: Standing,
    /// The followed replica.
    pub replica: Option<ReplicaId>,
    /// The monotonic time at which `replica` last changed, in nanoseconds.
    pub since: u64,
    /// The same for the known leader.
    pub leader_since: u64,
    /// The number of unanswered proposals.
    pub waiting: usize,
    pub deadlines: Deadlines,
    /// The number of times the observer has started following a replica.
    pub moves: u64,
    /// Set while a quorum confirms a level that is too low, with the monotonic time since then.
    pub low_level: Option<(LowLevel, u64)>,
}

/// A feature level below [`BASE_LEVEL`]. An observer takes such a cluster for unavailable.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the cluster has feature level {0}, because a member last ran a keepfs older than 0.1.9: \
     upgrade that member to 0.1.9 first, or any replica to this release"
)]
pub struct LowLevel(Level);

impl LowLevel {
    pub fn of(tree: &Tree) -> Option<LowLevel> {
        (tree.level() < BASE_LEVEL).then(|| LowLevel(tree.level()))
    }
}

/// The connection to the followed replica.
#[derive(Clone)]
pub struct Upstream {
    /// The connection's sequence number, from 1.
    pub number: u64,
    pub replica: ReplicaId,
    pub writer: WriteHalf,
}

impl Upstream {
    pub fn job(&self, event: LinkEvent) -> Job {
        Job::Link { connection: self.number, event }
    }
}

/// A search for a better replica. Dropping it cancels the search.
pub type Failover = Box<dyn Send>;

/// The driver's end of an [`Upstream`], or of a simulated connection.
pub trait Connection: Send {
    fn number(&self) -> u64;

    fn replica(&self) -> ReplicaId;

    fn request(&self, request: &Request) -> io::Result<()>;

    /// Returns whether a part of the requests that wait for the link has left since the last call.
    fn take_upload(&self) -> bool {
        false
    }

    /// [`Job::Disconnected`] follows.
    fn close(&self);

    /// The replica gets `grace` to recover before the search begins, and again after a better one
    /// is found.
    fn start_failover(&self, shared: &Arc<Shared>, grace: Duration) -> io::Result<Failover>;
}

/// News of a connection, other than the replica's updates.
#[derive(Clone, Copy)]
pub enum LinkEvent {
    /// Nothing has arrived for longer than a healthy replica is silent.
    Silent,
    /// More of an image, a snapshot or a large entry has arrived.
    Downloading,
    /// The replica has answered a barrier on another connection.
    Confirmed,
}

/// A message to the driver.
pub enum Job {
    Submit {
        session: SessionId,
        command: Command,
        done: Done,
    },
    AwaitSession {
        callback: SessionCallback,
    },
    Barrier {
        done: Done,
        is_lease: bool,
    },
    /// The mount is about to serve these inodes.
    RegisterInterest {
        inos: Vec<Ino>,
        done: Done,
    },
    Subscribe {
        audience: Option<Arc<dyn CacheSubscriber>>,
        reader: Sender<Reader>,
    },
    KeepSession {
        reply: Sender<Option<KeptSession>>,
    },
    HastenKeepAlive,
    OutlastLease,
    FailPending,
    CloseSessionAtStop,
    AttachMount(Box<dyn CacheControl>),
    /// The mount has dropped what it was asked to, except for the pages of these inodes.
    CacheDropped {
        kept: Vec<Ino>,
    },
    CacheResumed,
    /// The link thread has connected to a replica.
    Connected(Box<dyn Connection>),
    /// Updates received on the connection with this number.
    Updates {
        connection: u64,
        updates: Vec<Update>,
    },
    Disconnected {
        connection: u64,
    },
    Link {
        connection: u64,
        event: LinkEvent,
    },
    /// A snapshot fetched from a replica.
    Restore(Box<Tree>),
    /// Wakes the driver, because shared state has changed.
    Wake,
    Stop,
}

impl Shared {
    /// Creates the state. `tree` is the cached tree, or an empty one.
    pub fn new(config: ObserverConfig, tree: Tree) -> Shared {
        let zxid = tree.zxid();
        Shared {
            config,
            tree: RwLock::new(tree),
            feed: Feed::new(zxid, PENDING_CHANGES_MAX),
            apply_hook: ApplyHookSlot::default(),
            inbox: Mailbox::default(),
            lease: SessionLease::default(),
            visible: AtomicU64::new(zxid),
            is_wakeup_pending: AtomicBool::new(false),
            mounted: AtomicBool::new(false),
            yielding_as: OnceLock::new(),
            interest: InterestSet::default(),
            limit_hits: LimitHits::default(),
            metrics: Arc::default(),
            upstream: Mutex::default(),
            seen: Mutex::default(),
            peers_down: Mutex::default(),
            has_followed: AtomicBool::new(false),
            has_bad_data: AtomicBool::new(false),
            relayed_bytes: AtomicU64::new(0),
            ticked_at: AtomicU64::new(0),
            current_at: Mutex::default(),
            unsaved: Mutex::default(),
            is_cache_outdated: AtomicBool::new(false),
            wanted: Mutex::new(None),
            next_replica: Mutex::default(),
            leaving: AtomicU64::new(0),
            is_refusal_pending: AtomicBool::new(false),
            readiness: Mutex::new(Readiness::Incomplete),
            readiness_changed: Condvar::new(),
            connect_error: Mutex::default(),
            stopping: AtomicBool::new(false),
            failed: OnceLock::new(),
        }
    }

    /// Sends a job to the driver. If the driver has stopped, the job fails with `Stopping`.
    pub fn send_job(&self, job: Job) {
        if let Err(job) = self.inbox.send(job) {
            reject_job(job);
        }
    }

    /// Raises the visible index. Wakes the driver if the index advanced and no wakeup is pending.
    pub fn made_visible(&self, zxid: Zxid) {
        let before = self.visible.fetch_max(zxid, Ordering::AcqRel);
        if before < zxid && !self.is_wakeup_pending.swap(true, Ordering::AcqRel) {
            self.send_job(Job::Wake);
        }
    }

    /// Returns the visible index, and re-enables wakeups for it.
    pub fn poll_visible(&self) -> Zxid {
        self.is_wakeup_pending.store(false, Ordering::Release);
        self.visible.load(Ordering::Acquire)
    }

    /// Raises the readiness; it never falls.
    pub fn set_readiness(&self, readiness: Readiness) {
        let mut current = self.readiness.lock();
        if readiness > *current {
            *current = readiness;
            self.readiness_changed.notify_all();
        }
    }

    pub fn readiness(&self) -> Readiness {
        *self.readiness.lock()
    }

    /// Waits up to `timeout` for the tree to become current, and returns the readiness.
    pub fn wait_until_current(&self, timeout: Duration) -> Readiness {
        let mut readiness = self.readiness.lock();
        self.readiness_changed.wait_while_for(
            &mut readiness,
            |readiness| *readiness < Readiness::Current,
            timeout,
        );
        *readiness
    }

    pub fn set_connect_error(&self, error: Option<String>) {
        *self.connect_error.lock() = error;
    }

    pub fn connect_error(&self) -> Option<String> {
        self.connect_error.lock().clone()
    }

    /// Fails the observer permanently. Only the first reason is kept.
    pub fn fail(&self, reason: String) {
        if self.failed.set(reason.clone()).is_ok() {
            log::error!("this mount has stopped following the cluster: {reason}");
        }
        self.send_job(Job::Wake);
    }

    pub fn has_failed(&self) -> bool {
        self.failed.get().is_some()
    }

    /// Returns the permanent failure as an error, if there is one.
    pub fn check(&self) -> Result<(), Error> {
        self.failed.get().map_or(Ok(()), |reason| Err(Error::Refused(reason.clone())))
    }

    /// Returns a member's address according to the local tree.
    pub fn address_of(&self, replica: ReplicaId) -> Option<String> {
        self.tree
            .read()
            .members()
            .iter()
            .find(|member| member.id == replica)
            .map(|member| member.address.clone())
    }

    /// Returns the members' addresses, followed by the configured ones.
    pub fn replicas(&self) -> Vec<String> {
        let members = self.tree.read().members().to_vec();
        let mut replicas: Vec<String> = members.into_iter().map(|member| member.address).collect();
        for configured in &self.config.replicas {
            if !replicas.contains(configured) {
                replicas.push(configured.clone());
            }
        }
        replicas
    }
}

/// Fails a job that arrived after the driver stopped.
pub fn reject_job(job: Job) {
    match job {
        Job::Submit { done, .. }
        | Job::Barrier { done, .. }
        | Job::RegisterInterest { done, .. } => done(Err(Failure::Stopping)),
        Job::AwaitSession { callback } => callback(Err(Failure::Stopping)),
        Job::Connected(upstream) => upstream.close(),
        _ => {}
    }
}
