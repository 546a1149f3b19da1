//! Pushes a backup's files to the other holders while the backup is running.
//!
//! One thread per copy pushes packs and indexes as they are stored, so that little remains when the
//! writer closes. At the end, each peer is asked for a receipt for all files of the snapshot,
//! including those shared with earlier ones. Missing files are pushed, the snapshot file last. A
//! receipt therefore means that the peer has verified the snapshot's files and can restore it
//! alone.
//!
//! If there are more replicas than copies, a peer that is out of space, or unreachable at the end,
//! is replaced by the next candidate.
//!
//! Once enough replicas have given a receipt, the others get only a limited time. Otherwise a peer
//! with a hung disk or a long backlog would block the writer. Its reconciler fetches the rest
//! later.

use super::{Repository, TRIES};
use crate::backup::file_id::{FileKind, RepositoryFile};
use crate::backup::store::ledger::FileKey;
use crate::backup::transfer::peers::Peer;
use crate::backup::transfer::placement::Placement;
use crate::backup::transfer::receipt::{Receipt, ReceiptReply};
use crate::error::Error;
use crate::util::threads;
use crossbeam_channel::{Receiver, Sender, unbounded};
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The delay before a failed push is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The retry delay at the end of a backup, when the writer is waiting.
const FINAL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long a writer waits for a peer without a session, which may be just starting.
const ABSENT_WAIT: Duration = Duration::from_secs(1);

/// The replication of one backup or prune. Dropping it cancels all but the transfers in progress.
pub struct Replication {
    repository: Arc<Repository>,
    queue: Arc<Queue>,
    candidates: Arc<Candidates>,
    /// The number of pusher threads started.
    pushers: usize,
    /// The number of copies without which nothing can be committed.
    required: usize,
    event_sender: Sender<PushEvent>,
    events: Receiver<PushEvent>,
    /// The store's count of snapshot files that had arrived at the start.
    initial_arrivals: u64,
}

/// The peers that have not been tried yet, best candidate first.
type Candidates = Mutex<VecDeque<Peer>>;

/// A message from a pusher thread.
enum PushEvent {
    /// The thread has started pushing to this peer.
    Started(Peer),
    /// A peer has given its receipt or has been abandoned.
    Finished(PeerResult),
    /// The thread has exited.
    Exited,
}

/// A peer's receipt, or the reason why it gave none.
pub struct PeerResult {
    pub peer: Peer,
    pub receipt: Result<Receipt, Error>,
}

impl Replication {
    /// Starts a pusher thread for each copy of the placement other than the one on `me`.
    pub fn start(
        repository: &Arc<Repository>,
        placement: &Placement,
        me: &Peer,
    ) -> Result<Replication, Error> {
        let (event_sender, events) = unbounded();
        let initial_arrivals = repository.store.snapshot_arrivals();
        repository.store.residency().add_writer(repository.store.ledger());
        repository.store.pace().set_limits(&placement.bandwidths);
        let mut replication = Replication {
            repository: repository.clone(),
            queue: Arc::default(),
            candidates: Arc::new(Mutex::new(placement.others(me).into())),
            pushers: 0,
            required: placement.min_copies,
            event_sender,
            events,
            initial_arrivals,
        };
        for _ in 1..placement.copies {
            replication.spawn_pusher()?;
        }
        Ok(replication)
    }

    /// Starts a pusher for the next candidate. Returns `false` if none is left.
    fn spawn_pusher(&mut self) -> Result<bool, Error> {
        let Some(peer) = self.candidates.lock().pop_front() else { return Ok(false) };
        let name = format!("backup to {}", peer.name);
        let sender = self.event_sender.clone();
        let (repository, queue) = (self.repository.clone(), self.queue.clone());
        let mut pusher = Pusher { peer, repository, queue, candidates: self.candidates.clone() };
        let run = move || {
            // The receiver is closed if the backup finished without this peer.
            let notify = |event| drop(sender.send(event));
            if catch_unwind(AssertUnwindSafe(|| pusher.run(&notify))).is_err() {
                let died = Err(Error::Backup("the replication thread panicked".into()));
                notify(PushEvent::Finished(PeerResult {
                    peer: pusher.peer.clone(),
                    receipt: died,
                }));
            }
            notify(PushEvent::Exited);
        };
        threads::spawn_child(&name, run)?;
        self.pushers += 1;
        Ok(true)
    }

    /// Returns the queue to which the caller adds each file once it is durable locally.
    pub fn queue(&self) -> Arc<Queue> {
        self.queue.clone()
    }

