//! The observer's event loop. It owns the session client and is the only writer of the tree.
//!
//! Each iteration drains the inbox, handles all jobs and timeouts, and only then sends requests to
//! the replica, so that they are batched. Times are nanoseconds of the monotonic cluster clock.
//! Only [`Driver::run`] reads it, so the simulator can drive the rest.

mod apply;
mod caching;
mod history_check;
mod idle;
mod interest;
mod orphans;
mod readiness;
mod requests;
mod session;

use super::ObserverKind;
use super::health::Health;
use super::interest::InterestRequests;
use super::shared::{Connection, Failover, Job, Shared, reject_job};
use super::slowness::Slowness;
use super::stall::StallDetector;
use crate::cluster::cache_control::CacheControl;
use crate::cluster::feed::{Reader, ReaderId};
use crate::cluster::orphan_rounds::OrphanRounds;
use crate::cluster::{Answer, CacheSubscriber, Done, Event, Failure, clock};
use crate::peers::rpc::observer::{Request, Standing, Update};
use crate::session::signals::{BarrierId, InterestReply, Position, Silence};
use crate::session::{Breaker, Client, Deadlines, UnansweredNames};
use crate::tree::{Command, Refusal, Reply, SessionId, Zxid};
use crate::util::mailbox::Taken;
use crate::util::wake_batch;
use caching::Caching;
use crossbeam_channel::Sender;
use history_check::HistoryCheck;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Interval between two checks for timeouts.
const TICK: u64 = 100_000_000;
/// Time to wait at shutdown for the session's close to commit.
const SHUTDOWN_TIMEOUT: u64 = 1_000_000_000;

/// The state of the event loop.
pub struct Driver {
    shared: Arc<Shared>,
    /// The time of the current step.
    now: u64,
    client: Client,
    /// When the next keep-alive is due while the session moves.
    moving_keep_alive_at: u64,
    next_id: u64,
    /// The callbacks of unanswered requests, by request id.
    callbacks: BTreeMap<u64, Done>,
    /// Replies to deliver once the tree is unlocked, since a callback may read the tree.
    ready_replies: Vec<(Done, Answer)>,
    upstream: Option<Box<dyn Connection>>,
    /// The replica's latest status report.
    cluster_status: Standing,
    /// When the replica last reported another applied index.
    replica_advanced_at: u64,
    /// The health of `upstream`.
    health: Health,
    /// Whether the tree has reached the first barrier of `upstream`.
    has_caught_up: bool,
    history: HistoryCheck,
    failover: Option<Failover>,
    breaker: Breaker,
    deadlines: Deadlines,
    /// The time since which this observer has known of no quorum.
    no_quorum_since: Option<u64>,
    /// Replies that wait until their change is visible on other mounts.
    deferred_replies: Vec<DeferredReply>,
    unanswered_names: UnansweredNames,
    /// The index up to which this observer's changes are visible on every mount that is in sync.
    visible_everywhere: Zxid,
    barriers: BTreeMap<u64, Barrier>,
    interest_requests: InterestRequests,
    subscriber: Option<Subscriber>,
    mount: Option<Box<dyn CacheControl>>,
    caching: Caching,
    slowness: Slowness,
    stall: StallDetector,
    /// The last index published on the change feed.
    published: Zxid,
    /// The last index reported to the replica as visible.
    reported_visible: Zxid,
    /// The index for which writers await this observer's visibility report.
    awaited: Zxid,
    next_tick: u64,
    orphan_rounds: OrphanRounds,
    watermark: orphans::Watermark,
    /// During shutdown: the id of the request that closes the session, and its deadline.
    shutdown: Option<(u64, u64)>,
}

/// A reply to an applied change that is not visible everywhere yet.
struct DeferredReply {
    zxid: Zxid,
    /// The index that must be visible on the local mount first; 0 if none.
    local_zxid: Zxid,
    id: u64,
    answer: Answer,
    since: u64,
}

/// A pending read barrier.
struct Barrier {
    since: u64,
    is_lease: bool,
    /// The number of the connection it was sent on; 0 if it must be sent (again).
    connection: u64,
    /// Whether the replica failed to answer it.
    has_failed: bool,
    /// The index that the tree must reach, once the replica has replied.
    up_to: Option<Zxid>,
}

/// The mount that subscribes to the change feed.
struct Subscriber {
    reader: ReaderId,
    audience: Option<Arc<dyn CacheSubscriber>>,
}

