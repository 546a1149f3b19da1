//! Slow trials: asserts that a cluster with the default settings is only slow on slow hardware.
//!
//! The seed chooses each host's disk, with syncs of up to 5 s, and its link, down to 1 Mbit/s. One
//! host then writes four large files at once. Later the leader is killed, and at last it returns.
//! Each time, a small write must commit within a multiple of the delays. Its client repeats it
//! after a timeout. The checks of safety run as in any other trial.

use super::{FIRST_DIRECT_REQUEST, World};
use crate::replica::{ClientId, Input};
use crate::sim::env::bandwidth::Bandwidth;
use crate::sim::env::disk::{DiskFault, Symptom};
use crate::sim::env::timing::Timing;
use crate::sim::rng::Rng;
use crate::sim::workload::context::Request;
use crate::sim::{MILLISECOND, Report, SECOND, Settings, layout};
use crate::tree::{Command, Ino, NewNode, Write, WritePosition};

/// What a small write may take on the fastest hardware: a few ticks.
const BASE: u64 = 2 * SECOND;
/// Beside large writes, it may take this many syncs and transfers of one large write more. It
/// waits behind them all, on their way to the leader and from there.
const SYNCS_BESIDE_LARGE: u64 = 4;
const TRANSFERS_BESIDE_LARGE: u64 = 2 * LARGE_WRITES as u64;
/// After the leader's end, it may take this many syncs more, and twice [`BASE`]. That allows for
/// failed elections, and for a new session.
const SYNCS_AFTER_CRASH: u64 = 20;

const LARGE_WRITES: usize = 4;
const LARGE_BYTES: u64 = 250_000;
const FILE: &str = "large";
/// In bytes per second: 1 Mbit/s, 10 Mbit/s and 1 Gbit/s.
const RATES: [u64; 3] = [125_000, 1_250_000, 125_000_000];
const SYNCS_MS: [u64; 6] = [0, 0, 150, 600, 2000, 5000];

/// The delays of the slowest host, in nanoseconds.
#[derive(Debug)]
struct Delays {
    /// One sync and one round trip.
    sync: u64,
    /// The time in which a leader sends one large write to all followers.
    transfer: u64,
}

struct Trial {
    world: World,
    last_request: u64,
}

/// Runs the slow trial for `seed`.
pub fn run_slow_trial(seed: u64, keep_trace: bool) -> Report {
    let replicas = if seed.is_multiple_of(3) { 5 } else { 3 };
    let settings = Settings {
        replicas,
        clients: 0,
        length: u64::MAX,
        snapshot_every: u64::MAX / 2,
        keep_trace,
        ..Settings::default()
    };

    let mut trial =
        Trial { world: World::new(seed, &settings), last_request: FIRST_DIRECT_REQUEST };
    if let Err(violation) = trial.play() {
        trial.world.checker.violation(trial.world.now, violation);
    }
    trial.world.report(seed)
}

impl Trial {
    fn play(&mut self) -> Result<(), String> {
        self.start();
        self.write_small(0, FILE, 5 * SECOND)?;
        let delays = self.slow_down();
        let hosts = self.world.hosts.len();

        let writer = self.world.rng.below(hosts);
        self.write_large(writer);
        let limit =
            BASE + SYNCS_BESIDE_LARGE * delays.sync + TRANSFERS_BESIDE_LARGE * delays.transfer;
        let host = self.world.rng.below(hosts);
        self.write_small(host, "beside large writes", limit)?;

        // Every replica gets the rest. One that is behind could not form a quorum before that.
        let rest = Timing::DEFAULT.op_timeout + 2 * delays.transfer;
        let until = self.world.now + rest + LARGE_WRITES as u64 * delays.transfer;
        self.world.run_until(self.world.now + rest);
        while self.world.now < until && !self.world.has_converged() {
            self.world.run_until(self.world.now + SECOND);
        }

        let leader = (0..hosts).find(|host| self.world.is_newest_leader(*host));
        let leader = leader.ok_or("the large writes have cost the cluster its leader")?;
        let limit = 2 * BASE + SYNCS_AFTER_CRASH * delays.sync;
        self.world.cut_power(leader);
        self.world.bandwidth.iter_mut().for_each(|links| links.drop_unsent(leader));
        self.write_small((leader + 1) % hosts, "after the leader's end", limit)?;

        self.world.start(leader);
        self.write_small(leader, "after a start", limit + Timing::DEFAULT.session_timeout)
    }