    /// If `error` is `ENOSPC`, cancels replication and deletes the files that this backup added, so
    /// that the next backup has the same free space.
    pub fn roll_back(&self, error: &Error) {
        if error.errno() != libc::ENOSPC {
            return;
        }
        self.queue.cancel();
        let mut added = std::mem::take(&mut self.queue.state.lock().files);
        // Delete indexes before packs, so that no index lists a missing pack.
        added.sort_by_key(|file| std::cmp::Reverse(file.kind));
        let store = &self.repository.store;
        let _exclusive = store.going().receipts.write();
        // A snapshot that has arrived since the start may reference these files.
        if store.snapshot_arrivals() == self.initial_arrivals {
            for file in added {
                if let Err(error) = store.remove(file.kind, file.id) {
                    log::warn!("backup: {error}");
                }
            }
        }
        store.note_insufficient_room();
    }

    /// Pushes the `files` that each peer lacks, and returns the peers' results sorted by name.
    ///
    /// Once `min_copies` replicas, including this one, have all files, the others are awaited only
    /// until `timeout` has passed. If it passes before that, another candidate is added and the
    /// timeout restarts. Peers whose session has ended use up the timeout at once.
    pub fn finish(
        mut self,
        files: Vec<FileKey>,
        min_copies: usize,
        timeout: Duration,
    ) -> Vec<PeerResult> {
        self.queue.finish(files);
        let mut deadline = Instant::now() + timeout;
        let (mut copies, mut started) = (Vec::<PeerResult>::new(), Vec::new());
        let mut ended = 0;
        while ended < self.pushers {
            match self.events.recv_timeout(ABSENT_WAIT.min(timeout)) {
                Ok(PushEvent::Started(peer)) => started.push(peer),
                Ok(PushEvent::Finished(copy)) => {
                    started.retain(|peer| *peer != copy.peer);
                    copies.push(copy);
                }
                Ok(PushEvent::Exited) => ended += 1,
                Err(_) => {
                    let are_absent = self.are_absent(&started);
                    if !are_absent && Instant::now() < deadline {
                        continue;
                    }

                    let count = 1 + copies.iter().filter(|result| result.receipt.is_ok()).count();
                    let is_final = are_absent && self.candidates.lock().is_empty();
                    if count >= min_copies || is_final && count >= self.required {
                        break;
                    }

                    match self.spawn_pusher() {
                        Ok(true) => deadline = Instant::now() + timeout,
                        Ok(false) => {}
                        Err(error) => log::warn!("{error}"),
                    }
                }
            }
        }

        let late = || {
            Err(Error::Backup(
                "the peer is too slow and will fetch the remaining files itself".into(),
            ))
        };
        copies.extend(started.into_iter().map(|peer| PeerResult { peer, receipt: late() }));
        copies.sort_by(|one, other| one.peer.name.cmp(&other.peer.name));
        copies
    }

    fn are_absent(&self, peers: &[Peer]) -> bool {
        let places = self.repository.peers.places();
        !peers.is_empty()
            && !places.iter().any(|place| place.is_here && peers.contains(&place.peer))
    }
}

impl Drop for Replication {
    fn drop(&mut self) {
        self.repository.store.residency().remove_writer();
        self.queue.cancel();
    }
}

/// The files to push, shared by all pusher threads.
#[derive(Default)]
pub struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The stored files, in the order in which they were written.
    files: Vec<RepositoryFile>,
    /// All files that need a receipt, sorted. Set when the backup has finished writing.
    required: Option<Arc<[FileKey]>>,
    cancelled: bool,
    is_for_prune: bool,
}

enum Work {
    Push(RepositoryFile),
    Finish(Arc<[FileKey]>),
    Cancel,
}

impl Queue {
    pub fn push(&self, file: RepositoryFile) {
        self.state.lock().files.push(file);
        self.changed.notify_all();
    }

    /// Marks the packs in this queue as those of a prune.
    pub fn use_for_prune(&self) {
        self.state.lock().is_for_prune = true;
    }

    fn finish(&self, mut required: Vec<FileKey>) {
        required.sort_unstable();
        self.state.lock().required = Some(required.into());
        self.changed.notify_all();
    }

    fn cancel(&self) {
        self.state.lock().cancelled = true;
        self.changed.notify_all();
    }

    fn is_cancelled(&self) -> bool {
        self.state.lock().cancelled
    }

    /// Blocks until there is work for a pusher that has already pushed `next` files.
    fn wait(&self, next: usize) -> Work {
        let mut state = self.state.lock();
        loop {
            if state.cancelled {
                return Work::Cancel;
            }
            if let Some(all) = &state.required {
                return Work::Finish(all.clone());
            }
            if let Some(file) = state.files.get(next) {
                return Work::Push(*file);
            }
            self.changed.wait(&mut state);
        }
    }

