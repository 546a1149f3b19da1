//! The simulated cluster and its event loop.

mod coherence;
mod disks;
mod drive;
mod expiry;
mod faults;
mod lasting;
mod membership;
mod migration;
mod observer_links;
mod plan;
#[cfg(feature = "testing")]
pub(super) mod progress;
mod projections;
mod steps;
mod stops;
mod ticks;
mod upgrades;
mod zookeeper;

use super::check::Checker;
use super::check::voters::Voters;
use super::env::bandwidth::Bandwidth;
use super::env::disk::Snapshot;
use super::env::network::Network;
use super::env::timing::{SESSION_TIMEOUT_MAX, Timing};
use super::host::{Host, initial_id};
use super::rng::Rng;
use super::trace::Trace;
use super::workload::Workload;
use super::workload::context::Request;
use super::workload::migrants::Migrants;
use super::{Counts, Report, SECOND, Settings, ZooKeeperCounts};
use crate::replica::{Answer, ClientId, Input, PeerMessage};
use crate::tree::{Command, Level, Zxid};
use expiry::Expiry;
use observer_links::{Observers, ToObserver, ToReplica};
use plan::Plan;
use std::collections::BTreeMap;

const FIRST_DIRECT_REQUEST: u64 = 1 << 47;

/// A message between two replicas' hosts.
pub(super) struct Packet {
    from: usize,
    to: usize,
    /// The simulated time.
    sent_at: u64,
    message: PeerMessage,
}

/// A scheduled event. One with a `boot` field is dropped if its host has restarted since.
pub(super) enum Event {
    Tick {
        host: usize,
        boot: u64,
    },
    /// A mount looks after its read lease.
    MountTick {
        host: usize,
        boot: u64,
    },
    Deliver(Packet),
    /// The links with a bandwidth carry their next share.
    Transmit,
    Written {
        host: usize,
        boot: u64,
    },
    SnapshotWritten {
        host: usize,
        boot: u64,
        snapshot: Snapshot,
    },
    /// A snapshot transfer ends. `snapshot` is `None` if it failed.
    SnapshotSent {
        from: usize,
        to: usize,
        message: Vec<u8>,
        snapshot: Option<Snapshot>,
    },
    SnapshotStored {
        host: usize,
        boot: u64,
        from: usize,
        message: Vec<u8>,
        snapshot: Snapshot,
    },
    Visible {
        host: usize,
        boot: u64,
        zxid: Zxid,
    },
    /// A replica's timer fires.
    Wake {
        host: usize,
        boot: u64,
    },
    /// A client acts, unless a later turn has superseded this one.
    Turn {
        client: usize,
        turn: u64,
    },
    Request {
        host: usize,
        boot: u64,
        id: u64,
        request: Request,
    },
    /// A connection to a peer is refused.
    Refused {
        host: usize,
        boot: u64,
        peer: usize,
    },
    /// A host detects, rightly or not, that a peer's process has exited.
    PeerExited {
        host: usize,
        boot: u64,
        peer: usize,
    },
    /// A migrating client acts.
    MigrantTurn {
        migrant: usize,
    },
    Observer {
        number: usize,
        event: ToObserver,
    },
    ObserverLink {
        host: usize,
        link: usize,
        event: ToReplica,
    },
    /// The ZooKeeper servers and clients act.
    ZooKeeperTurn,
    Fault,
    LastingFault,
    /// A host that was slow is cut off.
    Isolation {
        host: usize,
    },
    ExpiryCheck,
    Upgrade {
        host: usize,
        level: Level,
    },
    Start {
        host: usize,
    },
    /// An orderly stop takes its next step, if it can.
    Stopping {
        host: usize,
        boot: u64,
    },
}

