//! The progress of a run, shared between its thread and the scheduler.

use crate::backup::model::progress::ProgressTracker;
use crate::error::Error;
use crate::tree::Ino;
use bytesize::ByteSize;
use crossbeam_channel::Sender;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which a run checks whether a concurrent stream has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The activity of a run whose source is read.
pub(crate) const COPYING: &str = "copying to the other replicas";

/// A run's counters, current activity and lock ticket.
#[derive(Default)]
pub struct RunProgress {
    pub tally: Arc<ProgressTracker>,
    activity: Mutex<String>,
    ticket: Mutex<Option<Ino>>,
    /// Set while the current task's `after` hook waits for its source to be read.
    read_listener: Mutex<Option<Sender<()>>>,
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

    pub(crate) fn set_read_listener(&self, listener: Option<Sender<()>>) {
        *self.read_listener.lock() = listener;
    }

    /// Records that the task no longer needs its source.
    pub(crate) fn finish_reading(&self) {
        self.set_activity(COPYING.into());
        if let Some(listener) = self.read_listener.lock().take() {
            let _ = listener.try_send(());
        }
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
                ByteSize(tally.size()),
                ByteSize(tally.read())
            ),
        }
    }
}
