//! A replica's history: the queue from the driver to the `history` thread, and access for readers.
//!
//! The driver never waits for the history. If records cannot be stored, the older ones no longer
//! lead back from the present, so the history starts anew and its status says why.
//!
//! A restart cuts the history back to the Raft snapshot, and replaying the log records the rest
//! again. The history therefore needs to be durable only up to each snapshot, and it may be ahead
//! of the log.

#[cfg(test)]
mod tests;
mod writer;

use crate::cluster::history::{HistoryStore, Reach, Transfer};
use crate::disk::history::{self as files, DIRECTORY};
use crate::error::Error;
use crate::peers::rpc::call::Call;
use crate::tree::history::{Erasure, Position, RecordBuffer};
use crate::tree::{Tree, Zxid};
use crate::util::threads::ThreadGroup;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The weight of records at which a block is handed to the writer.
const BLOCK_BYTES: u64 = 128 << 10;
/// By how much the queue may exceed the size of the tree. It must have room for all that an
/// `rm -rf` removes, which is in memory already.
const QUEUE_BYTES_MAX: u64 = 128 << 20;
/// How long a reader waits for the writer, or for an observer.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a Raft snapshot or a shutdown waits for the writer.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// How much history a replica keeps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryLimits {
    /// Zero turns the history off.
    pub age: Duration,
    pub bytes: u64,
}

impl Default for HistoryLimits {
    fn default() -> HistoryLimits {
        HistoryLimits { age: Duration::from_secs(24 * 3600), bytes: 1 << 30 }
    }
}

pub struct History {
    directory: PathBuf,
    limits: HistoryLimits,
    /// Never held during I/O.
    state: Mutex<State>,
    job_added: Condvar,
    job_done: Condvar,
    threads: ThreadGroup,
}

struct State {
    /// The records that the writer has not been given yet.
    open: Batch,
    jobs: VecDeque<Job>,
    /// The weight of `jobs`.
    queued_bytes: u64,
    /// The largest size of the tree since `jobs` was last empty.
    tree_bytes: u64,
    /// The entries up to which the writer has stored, and synced, what it could.
    written: Option<Zxid>,
    synced: Zxid,
    reach: Reach,
    is_stopped: bool,
}

/// A block with the erasures among its entries.
struct Batch {
    from: Position,
    to: Position,
    records: RecordBuffer,
    erasures: Vec<Erasure>,
}

enum Job {
    Append(Batch),
    Sync,
    /// Starts anew at a position, for a reason.
    Restart(Position, &'static str),
    /// Drops the segment with this zxid, and the older ones.
    DropDamaged(Zxid),
    Stop,
}

impl Batch {
    fn starting_at(from: Position) -> Batch {
        Batch { from, to: from, records: RecordBuffer::default(), erasures: Vec::new() }
    }
}

impl Job {
    /// Returns about how many bytes of memory the job keeps in use.
    fn weight(&self) -> u64 {
        let own = size_of::<Job>() as u64;
        let Job::Append(batch) = self else { return own };
        own + batch.records.weight() + batch.erasures.iter().map(Erasure::weight).sum::<u64>()
    }
}

impl History {
    /// Makes the recovered `tree` record, if the history is on.
    pub(super) fn new(data: &Path, limits: HistoryLimits, tree: &mut Tree) -> Arc<History> {
        if !limits.age.is_zero() {
            tree.start_recording();
        }
        let state = State {
            open: Batch::starting_at(tree.position()),
            jobs: VecDeque::new(),
            queued_bytes: 0,
            tree_bytes: tree.usage().bytes,
            written: None,
            synced: tree.zxid(),
            reach: Reach::new(tree.zxid(), tree.stamp()),
            is_stopped: false,
        };
        let (directory, state) = (data.join(DIRECTORY), Mutex::new(state));
        let (job_added, job_done) = Default::default();
        Arc::new(History {
            directory,
            limits,
            state,
            job_added,
            job_done,
            threads: ThreadGroup::default(),
        })
    }

    /// Starts the writer, whose disk may hang.
    pub fn start(self: &Arc<Self>) -> Result<(), Error> {
        let writer = writer::Writer::new(Arc::clone(self), self.state.lock().open.from);
        Ok(self.threads.spawn_blocking("history", move || writer.run())?)
    }

    fn is_on(&self) -> bool {
        !self.limits.age.is_zero()
    }