/// The whole state of a simulation.
pub(super) struct World {
    pub settings: Settings,
    /// The simulated time, in nanoseconds since the start of the run.
    pub now: u64,
    /// The scheduled events, ordered by time and then by insertion.
    events: BTreeMap<(u64, u64), Event>,
    event_count: u64,
    pub rng: Rng,
    pub hosts: Vec<Host>,
    pub network: Network,
    /// If set, it carries the replicas' messages in place of `network`.
    bandwidth: Option<Bandwidth<Packet>>,
    pub workload: Workload,
    pub migrants: Migrants,
    pub observers: Observers,
    pub zookeeper: zookeeper::ZooKeeper,
    pub checker: Checker,
    voters: Voters,
    expiry: Expiry,
    /// The latest simulated time since which a majority has answered any leader.
    confirmed_at: u64,
    plan: Plan,
    /// Whether the faults of the plan have given way to one that lasts.
    has_lasting_fault: bool,
    pub trace: Trace,
    pub counts: Counts,
    /// Changes that wait for a session, by request id.
    pub awaiting: BTreeMap<u64, Command>,
    /// The answers to the requests from [`FIRST_DIRECT_REQUEST`] on, which no client has made.
    answers: BTreeMap<u64, Answer>,
    /// Whether fault injection has ended, so that the cluster can recover.
    pub faults_ended: bool,
}

/// The time allowed for recovery after the last fault: old sessions expire, stale proposals time
/// out and lagging replicas catch up.
const RECOVERY: u64 = 2 * SESSION_TIMEOUT_MAX;
/// How long clients keep working after recovery, and then how long they have to finish.
const FINAL_PHASE: u64 = 4 * SECOND;

/// Runs the simulation for `seed` to its end and returns the report.
pub fn run(seed: u64, settings: &Settings) -> Report {
    play(&mut World::new(seed, settings), seed, settings).0
}

/// Like [`run`], with a ZooKeeper server on every host and clients that check its guarantees.
pub fn run_with_zookeeper(seed: u64, settings: &Settings) -> (Report, ZooKeeperCounts) {
    let mut world = World::new(seed, settings);
    world.start_zookeeper();
    play(&mut world, seed, settings)
}

fn play(world: &mut World, seed: u64, settings: &Settings) -> (Report, ZooKeeperCounts) {
    for host in 0..settings.replicas {
        world.schedule(0, Event::Start { host });
    }
    world.start_migrants();
    world.start_observers();
    world.trace.record(0, format_args!("{:?}", world.plan));
    world.schedule(SECOND, Event::Fault);
    world.schedule(SECOND, Event::ExpiryCheck);
    world.run_until(settings.length);
    world.end_faults();
    world.run_until(settings.length + RECOVERY);
    world.checker.must_succeed();
    world.run_until(settings.length + RECOVERY + FINAL_PHASE);
    world.workload.stop();
    world.observers.are_stopped = true;
    let end = settings.length + RECOVERY + 2 * FINAL_PHASE;
    world.run_until(end);
    // The last entry may still be waiting for a slow disk.
    for more in 1..=20 {
        if !world.has_converged() {
            world.run_until(end + more * SECOND / 20);
        }
    }
    world.final_check();
    world.check_migrants();
    world.check_observers();
    world.check_zookeeper();
    (world.report(seed), world.zookeeper.counts)
}

impl World {
    fn new(seed: u64, settings: &Settings) -> World {
        let mut rng = Rng::new(seed);
        let hosts = (0..settings.replicas)
            .map(|index| Host::new(index, initial_id(index), &mut rng))
            .collect();
        World {
            now: 0,
            events: BTreeMap::new(),
            event_count: 0,
            hosts,
            network: Network::reliable(),
            bandwidth: None,
            migrants: Migrants::default(),
            observers: Observers::default(),
            zookeeper: zookeeper::ZooKeeper::default(),
            workload: Workload::new(settings.replicas, settings.clients, settings.observers > 0),
            checker: Checker::new(!settings.faults),
            voters: Voters::default(),
            expiry: Expiry::default(),
            confirmed_at: 0,
            plan: Plan::draw(&mut rng),
            has_lasting_fault: false,
            trace: Trace::new(settings.keep_trace),
            counts: Counts::default(),
            awaiting: BTreeMap::new(),
            answers: BTreeMap::new(),
            faults_ended: false,
            rng,
            settings: settings.clone(),
        }
    }

