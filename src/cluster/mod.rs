//! The cluster interface: everything that a front end needs to use a keepfs cluster.
//!
//! The mount, the backup service and the command-line tools are written against the [`Cluster`]
//! trait. Replicas and observers both implement it. Each keeps a local copy of the [`Tree`] and
//! applies the log to it.
//!
//! # Reading
//!
//! [`Cluster::tree`] reads the local copy without network traffic, so the result may be stale. For
//! a linearizable read, wait for [`Cluster::barrier`] first. For a long read, take a copy with
//! [`Cluster::frozen`].
//!
//! # Writing
//!
//! Get a session with [`Cluster::wait_for_session`] and pass it with a [`Command`] to
//! [`Cluster::submit_and_wait`]. The call returns once the command is committed, applied locally
//! and visible on all mounts that are in sync. After a [`Failure`], check
//! [`Failure::may_take_effect`]: a command that timed out may still be applied.
//! [`Cluster::await_session`] and [`Cluster::submit`] are the non-blocking forms. Their callbacks
//! run on a cluster thread and must not block.
//!
//! # Sessions and locks
//!
//! Locks and ephemeral entries last as long as their session. The client treats its session as lost
//! once its lease expires, at which point [`Cluster::session`] returns `None`. A command runs only
//! in the session that it was submitted for, so work begun under a lost lock cannot continue in a
//! later session.
//!
//! # Watching
//!
//! [`Cluster::subscribe`] returns a reader of the change [`feed`], which delivers [`Event`]s in log
//! order. Writers wait for subscribers, so call [`Cluster::made_visible`] after processing each
//! batch. A subscriber with a cache can implement [`CacheSubscriber`] to spare writers that wait
//! for changes to data it has not cached.
//!
//! # Monitoring
//!
//! [`Cluster::status`] and [`Cluster::metrics`] describe the local host and its view of the
//! cluster. The status is available even without a quorum.

pub(crate) mod activity;
mod backup_problems;
pub(crate) mod cache_control;
pub(crate) mod clock;
pub(crate) mod disk_stalls;
mod event;
pub mod feed;
pub(crate) mod following;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod issuer;
pub(crate) mod job_runs;
pub(crate) mod kept_session;
mod limit_hits;
pub(crate) mod metrics;
pub(crate) mod mount_host;
pub(crate) mod mounted_inode;
pub(crate) mod mounted_quota;
pub(crate) mod notifications;
pub(crate) mod operation;
pub(crate) mod orphan_rounds;
pub(crate) mod pending_frees;
pub(crate) mod pipelining;
pub(crate) mod release_queue;
pub(crate) mod session_lease;
mod status;

pub(crate) use crate::tree::{jobs, watchers};

pub use crate::session::{Answer, Failure};
pub(crate) use crate::session::{READ_LEASE, read_lease};
pub(crate) use backup_problems::{
    ALARMS_MAX, BackupAdvice, NO_INTACT_COPY, NodeProblems, UNHEALTHY,
};
pub use event::Event;
pub use limit_hits::LimitHits;
pub use status::{MemberStatus, ReachedLimit, Status};

use crate::tree::{Batch, Command, Ino, Refusal, SessionId, Tree, Zxid};
use crate::util::oneshot;
use activity::Activity;
use history::HistoryStore;
use metrics::MetricSource;
use mount_host::MountHostRef;
use parking_lot::RwLockReadGuard;
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

/// A completion callback. It runs once, on a cluster thread, and must not block.
pub type Done = Box<dyn FnOnce(Answer) + Send>;
/// A callback that receives a session, or the reason why there is none. It runs like [`Done`].
pub type SessionCallback = Box<dyn FnOnce(Result<SessionId, Failure>) + Send>;

/// Returns [`Cluster::time_limit`] for these settings. The margin lets a single request fail with
/// its own, more specific error first, and lets a committed change wait for the other mounts.
pub(crate) fn time_limit(op_timeout: Duration, visibility_timeout: Duration) -> Duration {
    op_timeout + (2 * visibility_timeout).max(Duration::from_millis(400))
}

/// A subscriber that caches parts of the tree, such as a mount with its kernel caches.
///
/// These hooks let the cluster avoid waiting for invalidations that are not needed. They run on a
/// cluster thread and must return quickly, without blocking.
pub trait CacheSubscriber: Send + Sync {
    /// Returns whether the batch affects nothing that is cached, in which case it counts as visible
    /// at once. Called after the batch is applied to the tree and before it is published to the
    /// feed. The subscriber may first drop from its cache what it can without blocking.
    fn is_untouched_by(&self, batch: &Batch) -> bool;

    /// Offers a batch for inline processing. Called only if the batch affects nothing cached and
    /// all earlier batches are visible. If it returns `true`, the subscriber's reader skips the
    /// batch.
    fn takes(&self, _batch: &Batch) -> bool {
        false
    }

    /// Returns whether files can be open through this subscriber. If so, it releases orphans
    /// itself.
    fn opens_files(&self) -> bool {
        false
    }

    /// Called when a Raft snapshot replaces the tree `before` with `after`. A reset batch follows.
    fn jumps(&self, _before: &Tree, _after: &Tree) {}

    /// Called when the tree has been applied up to `zxid`.
    fn applied(&self, _zxid: Zxid) {}

    /// Calls `report` with all inodes that may still be cached, if that set can be determined now.
    /// No other inode is served until `report` returns.
    fn tell_shown(&self, _report: &mut dyn FnMut(&[Ino])) {}
}

