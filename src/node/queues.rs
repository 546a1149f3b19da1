//! The queues between a node's threads, and the jobs that they send to the driver.

use super::Done;
use super::client_state::{ClientState, DetachedClient};
use super::received_snapshot::LoadedSnapshot;
use super::send_queue::SendQueues;
use super::unsynced::UnsyncedEntries;
use crate::cluster::CacheSubscriber;
use crate::cluster::feed::{Feed, Reader};
use crate::cluster::kept_session::KeptSession;
use crate::cluster::mount_host::LeaseCallback;
use crate::limits::PENDING_CHANGES_MAX;
use crate::peers::rpc::observer::PREPARE_RESTART_TIMEOUT;
use crate::replica::{ClientId, Failure, Input, MembersAnswer, PeerMessage, Persist, SnapshotMark};
use crate::tree::projection::Viewer;
use crate::tree::{Command, Incarnation, Level, Name, ReplicaId, SessionId, Tree, Zxid};
use crate::util::mailbox::Mailbox;
use crate::util::waker::Waker;
use crossbeam_channel::Sender;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

/// The time allowed for finding a leader and committing a membership change.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(20);

/// The inbox length at which threads that read from the network block, as backpressure.
const INBOX_HIGH_WATERMARK: usize = 4096;

/// Everything that one thread of a node hands to another.
pub struct Queues {
    /// Jobs for the driver.
    pub inbox: Mailbox<Job>,
    /// Jobs for the log writer.
    pub persist: Mailbox<Persist>,
    /// Whether the log writer must wake the driver when a write ends.
    pub awaits_disk: AtomicBool,
    pub unsynced: UnsyncedEntries,
    /// Cloned trees for the snapshot writer.
    pub snapshot_queue: Mailbox<(SnapshotMark, Tree)>,
    /// The latest snapshot received from the leader, held until its Raft message arrives.
    pub received_snapshot: Mutex<Option<LoadedSnapshot>>,
    pub feed: Feed,
    /// The observers' send queues.
    pub send_queues: SendQueues,
    /// Whether a client has advanced its visible zxid and the driver has yet to read it.
    pub visible_pending: AtomicBool,
}

/// An input to the driver.
pub enum Job {
    Input(Input),
    Submit {
        session: SessionId,
        command: Command,
        done: Done,
        submitted: Instant,
    },
    /// Registers a new client.
    Attach {
        state: Arc<ClientState>,
        name: Name,
        kept: Option<KeptSession>,
    },
    KeepSession {
        client: ClientId,
        reply: Sender<Option<KeptSession>>,
    },
    CloseSessionAtStop {
        client: ClientId,
    },
    /// Resumes a client that was detached from another node.
    Resume {
        state: Arc<ClientState>,
        detached: Box<DetachedClient>,
    },
    /// Detaches a client for migration, keeping its session.
    Depart {
        client: ClientId,
        reply: Sender<DetachedClient>,
    },
    /// Removes a client and ends its session, unless that is kept.
    CloseClient {
        client: ClientId,
    },
    ReadLease {
        client: ClientId,
        done: LeaseCallback,
    },
    AwaitSession {
        client: ClientId,
        done: Done,
    },
    Barrier {
        done: Done,
    },
    Received {
        from: ReplicaId,
        messages: Vec<PeerMessage>,
    },
    /// Reports that all log writes up to `number` are durable.
    Persisted {
        number: u64,
    },
    AddMember {
        name: String,
        address: String,
        incarnation: Incarnation,
        level: Level,
        reply: Sender<MembersAnswer>,
    },
    RemoveMember {
        member: ReplicaId,
        reply: Sender<MembersAnswer>,
    },
    TransferLeadership {
        to: ReplicaId,
        reply: Sender<MembersAnswer>,
    },
    /// Reports the size of a written snapshot, or `None` if writing failed.
    SnapshotWritten {
        mark: SnapshotMark,
        bytes: Option<u64>,
    },
    /// Subscribes a client to the change feed. The reader sees every change after its creation.
    Subscribe {
        state: Arc<ClientState>,
        subscriber: Option<Arc<dyn CacheSubscriber>>,
        reader: Sender<Reader>,
    },
    /// Transfers leadership before a shutdown. `on_done` is dropped when the attempt ends.
    HandOver {
        on_done: Sender<()>,
    },
    /// Writes a snapshot if the log is long. `on_done` is dropped once none is being written.
    PrepareRestart {
        on_done: Sender<()>,
    },
    /// Starts to send a projection to an observer.
    AddViewer {
        client: ClientId,
        viewer: Viewer,
    },
    /// Wakes the driver to check state outside the inbox.
    Wake,
    Stop,
}

