//! An observer: a non-voting follower that keeps a full copy of the tree in memory.
//!
//! Use an [`Observer`] to access a cluster from a host that is not a replica. `keepfs mount` runs
//! one. Observers do not count toward the quorum, so a cluster can serve hundreds of them.
//! [`Observer`] implements [`Cluster`], so a mount or client uses it just as it would a replica.
//!
//! # Getting started
//!
//! 1. Get a certificate. Open the host's [`state::State`] directory, and enroll once with a token
//!    from `keepfs token --role mount` ([`state::State::come_by`]).
//! 2. Fill in an [`ObserverConfig`], choose an [`ObserverKind`], and call [`Observer::start`].
//! 3. Call [`Observer::wait_until_ready`] until it returns `true`.
//! 4. Read and write through [`Cluster`]. Poll [`Observer::check`] to detect a permanent failure,
//!    such as a revoked token.
//! 5. Call [`Observer::stop`], or drop the last clone, to close the session and release its locks.
//!
//! # Reads and writes
//!
//! The observer follows one replica, which streams committed log entries to it. It applies them to
//! its own tree and serves reads from memory. Reads can lag behind the cluster; after
//! [`Cluster::barrier`] they include everything committed before it.
//!
//! Writes are proposed through the same replica, in the observer's own session. The observer learns
//! each result by applying the entry. It replies once the change is visible on every mount that is
//! in sync.
//!
//! An [`ObserverKind::Mount`] also delays the writes of other hosts until it has invalidated its
//! kernel's cache. To limit that cost, it registers the inodes that its kernel may have cached, and
//! only writes to those wait for it.
//!
//! # Failures
//!
//! If the replica fails or loses its quorum, the observer connects to another and resends its
//! unanswered proposals. The session moves with it, and keeps its locks unless its lease expires
//! first. Without a quorum, reads are served from the local tree, and writes fail after
//! [`ObserverConfig::op_timeout`].
//!
//! If the cluster has lost entries that the observer has applied, the observer fails permanently.
//!
//! With [`ObserverConfig::cache`], the tree is saved to disk, so the observer restarts quickly and
//! can start without a network. With [`ObserverConfig::feeds`], it relays large entries to other
//! observers.
//!
//! # Threads
//!
//! ```text
//! replica --updates--> link --> inbox --> driver --> tree, change feed, replies
//!         <--proposals, visibility reports--/
//! ```
//!
//! The link thread dials replicas and reads their updates. The driver thread owns the session and
//! is the only writer of the tree. A third thread writes the cache, if there is one.

mod cache;
mod clones;
mod counters;
mod download;
pub(crate) mod driver;
mod failover;
mod fanout;
mod health;
mod history;
mod interest;
mod journal_buffer;
mod link;
mod metrics;
mod mount_host;
mod pins;
mod rejections;
mod relocation;
mod restart;
mod search;
pub(crate) mod shared;
mod slowness;
mod stall;
pub mod state;
mod status;

use crate::cluster::activity::Activity;
use crate::cluster::cache_control::CacheControl;
use crate::cluster::feed::Reader;
use crate::cluster::health::HealthSource;
use crate::cluster::history::HistoryStore;
use crate::cluster::kept_session::{KeepsSession, KeptSession};
use crate::cluster::metrics::MetricSource;
use crate::cluster::mount_host::MountHostRef;
use crate::cluster::pipelining::{ApplyHook, PipelinedCluster, Submission};
use crate::cluster::{CacheSubscriber, Cluster, Done, SessionCallback, Status, clock, time_limit};
use crate::error::Error;
use crate::peers::fanout::RelayServer;
use crate::peers::identity::MountCertificate;
use crate::peers::rpc::call::Call;
use crate::peers::rpc::{bulk, observer};
use crate::session::{Client, observer_name};
use crate::tree::projection::Wanted;
use crate::tree::{Command, Ino, Program, Refusal, SessionId, Tree, Zxid};
use crate::util::threads::ThreadGroup;
use crate::util::{panics, random};
use parking_lot::RwLockReadGuard;
use rejections::Rejections;
use shared::{Job, Readiness, Shared, reject_job};
use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The settings of an [`Observer`].
#[derive(Clone)]
pub struct ObserverConfig {
    /// The certificate with which the observer authenticates.
    pub certificate: Arc<MountCertificate>,
    /// `HOST:PORT` of the replicas to try. The members' addresses in the tree are tried as well.
    pub replicas: Vec<String>,
    /// The version and feature level of this binary.
    pub program: Program,
    /// The kind of observer.
    pub guest: ObserverKind,
    /// The time that a write waits for a replica and a leader before it fails.
    pub op_timeout: Duration,
    /// The time without keep-alives after which the session expires.
    pub session_timeout: Duration,
    /// The time that writers wait for a mount to make a change visible. Use the replicas' value.
    pub visibility_timeout: Duration,
    /// The directory in which to cache the tree. With `None`, the tree is only in memory.
    pub cache: Option<PathBuf>,
    /// `HOST:PORT` on which to relay entries to other observers, if any.
    pub feeds: Option<String>,
    /// The state directory. It is shown in the status, and its lock file identifies a mount across
    /// restarts.
    pub data: PathBuf,
}

