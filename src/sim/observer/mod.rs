//! A simulated observer host: the real driver, below a model of its mount and of a job that locks.

mod job;
mod reads;

use super::check::mutual_exclusion::Lease;
use super::check::{Checker, PathWrite};
use super::env::clock::Clock;
use super::env::connection::Delay;
use super::env::timing::Timing;
use super::host::program;
use super::rng::Rng;
use super::{Counts, WORK_IN_ONE_ENTRY, layout};
use crate::cluster::feed::Reader;
use crate::cluster::kept_session::KeptSession;
use crate::cluster::{Answer, Done, Event};
use crate::error::Error;
use crate::observer::driver::Driver;
use crate::observer::shared::{Job, Shared};
use crate::observer::{ObserverConfig, ObserverKind};
use crate::peers::identity::{
    Credentials, JoinerKey, Keyring, MountCertificate, Role, Secret, Subject, Token,
};
use crate::replica::clients::observers::Observer as Identity;
use crate::session::{Client, observer_name};
use crate::tree::{Command, Ino, Level, Proposal, ReplicaId, SessionId, Tree, Zxid};
use crossbeam_channel::{Receiver, bounded};
use job::LockJob;
use reads::Reads;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// The number by which the checker and the network know the first observer.
pub(super) const FIRST_HOST: usize = 1000;

/// All observers share it. Nothing in a run depends on its random key.
static CERTIFICATE: LazyLock<Arc<MountCertificate>> =
    LazyLock::new(|| Arc::new(certificate().expect("a certificate can be issued")));

pub(super) struct ObserverHost {
    number: usize,
    clock: Clock,
    pub daemon: Daemon,
    /// Until this simulated time, only the kernel and the programs run.
    pub paused_until: u64,
    /// Whether another daemon starts after the pause.
    pub has_crashed: bool,
    /// Whether its job makes releases current. Two such hosts would undo each other's renames.
    pub renames: bool,
    /// The end of the last lease under which `current` could be looked up before the job's rename,
    /// on its own clock. A name's TTL ends with that lease.
    old_name_until: u64,
    /// The tree that the next daemon finds in its cache.
    cache: Option<Tree>,
    /// Whether the daemon's tree has entries that the cluster never had.
    is_diverged: bool,
    /// The simulated time until which no packet passes.
    pub cut_until: u64,
    /// The delays of its requests and of its updates, on any connection.
    pub slow: [Option<Delay>; 2],
    kept: Option<KeptSession>,
    reads: Reads,
    job: LockJob,
}

/// The state that a crash destroys.
pub(super) struct Daemon {
    pub shared: Arc<Shared>,
    driver: Driver,
    feed: Reader,
}

/// What the simulator lends a host for one step.
pub(super) struct Turn<'a> {
    /// The host's number in the checker.
    pub host: usize,
    /// The simulated time.
    pub now: u64,
    pub rng: &'a mut Rng,
    pub checker: &'a mut Checker,
    pub counts: &'a mut Counts,
}

impl Turn<'_> {
    fn violation(&mut self, what: &str) {
        self.checker.violation(self.now, format!("h{} {what}", self.host));
    }
}

/// Returns the names under which an observer opens its sessions.
pub(super) fn identity(number: usize) -> Identity {
    Identity {
        host: format!("o{number}").as_bytes().into(),
        client: observer_name(number as u64, None),
    }
}

impl ObserverHost {
    pub fn new(number: usize, rng: &mut Rng) -> ObserverHost {
        let clock = Clock::new(rng);
        let local = clock.read(0).monotonic;
        let daemon = Daemon::start(number, None, Tree::default(), local, rng);
        let reads = Reads::new(&daemon, local, rng);

        ObserverHost {
            number,
            clock,
            daemon,
            paused_until: 0,
            has_crashed: false,
            renames: false,
            old_name_until: 0,
            cache: None,
            is_diverged: false,
            cut_until: 0,
            slow: [None; 2],
            kept: None,
            reads,
            job: LockJob::default(),
        }
    }