    /// Sleeps for `RETRY_DELAY`, or until the queue is finished or canceled.
    fn pause(&self) {
        let mut state = self.state.lock();
        let is_running = |state: &mut State| !state.cancelled && state.required.is_none();
        self.changed.wait_while_for(&mut state, is_running, RETRY_DELAY);
    }
}

/// The thread that makes one remote copy.
struct Pusher {
    peer: Peer,
    repository: Arc<Repository>,
    queue: Arc<Queue>,
    candidates: Arc<Candidates>,
}

impl Pusher {
    /// Tries one candidate after another until one gives a receipt or none is left.
    fn run(&mut self, notify: &dyn Fn(PushEvent)) {
        loop {
            notify(PushEvent::Started(self.peer.clone()));
            let receipt = self.copy();
            let is_done = receipt.is_ok() || self.queue.is_cancelled();
            notify(PushEvent::Finished(PeerResult { peer: self.peer.clone(), receipt }));
            let next = if is_done { None } else { self.candidates.lock().pop_front() };
            let Some(next) = next else { return };
            log::info!("backup: replicating to {} instead of {}", next.name, self.peer.name);
            self.peer = next;
        }
    }

    /// Pushes queued files to the current peer until the backup ends, then obtains its receipt.
    fn copy(&self) -> Result<Receipt, Error> {
        let mut next = 0;
        let mut warned = false;
        loop {
            match self.queue.wait(next) {
                Work::Push(file) => match self.push((file.kind, file.id)) {
                    Ok(()) => next += 1,
                    // The peer is full and another candidate is available.
                    Err(error)
                        if error.errno() == libc::ENOSPC && !self.candidates.lock().is_empty() =>
                    {
                        return Err(error);
                    }
                    Err(error) => {
                        if !std::mem::replace(&mut warned, true) {
                            log::warn!("backup: {error}; will retry");
                        }
                        self.queue.pause();
                    }
                },
                Work::Finish(all) => return self.complete_with_retries(&all),
                Work::Cancel => return Err(canceled()),
            }
        }
    }

    /// Pushes one file. A prune's pack may use the peer's disk reserve.
    fn push(&self, (kind, id): FileKey) -> Result<(), Error> {
        let is_repacked = kind == FileKind::Pack && self.queue.state.lock().is_for_prune;
        match is_repacked {
            true => self.repository.push_repacked(&self.peer, id),
            false => self.repository.push(&self.peer, (kind, id)),
        }
    }

    /// Retries [`Pusher::complete`] after network errors, so that one dropped connection does not
    /// fail a long backup at its end.
    fn complete_with_retries(&self, required: &[FileKey]) -> Result<Receipt, Error> {
        for _ in 1..TRIES {
            match self.complete(required) {
                Err(Error::Network { .. }) if !self.queue.is_cancelled() => {
                    std::thread::sleep(FINAL_RETRY_DELAY);
                }
                outcome => return outcome,
            }
        }
        self.complete(required)
    }

    /// Pushes the `required` files that the peer lacks, and returns its receipt. Fails if the
    /// peer's replies show no progress.
    fn complete(&self, required: &[FileKey]) -> Result<Receipt, Error> {
        let mut pushed = BTreeMap::<FileKey, u32>::new();
        let mut left = usize::MAX;
        let peer_error =
            |problem: &str| Err(Error::Backup(format!("{} {problem}", self.peer.name)));
        while !self.queue.is_cancelled() {
            match self.repository.ask(&self.peer, required)? {
                ReceiptReply::Has(receipt) => return Ok(receipt),
                ReceiptReply::Reading(now) if now < left => left = now,
                ReceiptReply::Reading(_) => {
                    return peer_error("makes no progress verifying its files");
                }
                ReceiptReply::Lacks(files) if files.is_empty() => {
                    return peer_error("reports missing files but lists none");
                }
                ReceiptReply::Lacks(files) => {
                    for file in files {
                        let times = pushed.entry(file).or_default();
                        *times += 1;
                        if *times > TRIES || required.binary_search(&file).is_err() {
                            return peer_error("keeps reporting files as missing");
                        }
                        if self.queue.is_cancelled() {
                            return Err(canceled());
                        }
                        self.push(file)?;
                    }
                }
            }
        }
        Err(canceled())
    }
}

fn canceled() -> Error {
    Error::Backup("replication was canceled".into())
}