    /// Takes the records of the entries that were just applied.
    pub fn record(&self, tree: &mut Tree) {
        if !self.is_on() {
            return;
        }
        let mut state = self.state.lock();
        let Batch { to, records, erasures, .. } = &mut state.open;
        tree.take_records(records, erasures);
        *to = tree.position();
        let is_due = records.weight() >= BLOCK_BYTES || !erasures.is_empty();

        let tree_bytes = tree.usage().bytes;
        if state.queued_bytes > state.tree_bytes.max(tree_bytes) + QUEUE_BYTES_MAX {
            return self.restart(&mut state, tree, "the disk could not keep up with the changes");
        }
        let earlier = if state.jobs.is_empty() && !is_due { 0 } else { state.tree_bytes };
        state.tree_bytes = earlier.max(tree_bytes);
        if is_due {
            self.cut(&mut state);
        }
    }

    /// Starts anew with a tree that came from the leader.
    pub fn jump_to(&self, tree: &mut Tree) {
        if self.is_on() {
            tree.start_recording();
            self.restart(&mut self.state.lock(), tree, "this replica caught up by a Raft snapshot");
        }
    }

    /// Ends a block at the current entry, where a Raft snapshot is being taken, and syncs it.
    pub fn start_sync(&self) {
        let mut state = self.state.lock();
        self.cut(&mut state);
        self.push(&mut state, Job::Sync);
    }

    /// Waits a few seconds at most for [`History::start_sync`] at `zxid`.
    pub fn wait_for_sync(&self, zxid: Zxid) {
        let is_behind = |state: &mut State| self.is_on() && state.synced < zxid;
        self.job_done.wait_while_for(&mut self.state.lock(), is_behind, SYNC_TIMEOUT);
    }

    /// Ends the writer, and waits a few seconds at most for that.
    pub fn stop(&self) {
        let mut state = self.state.lock();
        self.push(&mut state, Job::Stop);
        self.job_done.wait_while_for(&mut state, |state| !state.is_stopped, SYNC_TIMEOUT);
        drop(state);

        self.threads.stop();
    }

    /// Runs [`HistoryStore::read_back`] for an observer.
    pub fn serve(&self, mut call: Call) -> io::Result<()> {
        call.set_timeout(Some(READ_TIMEOUT))?;
        let request: Zxid = call.receive()?;
        // The observer's reader may be waiting for a pager.
        call.set_timeout(None)?;
        let mut sent = Ok(());
        let read = self.read_back(request, &mut |block| {
            let announced = call.send(&Transfer::Block { bytes: block.len() as u64 });
            sent = announced.and_then(|()| call.write_all(block));
            sent.is_ok()
        });
        // An observer hangs up when it has gone back far enough.
        let _ = sent.and_then(|()| call.send(&Transfer::End(read.map_err(|it| it.to_string()))));
        Ok(())
    }

    fn restart(&self, state: &mut State, tree: &Tree, reason: &'static str) {
        state.jobs.clear();
        (state.open, state.queued_bytes) = (Batch::starting_at(tree.position()), 0);
        state.reach = Reach { gap: Some(reason.into()), ..Reach::new(tree.zxid(), tree.stamp()) };
        self.push(state, Job::Restart(tree.position(), reason));
    }

    /// Hands the open block to the writer.
    fn cut(&self, state: &mut State) {
        let Batch { from, to, .. } = state.open;
        if from != to {
            let batch = std::mem::replace(&mut state.open, Batch::starting_at(to));
            self.push(state, Job::Append(batch));
        }
    }

    fn push(&self, state: &mut State, job: Job) {
        state.queued_bytes += job.weight();
        state.jobs.push_back(job);
        self.job_added.notify_one();
    }
}

impl HistoryStore for History {
    fn reach(&self) -> Option<Reach> {
        self.is_on().then(|| self.state.lock().reach.clone())
    }

    fn read_back(&self, from: Zxid, each: &mut dyn FnMut(&[u8]) -> bool) -> io::Result<()> {
        if !self.is_on() {
            return Err(io::Error::new(ErrorKind::NotFound, "the replica has set history to 0s"));
        }
        let is_behind = |state: &mut State| {
            if state.open.from.zxid < from {
                self.cut(state);
            }
            state.written < Some(from)
        };
        if self.job_done.wait_while_for(&mut self.state.lock(), is_behind, READ_TIMEOUT).timed_out()
        {
            let message = "the replica is still writing the history; try again later";
            return Err(io::Error::new(ErrorKind::TimedOut, message));
        }
        if let Some(damaged) = files::read_back(&self.directory, from, each)? {
            self.push(&mut self.state.lock(), Job::DropDamaged(damaged));
        }
        Ok(())
    }
}