impl Queues {
    /// Creates empty queues around the driver's `inbox`, for a tree that is at `zxid`.
    pub fn new(inbox: Mailbox<Job>, zxid: Zxid, observers_waker: Waker) -> Queues {
        Queues {
            inbox,
            persist: Mailbox::default(),
            awaits_disk: AtomicBool::new(true),
            unsynced: UnsyncedEntries::default(),
            snapshot_queue: Mailbox::default(),
            received_snapshot: Mutex::new(None),
            feed: Feed::new(zxid, PENDING_CHANGES_MAX),
            send_queues: SendQueues::new(zxid, observers_waker),
            visible_pending: AtomicBool::new(false),
        }
    }

    /// Queues a job for the driver. If the driver has stopped, fails the job's request.
    pub fn send_job(&self, job: Job) {
        if let Err(job) = self.inbox.send(job) {
            fail_job(job);
        }
    }

    /// Queues jobs that came from the network. Blocks while the inbox is above its high watermark.
    pub fn send_jobs_bounded(&self, jobs: impl IntoIterator<Item = Job>) {
        self.inbox.send_all_within(INBOX_HIGH_WATERMARK, jobs);
    }

    /// Keeps a client's session open at its stop, and returns it.
    pub(crate) fn keep_session(&self, client: ClientId) -> Option<KeptSession> {
        let (reply, kept) = crossbeam_channel::bounded(1);
        self.send_job(Job::KeepSession { client, reply });
        kept.recv().ok().flatten()
    }

    /// Requests a snapshot if the log is long, and waits a limited time for it.
    pub fn prepare_restart(&self) {
        let (on_done, finished) = crossbeam_channel::bounded::<()>(0);
        self.send_job(Job::PrepareRestart { on_done });
        let _ = finished.recv_timeout(PREPARE_RESTART_TIMEOUT);
    }

    /// Submits a membership request and waits for its result, for at most [`MEMBERSHIP_TIMEOUT`].
    pub fn change_members(&self, job: impl FnOnce(Sender<MembersAnswer>) -> Job) -> MembersAnswer {
        let (sender, receiver) = crossbeam_channel::bounded(1);
        self.send_job(job(sender));
        receiver.recv_timeout(MEMBERSHIP_TIMEOUT).unwrap_or_else(|_| {
            Err("no answer: the cluster has no leader, or this replica is stopping; `keepfs \
                     status` shows which replicas are missing, and `keepfs recover --help` what \
                     to do if they are permanently lost"
                .into())
        })
    }
}

/// Fails the request of a job that arrived after the driver stopped.
pub fn fail_job(job: Job) {
    match job {
        Job::Submit { done, .. } | Job::AwaitSession { done, .. } | Job::Barrier { done } => {
            done(Err(Failure::Stopping));
        }
        Job::ReadLease { done, .. } => done(Err(Failure::Stopping)),
        Job::AddMember { reply, .. }
        | Job::RemoveMember { reply, .. }
        | Job::TransferLeadership { reply, .. } => {
            let _ = reply.send(Err("this replica is stopping".into()));
        }
        _ => {}
    }
}
