//! Runs the observers, and stands in for the threads and sockets between them and their replicas.
//!
//! A connection keeps its order. A lost packet, a hold or a cut link delays all that follows.
//! What an old connection holds may arrive after its successor has opened.

use super::plan::Fault;
use super::{Event, World, projections};
use crate::observer::shared::{Connection, Failover, Job, Shared};
use crate::peers::rpc::observer::{Request, Standing, Update};
use crate::replica::clients::observers::{Notice, may_propose};
use crate::replica::{Answer, ClientId, Input};
use crate::session::signals::{BarrierId, Checkpoint, InterestReply};
use crate::sim::env::connection::Delay;
use crate::sim::env::network::Delivery;
use crate::sim::env::timing::SESSION_TIMEOUT_MAX;
use crate::sim::observer::{FIRST_HOST, ObserverHost, Turn, identity};
use crate::sim::{MILLISECOND, SECOND};
use crate::tree::projection::{Feed, Image, Piece, Viewer};
use crate::tree::{Command, ReplicaId, SessionId, Tree, Zxid};
use crossbeam_channel::{Receiver, Sender, unbounded};
use raft::eraftpb::{Entry, EntryType};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The first request id of the observers' barriers.
pub(super) const FIRST_BARRIER: u64 = 1 << 49;
const FIRST_CLIENT: u64 = 1 << 32;
const STATUS_INTERVAL: u64 = crate::peers::rpc::observer::STATUS_INTERVAL.as_nanos() as u64;
const SILENCE_MAX: u64 = 2 * SECOND;
const RETRANSMISSION: u64 = 200 * MILLISECOND;

#[derive(Default)]
pub(in crate::sim) struct Observers {
    pub(super) hosts: Vec<ObserverHost>,
    /// Every connection that was ever made.
    links: Vec<Link>,
    /// The connection of each observer that has one.
    open: BTreeMap<usize, usize>,
    barriers: Vec<RelayedBarrier>,
    /// The proposal of each committed entry.
    log: BTreeMap<Zxid, Vec<u8>>,
    /// The unsent images and patches of each connection.
    feeds: BTreeMap<usize, Vec<Feed>>,
    /// Whether the programs begin no more calls.
    pub are_stopped: bool,
}

struct Link {
    observer: usize,
    host: usize,
    boot: u64,
    sent: Receiver<ToReplica>,
    /// A running failover holds a reference.
    failover: Arc<()>,
    /// The next entry to send, while the replica serves the connection.
    next: Option<Zxid>,
    /// The index of the observer's tree, until it is sent a digest to compare that with.
    unchecked: Option<Zxid>,
    /// The session that the observer has last named on it.
    session: Option<SessionId>,
    /// For each [`Direction`], the time before which no further message arrives.
    arrives_at: [u64; 2],
    heard_at: u64,
}

#[derive(Clone, Copy, Debug)]
enum Direction {
    Requests,
    Updates,
}

#[derive(Clone, Copy)]
struct RelayedBarrier {
    link: usize,
    id: u64,
}

#[derive(Debug)]
pub(in crate::sim) enum ToReplica {
    Request(Request),
    StatusDue,
    Close,
}

pub(in crate::sim) enum ToObserver {
    Tick,
    Wake,
    Updates {
        link: usize,
        updates: Vec<Update>,
    },
    Image {
        link: usize,
        tree: Box<Tree>,
    },
    /// Tells the checker what the projection must be, once it is at `zxid`.
    Expect {
        link: usize,
        zxid: Zxid,
        digest: u64,
    },
    Close {
        link: usize,
    },
}

struct Socket {
    link: usize,
    replica: ReplicaId,
    sender: Sender<ToReplica>,
    failover: Weak<()>,
}

impl Connection for Socket {
    fn number(&self) -> u64 {
        client_of(self.link).0
    }

    fn replica(&self) -> ReplicaId {
        self.replica
    }

    fn request(&self, request: &Request) -> io::Result<()> {
        self.sender.send(ToReplica::Request(request.clone())).map_err(io::Error::other)
    }

    fn close(&self) {
        let _ = self.sender.send(ToReplica::Close);
    }

    fn start_failover(&self, _: &Arc<Shared>, _: Duration) -> io::Result<Failover> {
        Ok(Box::new(self.failover.upgrade()))
    }
}

fn client_of(link: usize) -> ClientId {
    ClientId(FIRST_CLIENT + link as u64)
}

fn link_of(client: ClientId) -> usize {
    (client.0 - FIRST_CLIENT) as usize
}