/// The kind of an observer, which decides whether it has a session and whether writers wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObserverKind {
    /// A mount. Writes on other hosts wait until they are visible here.
    Mount,
    /// A mount that writers do not wait for, so its reads may be stale.
    RelaxedMount,
    /// A process without a mount. Any number of them can share a certificate.
    Process,
    /// A read-only process without a mount. It has no session.
    Reader,
}

impl ObserverKind {
    /// Returns whether writers do not wait for this observer.
    fn is_relaxed(self) -> bool {
        self != ObserverKind::Mount
    }
}

/// A handle to a running observer. Cheap to clone; the observer stops when the last clone is
/// dropped.
#[derive(Clone)]
pub struct Observer {
    running: Arc<Running>,
}

struct Running {
    shared: Arc<Shared>,
    threads: ThreadGroup,
    started_at: Instant,
    /// Whether the tree was loaded from the cache.
    was_cached: bool,
}

impl Observer {
    /// Starts the observer's threads and returns without waiting for a replica. See
    /// [`Observer::wait_until_ready`].
    ///
    /// # Errors
    /// The cache is unusable or belongs to another cluster, the relay address cannot be bound, or a
    /// thread cannot be started.
    pub fn start(config: ObserverConfig) -> Result<Observer, Error> {
        Observer::start_resuming(config, None)
    }

    /// Like [`Observer::start`], but a mount resumes the session `kept` if it is still open.
    pub(crate) fn start_resuming(
        config: ObserverConfig,
        kept: Option<KeptSession>,
    ) -> Result<Observer, Error> {
        Observer::start_with(config, kept, None)
    }

    /// Like [`Observer::start`], for a process that needs only some subtrees. It may get more.
    pub(crate) fn start_narrow(
        config: ObserverConfig,
        paths: Vec<String>,
    ) -> Result<Observer, Error> {
        assert!(config.cache.is_none(), "a cache holds all that the host may read");
        Observer::start_with(config, None, Some(paths))
    }

    fn start_with(
        config: ObserverConfig,
        kept: Option<KeptSession>,
        paths: Option<Vec<String>>,
    ) -> Result<Observer, Error> {
        let host = config.certificate.subject();
        let cache = config.cache.as_deref();
        let cache = cache.map(|it| cache::open(it, config.program.level, host)).transpose()?;
        let (writer, cached) =
            cache.map_or((None, None), |(writer, cached)| (Some(writer), cached));
        let (was_cached, current_at) =
            (cached.is_some(), cached.as_ref().and_then(|cached| cached.current_at));
        let tree = cached.map(|cached| cached.tree).unwrap_or_default();
        check_cache(&config, &tree)?;
        let start_relay = |at| {
            RelayServer::start(at, &config.certificate)
                .map_err(Error::network("start the relay on", at))
        };
        let relay_server = config.feeds.as_deref().map(start_relay).transpose()?;
        let shared = Arc::new(Shared::new(config, tree));
        *shared.current_at.lock() = current_at;
        let client = session_client(&shared.config, kept)?;
        let wanted = paths.map(|paths| Wanted { paths, client: client.name().clone() });
        *shared.wanted.lock() = wanted.filter(Wanted::is_within_limits);
        let driver = driver::Driver::new(Arc::clone(&shared), client, clock::now());

        let running = Running {
            shared,
            threads: ThreadGroup::default(),
            started_at: Instant::now(),
            was_cached,
        };
        let Running { shared, threads, .. } = &running;
        threads.spawn("observer", fail_on_panic(shared, |_| driver.run()))?;
        if let Some(writer) = writer {
            threads.spawn("cache", fail_on_panic(shared, move |shared| writer.run(shared)))?;
        }
        // The link may be fetching a snapshot.
        threads.spawn_blocking(
            "link",
            fail_on_panic(shared, |shared| link::run(shared, relay_server)),
        )?;
        Ok(Observer { running: Arc::new(running) })
    }

