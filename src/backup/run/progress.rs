//! The progress of a run, shared between its thread and the scheduler.

use crate::backup::model::progress::ProgressTracker;
use crate::error::Error;
use crate::tree::Ino;
use crate::util::size::bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which a run checks whether a concurrent stream has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A run's counters, current activity and lock ticket.
#[derive(Default)]
pub struct RunProgress {
    pub tally: Arc<ProgressTracker>,
    activity: Mutex<String>,
    ticket: Mutex<Option<Ino>>,
}

impl RunProgress {
    /// Sleeps for one poll interval. Fails if the run has been stopped.
    pub fn wait_for_stream(&self) -> Result<(), Error> {
        self.set_activity("waiting for a stream that is being written".into());
        self.tally.go_on()?;
        std::thread::sleep(POLL_INTERVAL);
        Ok(())
    }

    pub fn set_activity(&self, activity: String) {
        *self.activity.lock() = activity;
    }

    /// Records the run's lock ticket. The scheduler stops the run if the ticket disappears.
    pub fn hold(&self, ticket: Ino) {
        *self.ticket.lock() = Some(ticket);
    }

    pub fn clear_ticket(&self) {
        *self.ticket.lock() = None;
    }

    pub fn ticket(&self) -> Option<Ino> {
        *self.ticket.lock()
    }

    /// Formats the progress, such as `reading: 3412 entries, 1.2 GiB; 80 MiB read`.
    pub fn describe(&self) -> String {
        let (activity, tally) = (self.activity.lock().clone(), &self.tally);
        match tally.entries() {
            0 => activity,
            entries => format!(
                "{activity}: {entries} entries, {}; {} read",
                bytes(tally.size()),
                bytes(tally.read())
            ),
        }
    }
}
