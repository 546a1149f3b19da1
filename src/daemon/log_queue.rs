//! Writes the daemon's log on a thread of its own.
//!
//! Standard error can block: it may be a file on a hung disk, or a pipe that nobody reads. If that
//! stopped only the threads that log, the host would renew its session without serving its locks.
//!
//! A caller waits briefly for its line, so that a crash loses nothing while the log keeps up. Once
//! a line is late, nobody waits until the queue is empty again.

use crate::util::threads::{self, SpawnError};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

/// How long a caller waits for its line. It is well below the default `visibility_timeout`.
const LINE_WAIT: Duration = Duration::from_millis(50);
/// How long a process that exits waits for the queue.
const DRAIN_WAIT: Duration = Duration::from_secs(1);
/// Lines are dropped while this much is unwritten.
const QUEUE_BYTES_MAX: usize = 1 << 20;

/// A writer that takes one log record for each `write`.
#[derive(Clone, Default)]
pub(super) struct LogQueue {
    state: Arc<Mutex<State>>,
    changed: Arc<Condvar>,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// The size of `lines` and of the line that is being written.
    unwritten_bytes: usize,
    is_late: bool,
    dropped: u64,
}

impl LogQueue {
    /// Starts a thread that writes to `output` for the life of the process.
    pub fn start(output: impl Write + Send + 'static) -> Result<LogQueue, SpawnError> {
        let queue = LogQueue::default();
        let writer = queue.clone();
        threads::detach("log", move || writer.run(output))?;
        Ok(queue)
    }

    /// Waits a limited time until all lines are written.
    pub fn drain(&self) {
        self.wait_until_empty(&mut self.state.lock(), DRAIN_WAIT);
    }

    fn wait_until_empty(&self, state: &mut MutexGuard<'_, State>, timeout: Duration) {
        self.changed.wait_while_for(state, |state| state.unwritten_bytes > 0, timeout);
        state.is_late = state.unwritten_bytes > 0;
    }

    fn run(&self, mut output: impl Write) {
        let mut state = self.state.lock();
        loop {
            if let Some(line) = state.lines.pop_front() {
                let _ = MutexGuard::unlocked(&mut state, || output.write_all(&line));
                state.unwritten_bytes -= line.len();
            } else if state.dropped > 0 {
                let count = std::mem::take(&mut state.dropped);
                MutexGuard::unlocked(&mut state, || {
                    log::warn!("{count} log lines were dropped while standard error was blocked");
                });
            } else {
                state.is_late = false;
                self.changed.notify_all();
                self.changed.wait(&mut state);
            }
        }
    }
}

impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.state.lock();
        if state.unwritten_bytes >= QUEUE_BYTES_MAX {
            state.dropped += 1;
            return Ok(line.len());
        }

        state.unwritten_bytes += line.len();
        state.lines.push_back(line.to_vec());
        self.changed.notify_all();

        if !state.is_late {
            self.wait_until_empty(&mut state, LINE_WAIT);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};

    #[test]
    fn a_blocked_output_blocks_no_caller_and_later_gets_the_oldest_lines() {
        let (reader, output) = io::pipe().unwrap();
        let mut queue = LogQueue::start(output).unwrap();

        for number in 0..4096 {
            let line = format!("{number:01023}\n");
            queue.write_all(line.as_bytes()).unwrap();
        }
        assert!(queue.state.lock().unwritten_bytes <= QUEUE_BYTES_MAX);
        assert!(queue.state.lock().dropped > 0);

        let lines = BufReader::new(reader).lines().take(1024);
        assert!(lines.map(|line| line.unwrap().parse::<u32>().unwrap()).eq(0..1024));
    }
}
