//! Batched release of orphans: unlinked inodes that this session no longer has open.
//!
//! A file that a bind mount refers to is not open, but is kept too, within limits.

use crate::cluster::{Cluster, Failure};
use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::mount::MountCore;
use crate::tree::{Command, Ino, SessionId};
use crate::util::oneshot;
use crate::util::threads::Shutdown;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

/// How long a release waits for others to join its batch.
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// How long an orphan is kept if it was looked up recently, because its OPEN may be in flight.
///
/// The kernel retries an `open` only once after ESTALE. Without this delay, opening a name that is
/// replaced constantly would fail.
pub const OPEN_GRACE: Duration = Duration::from_secs(1);
/// The delay before retrying a release that the cluster could not commit.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval between checks whether a kept file is still referenced.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The most files that a mount keeps although they are not open.
const KEPT_MAX: u64 = 1024;
/// Those files take at most the tree's limits divided by this.
const KEPT_SHARE_DIVISOR: u64 = 16;

/// The queue of the thread that releases orphans. The thread ends with the mount.
#[derive(Default)]
pub struct Orphans {
    queue: OnceLock<Sender<(Instant, Ino)>>,
}

/// Starts the thread. Fails if it cannot be spawned.
pub(in crate::mount) fn start(core: &Arc<MountCore>) -> io::Result<()> {
    let (queue, queued) = unbounded();
    core.orphans.queue.set(queue).expect("a mount starts the thread once");

    let weak = Arc::downgrade(core);
    Ok(core.threads.spawn_blocking("mount-orphans", move || run(&weak, &queued))?)
}

impl Orphans {
    /// Schedules the release of an inode that has lost its last link or, after that, its last
    /// handle.
    ///
    /// The release is skipped if the inode is open when it is due. It is due later if the inode was
    /// `recently_looked_up`.
    pub fn schedule_release(&self, ino: Ino, recently_looked_up: bool) {
        let due = Instant::now() + if recently_looked_up { OPEN_GRACE } else { BATCH_DELAY };
        // Fails once the thread has ended at shutdown. The end of the session then releases
        // everything.
        let _ = self.queue.get().expect("`Mount::new` starts the thread").send((due, ino));
    }
}

/// The unlinked files that stay in the tree because something refers to them.
#[derive(Default)]
struct KeptFiles {
    files: BTreeMap<Ino, KeptFile>,
    bytes: u64,
}

struct KeptFile {
    bytes: u64,
    recheck_at: Instant,
}

impl KeptFiles {
    /// Returns whether to keep an orphan that is due. If so, adds its next check to `waiting`.
    fn keeps(
        &mut self,
        core: &MountCore,
        ino: Ino,
        waiting: &mut BTreeSet<(Instant, Ino)>,
    ) -> bool {
        if let Some(former) = self.files.remove(&ino) {
            self.bytes -= former.bytes;
            waiting.remove(&(former.recheck_at, ino));
        }

        let tree = core.cluster.tree();
        let limits = tree.usage().limits;
        let Some(file) = tree.attributes(ino).filter(|it| it.is_file()) else { return false };
        drop(tree);

        let has_room = (self.files.len() as u64) < KEPT_MAX.min(limits.inodes / KEPT_SHARE_DIVISOR)
            && self.bytes + file.stored <= limits.tree_bytes / KEPT_SHARE_DIVISOR;
        if !has_room || !core.is_referenced(ino) {
            return false;
        }

        let recheck_at = Instant::now() + RECHECK_INTERVAL;
        self.files.insert(ino, KeptFile { bytes: file.stored, recheck_at });
        self.bytes += file.stored;
        waiting.insert((recheck_at, ino));
        true
    }
}

fn run(core: &Weak<MountCore>, queued: &Receiver<(Instant, Ino)>) {
    let mut waiting = BTreeSet::new();
    let mut kept = KeptFiles::default();

    while receive_until_due(queued, &mut waiting) {
        let Some(core) = core.upgrade() else { return };
        let mut inodes = take_due(&mut waiting, Instant::now());
        inodes.retain(|ino| !kept.keeps(&core, *ino, &mut waiting));
        inodes.retain(|ino| {
            core.cluster.tree().attributes(*ino).is_some() && core.handles.try_release(*ino)
        });

        // A wait for a quorum must not keep the FUSE connection open.
        let cluster = Arc::clone(&core.cluster);
        let session = core.last_session();
        drop(core);
        if !inodes.is_empty() && !submit_release(&*cluster, session, &inodes) {
            return;
        }
    }
}

/// Receives orphans until the earliest is due. Returns `false` once the mount stops.
fn receive_until_due(
    queued: &Receiver<(Instant, Ino)>,
    waiting: &mut BTreeSet<(Instant, Ino)>,
) -> bool {
    let shutdown = Shutdown::current();
    loop {
        let timeout = match waiting.first() {
            Some((due, _)) => due.saturating_duration_since(Instant::now()),
            None => Duration::MAX,
        };
        if timeout.is_zero() {
            // Under a steady stream of orphans, the queue may never be empty.
            waiting.extend(queued.try_iter().take(queued.len()));
            return true;
        }

        match shutdown.recv_timeout(queued, timeout) {
            Ok(orphan) => drop(waiting.insert(orphan)),
            Err(RecvTimeoutError::Timeout) => return true,
            Err(RecvTimeoutError::Disconnected) => return false,
        }
    }
}

/// Takes the orphans that are due, or will be within [`BATCH_DELAY`].
fn take_due(waiting: &mut BTreeSet<(Instant, Ino)>, now: Instant) -> Vec<Ino> {
    let mut due = Vec::new();
    while let Some((_, ino)) = waiting.first().filter(|(at, _)| *at <= now + BATCH_DELAY) {
        due.push(*ino);
        waiting.pop_first();
    }
    due
}

/// Submits the release, retrying until it commits or the session ends. Returns `false` if the
/// daemon is stopping.
///
/// All its entries are in flight together. One per round trip would fall behind a client that
/// pipelines deletions.
fn submit_release(cluster: &dyn Cluster, session: Option<SessionId>, inodes: &[Ino]) -> bool {
    // The end of a session releases all its orphans, so there is nothing to do without one.
    let Some(session) = session else { return true };
    let submit = |batch: &[Ino]| {
        let command = Command::LetGo { inodes: batch.to_vec() };
        oneshot::call(|done| cluster.submit(session, command, done))
    };

    let mut batches: Vec<&[Ino]> = inodes.chunks(WORK_IN_ONE_ENTRY_MAX).collect();
    loop {
        let in_flight: Vec<_> = batches.drain(..).map(|batch| (batch, submit(batch))).collect();
        for (batch, answer) in in_flight {
            match answer.recv().unwrap_or(Err(Failure::Stopping)) {
                Ok(_) | Err(Failure::SessionLost | Failure::Refused(_)) => {}
                Err(Failure::NoQuorum | Failure::Unknown) => batches.push(batch),
                Err(Failure::Stopping) => return false,
            }
        }

        if batches.is_empty() {
            return true;
        }
        if !Shutdown::current().sleep(RETRY_DELAY) {
            return false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphans_that_are_due_are_batched() {
        let now = Instant::now();
        let at = |ms: u64, ino| (now + Duration::from_millis(ms), Ino(ino));
        let mut waiting = BTreeSet::from([at(0, 1), at(60, 2), at(900, 3)]);
        assert_eq!(take_due(&mut waiting, now), [Ino(1), Ino(2)]);
        assert_eq!(take_due(&mut waiting, now + OPEN_GRACE), [Ino(3)]);
    }
}
