//! Keeps a watcher's record in the tree, on a thread that the command never waits for.

use super::snapshot::NO_ENTRIES;
use crate::cli::access::watchers::RecordFile;
use crate::cluster::watchers::{Progress, Record};
use crate::util::threads;
use crossbeam_channel::{Receiver, Sender};
use std::io::ErrorKind;
use std::time::{Duration, Instant};

/// The events of one change arrive within this time of each other, and share one write.
const SETTLE_TIME: Duration = Duration::from_millis(300);
/// The longest that a write is put off while changes keep coming.
const DELAY_MAX: Duration = Duration::from_secs(2);
/// How often the record is looked for, because it ends with a session. Failures lengthen the pause.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(16);

pub struct Recorder {
    /// Both ends of a queue that holds only the newest progress.
    sender: Sender<Progress>,
    unsent: Receiver<Progress>,
    offered: Progress,
}

impl Recorder {
    pub fn start(file: Box<dyn RecordFile>, record: Record) -> Option<Recorder> {
        let (sender, updates) = crossbeam_channel::bounded(1);
        let recorder =
            Recorder { sender, unsent: updates.clone(), offered: record.progress.clone() };

        threads::detach("record", move || run(file, record, &updates)).ok()?;
        Some(recorder)
    }

    pub fn offer(&mut self, progress: Progress) {
        if progress != self.offered {
            let _ = self.unsent.try_recv();
            let _ = self.sender.try_send(progress.clone());
            self.offered = progress;
        }
    }
}

fn run(mut file: Box<dyn RecordFile>, mut record: Record, updates: &Receiver<Progress>) {
    let mut pause = PAUSE_MIN;
    loop {
        pause = match file.keep(&serde_json::to_vec(&record).unwrap_or_default()) {
            Ok(()) => PAUSE_MIN,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return,
            Err(_) => PAUSE_MAX.min(pause * 2),
        };

        match updates.recv_timeout(pause).map(|first| settled(first, updates)) {
            Ok(next) if is_worth_a_write(&record.progress, &next) => record.progress = next,
            Err(error) if error.is_disconnected() => return,
            _ => {}
        }
    }
}

/// Returns the newest progress, once the watcher has been idle for a moment or busy for long.
fn settled(mut progress: Progress, updates: &Receiver<Progress>) -> Progress {
    let end = Instant::now() + DELAY_MAX;
    while Instant::now() < end {
        let idle_until = progress.version.map(|_| Instant::now() + SETTLE_TIME);
        match updates.recv_deadline(idle_until.map_or(end, |it| it.min(end))) {
            Ok(newer) => progress = newer,
            Err(_) => break,
        }
    }
    progress
}

/// A busy watcher need not say so, because its recorded version is not the current one. Only the
/// version of a missing path can become current again.
fn is_worth_a_write(recorded: &Progress, next: &Progress) -> bool {
    let has_failed = |progress: &Progress| progress.code.is_some_and(|code| code != 0);

    next.version.is_some()
        || recorded.version == Some(NO_ENTRIES)
        || has_failed(recorded) != has_failed(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_watcher_writes_only_what_a_reader_would_get_wrong() {
        let progress = |(version, code)| Progress { version, code, ..Progress::default() };
        let cases = [
            ((Some(7), Some(0)), (Some(8), Some(0)), true),
            ((Some(7), Some(0)), (None, Some(0)), false),
            ((Some(7), None), (None, Some(0)), false),
            ((Some(7), Some(0)), (None, Some(1)), true),
            ((Some(7), Some(1)), (None, Some(0)), true),
            ((Some(NO_ENTRIES), None), (None, None), true),
        ];
        for (recorded, next, expected) in cases {
            let is_written = is_worth_a_write(&progress(recorded), &progress(next));
            assert_eq!(is_written, expected, "{recorded:?} {next:?}");
        }
    }
}
