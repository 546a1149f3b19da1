//! Plain reads on an observer's mount. Each must show every write that had returned when it began,
//! unless the mount is offline.

use super::{Daemon, Turn};
use crate::cluster::Answer;
use crate::cluster::health::HostFacts;
use crate::cluster::mount_host::HostedMount;
use crate::observer::shared::Job;
use crate::session::read_lease::{Admission, Barrier, LeaseState, Scope};
use crate::sim::check::PathWrite;
use crate::sim::rng::Rng;
use crate::sim::{MILLISECOND, layout};
use crate::tree::{Ino, LockView, Zxid};
use crossbeam_channel::Receiver;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The turns per thousand that begin a read. The lease lapses now and then.
const READ_PERMILLE: u64 = 400;
/// The reads per thousand that may pick a file which is not cached.
const NEW_FILE_PERMILLE: u64 = 100;
/// The turns per thousand that also begin a read of the current release, by its path.
const PATH_PERMILLE: u64 = 500;

pub(super) struct Reads {
    lease: LeaseState,
    revocation: Arc<Revocation>,
    sent: Option<SentBarrier>,
    /// The longest time that an invalidation takes.
    delay: u64,
    invalidations: VecDeque<Invalidation>,
    visible: Zxid,
    /// The index at which the kernel has loaded each file.
    cached: BTreeMap<Ino, Zxid>,
    /// The inodes that the kernel has last found on the path to the current release.
    cached_path: Vec<Ino>,
    waiting: Vec<Read>,
    /// Whether a barrier has succeeded since the host last took this flag.
    pub has_passed_barrier: bool,
}

struct SentBarrier {
    barrier: Barrier,
    answer: Receiver<Answer>,
}

struct Invalidation {
    zxid: Zxid,
    ends_at: u64,
    /// The last barrier that waits for it.
    barrier: Option<Barrier>,
}

struct Read {
    file: Ino,
    /// The file's last write that had returned.
    expected: Zxid,
    /// Whether it reads the current release, which was `file` at that write.
    is_by_path: bool,
    since: u64,
    /// Set while the replica learns of the file.
    registration: Option<Receiver<Answer>>,
}

#[derive(Default)]
struct Revocation(AtomicBool);

impl HostedMount for Revocation {
    fn revoke_read_lease(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn is_ready(&self) -> bool {
        true
    }

    fn report(&self, _: &mut HostFacts) {}

    fn name_holders(&self, _: &mut [LockView]) {}
}

impl Reads {
    pub fn new(daemon: &Daemon, local: u64, rng: &mut Rng) -> Reads {
        let revocation = Arc::new(Revocation::default());
        daemon.shared.metrics.host.mounts.add(Arc::<Revocation>::downgrade(&revocation));

        Reads {
            lease: LeaseState::new(daemon.shared.config.op_timeout.as_nanos() as u64, local),
            revocation,
            sent: None,
            delay: if rng.chance(100) { 400 * MILLISECOND } else { MILLISECOND },
            invalidations: VecDeque::new(),
            visible: 0,
            cached: BTreeMap::new(),
            cached_path: Vec::new(),
            waiting: Vec::new(),
            has_passed_barrier: false,
        }
    }

    /// May begin a read. Under a lease, the kernel answers it from its cache without the daemon.
    pub fn begin(&mut self, local: u64, turn: &mut Turn<'_>) {
        if !turn.rng.chance(READ_PERMILLE) {
            return;
        }

        let since = local - 1;
        if let Some(PathWrite { at, file, .. }) = turn.checker.last_path_write
            && turn.rng.chance(PATH_PERMILLE)
        {
            let read = Read { file, expected: at, is_by_path: true, since, registration: None };
            self.waiting.push(read);
        }

        let takes_any = self.cached.is_empty() || turn.rng.chance(NEW_FILE_PERMILLE);
        let files = if takes_any { &turn.checker.last_returned } else { &self.cached };
        let Some(&file) = turn.rng.pick(&Vec::from_iter(files.keys().copied())) else { return };
        let expected = turn.checker.last_returned.get(&file).copied().unwrap_or(0);
        let read = Read { file, expected, is_by_path: false, since, registration: None };

        self.lease.used_at = local;
        if self.cached.contains_key(&file) && self.lease.left(local) > 0 {
            self.check(&read, turn);
        } else {
            self.waiting.push(read);
        }
    }

    pub fn serves_stale(&self, at: Zxid, file: Ino, local: u64) -> bool {
        let is_old = |loaded: &Zxid| self.visible.max(*loaded) < at;
        self.lease.left(local) > 0 && self.cached.get(&file).is_some_and(is_old)
    }