    /// Lets the programs begin their next calls.
    pub fn run_programs(&mut self, turn: &mut Turn<'_>) {
        let local = self.clock.read(turn.now).monotonic;

        self.reads.begin(local, turn);
        self.job.act(&self.daemon, local, self.renames, turn);
    }

    /// Gives the next daemon a cache with entries that the cluster does not have, as if its
    /// replicas had been set back. Returns `false` for a projection.
    pub fn diverge_cache(&mut self, rng: &mut Rng) -> bool {
        let mut tree = self.daemon.shared.tree.read().clone();
        if tree.is_projection() || tree.zxid() == 0 {
            return false;
        }

        let command = Command::OpenSession {
            host: b"lost"[..].into(),
            client: b""[..].into(),
            replica: ReplicaId(1),
            nonce: rng.next(),
            timeout_ms: 1000,
            seen: tree.zxid(),
        };
        let proposal = Proposal { session: SessionId::NONE, sequence: 0, acknowledged: 0, command };
        tree.apply(tree.zxid() + 1, tree.stamp(), &proposal);
        tree.skip(tree.zxid() + rng.one_of([0, 10, 100_000]));

        self.cache = Some(tree);
        true
    }

    /// Runs the daemon until it has nothing to do, unless it is paused.
    pub fn run_daemon(&mut self, turn: &mut Turn<'_>) {
        if turn.now < self.paused_until {
            return;
        }

        let local = self.clock.read(turn.now).monotonic;
        if std::mem::take(&mut self.has_crashed) {
            self.is_diverged = self.cache.is_some();
            let tree = self.cache.take().unwrap_or_default();
            self.daemon = Daemon::start(self.number, self.kept, tree, local, turn.rng);
            self.reads = Reads::new(&self.daemon, local, turn.rng);
        }

        loop {
            self.daemon.step(local);
            self.note_session_lease(local, turn);
            self.read_feed(local, turn);
            if let Some(file) = self.job.take_answer(&self.daemon, local, turn) {
                self.reads.load(file, &self.daemon);
            }
            self.reads.advance(&self.daemon, local, turn);
            self.renew_old_name(local);
            if std::mem::take(&mut self.reads.has_passed_barrier) && self.is_diverged {
                turn.violation("passes a barrier with a history that is not the cluster's");
            }

            if self.daemon.shared.inbox.is_empty() {
                break;
            }
        }

        if let Err(error) = self.daemon.shared.check() {
            if !self.is_diverged {
                turn.violation(&format!("fails: {error}"));
            }
            // Its operator empties the cache.
            self.has_crashed = true;
        }
    }

    fn renew_old_name(&mut self, local: u64) {
        let is_applied = self.job.switching_to.is_some_and(|release| {
            let path = layout::current_release(&self.daemon.shared.tree.read());
            path.is_some_and(|path| path[1] == release)
        });

        if !is_applied {
            self.old_name_until = self.old_name_until.max(self.reads.leased_until(local));
        }
    }

    /// Returns whether its kernel would miss `write` on the path to the current release.
    pub fn follows_old_name(&self, write: PathWrite, now: u64) -> bool {
        let local = self.clock.read(now).monotonic;
        let path = self.reads.leased_path(local);
        let tree = self.daemon.shared.tree.read();
        let is_behind = tree.zxid() < write.at
            && path.last() != Some(&write.file)
            && layout::current_release(&tree).is_some_and(|current| current == path);

        // A kernel learns of its own rename from the reply.
        let has_old_name = !path.is_empty() && local < self.old_name_until;
        is_behind || has_old_name && self.job.switching_to == Some(write.release)
    }

    fn note_session_lease(&self, local: u64, turn: &mut Turn<'_>) {
        let lease = &self.daemon.shared.lease;
        let Some(session) = lease.session_at(local) else {
            return turn.checker.locks.end_lease(turn.now, turn.host);
        };

        let until = self.clock.time_of(lease.deadline());
        turn.checker.renew_lease(turn.now, turn.host, Lease { session, until });
    }

