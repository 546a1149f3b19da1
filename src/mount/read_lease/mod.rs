//! The read lease, under which a mount and its kernel answer without asking the cluster.
//!
//! A lease begins with a barrier. Until it ends, writers wait for this mount. The kernel's names
//! and attributes expire with it, so every path then leads to a request, and that waits for the
//! next barrier. After `op_timeout` without one, the mount is offline. Names and attributes then
//! come from its last tree, so that changes can fail at once, but contents go on waiting.
//!
//! If the daemon is paused just before it sends a reply, the kernel takes that reply late. It can
//! then keep an old name or attribute for up to 360 ms after the daemon continues.

mod admission;

pub(super) use crate::cluster::read_lease::Scope;
pub(super) use admission::{Read, Subject};

use crate::cluster::READ_LEASE;
use crate::cluster::health::OfflineMount;
use crate::cluster::read_lease::{self, Admission, Barrier, LeaseState};
use crate::cluster::{Cluster, Failure, clock};
use crate::mount::kernel::attr::TTL;
use crate::mount::{MountConfig, MountCore};
use crate::util::threads::Shutdown;
use crossbeam_channel::{Receiver, Sender, bounded};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// The interval between two calls of [`MountCore::tick_read_lease`].
pub(super) const TICK: Duration = Duration::from_nanos(read_lease::TICK);
/// The kernel rounds a timeout up by at most two of its ticks.
const KERNEL_ROUNDING: Duration = Duration::from_millis(20);

pub(super) struct ReadLease {
    is_relaxed: bool,
    when_offline: OfflineMount,
    inner: Mutex<Inner>,
    /// The number of listings of the root that were sent, and of those that were dropped again.
    root_listings: AtomicU64,
    dropped_root_listings: AtomicU64,
    /// The two ends of the signal that ends the sleep of an idle mount.
    wake: Sender<()>,
    woken: Receiver<()>,
}

struct Inner {
    state: LeaseState,
    /// In the order of their arrival.
    waiting: Vec<WaitingRead>,
    /// Set at a handover, which leaves the waiting requests to the next daemon.
    is_abandoned: bool,
    has_logged_offline: bool,
    /// The first handle that was opened in this outage. Later ones have higher numbers.
    first_offline_handle: Option<u64>,
    /// When the last name expires that the kernel has got.
    names_expire_at: u64,
}

struct WaitingRead {
    scope: Scope,
    since: u64,
    /// Whether it goes on waiting while the mount is offline.
    outlasts_outage: bool,
    /// Returns whether its caller has been answered, as after a signal.
    is_canceled: Box<dyn Fn() -> bool + Send>,
    serve: Box<dyn FnOnce(Result<Admission, Failure>) + Send>,
}

impl ReadLease {
    pub fn new(cluster: &dyn Cluster, config: &MountConfig) -> ReadLease {
        let offline_after = cluster.mount_host().and_then(|host| host.0.offline_after());
        let state = LeaseState::new(offline_after.unwrap_or(TTL).as_nanos() as u64, clock::now());
        let inner = Inner {
            state,
            waiting: Vec::new(),
            is_abandoned: false,
            has_logged_offline: false,
            first_offline_handle: None,
            names_expire_at: clock::now() + READ_LEASE,
        };

        let (wake, woken) = bounded(1);
        ReadLease {
            wake,
            woken,
            is_relaxed: offline_after.is_none() || config.options.is_relaxed(),
            when_offline: OfflineMount {
                path: config.mountpoint.display().to_string(),
                fails_reads: config.options.fails_offline(),
                holds_reads: !config.options.serves_offline(),
            },
            inner: inner.into(),
            // An earlier daemon may have sent one.
            root_listings: AtomicU64::new(1),
            dropped_root_listings: AtomicU64::new(0),
        }
    }

    /// Returns how long the kernel may cache a name or attributes.
    pub fn ttl(&self) -> Duration {
        if self.is_relaxed {
            return TTL;
        }

        let mut inner = self.inner.lock();
        let now = clock::now();
        let left = inner.state.left(now);
        inner.names_expire_at = inner.names_expire_at.max(now + left);
        Duration::from_nanos(left).saturating_sub(KERNEL_ROUNDING)
    }

    /// Returns whether requests wait, while the kernel uses no name without a new lookup.
    pub fn holds_back_all_names(&self) -> bool {
        let inner = self.inner.lock();
        !inner.waiting.is_empty() && clock::now() >= inner.names_expire_at
    }

    /// Counts a read, and returns whether the lease covers it.
    fn covers_read(&self) -> bool {
        self.is_relaxed || {
            let state = &mut self.inner.lock().state;
            state.used_at = clock::now();
            state.left(state.used_at) > 0
        }
    }

    /// Returns the time of the last read, or `None` if the kernel's attributes outlast the lease.
    pub fn used_at(&self) -> Option<u64> {
        (!self.is_relaxed).then(|| self.inner.lock().state.used_at)
    }

    /// Returns whether the lease needs no tick until [`ReadLease::wake`] is called.
    pub fn is_idle(&self) -> bool {
        self.is_relaxed || self.inner.lock().state.is_idle(clock::now())
    }

    pub fn wake(&self) {
        let _ = self.wake.try_send(());
    }

    /// Returns a function that sleeps for a time, or until a wake-up or the stop.
    pub fn sleeper(&self) -> impl Fn(Duration) + use<> {
        let woken = self.woken.clone();
        move |time| _ = Shutdown::current().recv_timeout(&woken, time)
    }