    pub fn leased_until(&self, local: u64) -> u64 {
        local + self.lease.left(local)
    }

    /// Returns the path that the kernel follows without asking, which may be empty.
    pub fn leased_path(&self, local: u64) -> &[Ino] {
        if self.lease.left(local) > 0 { &self.cached_path } else { &[] }
    }

    pub fn invalidate(&mut self, zxid: Zxid, turn: &mut Turn<'_>) {
        let ends_at = turn.now + turn.rng.between(self.delay / 10, self.delay);
        self.invalidations.push_back(Invalidation { zxid, ends_at, barrier: None });
    }

    pub fn next_invalidation(&self) -> Option<u64> {
        self.invalidations.front().map(|invalidation| invalidation.ends_at)
    }

    /// Refreshes a cached file after this host's own write to it.
    pub fn load(&mut self, file: Ino, daemon: &Daemon) {
        self.cached.entry(file).and_modify(|at| *at = daemon.shared.tree.read().zxid());
    }

    pub fn is_settled(&self) -> bool {
        self.waiting.is_empty() && !self.lease.is_offline
    }

    /// Does what the mount's threads do after a step of the driver.
    pub fn advance(&mut self, daemon: &Daemon, local: u64, turn: &mut Turn<'_>) {
        if self.revocation.0.swap(false, Ordering::Relaxed) {
            self.lease.revoke(local);
        }
        self.take_barrier_answer(local);
        self.lease.tick(daemon.shared.seen.lock().status.quorum, local);

        let ended = self.invalidations.iter().take_while(|it| it.ends_at <= turn.now).count();
        for Invalidation { zxid, barrier, .. } in self.invalidations.drain(..ended) {
            self.visible = zxid;
            daemon.shared.made_visible(zxid);
            barrier.into_iter().for_each(|barrier| self.lease.on_visible(barrier, local));
        }

        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain_mut(|read| !self.serve(read, daemon, local, turn));
        self.waiting = waiting;

        let unserved = self.waiting.iter().filter(|read| read.registration.is_none());
        if let Some(barrier) = self.lease.next_barrier(unserved.map(|it| it.since).max(), local) {
            let answer = daemon.ask(|done| Job::Barrier { done, is_lease: barrier.is_lease });
            self.sent = Some(SentBarrier { barrier, answer });
        }
    }

    fn take_barrier_answer(&mut self, local: u64) {
        let Some(sent) = self.sent.take_if(|sent| !sent.answer.is_empty()) else { return };
        if let Ok(Err(failure)) = sent.answer.try_recv() {
            return self.lease.on_failure(failure, local);
        }

        self.has_passed_barrier = true;
        self.lease.on_applied(sent.barrier);
        match self.invalidations.back_mut() {
            Some(last) => last.barrier = Some(sent.barrier),
            None => self.lease.on_visible(sent.barrier, local),
        }
    }

    /// Returns whether the read is answered.
    fn serve(&mut self, read: &mut Read, daemon: &Daemon, local: u64, turn: &mut Turn<'_>) -> bool {
        read.registration.take_if(|answer| !answer.is_empty());
        if read.registration.is_some() {
            return false;
        }

        let Some(admission) = self.lease.admit(Scope::Cache, read.since, local) else {
            return false;
        };

        let tree = daemon.shared.tree.read();
        let path = match read.is_by_path {
            true => layout::current_release(&tree),
            false => Some(vec![read.file]),
        };
        let mut path =
            path.unwrap_or_else(|| Vec::from_iter(layout::find(&tree, layout::RELEASES)));
        if let Some(&ino) = path.iter().find(|ino| !daemon.shared.interest.admits(**ino)) {
            let inos = vec![ino];
            read.registration = Some(daemon.ask(|done| Job::RegisterInterest { inos, done }));
            return false;
        }

        if read.is_by_path {
            self.cached_path.clone_from(&path);
        }

        let is_current = admission == Admission::Current;
        if path.pop() == Some(read.file) {
            self.cached.entry(read.file).or_insert(tree.zxid());
            if is_current {
                self.check(read, turn);
            }
        } else if is_current && tree.zxid() < read.expected {
            turn.violation(&format!("follows an old name, past the write at {}", read.expected));
        }
        true
    }

    fn check(&self, read: &Read, turn: &mut Turn<'_>) {
        let shown = self.visible.max(self.cached[&read.file]);
        turn.counts.looks += 1;

        if shown < read.expected {
            turn.violation(&format!("reads as of {shown}, without the write at {}", read.expected));
        }
    }
}
