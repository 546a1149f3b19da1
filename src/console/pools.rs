//! Bounds the threads and the CPU time that HTTP clients take from the daemon.
//!
//! The threads keep their normal priority. One with a low priority could be preempted while it
//! holds the tree's lock, and would then delay writes.

use super::error::ApiError;
use crate::util::clock::thread_cpu_time;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How long a request waits for a free slot.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);
/// After a request, its slot stays idle for this multiple of the CPU time that it took. A slot thus
/// uses at most a quarter of a core.
const IDLE_FACTOR: u32 = 3;

/// One pool for each kind of work, so that no kind can starve another.
pub(super) struct Pools {
    /// Readiness checks.
    pub checks: Pool,
    pub metrics: Pool,
    /// The verification of tokens.
    pub logins: Pool,
    /// The replies to long polls. A page whose poll is late reports a lost connection.
    pub polls: Pool,
    pub reads: Pool,
    pub slow_reads: Pool,
    /// Downloads, each until its last byte is sent.
    pub downloads: Pool,
    pub changes: Pool,
}

impl Pools {
    pub fn new() -> Pools {
        Pools {
            checks: Pool::new(1),
            metrics: Pool::new(1),
            logins: Pool::new(1),
            polls: Pool::new(1),
            reads: Pool::new(2),
            slow_reads: Pool::new(4),
            downloads: Pool::new(4),
            changes: Pool::new(4),
        }
    }
}

/// A fixed number of slots, which requests get in the order of their arrival.
#[derive(Clone)]
pub(super) struct Pool(Arc<Semaphore>);

impl Pool {
    fn new(slots: usize) -> Pool {
        Pool(Arc::new(Semaphore::new(slots)))
    }

    /// Waits for a slot, which is taken until the result is dropped.
    pub async fn reserve(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let slot = tokio::time::timeout(QUEUE_TIMEOUT, self.0.clone().acquire_owned()).await;
        slot.ok().and_then(Result::ok).ok_or_else(|| {
            ApiError::Unavailable("too many requests of this kind are running; try again".into())
        })
    }

    /// Waits for a slot, and runs `work` on a blocking thread.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let slot = self.reserve().await?;
        let task = tokio::task::spawn_blocking(move || {
            let start = thread_cpu_time();
            let result = work();
            let idle = thread_cpu_time().saturating_sub(start) * IDLE_FACTOR;
            tokio::spawn(async move {
                tokio::time::sleep(idle).await;
                drop(slot);
            });
            result
        });
        task.await.map_err(|error| ApiError::Internal(error.to_string()))?
    }
}
