//! Finds the misuses of locks that keepfs cannot prevent, for the log and the status.
//!
//! The kernel keeps an `flock` on a directory to itself. And a lock belongs to an inode, so a new
//! file under the same name has another.

use crate::cluster::health::HostFacts;
use crate::cluster::health::paths::{full_path, public_path};
use crate::cluster::health::unsafe_locks::{Hazard, LockHolder, UnsafeLock};
use crate::mount::MountCore;
use crate::procfs::local_locks::{self, LocalLock};
use crate::tree::{Ino, Kind, LockMode, LockView, Tree};
use crate::util::escape;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The most displaced files that are remembered, and the most findings of each kind.
const DISPLACED_MAX: usize = 256;
const FINDINGS_MAX: usize = 16;
/// Reading `/proc/locks` delays every lock of the host, so this many times as long a rest follows.
const REST_FACTOR: u32 = 50;
const REST_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct LockHazards {
    /// The former paths of the files that have lost a name while they were locked.
    displaced: Mutex<BTreeMap<Ino, Vec<u8>>>,
    replaced: Findings,
    directories: Findings,
    next_scan: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct Findings(Mutex<Vec<UnsafeLock>>);

/// A hazard as the status and as the log names it.
struct Finding {
    public: UnsafeLock,
    full_path: String,
}

impl Finding {
    fn new(tree: &Tree, ino: Ino, hazard: Hazard) -> Finding {
        let public = UnsafeLock { path: public_path(tree, ino), hazard };
        Finding { public, full_path: full_path(tree, ino) }
    }
}

impl Findings {
    /// Replaces the findings, and logs those that are new.
    fn update(&self, found: impl Iterator<Item = Finding>) {
        let found = Vec::from_iter(found.take(FINDINGS_MAX));
        let current = found.iter().map(|finding| finding.public.clone()).collect();
        let known = std::mem::replace(&mut *self.0.lock(), current);

        for finding in found.into_iter().filter(|finding| !known.contains(&finding.public)) {
            let lock = UnsafeLock { path: finding.full_path, ..finding.public };
            log::warn!("{}; {}", escape::line(&lock), lock.remedy());
        }
    }
}

impl LockHazards {
    /// Adds the findings, unless another mount of this daemon has.
    pub fn report(&self, facts: &mut HostFacts) {
        for findings in [&self.replaced, &self.directories] {
            let mut new = findings.0.lock().clone();
            new.retain(|lock| !facts.unsafe_locks.contains(lock));
            facts.unsafe_locks.extend(new);
        }
    }
}

impl MountCore {
    /// Notes that `name` no longer leads to `ino`.
    pub(super) fn note_displaced(&self, parent: Ino, name: &[u8], ino: Ino) {
        let tree = self.cluster.tree();
        let Some(directory) = tree.lock_holder(ino).and_then(|_| tree.path(parent)) else { return };
        drop(tree);

        let mut displaced = self.lock_hazards.displaced.lock();
        if displaced.len() < DISPLACED_MAX {
            // An editor renames the file before it removes it.
            displaced.entry(ino).or_insert([&directory, name].join(&b'/'));
        }
    }

    /// Renews all findings. May block.
    pub(super) fn find_lock_hazards(&self) {
        self.find_replaced_locks();

        let began = Instant::now();
        let is_due = *self.lock_hazards.next_scan.lock() <= Some(began);
        let Some(device) = self.channel.device.get().filter(|_| is_due) else { return };
        let local = local_locks::on(device);
        let rest = REST_MAX.min(began.elapsed() * REST_FACTOR);
        *self.lock_hazards.next_scan.lock() = Some(began + rest);

        self.lock_hazards.directories.update(local.iter().filter_map(|&LocalLock { pid, ino }| {
            let tree = self.cluster.tree();
            let ino = self.view.ino(fuser::INodeNo(ino));
            tree.attributes(ino).filter(|it| it.kind == Kind::Directory)?;
            Some(Finding::new(&tree, ino, Hazard::Directory { pid }))
        }));
    }

    /// Compares the locks of the displaced files with those of their successors. Call it at each
    /// grant too, so that a short one is logged.
    pub(super) fn find_replaced_locks(&self) {
        let mut displaced = self.lock_hazards.displaced.lock();
        displaced.retain(|ino, _| self.cluster.tree().lock_holder(*ino).is_some());

        let found = displaced.iter().map(|(ino, path)| replaced(&self.cluster.tree(), *ino, path));
        self.lock_hazards.replaced.update(found.flatten());
    }
}

fn replaced(tree: &Tree, former: Ino, path: &[u8]) -> Option<Finding> {
    let current = tree.at_path(path).filter(|ino| *ino != former)?;
    let old = tree.lock_holder(former)?;
    let new = tree.lock_holder(current)?;

    let is_same_process = old.session == new.session && old.pid == new.pid;
    if is_same_process || old.mode == LockMode::Shared && new.mode == LockMode::Shared {
        return None;
    }

    let holder = |lock: LockView| {
        let host = tree.host_or_address(lock.session).unwrap_or_default();
        LockHolder { host: String::from_utf8_lossy(host).into_owned(), pid: lock.pid }
    };
    Some(Finding::new(tree, current, Hazard::Replaced { old: holder(old), new: holder(new) }))
}