impl Driver {
    pub fn new(shared: Arc<Shared>, client: Client, now: u64) -> Driver {
        let timeout = shared.config.session_timeout.as_nanos() as u64;
        let published = shared.tree.read().zxid();
        let deadlines = Deadlines::new(shared.config.op_timeout.as_nanos() as u64);

        Driver {
            now,
            client,
            shared,
            moving_keep_alive_at: 0,
            next_id: 0,
            callbacks: BTreeMap::new(),
            ready_replies: Vec::new(),
            upstream: None,
            cluster_status: Standing::default(),
            replica_advanced_at: 0,
            health: Health::new(timeout, now),
            has_caught_up: false,
            history: HistoryCheck::default(),
            failover: None,
            breaker: Breaker::default(),
            deadlines,
            no_quorum_since: Some(now),
            deferred_replies: Vec::new(),
            unanswered_names: UnansweredNames::default(),
            visible_everywhere: 0,
            barriers: BTreeMap::new(),
            interest_requests: InterestRequests::default(),
            subscriber: None,
            mount: None,
            caching: Caching::On,
            slowness: Slowness::default(),
            stall: StallDetector::default(),
            published,
            reported_visible: 0,
            awaited: 0,
            next_tick: now,
            orphan_rounds: OrphanRounds::default(),
            watermark: Default::default(),
            shutdown: None,
        }
    }

    /// Runs until the observer stops or fails.
    pub fn run(mut self) {
        let mut jobs = Vec::new();
        while !self.is_shutdown_complete() && !self.shared.has_failed() {
            let idle = Duration::from_nanos(self.wakes_at().saturating_sub(clock::now()));
            if self.shared.inbox.take(&mut jobs, Some(Instant::now() + idle)) == Taken::Closed {
                break;
            }

            self.handle_all(&mut jobs, clock::now());
            self.advance(clock::now());
        }
        self.shut_down();
    }

    /// Handles jobs that have arrived by `now`. A reply's wait for read leases counts from then.
    pub fn handle_all(&mut self, jobs: &mut Vec<Job>, now: u64) {
        self.set_time(now);

        for job in jobs.drain(..) {
            self.handle(job);
            self.run_callbacks();
        }
    }

    /// Handles the timeouts, and sends the replies and requests that are due.
    pub fn advance(&mut self, now: u64) {
        self.set_time(now);

        if now >= self.next_tick {
            self.tick();
            self.release_orphans();
        } else if !self.caching.is_on() && self.interest_requests.registration_id.is_none() {
            // A host that writes is seldom idle at a tick.
            self.maintain_interest(now);
        }

        if self.deferred_replies.iter().any(|reply| reply.local_zxid != 0) {
            self.release_visible_replies();
        }
        self.run_callbacks();
        self.send_requests();
    }

    /// Also expires the session lease, so that no step runs under a lease that has ended.
    fn set_time(&mut self, now: u64) {
        assert!(now >= self.now, "the clock is monotonic");
        self.now = now;
        self.expire_lease(now);
    }

    fn handle(&mut self, job: Job) {
        let now = self.now;
        match job {
            Job::Submit { command, done, .. } if self.take_release(&command) => {
                self.ready_replies.push((done, Ok(Reply::Done)));
            }
            Job::Submit { session, command, done } => self.submit(session, command, done, now),
            Job::AwaitSession { callback } => {
                let id = self.register_callback(Box::new(move |answer| match answer {
                    Ok(Reply::Session { session }) => callback(Ok(session)),
                    Ok(_) => callback(Err(Failure::SessionLost)),
                    Err(failure) => callback(Err(failure)),
                }));
                match self.client.session() {
                    Some(session) => self.queue_reply(id, Ok(Reply::Session { session })),
                    None if self.fails_fast(now) => self.queue_reply(id, Err(Failure::NoQuorum)),
                    None => self.client.await_session(id, now),
                }
            }
            Job::Barrier { done, .. } if self.fails_fast(now) => {
                self.ready_replies.push((done, Err(Failure::NoQuorum)));
            }
            Job::Barrier { done, is_lease } => {
                let id = self.register_callback(done);
                self.barriers.insert(
                    id,
                    Barrier { since: now, is_lease, connection: 0, has_failed: false, up_to: None },
                );
            }
            Job::RegisterInterest { inos, done } => self.register_interest(inos, done),
            Job::Subscribe { audience, reader } => self.subscribe(audience, &reader),
            Job::KeepSession { reply } => _ = reply.send(self.client.set_kept(true)),
            Job::HastenKeepAlive => self.client.hasten_keep_alive(),
            Job::OutlastLease => self.client.set_outlasts_lease(true),
            Job::FailPending => self.expire_requests(now, true),
            Job::CloseSessionAtStop => _ = self.client.set_kept(false),
            Job::AttachMount(mount) => self.mount = Some(mount),
            Job::CacheDropped { kept } => self.handle_cache_dropped(&kept),
            Job::CacheResumed => self.handle_cache_resumed(),
            Job::Connected(upstream) => self.handle_connected(upstream, now),
            Job::Disconnected { connection: line } => self.handle_disconnected(line, now),
            Job::Updates { connection, updates } => self.handle_updates(connection, updates),
            Job::Link { connection, event } if self.follows(connection) => {
                self.handle_link_event(event);
            }
            Job::Link { .. } => {}
            Job::Restore(tree) => self.restore(*tree),
            Job::Wake => {}
            Job::Stop if self.shutdown.is_none() => {
                let id = self.register_callback(Box::new(|_| {}));
                if let Some(answer) = self.client.close(id, now) {
                    self.queue_reply(id, answer);
                }
                self.shutdown = Some((id, now + SHUTDOWN_TIMEOUT));
            }
            Job::Stop => {}
        }
    }