    fn report(&mut self, seed: u64) -> Report {
        Report {
            seed,
            trace: self.trace.hash(),
            violations: self.checker.violations().to_vec(),
            counts: Counts {
                entries: self.checker.entries(),
                raised: self.checker.raised(),
                held: self.workload.held + self.counts.held,
                guarded: self.workload.fenced_writes,
                ..self.counts
            },
            lines: std::mem::replace(&mut self.trace, Trace::new(false)).into_lines(),
        }
    }

    /// Schedules an event `after` nanoseconds from now.
    pub fn schedule(&mut self, after: u64, event: Event) {
        self.event_count += 1;
        self.events.insert((self.now + after, self.event_count), event);
    }

    fn run_until(&mut self, end: u64) {
        while let Some(next) = self.events.first_entry() {
            if next.key().0 > end || self.checker.should_abort() {
                break;
            }
            let ((time, _), event) = next.remove_entry();
            self.now = time;
            self.dispatch(event);
        }
        self.now = end;
    }

    fn dispatch(&mut self, event: Event) {
        if let Some(host) = self.host_of(&event) {
            if self.hosts[host].paused_until > self.now {
                return self.schedule(self.hosts[host].paused_until - self.now, event);
            }
            if self.hosts[host].is_asleep && !matches!(event, Event::Stopping { .. }) {
                return self.schedule(10 * super::MILLISECOND, event);
            }
        }
        self.handle(event);
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Tick { host, boot } if self.is_up(host, boot) => self.on_tick_timer(host),
            Event::MountTick { host, boot } if self.is_up(host, boot) => self.tick_mount(host),
            Event::Deliver(packet) => self.deliver(packet),
            Event::Transmit => self.transmit(),
            Event::Written { host, boot } if self.is_up(host, boot) => self.finish_write(host),
            Event::SnapshotWritten { host, boot, snapshot } if self.is_up(host, boot) => {
                self.snapshot_written(host, snapshot);
            }
            Event::SnapshotSent { from, to, message, snapshot } => {
                self.snapshot_sent(from, to, message, snapshot);
            }
            Event::SnapshotStored { host, boot, from, message, snapshot }
                if self.is_up(host, boot) =>
            {
                self.hosts[host].disk.receive_snapshot(snapshot);
                if self.handshake(from, host) {
                    let from = self.hosts[from].id;
                    self.step(host, Input::SnapshotArrived { from, message });
                }
            }
            Event::Visible { host, boot, zxid } if self.is_up(host, boot) => {
                if let Some(running) = &mut self.hosts[host].running {
                    running.mount.set_visible(zxid);
                }
                self.step(host, Input::Visible { client: ClientId::OWN, zxid });
            }
            Event::Wake { host, boot } if self.is_up(host, boot) => self.drain_effects(host),
            Event::Turn { client, turn } => {
                let host = self.workload.host_of(client);
                self.with_clients(host, |workload, context| workload.turn(client, turn, context));
            }
            Event::Request { host, boot, id, request } if self.is_up(host, boot) => {
                self.submit_request(host, id, request);
            }
            Event::Refused { host, boot, peer } if self.is_up(host, boot) => {
                let peer = self.hosts[peer].id;
                self.step(host, Input::Unreachable { peer });
            }
            Event::PeerExited { host, boot, peer } if self.is_up(host, boot) => {
                let peer = self.hosts[peer].id;
                self.step(host, Input::Deserted { peer });
            }
            Event::MigrantTurn { migrant } => {
                let last = self.settings.length + RECOVERY + FINAL_PHASE;
                self.step_migrant(migrant, last);
            }
            Event::Observer { number, event } => self.step_observer(number, event),
            Event::ObserverLink { link, event, .. } => self.serve_observer(link, event),
            Event::ZooKeeperTurn => self.step_zookeeper(),
            Event::Fault => self.inject_fault(),
            Event::LastingFault => self.inject_lasting_fault(),
            Event::Isolation { host } if !self.faults_ended => self.isolate(host),
            Event::Upgrade { host, level } => self.upgrade(host, level),
            Event::Start { host } => {
                self.start(host);
                // A stop may have ended the requests that were made when the faults did.
                if self.faults_ended {
                    self.remove_lost_hosts();
                }
            }
            Event::ExpiryCheck => self.check_expiry(),
            Event::Stopping { host, boot } if self.is_up(host, boot) => self.advance_stop(host),
            _ => {}
        }
    }

    /// Returns the host whose pause delays `event`, if any.
    fn host_of(&self, event: &Event) -> Option<usize> {
        match event {
            Event::Tick { host, .. }
            | Event::MountTick { host, .. }
            | Event::Stopping { host, .. }
            | Event::Written { host, .. }
            | Event::SnapshotWritten { host, .. }
            | Event::SnapshotStored { host, .. }
            | Event::Request { host, .. }
            | Event::Refused { host, .. }
            | Event::PeerExited { host, .. }
            | Event::ObserverLink { host, .. }
            | Event::Wake { host, .. }
            | Event::Visible { host, .. } => Some(*host),
            Event::Deliver(packet) => Some(packet.to),
            Event::SnapshotSent { from, .. } => Some(*from),
            Event::Turn { client, .. } => {
                let host = self.workload.host_of(*client);
                (!self.hosts[host].clients_run).then_some(host)
            }
            Event::MigrantTurn { .. }
            | Event::Observer { .. }
            | Event::ZooKeeperTurn
            | Event::Transmit
            | Event::Fault
            | Event::LastingFault
            | Event::Isolation { .. }
            | Event::Upgrade { .. }
            | Event::Start { .. }
            | Event::ExpiryCheck => None,
        }
    }

    pub fn is_up(&self, host: usize, boot: u64) -> bool {
        self.hosts[host].running.is_some() && self.hosts[host].boot == boot
    }

    /// Returns whether the host's process handles nothing at the moment.
    pub fn is_paused(&self, host: usize) -> bool {
        self.hosts[host].paused_until > self.now || self.hosts[host].is_asleep
    }

    pub fn start(&mut self, host: usize) {
        if self.hosts[host].running.is_some() || self.hosts[host].left {
            return;
        }
        let founders = if host < self.settings.replicas { self.settings.replicas } else { 0 };
        self.choose_program(host);
        if self.bandwidth.is_none() && self.rng.chance(250) {
            self.hosts[host].timing = Timing::draw(&mut self.rng);
        }

        let (level, timing) = (self.hosts[host].program.level, self.hosts[host].timing);
        self.trace.record(self.now, format_args!("h{host} starts, at level {level}, {timing:?}"));
        if let Err(reason) = self.hosts[host].start(self.now, founders, &mut self.rng) {
            if self.upgrade_if_too_old(host, &reason) {
                return;
            }
            return self.checker.violation(self.now, format!("h{host}: {reason}"));
        }
        let boot = self.hosts[host].boot;
        self.schedule(0, Event::MountTick { host, boot });
        for (peer, incarnation) in self.hosts[host].seen_incarnations.clone() {
            self.step(host, Input::Met { peer, incarnation });
        }

        // A new mount caches nothing, and so shows what has been applied until now.
        if let Some(running) = &mut self.hosts[host].running {
            running.mount.set_visible(running.tree.zxid());
        }
        self.step(host, Input::Watches { client: ClientId::OWN, watches: true });
    }
}