    /// Waits up to `timeout`, and returns whether the tree can be served.
    ///
    /// Normally the tree must have everything that was committed before the start. If no quorum
    /// confirms that within `op_timeout`, the cached tree or the tree of a replica without a quorum
    /// is accepted, and the status reports no quorum.
    ///
    /// # Errors
    /// Those of [`Observer::check`]; or no replica was reached in time, and there is no cache; or
    /// a member older than 0.1.9 holds the cluster's feature level back.
    pub fn wait_until_ready(&self, timeout: Duration) -> Result<bool, Error> {
        self.wait_until_ready_within(timeout, Duration::MAX)
    }

    /// Like [`Observer::wait_until_ready`], but accepts an old tree from `patience` after the
    /// start.
    pub(crate) fn wait_until_ready_within(
        &self,
        timeout: Duration,
        patience: Duration,
    ) -> Result<bool, Error> {
        let Running { shared, started_at, was_cached, .. } = &*self.running;
        let readiness = shared.wait_until_current(timeout);
        shared.check()?;
        let limit = shared.config.op_timeout;
        if readiness == Readiness::Current || started_at.elapsed() < limit.min(patience) {
            return Ok(readiness == Readiness::Current);
        }
        let (view, connect_error) = (shared.seen.lock().clone(), shared.connect_error());
        // A replica of this release raises the level within a few election timeouts.
        if let Some((level, since)) = view.low_level {
            let stays = Duration::from_nanos(clock::now().saturating_sub(since)) >= limit;
            return if stays { Err(Error::Other(level.to_string())) } else { Ok(false) };
        }

        let disconnected_for = Duration::from_nanos(clock::now().saturating_sub(view.since));
        // While a snapshot is being fetched, there is neither a connection nor a connect error.
        let is_disconnected = !shared.has_followed.load(Ordering::Acquire)
            || (view.replica.is_none() && disconnected_for >= limit && connect_error.is_some());
        if is_disconnected && shared.is_refusal_pending.load(Ordering::Acquire) {
            return Ok(false);
        }
        if readiness == Readiness::Unconfirmed || (is_disconnected && *was_cached) {
            log::warn!("the tree may be old: {}", self.status().reason.unwrap_or_default());
            return Ok(true);
        }
        match connect_error.filter(|_| is_disconnected && started_at.elapsed() >= limit) {
            Some(error) => Err(Error::Other(format!("cannot connect to any replica: {error}"))),
            None => Ok(false),
        }
    }