impl Observers {
    /// Returns the observer and the replica's host.
    fn ends_of(&self, link: usize) -> (usize, usize) {
        (self.links[link].observer, self.links[link].host)
    }

    pub fn record(&mut self, committed: &[Entry]) {
        for entry in committed.iter().filter(|_| !self.hosts.is_empty()) {
            let is_normal = entry.get_entry_type() == EntryType::EntryNormal;
            let proposal = if is_normal { &entry.data } else { &entry.context };
            self.log.entry(entry.index).or_insert_with(|| proposal.to_vec());
        }
    }
}

/// The observer's end.
impl World {
    pub fn start_observers(&mut self) {
        for number in 0..self.settings.observers {
            self.observers.hosts.push(ObserverHost::new(number, &mut self.rng));
            self.schedule(SECOND, Event::Observer { number, event: ToObserver::Tick });
        }

        if self.settings.observers > 0 {
            let number = self.rng.below(self.settings.observers);
            self.observers.hosts[number].renames = true;
        }
    }

    pub fn step_observer(&mut self, number: usize, event: ToObserver) {
        let open = self.observers.open.get(&number).copied();
        let is_tick = matches!(event, ToObserver::Tick);
        match event {
            ToObserver::Tick => {
                let after = self.rng.between(MILLISECOND, 100 * MILLISECOND);
                self.schedule(after, Event::Observer { number, event });
                self.inject_observer_fault(number);
                self.maintain_link(number);
            }
            ToObserver::Updates { link, updates } if open == Some(link) => {
                let job = Job::Updates { connection: client_of(link).0, updates };
                self.observers.links[link].heard_at = self.now;
                self.observers.hosts[number].daemon.shared.send_job(job);
            }
            ToObserver::Image { link, tree } if open == Some(link) => {
                self.observers.hosts[number].daemon.shared.send_job(Job::Restore(tree));
            }
            ToObserver::Expect { link, zxid, digest } if open == Some(link) => {
                self.check_projection(number, zxid, digest);
            }
            ToObserver::Close { link } if open == Some(link) => self.disconnect(number),
            _ => {}
        }

        let observer = &mut self.observers.hosts[number];
        let woke_at = observer.wakes_at();
        let mut turn = Turn {
            host: FIRST_HOST + number,
            now: self.now,
            rng: &mut self.rng,
            checker: &mut self.checker,
            counts: &mut self.counts,
        };
        if is_tick && !self.observers.are_stopped {
            observer.run_programs(&mut turn);
        }
        observer.run_daemon(&mut turn);

        if let Some(at) = observer.wakes_at().filter(|at| Some(*at) != woke_at) {
            self.schedule(at - self.now, Event::Observer { number, event: ToObserver::Wake });
        }
        self.check_visibility(FIRST_HOST + number);
        if self.observers.hosts[number].has_crashed {
            self.disconnect(number);
        }

        while let Some(&link) = self.observers.open.get(&number)
            && let Ok(event) = self.observers.links[link].sent.try_recv()
        {
            match event {
                ToReplica::Close => self.disconnect(number),
                event => self.send_to_replica(link, event),
            }
        }
    }

    fn inject_observer_fault(&mut self, number: usize) {
        if !self.settings.faults || self.faults_ended || !self.rng.chance(20) {
            return;
        }

        if self.rng.chance(500) {
            return self.delay_observer(number);
        }

        let longest = if self.rng.chance(700) { SECOND } else { 2 * SESSION_TIMEOUT_MAX };
        let until = self.settings.length.min(self.now + self.rng.between(MILLISECOND, longest));
        let observer = &mut self.observers.hosts[number];
        let fault = match self.rng.below(4) {
            0 => {
                observer.cut_until = until;
                "is cut off"
            }
            1 => {
                observer.paused_until = until;
                "stands still"
            }
            2 => {
                observer.paused_until = until;
                observer.has_crashed = true;
                let diverges = self.rng.chance(400) && observer.diverge_cache(&mut self.rng);
                self.disconnect(number);
                if diverges { "is down, with a diverged cache," } else { "is down" }
            }
            _ => return self.disconnect(number),
        };
        self.trace.record(self.now, format_args!("h{} {fault} until {until}", FIRST_HOST + number));
    }

