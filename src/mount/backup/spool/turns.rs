//! Shares a bounded number of threads among the spooled backups of a mount. Up to that number, each
//! backup has a thread. No thread is left when there is no backup.

use super::SpooledBackups;
use super::state::SpooledBackup;
use super::worker::Worker;
use crate::limits::SPOOL_THREADS_MAX;
use crate::util::threads::{Shutdown, SpawnError};
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The backups that wait for a thread, in the order in which they are due.
#[derive(Default)]
pub(super) struct Turns {
    waiting: VecDeque<Turn>,
    threads: usize,
}

struct Turn {
    worker: Worker,
    due: Instant,
}

impl SpooledBackups {
    /// Has `backup` polled until it is stored. Fails if there is no thread and none can start.
    pub(super) fn give_turns(
        self: &Arc<Self>,
        backup: &Arc<SpooledBackup>,
    ) -> Result<(), SpawnError> {
        let mut turns = self.turns.lock();
        if turns.threads < SPOOL_THREADS_MAX {
            let this = Arc::downgrade(self);
            match self.core.threads.spawn_blocking("keepfs-snapshot", move || run(&this)) {
                Ok(()) => turns.threads += 1,
                Err(error) if turns.threads == 0 => return Err(error),
                Err(_) => {}
            }
        }

        turns.waiting.push_back(Turn { worker: Worker::new(backup), due: Instant::now() });
        Ok(())
    }

    /// Returns `None` if every backup has another thread. The calling one must then end.
    fn next_turn(&self) -> Option<Turn> {
        let mut turns = self.turns.lock();
        let next = turns.waiting.pop_front();
        turns.threads -= usize::from(next.is_none());
        next
    }
}

fn run(this: &Weak<SpooledBackups>) {
    while let Some(Turn { mut worker, due }) = this.upgrade().and_then(|it| it.next_turn()) {
        let shutdown = Shutdown::current();
        let pause = due.saturating_duration_since(Instant::now());
        let _ = shutdown.recv_timeout(&worker.backup.wake.1, pause);
        if shutdown.is_stopping() {
            return;
        }

        let Some(this) = this.upgrade() else { return };
        if worker.step(&this) == ControlFlow::Continue(()) {
            let due = Instant::now() + POLL_INTERVAL;
            this.turns.lock().waiting.push_back(Turn { worker, due });
        }
    }
}