    /// Returns whether the tree has everything that was committed before the start.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.running.shared.readiness() == Readiness::Current
    }

    /// Lets the observer suspend the mount's caching while it is slow, and give up its session if
    /// the mount stops showing changes.
    pub(crate) fn attach_mount(&self, mount: Box<dyn CacheControl>) {
        self.running.shared.send_job(Job::AttachMount(mount));
    }

    /// Checks that the observer has not failed permanently.
    ///
    /// # Errors
    /// [`Error::Refused`] if its token is revoked, the cluster was replaced or set back, or this
    /// version of keepfs is too old for the cluster.
    pub fn check(&self) -> Result<(), Error> {
        self.running.shared.check()
    }

    /// Returns the time since the driver thread's last tick, for a watchdog. It ticks at least
    /// once a second.
    pub fn silent_for(&self) -> Duration {
        let ticked_at = self.running.shared.ticked_at.load(Ordering::Relaxed);
        Duration::from_nanos(clock::now().saturating_sub(ticked_at))
    }

    /// Returns the known addresses of replicas. Save them for the next start.
    pub fn replicas(&self) -> Vec<String> {
        self.running.shared.replicas()
    }

    /// Calls a service on the followed replica, whose tree is at least as new as the local one.
    /// Falls back to the other replicas if it does not answer.
    pub fn call(&self, service: &str) -> io::Result<Call> {
        let shared = &self.running.shared;
        let followed = shared.seen.lock().replica;
        let followed = followed.and_then(|replica| shared.address_of(replica));
        let mut replicas = shared.replicas();
        replicas.sort_by_key(|address| Some(address) != followed.as_ref());
        bulk::call(&replicas, &shared.config.certificate, service)
    }

    /// Includes the findings of `source` in the status for as long as it exists.
    pub(crate) fn set_health_source(&self, source: Weak<dyn HealthSource>) {
        self.running.shared.metrics.host.set_health_source(source);
    }

    pub(crate) fn certificate(&self) -> Arc<crate::peers::identity::MountCertificate> {
        self.running.shared.config.certificate.clone()
    }

    /// Calls a service on one particular replica.
    pub(crate) fn call_replica(
        &self,
        replica: crate::tree::ReplicaId,
        service: &str,
    ) -> io::Result<Call> {
        let shared = &self.running.shared;
        bulk::call(shared.address_of(replica).as_slice(), &shared.config.certificate, service)
    }

    /// Closes the session, fails pending requests with `Stopping`, and joins the threads. Must not
    /// be called from a [`Done`] callback.
    pub fn stop(&self) {
        self.running.stop();
    }
}

impl Running {
    fn stop(&self) {
        let _ = self.shared.inbox.send(Job::Stop);
        self.threads.stop();
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop();
    }
}

fn session_client(config: &ObserverConfig, kept: Option<KeptSession>) -> Result<Client, Error> {
    let seed = u64::from_le_bytes(random::bytes()?);
    let process = match config.guest {
        ObserverKind::Process => seed & !clones::MOUNT_BITS,
        _ => state::instance_id(&config.data),
    };
    let host = config.certificate.subject().name.as_bytes().into();
    let name = observer_name(config.certificate.number(), Some(process));

    let mut client = Client::new(host, name, config.session_timeout.as_nanos() as u64, seed);
    if config.guest == ObserverKind::Reader {
        client.resign();
    } else if let Some(kept) = kept {
        client.resume(kept);
    }
    Ok(client)
}

/// Rejects a cached tree that belongs to another cluster than the certificate.
fn check_cache(config: &ObserverConfig, tree: &Tree) -> Result<(), Error> {
    match (&config.cache, tree.cluster(), config.certificate.subject().cluster) {
        (Some(cache), Some(cached), Some(own)) if cached != own => Err(Error::Refused(format!(
            "the cache in {} is of another cluster ({cached:032x}) than this host's certificate \
             ({own:032x}); if the cluster was recovered or replaced, empty that directory",
            cache.display()
        ))),
        _ => Ok(()),
    }
}

/// Dials each of `replicas` once, until one admits `certificate`.
///
/// # Errors
/// [`Error::Refused`] if the cluster refuses it permanently. Transient failures are no error.
pub(crate) fn check_admission(
    replicas: &[String],
    certificate: &MountCertificate,
) -> Result<(), Error> {
    let replicas: BTreeSet<&String> = replicas.iter().collect();
    let mut rejections = Rejections::new(replicas.len(), Vec::new(), Duration::ZERO);
    for address in replicas {
        match observer::follow(address, certificate) {
            Ok(_) => return Ok(()),
            Err(error) => rejections.record_failure(address, &error, Instant::now()),
        }
    }
    rejections.verdict(Instant::now()).map_or(Ok(()), |reason| Err(Error::Refused(reason)))
}

/// Wraps the body of a thread. If it panics and the process survives, the observer fails.
fn fail_on_panic(
    shared: &Arc<Shared>,
    run: impl FnOnce(&Arc<Shared>) + Send + 'static,
) -> impl FnOnce() + Send + 'static {
    let shared = Arc::clone(shared);
    move || {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run(&shared))) {
            let thread = std::thread::current().name().unwrap_or_default().to_owned();
            shared.fail(format!("the {thread} thread panicked: {}", panics::text(&*panic)));
        }
    }
}