    fn follows(&self, connection: u64) -> bool {
        self.upstream.as_ref().is_some_and(|upstream| upstream.number() == connection)
    }

    fn submit(&mut self, session: SessionId, command: Command, done: Done, now: u64) {
        let id = self.register_callback(done);
        let is_too_new = command.level() > self.shared.tree.read().level();
        let submitted = match () {
            () if self.fails_fast(now) => Err(Failure::NoQuorum),
            () if is_too_new => Err(Failure::Refused(Refusal::TooNew)),
            () => self.client.submit(id, session, command, now),
        };
        if let Err(failure) = submitted {
            self.queue_reply(id, Err(failure));
        }
    }

    fn handle_updates(&mut self, connection: u64, updates: Vec<Update>) {
        for update in updates {
            if !self.follows(connection) || self.shared.has_failed() {
                return;
            }
            self.handle_update(update);
        }
    }

    fn handle_update(&mut self, update: Update) {
        match update {
            Update::Entries { first, entries } => self.apply(first, &entries),
            Update::KeptAlive { session, sent } => self.handle_kept_alive(session, sent),
            Update::Shown { zxid } => {
                self.visible_everywhere = self.visible_everywhere.max(zxid);
                self.release_visible_replies();
            }
            Update::Barrier { id, zxid: Some(end) } => {
                let Some(zxid) = self.history.barrier_target(end) else {
                    return self.fail_as_ahead(end);
                };

                let id = BarrierId::decode(id);
                if let Some(barrier) = self.barriers.get_mut(&id.request) {
                    barrier.up_to = Some(zxid);
                    if barrier.is_lease && !id.has_lease {
                        self.revoke_read_lease();
                    }
                }
                self.health.pass_barrier(zxid, self.now);
                self.breaker.reset();
                self.check_health(self.now);
                self.check_caught_up();
                self.complete_barriers();
            }
            // The replica may fail it again immediately, so the retry waits for the next tick.
            Update::Barrier { id, zxid: None } => {
                if let Some(barrier) = self.barriers.get_mut(&BarrierId::decode(id).request) {
                    barrier.has_failed = true;
                }
            }
            Update::Standing(status) => self.handle_status(status),
            Update::Awaited { zxid } => self.awaited = self.awaited.max(zxid),
            Update::Interest { id, as_of } => match InterestReply::decode(id, as_of) {
                InterestReply::Answer { id, as_of } => self.handle_interest_reply(id, as_of),
                InterestReply::Delays(delay) => self.handle_delay_report(delay),
                InterestReply::PeerUp(peer) => self.handle_peer_up(peer),
                InterestReply::PeerDown(peer) => {
                    self.shared.peers_down.lock().insert(peer, Silence::Unexplained);
                }
                InterestReply::PeerMissedRotation(peer) => {
                    self.shared.peers_down.lock().insert(peer, Silence::MissedRotation);
                }
                InterestReply::Checkpoint(checkpoint) => self.handle_checkpoint(checkpoint),
                InterestReply::MoveTo(_) => {}
            },
            // The link thread has handled these.
            Update::SnapshotNeeded | Update::Feeders(_) | Update::Announced { .. } => {}
        }
    }

    /// Returns whether there has been no quorum for longer than the operation timeout.
    fn is_quorum_overdue(&self, now: u64) -> bool {
        let limit = self.shared.config.op_timeout.as_nanos() as u64;
        self.no_quorum_since.is_some_and(|since| now.saturating_sub(since) >= limit)
    }

    /// Returns whether new requests fail immediately, because there is no quorum or recent ones
    /// timed out.
    fn fails_fast(&self, now: u64) -> bool {
        self.is_quorum_overdue(now) || self.breaker.is_open(now)
    }

    /// Stores a callback and returns its request id.
    fn register_callback(&mut self, done: Done) -> u64 {
        self.next_id += 1;
        self.callbacks.insert(self.next_id, done);
        self.next_id
    }