/// One client's access to the cluster: a local tree to read, a session in which to change it, and a
/// feed of changes.
pub trait Cluster: Send + Sync {
    /// Returns whether this host is an observer, whose root may be squashed (see
    /// [`Tree::squashes_root`]).
    fn is_observer(&self) -> bool {
        false
    }

    /// Returns whether `uid` is root and is mapped to `nobody` on this host. Locks the tree for
    /// reading.
    fn squashes(&self, uid: u32) -> bool {
        uid == 0 && self.is_observer() && self.tree().squashes_root()
    }

    /// Returns the local tree. Hold the guard only for microseconds, because it blocks the
    /// application of new entries.
    fn tree(&self) -> RwLockReadGuard<'_, Tree>;

    /// Returns a copy of the tree for long reads, which blocks no writer.
    ///
    /// It costs one reference per chunk of 64 inodes, and chunks that change while it exists are
    /// copied. Drop it soon, and on a thread that is not latency-sensitive.
    fn frozen(&self) -> Tree {
        self.tree().clone()
    }

    /// Returns this client's session, or `None` if it has no valid session lease.
    fn session(&self) -> Option<SessionId>;

    /// Calls `callback` with the current session or, if there is none, the next one. Reports
    /// [`Failure::NoQuorum`] if none opens within `op_timeout`.
    fn await_session(&self, callback: SessionCallback);

    /// Blocking form of [`Cluster::await_session`].
    fn wait_for_session(&self) -> Result<SessionId, Failure> {
        oneshot::call(|done| self.await_session(done)).recv().unwrap_or(Err(Failure::Stopping))
    }

    /// Proposes `command` in `session`. It takes effect in that session or fails with
    /// [`Failure::SessionLost`]; it is never carried over to a later one.
    ///
    /// `done` runs when the command is applied locally and visible on all mounts that are in sync,
    /// or when it fails.
    fn submit(&self, session: SessionId, command: Command, done: Done);

    /// Blocking form of [`Cluster::submit`].
    fn submit_and_wait(&self, session: SessionId, command: Command) -> Answer {
        let answer = oneshot::call(|done| self.submit(session, command, done));
        answer.recv().unwrap_or(Err(Failure::Stopping))
    }

    /// Calls `done` once the local tree contains every entry that was committed before this call.
    /// Reports [`Failure::NoQuorum`] after `op_timeout`, or once no leader has been known for that
    /// long.
    fn barrier(&self, done: Done);

    /// Returns the total time that a caller may wait for all requests of one operation, such as a
    /// wait for a session and the change that follows it. `None` means that only individual
    /// requests have a limit.
    ///
    /// Like `op_timeout` itself, it counts from the last progress of the changes that are ahead of
    /// the operation, as long as there is a quorum.
    fn time_limit(&self) -> Option<Duration> {
        None
    }

    /// Subscribes to all future events. If the client has a session, the first event announces it.
    ///
    /// While the reader exists, replies to other clients wait for [`Cluster::made_visible`], except
    /// for batches that `subscriber` reports as not affecting its cache.
    fn subscribe(&self, subscriber: Option<Arc<dyn CacheSubscriber>>) -> feed::Reader;

    /// Wakes a task once, after the next change to the local tree. Unlike with a subscription, no
    /// writer waits for it. Call this while holding [`Cluster::tree`] to miss no change.
    ///
    /// The default implementation never wakes it.
    fn wake_on_change(&self, _waker: &Waker) {}

    /// Reports that all changes up to `zxid` are visible on this client. `Zxid::MAX` means that the
    /// client has stopped serving the tree, so writers no longer wait for it.
    fn made_visible(&self, zxid: Zxid);

    /// Returns whether the inode is in this client's interest set, so that writers of it wait for
    /// this client. If not, the inode must not be served until [`Cluster::follow`] has completed.
    fn is_followed(&self, _ino: Ino) -> bool {
        true
    }

    /// Adds inodes to this client's interest set. `callback` runs, like [`Done`], once they may be
    /// served: the local tree then contains every acknowledged change to them.
    fn follow(&self, _inos: Vec<Ino>, callback: Box<dyn FnOnce() + Send>) {
        callback();
    }

    /// Returns what a mount needs to hold leases. Without it, a mount's reads are relaxed. A type
    /// that wraps another cluster should forward this call.
    fn mount_host(&self) -> Option<MountHostRef<'_>> {
        None
    }

    /// Returns the source of the tree's history, if the host has one. Only keepfs itself can use
    /// it.
    fn history(&self) -> Option<&dyn HistoryStore> {
        None
    }

    /// Returns this host's counters immediately, even without a quorum. Only keepfs itself can use
    /// them; other programs read [`Cluster::metrics`].
    fn activity(&self) -> Activity {
        Activity::default()
    }

    /// Returns the current status immediately, even without a quorum. [`Status::examine`] adds the
    /// findings for operators.
    fn status(&self) -> Status;

    /// Returns [`Status::quorum`], for callers that need no other field.
    fn has_quorum(&self) -> bool {
        self.status().quorum
    }

    /// Records that a local request hit a limit before it was proposed, for the status and the log.
    fn note_refusal(&self, _refusal: Refusal) {}

    /// Returns counters and gauges in the Prometheus text format.
    fn metrics(&self) -> String;

    /// Includes the metrics of `source` in [`Cluster::metrics`] for as long as it exists. Only
    /// keepfs itself has such sources.
    fn add_metrics(&self, _source: Weak<dyn MetricSource>) {}

    /// Reports that a mount on this host has started or stopped, for the status. Each mount calls
    /// it once with `true` and once with `false`.
    fn set_mounted(&self, mounted: bool);
}