    /// Makes one direction of an observer's connections slow, or holds it on the current one.
    fn delay_observer(&mut self, number: usize) {
        let Some(&link) = self.observers.open.get(&number) else { return };
        let direction = self.rng.one_of([Direction::Requests, Direction::Updates]);
        let is_slow = self.injects(Fault::Slow) && self.rng.chance(500);
        let draw = if is_slow { Delay::slow } else { Delay::hold };
        let delay = draw(&mut self.rng, self.now, self.settings.length);

        let host = FIRST_HOST + number;
        self.trace.record(self.now, format_args!("h{host} has its {direction:?} {delay:?}"));
        match delay {
            Delay::Slow { .. } => {
                self.observers.hosts[number].slow[direction as usize] = Some(delay)
            }
            Delay::Held { replaced_at, until } => {
                if replaced_at < until {
                    let event = ToObserver::Close { link };
                    self.schedule(replaced_at - self.now, Event::Observer { number, event });
                }

                let arrives_at = &mut self.observers.links[link].arrives_at[direction as usize];
                *arrives_at = until.max(*arrives_at);
            }
        }
    }

    /// Leaves a replica that is silent, or is suspect while another has a quorum, and connects.
    fn maintain_link(&mut self, number: usize) {
        let observer = &self.observers.hosts[number];
        if self.now < observer.paused_until || observer.has_crashed {
            return;
        }

        let host = self.rng.below(self.hosts.len());
        let answers = self.now >= observer.cut_until && !self.is_paused(host);
        let running = self.hosts[host].running.as_ref().filter(|_| answers);
        let can_connect = running.is_some();

        if let Some(&link) = self.observers.open.get(&number) {
            let link = &self.observers.links[link];
            let is_better = Arc::strong_count(&link.failover) > 1
                && host != link.host
                && running.is_some_and(|running| running.replica.status().quorum);
            if !is_better && self.now < link.heard_at + SILENCE_MAX {
                return;
            }
            self.disconnect(number);
        }

        if can_connect {
            self.connect(number, host);
        }
    }

    /// Connects, and first takes the replica's tree if its log no longer reaches back far enough.
    fn connect(&mut self, observer: usize, host: usize) {
        let shared = &self.observers.hosts[observer].daemon.shared;
        let running = self.hosts[host].running.as_ref().expect("the replica runs");
        let is_too_old = shared.tree.read().zxid() + 1 < running.replica.status().log_first;
        if is_too_old && projections::viewer(observer).is_none() {
            shared.send_job(Job::Restore(Box::new(running.tree.clone())));
        }

        let link = self.observers.links.len();
        let (sender, sent) = unbounded();
        let failover = Arc::new(());
        let socket = Socket {
            link,
            replica: self.hosts[host].id,
            sender,
            failover: Arc::downgrade(&failover),
        };
        shared.send_job(Job::Connected(Box::new(socket)));

        self.observers.open.insert(observer, link);
        self.observers.links.push(Link {
            observer,
            host,
            boot: self.hosts[host].boot,
            sent,
            failover,
            next: None,
            unchecked: None,
            session: None,
            arrives_at: [0; 2],
            heard_at: self.now,
        });
    }

    fn disconnect(&mut self, number: usize) {
        let Some(link) = self.observers.open.remove(&number) else { return };

        let job = Job::Disconnected { connection: client_of(link).0 };
        self.observers.hosts[number].daemon.shared.send_job(job);
        self.send_to_replica(link, ToReplica::Close);
    }

    fn send_to_replica(&mut self, link: usize, event: ToReplica) {
        let host = self.observers.links[link].host;
        let at = self.arrival(link, Direction::Requests);
        self.schedule(at - self.now, Event::ObserverLink { host, link, event });
    }

    /// Returns when a message that is sent now arrives.
    fn arrival(&mut self, link: usize, direction: Direction) -> u64 {
        let (number, host) = self.observers.ends_of(link);
        let delay = match self.network.delivery(&mut self.rng, self.now, FIRST_HOST + number, host)
        {
            Delivery::Arrives(delays) => delays[0],
            Delivery::Lost | Delivery::Refused => RETRANSMISSION,
        };

        let observer = &self.observers.hosts[number];
        let slow = observer.slow[direction as usize].and_then(|slow| slow.arrival(self.now));
        let arrives_at = &mut self.observers.links[link].arrives_at[direction as usize];
        *arrives_at = (slow.unwrap_or(self.now).max(observer.cut_until) + delay).max(*arrives_at);
        *arrives_at
    }

    pub fn check_observers(&mut self) {
        for (host, observer) in (FIRST_HOST..).zip(&self.observers.hosts) {
            if !observer.has_recovered(self.now) {
                self.checker.violation(self.now, format!("h{host} has not recovered at the end"));
            }
        }
    }
}