impl KeepsSession for Observer {
    fn keep_session(&self) -> Option<KeptSession> {
        let (reply, kept) = crossbeam_channel::bounded(1);
        self.running.shared.send_job(Job::KeepSession { reply });
        kept.recv().ok().flatten()
    }

    fn close_session_at_stop(&self) {
        self.running.shared.send_job(Job::CloseSessionAtStop);
    }
}

impl PipelinedCluster for Observer {
    fn submit_all(&self, submissions: &mut Vec<Submission>) {
        let shared = &self.running.shared;
        let jobs = submissions.drain(..).map(|Submission { session, command, done }| Job::Submit {
            session,
            command,
            done: shared.metrics.measure(done),
        });

        shared.inbox.send_all(jobs).unwrap_or_else(|jobs| jobs.for_each(reject_job));
    }

    fn hasten_keep_alive(&self) {
        self.running.shared.send_job(Job::HastenKeepAlive);
    }

    fn set_apply_hook(&self, hook: ApplyHook) {
        self.running.shared.apply_hook.set(hook);
    }
}

impl Cluster for Observer {
    fn tree(&self) -> RwLockReadGuard<'_, Tree> {
        self.running.shared.tree.read()
    }

    fn session(&self) -> Option<SessionId> {
        self.running.shared.lease.session()
    }

    fn await_session(&self, callback: SessionCallback) {
        match self.session() {
            Some(session) => callback(Ok(session)),
            None => self.running.shared.send_job(Job::AwaitSession { callback }),
        }
    }

    fn submit(&self, session: SessionId, command: Command, done: Done) {
        let done = self.running.shared.metrics.measure(done);
        self.running.shared.send_job(Job::Submit { session, command, done });
    }

    fn mount_host(&self) -> Option<MountHostRef<'_>> {
        Some(MountHostRef(self))
    }

    fn barrier(&self, done: Done) {
        self.running.shared.send_job(Job::Barrier { done, is_lease: false });
    }

    fn subscribe(&self, audience: Option<Arc<dyn CacheSubscriber>>) -> Reader {
        let (reader, subscribed) = crossbeam_channel::bounded(1);
        self.running.shared.send_job(Job::Subscribe { audience, reader });
        // The driver has stopped, so return a reader of the ended feed.
        subscribed.recv().unwrap_or_else(|_| self.running.shared.feed.read())
    }

    fn wake_on_change(&self, waker: &std::task::Waker) {
        self.running.shared.feed.wake_on_publish(waker);
    }

    fn made_visible(&self, zxid: Zxid) {
        self.running.shared.made_visible(zxid);
    }

    fn is_followed(&self, ino: Ino) -> bool {
        self.running.shared.interest.admits(ino)
    }

    fn follow(&self, inos: Vec<Ino>, callback: Box<dyn FnOnce() + Send>) {
        self.running
            .shared
            .send_job(Job::RegisterInterest { inos, done: Box::new(|_| callback()) });
    }

    fn time_limit(&self) -> Option<Duration> {
        let config = &self.running.shared.config;
        Some(time_limit(config.op_timeout, config.visibility_timeout))
    }

    fn is_observer(&self) -> bool {
        true
    }

    fn squashes(&self, uid: u32) -> bool {
        let token = self.running.shared.config.certificate.subject().incarnation;
        uid == 0 && self.tree().token_squashes_root(token)
    }

    fn history(&self) -> Option<&dyn HistoryStore> {
        Some(self)
    }

    fn has_quorum(&self) -> bool {
        status::can_commit(&self.running.shared)
    }

    fn status(&self) -> Status {
        status::gather(&self.running.shared)
    }

    fn metrics(&self) -> String {
        metrics::render(&self.running.shared)
    }

    fn add_metrics(&self, source: Weak<dyn MetricSource>) {
        self.running.shared.metrics.host.add_source(source);
    }

    fn activity(&self) -> Activity {
        metrics::activity(&self.running.shared)
    }

    fn note_refusal(&self, refusal: Refusal) {
        self.running.shared.limit_hits.note(refusal, || self.tree().usage());
    }

    fn set_mounted(&self, mounted: bool) {
        self.running.shared.mounted.store(mounted, Ordering::Relaxed);
    }
}
