//! Support for FUSE requests that are answered later, without blocking a request thread.
//!
//! * [`Waiters`] holds open-ended waits, such as for a lock. A signal can interrupt them.
//! * [`PendingReplies`] holds requests that wait for a commit. They are canceled only if the caller
//!   is killed or the deadline passes.
//! * [`ReleaseQueue`] retries unlocks until the cluster commits them.
//! * [`BlockingPool`] runs work that may itself block.

pub(crate) mod blocking_pool;
pub(crate) mod interrupts;
pub(crate) mod replies;
pub(crate) mod request_timeout;
pub(crate) mod waiters;

use crate::cluster::Cluster;
use crate::cluster::release_queue::ReleaseQueue;
use crate::mount::in_flight::InFlight;
use crate::procfs::processes;
use crate::util::threads::Spawner;
use blocking_pool::{BlockingPool, THREADS_MAX};
use parking_lot::Mutex;
use replies::PendingReplies;
use request_timeout::RequestDeadlines;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use waiters::Waiters;

/// The maximum number of concurrent command-line reads: half of the pool.
const COMMAND_LINES_MAX: usize = THREADS_MAX / 2;

/// How long a command line is cached.
const COMMAND_LINE_TTL: Duration = Duration::from_secs(1);
/// The maximum number of cached command lines.
const CACHED_COMMAND_LINES_MAX: usize = 256;

/// Command lines by pid, each with the time at which it was read.
type CommandLines = BTreeMap<u32, (Instant, Box<[u8]>)>;

/// The delayed requests of one mount, and the threads that serve them.
pub struct PendingRequests {
    pub(crate) in_flight: InFlight,
    pub waiters: Arc<Waiters>,
    pub releases: ReleaseQueue,
    pub pool: BlockingPool,
    /// The requests that wait for a result from the cluster.
    pub replies: Arc<PendingReplies>,
    pub(crate) deadlines: RequestDeadlines,
    /// The number of command-line reads in progress.
    command_line_reads: Arc<AtomicUsize>,
    /// Recently read command lines, so that a process that locks in a loop is read only once.
    command_line_cache: Arc<Mutex<CommandLines>>,
}

impl PendingRequests {
    /// Starts the polling threads. Fails if one cannot be spawned.
    pub(crate) fn start(
        threads: &Spawner,
        cluster: Arc<dyn Cluster>,
        in_flight: InFlight,
    ) -> io::Result<PendingRequests> {
        let waiters = Arc::new(Waiters::new(in_flight.clone()));
        interrupts::start(threads, Arc::clone(&waiters))?;
        Ok(PendingRequests {
            waiters,
            releases: ReleaseQueue::of(cluster),
            pool: BlockingPool::counted(threads, in_flight.clone()),
            in_flight,
            replies: PendingReplies::start(threads)?,
            deadlines: RequestDeadlines::default(),
            command_line_reads: Arc::default(),
            command_line_cache: Arc::default(),
        })
    }

    /// Calls `callback` with the command line of a process.
    ///
    /// The command line is in that process's memory, so reading it may fault in a page from this
    /// mount or from a hung filesystem. It is therefore read on the pool. If too many reads are in
    /// progress, the result is empty.
    pub fn command_line(&self, process: u32, callback: impl FnOnce(Box<[u8]>) + Send + 'static) {
        let cached = self.command_line_cache.lock().get(&process).cloned();
        if let Some((_, command)) = cached.filter(|(read, _)| read.elapsed() < COMMAND_LINE_TTL) {
            return callback(command);
        }
        if self.command_line_reads.fetch_add(1, Ordering::Relaxed) >= COMMAND_LINES_MAX {
            self.command_line_reads.fetch_sub(1, Ordering::Relaxed);
            return callback(Box::default());
        }
        let (reads, cache) =
            (Arc::clone(&self.command_line_reads), Arc::clone(&self.command_line_cache));
        self.pool.run(move || {
            let command = processes::command_line(process);
            reads.fetch_sub(1, Ordering::Relaxed);
            let mut cache = cache.lock();
            cache.retain(|_, (read, _)| read.elapsed() < COMMAND_LINE_TTL);
            if cache.len() < CACHED_COMMAND_LINES_MAX {
                cache.insert(process, (Instant::now(), command.clone()));
            }
            drop(cache);
            callback(command);
        });
    }
}
