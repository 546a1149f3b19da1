//! A simulated host: a disk and clocks that survive crashes, and a replica process that does not.

use super::MILLISECOND;
use super::check::rounds::Rounds;
use super::env::clock::Clock;
use super::env::disk::{Disk, DiskFault, Snapshot};
use super::env::mounts::Mount;
use super::env::timing::Timing;
use super::process::{Running, Ticker};
use super::rng::Rng;
use crate::replica::{ClientId, Input, LogBounds, Moment, Replica, ReplicaConfig};
use crate::session::KeptSession;
use crate::tree::{
    BASE_LEVEL, Incarnation, Level, Member, NameKey, Program, ReplicaId, Tree, TreeLimits,
};
use raft::eraftpb::Entry;
use std::collections::BTreeMap;

/// Small enough that a host that is down for a second may need a snapshot.
const LOG: LogBounds =
    LogBounds { window_bytes: 8 << 10, window_entries: 64, tail_bytes: 1 << 20, tail_entries: 32 };
const CLUSTER: u128 = 0x5157;
const LIMITS: TreeLimits =
    TreeLimits { file_bytes: 1 << 20, tree_bytes: 64 << 20, inodes: 1 << 16 };

pub(super) struct Host {
    pub id: ReplicaId,
    pub name: String,
    /// The id of its data directory.
    pub incarnation: Incarnation,
    /// The version that it runs.
    pub program: Program,
    /// The level of a version that is installed, and runs from its next start.
    pub upgrade: Option<Level>,
    /// The incarnations of initial members that it has seen and stored.
    pub seen_incarnations: BTreeMap<ReplicaId, Incarnation>,
    pub disk: Disk,
    pub disk_fault: Option<DiskFault>,
    /// The disks that it had before a loss or a rollback.
    former_disks: Vec<Disk>,
    pub clock: Clock,
    pub timing: Timing,
    /// The session that its last process has left for the next.
    pub kept: Option<KeptSession>,
    /// Whether its last process ended without an orderly stop.
    pub has_crashed: bool,
    /// The mounts of its former processes, which the kernel may still answer from its cache.
    pub former_mounts: Vec<Mount>,
    /// Incremented at each start and crash, which invalidates the old process's events.
    pub boot: u64,
    /// The simulated time until which the process is paused.
    pub paused_until: u64,
    /// The start and the end of the latest pause.
    pub last_pause: std::ops::Range<u64>,
    /// Whether the process only waits for its end, and handles nothing.
    pub is_asleep: bool,
    /// Whether the host's clients keep running while its replica is paused.
    pub clients_run: bool,
    pub running: Option<Running>,
    /// Whether its removal was requested. The request may not have succeeded.
    pub leaving: bool,
    /// Whether it has lost data and must be removed.
    pub lost_data: bool,
    /// Whether it runs on a rolled-back disk and has not finished recovery.
    pub recovering: bool,
    /// Whether its disk was ever rolled back.
    pub was_rolled_back: bool,
    /// An earlier copy of its disk, for a later rollback.
    pub copy: Option<Disk>,
    /// Whether it has left the cluster. It does not start again.
    pub left: bool,
}

/// Returns a version that supports `level`.
pub(super) fn program(level: Level) -> Program {
    Program { level, version: format!("0.{level}.0") }
}

impl Host {
    pub fn new(index: usize, id: ReplicaId, rng: &mut Rng) -> Host {
        Host {
            id,
            name: name_of(index),
            incarnation: incarnation_of(index),
            program: program(BASE_LEVEL),
            upgrade: None,
            seen_incarnations: BTreeMap::new(),
            disk: Disk::default(),
            disk_fault: None,
            former_disks: Vec::new(),
            clock: Clock::new(rng),
            timing: Timing::draw(rng),
            kept: None,
            has_crashed: false,
            former_mounts: Vec::new(),
            is_asleep: false,
            boot: 0,
            paused_until: 0,
            last_pause: 0..0,
            clients_run: false,
            running: None,
            leaving: false,
            lost_data: false,
            recovering: false,
            was_rolled_back: false,
            copy: None,
            left: false,
        }
    }

    pub fn read_clock(&self, now: u64) -> Moment {
        self.clock.read(now)
    }