/// The replica's end.
impl World {
    pub fn serve_observer(&mut self, link: usize, event: ToReplica) {
        let Link { observer, host, boot, next, .. } = self.observers.links[link];
        if !self.is_up(host, boot) {
            return self.send_to_observer(link, ToObserver::Close { link });
        }

        self.trace.record(self.now, format_args!("h{} > h{host} {event:?}", FIRST_HOST + observer));
        match event {
            ToReplica::Request(request) => self.serve_request(link, request),
            ToReplica::StatusDue if next.is_some() => self.send_status(link),
            ToReplica::StatusDue => {}
            ToReplica::Close => {
                self.observers.links[link].next = None;
                self.step(host, Input::ObserverLeft { client: client_of(link) });
            }
        }
    }

    fn serve_request(&mut self, link: usize, request: Request) {
        let Link { observer, host, .. } = self.observers.links[link];
        let tree = &self.hosts[host].running.as_ref().expect("the replica runs").tree;
        let client = client_of(link);
        let owns = |session| identity(observer).owns(session, tree) == Some(true);

        let input = match request {
            Request::Follow { after, session, .. } => {
                let session = session.filter(|session| owns(*session));
                self.observers.links[link].next = Some(after + 1);
                self.observers.links[link].session = session;
                self.observers.links[link].unchecked = Some(after).filter(|after| *after > 0);
                if let Some(viewer) = projections::viewer(observer) {
                    let running = self.hosts[host].running.as_mut().expect("the replica runs");
                    running.replica.viewers.add(client, viewer, &running.tree);
                }
                self.send_status(link);
                Input::ObserverCame { client, session, zxid: Some(after) }
            }
            Request::Propose(mut proposals) => {
                proposals.retain(|proposal| {
                    let may = may_propose(&identity(observer), self.hosts[host].id, proposal, tree);
                    assert_ne!(may, Some(false), "{proposal:?}");
                    may.is_some()
                });
                for proposal in &proposals {
                    if let Command::MoveSession { session, .. } = proposal.command {
                        self.expiry.record_sign(session, self.now);
                    }
                }
                Input::Relay { client, proposals }
            }
            Request::KeepAlive { session, .. } if !owns(session) => return,
            Request::KeepAlive { session, sent } => {
                self.observers.links[link].session = Some(session);
                self.expiry.record_sign(session, self.now);
                Input::RelayKeepAlive { client, session, sent }
            }
            Request::Visible { zxid } => Input::Visible { client, zxid },
            Request::Interest { id, as_of, marks } => Input::Interest { client, id, as_of, marks },
            Request::Barrier { id } => return self.relay_barrier(RelayedBarrier { link, id }),
            other => unreachable!("only the link thread sends {other:?}"),
        };
        self.step(host, input);
        self.check_binding(link);
    }

    fn relay_barrier(&mut self, mut barrier: RelayedBarrier) {
        let host = self.observers.links[barrier.link].host;
        let id = FIRST_BARRIER + self.observers.barriers.len() as u64;
        let requested = BarrierId::decode(barrier.id);
        if !requested.has_lease {
            self.observers.barriers.push(barrier);
            return self.step(host, Input::Barrier { id });
        }

        let has_lease = self.request_read_lease(host, client_of(barrier.link), id);
        barrier.id = BarrierId { has_lease, ..requested }.encode();
        self.observers.barriers.push(barrier);
        self.drain_effects(host);
    }

    pub fn answer_observer(&mut self, host: usize, id: u64, answer: &Answer) {
        let RelayedBarrier { link, id } = self.observers.barriers[(id - FIRST_BARRIER) as usize];
        let applied = self.hosts[host].running.as_ref().map(|running| running.tree.zxid());

        self.flush(link, Some(Update::Barrier { id, zxid: applied.filter(|_| answer.is_ok()) }));
    }

    pub fn notify_observer(&mut self, client: ClientId, notice: Notice) {
        self.flush(link_of(client), Update::of_notice(notice));
    }

    pub fn close_superseded_links(&mut self, host: usize) {
        let Some(running) = &mut self.hosts[host].running else { return };

        for link in running.replica.take_superseded().map(link_of) {
            self.observers.links[link].next = None;
            self.send_to_observer(link, ToObserver::Close { link });
        }
    }

    /// Checks that a session is not bound to `link` while a newer connection serves it. That one's
    /// interest set would not learn of the inodes that the observer links.
    fn check_binding(&mut self, link: usize) {
        let Link { host, boot, session: Some(session), .. } = self.observers.links[link] else {
            return;
        };
        let running = self.hosts[host].running.as_ref();
        let bound = running.and_then(|running| running.replica.connection_of(session));

        let is_served = |other: &&Link| other.next.is_some() && other.session == Some(session);
        let mut newer = self.observers.links[link + 1..].iter().filter(is_served);
        if bound == Some(client_of(link)) && newer.any(|it| (it.host, it.boot) == (host, boot)) {
            let message = format!("h{host} binds session {session} to an old connection");
            self.checker.violation(self.now, message);
        }
    }