    /// Queues the reply to request `id`, unless it was already answered.
    fn queue_reply(&mut self, id: u64, answer: Answer) {
        self.ready_replies.extend(self.callbacks.remove(&id).map(|done| (done, answer)));
    }

    fn run_callbacks(&mut self) {
        wake_batch::run(|| {
            for (done, answer) in self.ready_replies.drain(..) {
                if let Err(Failure::Refused(refusal)) = answer {
                    self.shared.limit_hits.note_answer(refusal, &self.shared.tree.read());
                }
                done(answer);
            }
        });
    }

    fn subscribe(&mut self, audience: Option<Arc<dyn CacheSubscriber>>, reader: &Sender<Reader>) {
        let new = self.shared.feed.read();
        if let Some(session) = self.shared.lease.session_at(self.now) {
            self.shared.feed.tell(new.id(), Event::SessionOpened(session));
        }
        self.shared.visible.store(self.published, Ordering::Release);
        self.subscriber = Some(Subscriber { reader: new.id(), audience });
        let _ = reader.send(new);
    }

    fn notify(&self, event: Event) {
        if let Some(listener) = &self.subscriber {
            self.shared.feed.tell(listener.reader, event);
        }
    }

    /// Completes the barriers whose index the tree has reached.
    fn complete_barriers(&mut self) {
        let applied = self.published;
        let is_passed = |barrier: &Barrier| barrier.up_to.is_some_and(|up_to| up_to <= applied);
        let passed: Vec<u64> = self
            .barriers
            .iter()
            .filter(|(_, barrier)| is_passed(barrier))
            .map(|(id, _)| *id)
            .collect();
        for id in passed {
            self.barriers.remove(&id);
            self.queue_reply(id, Ok(Reply::Done));
        }
    }

    /// Fails the changes and barriers that have timed out, or all of them.
    fn expire_requests(&mut self, now: u64, fail_all: bool) {
        let deadlines = self.deadlines;
        let leader_known = self.upstream.is_some()
            && !self.health.is_silent()
            && self.cluster_status.leader.is_some();
        for (id, failure) in self.client.expire(now, deadlines, leader_known, fail_all) {
            self.breaker.trip(now);
            self.queue_reply(id, Err(failure));
        }
        let is_expired = |barrier: &Barrier| fail_all || deadlines.is_late(barrier.since, now);
        let expired: Vec<u64> = self
            .barriers
            .iter()
            .filter(|(_, barrier)| is_expired(barrier))
            .map(|(id, _)| *id)
            .collect();
        for id in expired {
            self.barriers.remove(&id);
            self.breaker.trip(now);
            self.queue_reply(id, Err(Failure::NoQuorum));
        }
    }

    /// Fails requests that have timed out, and does the periodic maintenance.
    fn tick(&mut self) {
        self.next_tick = self.now + TICK;
        let now = self.now;
        self.shared.ticked_at.store(now, Ordering::Relaxed);

        self.track_progress(now);
        self.expire_requests(now, self.is_quorum_overdue(now));
        for barrier in self.barriers.values_mut().filter(|barrier| barrier.has_failed) {
            (barrier.connection, barrier.has_failed) = (0, false);
        }
        self.release_visible_replies();
        if self.subscriber.as_ref().is_some_and(|mount| !self.shared.feed.has(mount.reader)) {
            self.subscriber = None;
            self.client.set_outlasts_lease(false);
        }
        self.maintain_caching(now);
        self.maintain_interest(now);
        self.check_stall(now);
        self.check_health(now);
        self.publish_status();
    }

    /// Returns whether a shutdown has closed the session or timed out.
    fn is_shutdown_complete(&self) -> bool {
        let is_done = |(id, until)| !self.callbacks.contains_key(&id) || self.now >= until;
        self.shutdown.is_some_and(is_done)
    }

    /// Ends the session lease, closes the connection, and fails all pending and queued requests.
    fn shut_down(mut self) {
        self.shared.stopping.store(true, Ordering::Release);
        self.shared.lease.end();
        if Position::decode(self.shared.poll_visible()) == Position::Nowhere {
            // The mount has dropped its cache, so writers need not wait for its read lease.
            self.request(&Request::Visible { zxid: Position::Nowhere.encode() });
        }
        if let Some(upstream) = self.upstream.take() {
            upstream.close();
        }
        for (_, done) in std::mem::take(&mut self.callbacks) {
            done(Err(Failure::Stopping));
        }
        self.shared.feed.end();
        self.shared.inbox.close();
        let mut late = Vec::new();
        while self.shared.inbox.take(&mut late, None) == Taken::Items {
            late.drain(..).for_each(reject_job);
        }
    }
}