    /// Returns whether its kernel would answer a read of `file` without the write at `at`.
    pub fn serves_stale(&self, at: Zxid, file: Ino, now: u64) -> bool {
        self.reads.serves_stale(at, file, self.clock.read(now).monotonic)
    }

    fn read_feed(&mut self, local: u64, turn: &mut Turn<'_>) {
        while let Ok(event) = self.daemon.feed.next(Some(Instant::now())) {
            match event {
                Event::Batch(batch) => {
                    let tree = self.daemon.shared.tree.read();
                    self.is_diverged &= !batch.reset;
                    if !tree.is_projection() && !self.is_diverged {
                        turn.checker.compare_digest(
                            turn.now,
                            turn.host,
                            tree.zxid(),
                            tree.digest(),
                        );
                    }
                    self.reads.invalidate(batch.last, turn);
                }
                Event::SessionOpened(_) => {
                    let (reply, kept) = bounded(1);
                    self.daemon.driver.handle_all(&mut vec![Job::KeepSession { reply }], local);
                    self.kept = kept.try_recv().expect("the driver answers at once");
                }
                Event::SessionLost(_) | Event::Stopping => {}
            }
        }
    }

    /// Returns the simulated time at which the next invalidation ends.
    pub fn wakes_at(&self) -> Option<u64> {
        self.reads.next_invalidation()
    }

    /// Returns whether it has a session, and no call waits.
    pub fn has_recovered(&self, now: u64) -> bool {
        let session = self.daemon.shared.lease.session_at(self.clock.read(now).monotonic);
        session.is_some() && self.reads.is_settled() && !self.job.is_waiting()
    }
}

impl Daemon {
    fn start(
        number: usize,
        kept: Option<KeptSession>,
        mut tree: Tree,
        local: u64,
        rng: &mut Rng,
    ) -> Daemon {
        let timing = Timing::draw(rng);
        let config = ObserverConfig {
            certificate: Arc::clone(&CERTIFICATE),
            replicas: Vec::new(),
            program: program(Level::MAX),
            guest: ObserverKind::Mount,
            op_timeout: Duration::from_nanos(timing.op_timeout),
            session_timeout: Duration::from_nanos(timing.session_timeout),
            visibility_timeout: Duration::from_nanos(timing.visibility_timeout),
            cache: None,
            feeds: None,
            data: Default::default(),
        };
        tree.limit_work(WORK_IN_ONE_ENTRY);
        let shared = Arc::new(Shared::new(config, tree));

        let names = identity(number);
        let mut client = Client::new(names.host, names.client, timing.session_timeout, rng.next());
        if let Some(kept) = kept {
            client.resume(kept);
        }

        let mut driver = Driver::new(Arc::clone(&shared), client, local);
        let (reader, feed) = bounded(1);
        driver.handle_all(
            &mut vec![Job::Subscribe { audience: None, reader }, Job::OutlastLease],
            local,
        );
        Daemon { shared, driver, feed: feed.try_recv().expect("the driver answers at once") }
    }

    fn step(&mut self, local: u64) {
        let mut jobs = Vec::new();
        self.shared.inbox.look(&mut jobs, false);

        self.driver.handle_all(&mut jobs, local);
        self.driver.advance(local);
    }

    /// Queues a job, and returns where its answer will arrive.
    fn ask(&self, job: impl FnOnce(Done) -> Job) -> Receiver<Answer> {
        let (sender, answer) = bounded(1);
        self.shared.send_job(job(Box::new(move |answer| _ = sender.send(answer))));
        answer
    }
}

fn certificate() -> Result<MountCertificate, Error> {
    let subject = Subject { role: Role::Replica, name: "h0".into(), incarnation: 1, cluster: None };
    let keyring = Keyring::new(Secret::generate()?, None);
    let token = Token::new(&keyring, Vec::new(), Role::Mount)?;
    let issuer = Credentials::new(keyring, subject)?;

    let key = JoinerKey::generate()?;
    let request = key.request(&token.sealed, "observer")?;
    MountCertificate::new(&key, issuer.certify_mount(1, "observer", &request)?)
}