    /// Starts the cluster on fast hardware.
    fn start(&mut self) {
        let world = &mut self.world;
        let latency = world.rng.one_of([0, MILLISECOND, 50 * MILLISECOND]);
        world.bandwidth = Some(Bandwidth::new(vec![RATES[2]; world.hosts.len()], latency));
        // No host falls back to an older version.
        world.faults_ended = true;

        for host in 0..world.hosts.len() {
            world.hosts[host].timing = Timing::DEFAULT;
            world.start(host);
        }
        world.run_until(5 * SECOND);
    }

    /// Gives all hosts the same disk or each its own, and likewise for the links.
    fn slow_down(&mut self) -> Delays {
        let World { rng, hosts, bandwidth, trace, now, .. } = &mut self.world;
        let links = bandwidth.as_mut().expect("the trial has started");
        let syncs = draw(rng, hosts.len(), SYNCS_MS);
        links.bytes_per_second = draw(rng, hosts.len(), RATES);
        trace.record(*now, format_args!("syncs {syncs:?}, links {:?}", links.bytes_per_second));

        for (host, sync) in hosts.iter_mut().zip(&syncs) {
            let symptom = Symptom::Slow(sync * MILLISECOND);
            host.disk_fault = Some(DiskFault { symptom, until: u64::MAX });
        }

        let sync = syncs.iter().max().expect("there are hosts") * MILLISECOND;
        let rate = links.bytes_per_second.iter().min().expect("there are hosts");
        let followers = hosts.len() as u64 - 1;
        Delays { sync: sync + 2 * links.latency, transfer: followers * LARGE_BYTES * SECOND / rate }
    }

    /// Submits the large writes as a mount does. They may time out.
    fn write_large(&mut self, host: usize) {
        let now = self.world.hosts[host].read_clock(self.world.now);
        let running = self.world.hosts[host].running.as_mut().expect("every host runs");
        let session = running.replica.session(ClientId::OWN).expect("every host has a session");
        let ino = layout::find(&running.tree, FILE).expect("every mount shows the file");

        for _ in 0..LARGE_WRITES {
            let data = vec![7; LARGE_BYTES as usize].into();
            let write = Write { ino, place: WritePosition::At(0), data, clear_set_id: false };
            let command = Command::Write(write);

            self.last_request += 1;
            running.replica.step(now, Input::Submit { id: self.last_request, session, command });
        }
        self.world.drain_effects(host);
        self.world.run_until(self.world.now + 500 * MILLISECOND);
    }

    /// Creates the file `name` through `host`. Fails unless that is committed within `limit`.
    fn write_small(&mut self, host: usize, name: &str, limit: u64) -> Result<(), String> {
        let began = self.world.now;
        let mut request = None;

        while !self.is_committed(name) {
            if self.world.now > began + limit {
                return Err(format!("h{host} writes nothing in {} ms {name}", limit / MILLISECOND));
            }

            if request.is_none_or(|id| self.world.answers.remove(&id).is_some()) {
                self.last_request += 1;
                request = Some(self.last_request);
                let create = layout::make(Ino::ROOT, name.as_bytes(), NewNode::File);
                self.world.submit_request(host, self.last_request, Request::Change(None, create));
            }
            self.world.run_until(self.world.now + 50 * MILLISECOND);
        }

        let share = 100 * (self.world.now - began) / limit;
        self.world.trace.record(self.world.now, format_args!("took {share} % of its time {name}"));
        self.world.run_until(self.world.now + SECOND);
        Ok(())
    }

    fn is_committed(&self, name: &str) -> bool {
        let mut running = self.world.hosts.iter().filter_map(|host| host.running.as_ref());
        running.any(|running| layout::find(&running.tree, name).is_some())
    }
}

/// Returns one of `choices` for each host. Half of the time, all get the same.
fn draw<const N: usize>(rng: &mut Rng, hosts: usize, choices: [u64; N]) -> Vec<u64> {
    let shared = rng.chance(500).then(|| rng.one_of(choices));
    (0..hosts).map(|_| shared.unwrap_or_else(|| rng.one_of(choices))).collect()
}