    /// Starts a replica from the disk. `founders` is the number of initial members, or 0 for a host
    /// that joins later.
    ///
    /// # Errors
    /// A message if recovery or startup fails, which is expected only for a version that is too
    /// old.
    pub fn start(&mut self, now: u64, founders: usize, rng: &mut Rng) -> Result<(), String> {
        let recovered = self.disk.recover(rng, self.program.level);
        let (recovered, tree, log) =
            recovered.map_err(|error| format!("cannot recover: {error}"))?;
        let snapshot = recovered.snapshot.index;
        let config = self.config(founders, rng);
        let mut replica = Replica::new(config, recovered, log)
            .map_err(|error| format!("cannot start: {error}"))?;
        replica.restored(&tree);

        let moment = self.read_clock(now);
        if self.has_crashed {
            replica.step(moment, Input::InheritReadLeases);
        }
        if let Some(kept) = self.kept {
            replica.resume_session(moment, ClientId::OWN, kept, &tree);
        }
        // A mount does that, and the library's client does not.
        let outlasts = self.kept.is_some() || rng.chance(500);
        replica.step(moment, Input::OutlastLease { client: ClientId::OWN, outlasts });

        let delay = [MILLISECOND / 10, MILLISECOND, 400 * MILLISECOND][rng.below(3)];
        self.running = Some(Running {
            replica,
            tree,
            session: None,
            snapshot,
            snapshotting: false,
            mount: Mount::new(delay, now),
            wakes_at: None,
            ticker: Ticker::default(),
            stop: None,
            is_mounted: true,
            rounds: Rounds::default(),
            barriers: BTreeMap::new(),
            reports_sent_at: BTreeMap::new(),
        });
        self.boot += 1;
        Ok(())
    }

    fn config(&self, founders: usize, rng: &mut Rng) -> ReplicaConfig {
        let founding = founders > 0 && self.disk.is_blank();

        ReplicaConfig {
            id: self.id,
            incarnation: self.incarnation,
            program: self.program.clone(),
            name: self.name.clone(),
            heartbeat: self.timing.heartbeat,
            election_timeout: self.timing.election_timeout,
            session_timeout: self.timing.session_timeout,
            op_timeout: self.timing.op_timeout,
            visibility_timeout: self.timing.visibility_timeout,
            log: LOG,
            seed: rng.next(),
            with_session: true,
            doubtful: self.recovering,
            found: founding.then(|| (CLUSTER, members(founders), LIMITS, NameKey::new([1; 16]))),
        }
    }

    /// Ends the process. The kernel keeps its caches.
    pub fn kill(&mut self, rng: &mut Rng) {
        self.former_mounts.extend(self.running.take().map(|running| running.mount));
        self.boot += 1;
        self.paused_until = 0;
        self.is_asleep = false;
        self.has_crashed = true;
        self.disk.kill(rng);
    }

    /// Drops all state that is not durable.
    pub fn cut_power(&mut self, rng: &mut Rng) {
        self.kill(rng);
        self.former_mounts.clear();
        self.kept = None;
        self.disk.cut_power(rng);
    }

    /// Returns whether `entry` is durable on its disk, or was on a former one.
    pub fn has_stored(&self, entry: &Entry) -> bool {
        self.former_disks.iter().chain([&self.disk]).any(|disk| disk.stores(entry))
    }

    /// Replaces the disk of a stopped host with an empty one. The host must then be removed.
    pub fn lose_disk(&mut self) {
        self.former_disks.push(std::mem::take(&mut self.disk));
        self.seen_incarnations.clear();
        self.copy = None;
        self.incarnation += 1000;
        (self.lost_data, self.leaving) = (true, true);
    }

    /// Replaces the disk of a stopped host with an earlier copy.
    pub fn roll_back(&mut self, copy: Disk) {
        self.former_disks.push(std::mem::replace(&mut self.disk, copy));
        (self.recovering, self.was_rolled_back) = (true, true);
    }

    /// Returns a snapshot of the tree to write, if one is due.
    pub fn take_snapshot(&mut self, every: u64) -> Option<Snapshot> {
        let running = self.running.as_mut()?;
        let mark = running.replica.applied();
        if running.snapshotting || mark.index < running.snapshot + every {
            return None;
        }
        running.snapshotting = true;
        running.snapshot = mark.index;
        Some(Snapshot { mark, bytes: serialize(&running.tree).into() })
    }
}

pub(super) fn serialize(tree: &Tree) -> Vec<u8> {
    let mut bytes = Vec::new();
    tree.write_snapshot(&mut bytes).expect("writing to memory cannot fail");
    bytes
}

/// Returns the replica id of an initial member. The leader assigns the ids of later ones.
pub(super) fn initial_id(index: usize) -> ReplicaId {
    ReplicaId(index as u64 + 1)
}

pub(super) fn name_of(index: usize) -> String {
    format!("h{index}")
}

fn members(founders: usize) -> Vec<Member> {
    let member = |index| Member {
        id: initial_id(index),
        name: name_of(index),
        address: address_of(index),
        learner: false,
        incarnation: 0,
    };
    (0..founders).map(member).collect()
}

/// Returns the incarnation of a host's first data directory.
pub(super) fn incarnation_of(index: usize) -> Incarnation {
    index as u64 + 1
}

pub(super) fn address_of(index: usize) -> String {
    format!("{}:1", name_of(index))
}
