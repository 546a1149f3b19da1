//! The source of the entries for an observer that follows the log.
//!
//! They come from the recent entries that all observers share, or else from the log. If that has
//! been compacted, the observer is told to fetch a snapshot, and gets no more.

use crate::node::recent_entries::EntryFrame;
use crate::node::send_queue::{LogRead, LogReadResult, SendQueue};
use crate::node::shared::Shared;
use crate::peers::rpc::observer::{Update, update_frame};
use crate::tree::Zxid;
use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// About how many bytes of recent entries are taken at once.
const RUN_BYTES: usize = 32 << 10;

/// One observer's position in the log. It is kept in the send queue, where the flusher sees it.
pub(super) struct LogCursor {
    queue: Arc<SendQueue>,
    read: ReadState,
}

enum ReadState {
    Idle,
    Pending,
    Done(LogReadResult),
}

impl LogCursor {
    /// Starts behind entry `after`.
    pub fn new(queue: Arc<SendQueue>, after: Zxid) -> LogCursor {
        queue.set_next_entry(after.saturating_add(1));
        LogCursor { queue, read: ReadState::Idle }
    }

    /// Goes back to entry `from`.
    pub fn rewind(&mut self, from: Zxid) {
        self.queue.set_next_entry(self.queue.next_entry().min(from));
    }

    pub fn finish_read(&mut self, result: LogReadResult) {
        self.read = ReadState::Done(result);
    }

    /// Takes the next frames. There are none if the observer has all entries, or if it must wait
    /// for [`LogCursor::finish_read`].
    pub fn take(&mut self, shared: &Shared) -> io::Result<Vec<Bytes>> {
        let next = self.queue.next_entry();
        if let Some(result) = self.take_read().filter(|result| result.first == next) {
            return Ok(vec![self.pass_read(result.entries)?]);
        }

        let send_queues = &shared.queues.send_queues;
        let published = send_queues.published();
        if next > published || matches!(self.read, ReadState::Pending) {
            return Ok(Vec::new());
        }

        let run = send_queues.recent.lock().starting_at(next, RUN_BYTES);
        let Some(newest) = run.last() else {
            self.start_read(shared, published);
            return Ok(Vec::new());
        };
        self.queue.set_next_entry(newest.last + 1);

        let relay = send_queues.relay_of(self.queue.client);
        run.iter().map(|entries| frame_or_digest(entries, relay.as_deref())).collect()
    }

    fn take_read(&mut self) -> Option<LogReadResult> {
        match std::mem::replace(&mut self.read, ReadState::Idle) {
            ReadState::Done(result) => Some(result),
            other => {
                self.read = other;
                None
            }
        }
    }

    /// Advances past what was read from the log, and returns its frame.
    fn pass_read(&mut self, entries: Option<EntryFrame>) -> io::Result<Bytes> {
        let Some(entries) = entries else {
            self.queue.set_next_entry(Zxid::MAX);
            return Ok(update_frame(&Update::SnapshotNeeded)?.into());
        };

        self.queue.set_next_entry(entries.last + 1);
        Ok(entries.frame)
    }

    /// Asks for the entries up to the next recent frame.
    fn start_read(&mut self, shared: &Shared, published: Zxid) {
        let next = self.queue.next_entry();
        let send_queues = &shared.queues.send_queues;
        let end = send_queues.recent.lock().start_after(next);
        let range = next..end.unwrap_or(published + 1);

        self.read = ReadState::Pending;
        let _ = send_queues.log_reads.send(LogRead { client: self.queue.client, range });
    }
}

/// Returns the frame, or its announcement if the observer can fetch it from `relay`.
fn frame_or_digest(entries: &EntryFrame, relay: Option<&SendQueue>) -> io::Result<Bytes> {
    let Some((relay, digest)) = relay.and_then(|relay| Some((relay, entries.announcement()?)))
    else {
        return Ok(entries.frame.clone());
    };

    relay.wake();
    Ok(update_frame(&Update::Announced { first: entries.first, digest })?.into())
}