    fn send_status(&mut self, link: usize) {
        let host = self.observers.links[link].host;
        let status = self.hosts[host].running.as_ref().expect("the replica runs").replica.status();
        let standing = Standing {
            term: status.term,
            leader: status.leader,
            quorum: status.quorum,
            reason: None,
            applied: status.applied,
        };

        self.flush(link, Some(Update::Standing(standing)));
        self.schedule(
            STATUS_INTERVAL,
            Event::ObserverLink { host, link, event: ToReplica::StatusDue },
        );
    }

    /// Sends the entries that the replica has applied, and then `update`.
    fn flush(&mut self, link: usize, update: Option<Update>) {
        let Link { observer, host, next: Some(first), .. } = self.observers.links[link] else {
            return;
        };
        let Some(running) = &self.hosts[host].running else { return };
        let next = first.max(running.tree.zxid() + 1);
        self.observers.links[link].next = Some(next);
        self.trace.record(
            self.now,
            format_args!("h{host} > h{} {first}..{next} {update:?}", FIRST_HOST + observer),
        );

        if let Some(viewer) = projections::viewer(observer) {
            self.flush_projection(link, viewer, first);
            let updates = Vec::from_iter(update);
            return self.send_to_observer(link, ToObserver::Updates { link, updates });
        }

        let checkpoint = Checkpoint { zxid: running.tree.zxid(), digest: running.tree.digest() };
        let unchecked = &mut self.observers.links[link].unchecked;
        let checkpoint = unchecked.take_if(|after| *after <= checkpoint.zxid).map(|_| {
            InterestReply::Checkpoint(checkpoint).encode(|id, as_of| Update::Interest { id, as_of })
        });

        let entries = Vec::from_iter((first..next).map(|zxid| self.observers.log[&zxid].clone()));
        let entries = (first < next).then_some(Update::Entries { first, entries });
        let updates = checkpoint.into_iter().chain(entries).chain(update).collect();
        self.send_to_observer(link, ToObserver::Updates { link, updates });
    }

    fn send_to_observer(&mut self, link: usize, event: ToObserver) {
        let number = self.observers.links[link].observer;
        let at = self.arrival(link, Direction::Updates);
        self.schedule(at - self.now, Event::Observer { number, event });
    }
}

/// The replica's end of a projection.
impl World {
    /// Sends the images and patches of a connection, and then how far the log has come.
    fn flush_projection(&mut self, link: usize, viewer: Viewer, first: Zxid) {
        let (observer, host) = self.observers.ends_of(link);
        let running = self.hosts[host].running.as_mut().expect("the replica runs");
        for (client, feed) in running.replica.viewers.take_feeds() {
            self.observers.feeds.entry(link_of(client)).or_default().push(feed);
        }

        let tree = Arc::new(running.tree.clone());
        let feeds = self.observers.feeds.remove(&link).unwrap_or_default();
        let expected = (!feeds.is_empty()).then(|| Image::new(tree.clone(), viewer).into_tree());
        for feed in feeds {
            match feed {
                Feed::Image(image) => self.send_image(link, image.into_tree()),
                Feed::Patch { zxid, bytes } => self.send_patch(link, zxid, bytes.to_vec()),
            }
        }

        if first <= tree.zxid() {
            self.send_patch(link, tree.zxid(), Piece::progress(tree.zxid()));
        }
        if let Some(expected) = expected {
            self.check_secrecy(observer, &expected);
            let (zxid, digest) = (expected.zxid(), expected.projection_digest());
            self.send_to_observer(link, ToObserver::Expect { link, zxid, digest });
        }
    }

    fn send_image(&mut self, link: usize, tree: Tree) {
        self.check_secrecy(self.observers.ends_of(link).0, &tree);
        self.send_to_observer(link, ToObserver::Image { link, tree: Box::new(tree) });
    }

    fn send_patch(&mut self, link: usize, zxid: Zxid, patch: Vec<u8>) {
        if projections::reveals_secret(&patch) {
            self.checker.violation(self.now, format!("the patch at {zxid} reveals a secret"));
        }

        let updates = vec![Update::Entries { first: zxid, entries: vec![patch] }];
        self.send_to_observer(link, ToObserver::Updates { link, updates });
    }
}
