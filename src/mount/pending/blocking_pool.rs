//! A thread pool for work that may block, so that request threads stay free.

use crate::mount::in_flight::InFlight;
use crate::util::threads::Spawner;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of threads. Further jobs are queued.
pub const THREADS_MAX: usize = 64;
/// How long an idle thread lives.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

type Job = Box<dyn FnOnce() + Send>;

/// A pool that starts a thread whenever a job finds none idle. Clones share the pool.
#[derive(Clone)]
pub struct BlockingPool(Arc<Shared>);

struct Shared {
    threads: Spawner,
    in_flight: InFlight,
    state: Mutex<State>,
    job_added: Condvar,
}

#[derive(Default)]
struct State {
    /// The queue is bounded by the number of outstanding FUSE requests, each of which adds one job.
    jobs: VecDeque<Job>,
    threads: usize,
    /// The number of threads that are waiting for a job.
    idle: usize,
}

impl BlockingPool {
    /// Creates an empty pool. Once `threads` stops, its threads end as soon as they are idle.
    pub fn new(threads: &Spawner) -> BlockingPool {
        BlockingPool::counted(threads, InFlight::default())
    }

    /// Like [`BlockingPool::new`], but each job is a step of `in_flight`.
    pub(crate) fn counted(threads: &Spawner, in_flight: InFlight) -> BlockingPool {
        let shared = Arc::new(Shared {
            threads: threads.clone(),
            in_flight,
            state: Mutex::default(),
            job_added: Condvar::new(),
        });

        let woken = Arc::clone(&shared);
        threads.on_stop(move || {
            // A worker holds the lock from its check of the signal until it waits.
            let _state = woken.state.lock();
            woken.job_added.notify_all();
        });
        BlockingPool(shared)
    }

    /// Runs `job` on a pool thread, or on the calling thread if the pool is empty and cannot start
    /// one.
    pub fn run(&self, job: impl FnOnce() + Send + 'static) {
        let step = self.0.in_flight.begin();
        let job = move || {
            job();
            drop(step);
        };

        let mut state = self.0.state.lock();
        state.jobs.push_back(Box::new(job));
        if state.jobs.len() <= state.idle || state.threads == THREADS_MAX {
            drop(state);
            self.0.job_added.notify_one();
            return;
        }
        let shared = Arc::clone(&self.0);
        match self.0.threads.spawn_blocking("mount-blocking", move || shared.work()) {
            Ok(_) => state.threads += 1,
            Err(error) if state.threads == 0 => {
                log::error!("the mount has no worker: {error}");
                let job = state.jobs.pop_back();
                drop(state);
                job.into_iter().for_each(|job| job());
            }
            // An existing thread will run the job.
            Err(_) => drop(state),
        }
    }
}

impl Shared {
    fn work(&self) {
        let mut state = self.state.lock();
        loop {
            if let Some(job) = state.jobs.pop_front() {
                drop(state);
                job();
                state = self.state.lock();
                continue;
            }
            state.idle += 1;
            let is_done = self.threads.shutdown().is_stopping()
                || self.job_added.wait_for(&mut state, IDLE_TIMEOUT).timed_out();
            state.idle -= 1;
            if is_done && state.jobs.is_empty() {
                state.threads -= 1;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam_channel::bounded;

    #[test]
    fn a_blocked_job_does_not_delay_others() {
        let threads = crate::util::threads::ThreadGroup::default();
        let pool = BlockingPool::new(&threads);
        let (unblock, blocker) = bounded::<()>(0);
        let (sender, receiver) = bounded(100);
        for _ in 0..THREADS_MAX - 1 {
            let (blocker, sender) = (blocker.clone(), sender.clone());
            pool.run(move || {
                let _ = blocker.recv();
                sender.send("late").unwrap();
            });
        }
        let timeout = Duration::from_secs(10);
        for _ in 0..3 {
            let sender = sender.clone();
            pool.run(move || sender.send("soon").unwrap());
            assert_eq!(receiver.recv_timeout(timeout), Ok("soon"));
        }
        drop(unblock);
        for _ in 0..THREADS_MAX - 1 {
            assert_eq!(receiver.recv_timeout(timeout), Ok("late"));
        }
    }
}