    pub fn is_ready(&self) -> bool {
        self.is_relaxed || self.inner.lock().state.is_ready()
    }

    /// Returns whether the mount has `offline=fail`.
    pub fn fails_offline(&self) -> bool {
        self.when_offline.fails_reads
    }

    /// Returns whether reads of contents wait now, because the mount is offline.
    pub fn holds_back_contents(&self) -> bool {
        self.when_offline.holds_reads && self.inner.lock().state.is_offline
    }

    /// Records a new handle of a regular file.
    pub fn note_open(&self, fh: u64) {
        let mut inner = self.inner.lock();
        if inner.state.is_offline {
            inner.first_offline_handle = Some(inner.first_offline_handle.unwrap_or(fh).min(fh));
        }
    }

    fn was_opened_offline(&self, fh: u64) -> bool {
        self.inner.lock().first_offline_handle.is_some_and(|first| fh >= first)
    }

    pub fn offline(&self) -> Option<OfflineMount> {
        self.inner.lock().state.is_offline.then(|| self.when_offline.clone())
    }

    /// Returns whether reads wait long, although the mount is not offline.
    pub fn is_behind(&self) -> bool {
        let state = &self.inner.lock().state;
        state.is_behind && !state.is_offline
    }

    pub fn revoke(&self) {
        self.inner.lock().state.revoke(clock::now());
    }

    pub fn note_download(&self) {
        if self.inner.lock().state.on_download(clock::now()) {
            self.wake();
        }
    }

    /// Leaves the waiting requests unanswered, if `is_idle` and no answer is about to come.
    pub fn abandon_if(&self, is_idle: impl FnOnce() -> bool) -> bool {
        let mut inner = self.inner.lock();
        let is_overdue = inner.state.has_tried_for(READ_LEASE, clock::now());

        inner.is_abandoned = (inner.waiting.is_empty() || is_overdue) && is_idle();
        inner.is_abandoned
    }

    /// Fails the waiting requests, because the mount or its client stops.
    pub fn end_waits(&self) {
        let waiting = std::mem::take(&mut self.inner.lock().waiting);
        waiting.into_iter().for_each(|read| (read.serve)(Err(Failure::Stopping)));
    }
}

impl MountCore {
    /// Renews a lease that is in use, and notices an outage.
    pub(super) fn tick_read_lease(self: &Arc<Self>) {
        let lease = &self.read_lease;
        if lease.is_relaxed {
            return;
        }

        let has_quorum = self.cluster.has_quorum();
        let canceled = Vec::from_iter(
            lease
                .inner
                .lock()
                .waiting
                .extract_if(.., |it| it.outlasts_outage && (it.is_canceled)()),
        );
        drop(canceled);

        self.update_read_lease(|inner, now| inner.state.tick(has_quorum, now));
    }

    /// Changes the state, starts the barrier that is due, and serves the requests that it admits.
    fn update_read_lease(self: &Arc<Self>, change: impl FnOnce(&mut Inner, u64)) {
        let mut inner = self.read_lease.inner.lock();
        change(&mut inner, clock::now());
        if inner.is_abandoned {
            return;
        }

        let now = clock::now();
        let mut admitted = Vec::new();
        for read in std::mem::take(&mut inner.waiting) {
            let admission = inner.state.admit(read.scope, read.since, now);
            match admission.filter(|it| *it == Admission::Current || !read.outlasts_outage) {
                Some(admission) => admitted.push(move || (read.serve)(Ok(admission))),
                None => inner.waiting.push(read),
            }
        }

        let newest = inner.waiting.last().map(|read| read.since);
        let barrier = inner.state.next_barrier(newest, now);
        let is_offline = inner.state.is_offline;
        let was_offline = std::mem::replace(&mut inner.has_logged_offline, is_offline);
        inner.first_offline_handle.take_if(|_| !is_offline);
        let _step = self.pending.in_flight.begin();
        drop(inner);

        if is_offline && !was_offline {
            log::warn!("{}", self.read_lease.when_offline);
        } else if was_offline && !is_offline {
            log::info!("{} is current again", self.read_lease.when_offline.path);
        }
        barrier.into_iter().for_each(|barrier| self.start_barrier(barrier));
        admitted.into_iter().for_each(|serve| serve());
    }

    fn start_barrier(self: &Arc<Self>, barrier: Barrier) {
        self.read_lease.wake();

        // A wait for a quorum must not keep the FUSE connection open.
        let core = Arc::downgrade(self);
        let done = move |answer: Result<bool, Failure>| match (core.upgrade(), answer) {
            (Some(core), Ok(is_lease)) => core.finish_barrier(Barrier { is_lease, ..barrier }),
            (Some(core), Err(failure)) => {
                core.update_read_lease(|inner, now| inner.state.on_failure(failure, now));
            }
            (None, _) => {}
        };

        match self.cluster.mount_host().filter(|_| barrier.is_lease) {
            Some(host) => host.0.request_read_lease(Box::new(done)),
            None => self.cluster.barrier(Box::new(move |answer| done(answer.map(|_| false)))),
        }
    }

    fn finish_barrier(self: &Arc<Self>, barrier: Barrier) {
        self.read_lease.inner.lock().state.on_applied(barrier);

        let zxid = self.cluster.tree().zxid();
        let core = Arc::clone(self);
        let on_visible =
            move || core.update_read_lease(|inner, now| inner.state.on_visible(barrier, now));
        self.invalidation.watermark.after(zxid, Box::new(on_visible));

        // The invalidation may wait for a request that needs only the tree.
        self.update_read_lease(|_, _| ());
    }
}
