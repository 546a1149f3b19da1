//! Reads the log for observers that lag, so that a slow disk delays only them.

use crate::node::recent_entries::EntryFrame;
use crate::node::send_queue::{LogRead, LogReadResult, Signal};
use crate::node::shared::Shared;
use crate::tree::Zxid;
use crate::util::mailbox::Taken;
use std::ops::Range;

/// The size of one read, in bytes. An observer has at most one in memory.
const READ_BYTES: u64 = 256 << 10;

/// Answers requests until the send queues stop.
pub(super) fn run(shared: &Shared) {
    let send_queues = &shared.queues.send_queues;
    let mut reads = Vec::new();

    while send_queues.log_reads.take(&mut reads, None) == Taken::Items {
        let wanted = reads.drain(..).filter(|read| send_queues.get(read.client).is_some());
        for LogRead { client, range } in wanted {
            let result = LogReadResult { client, first: range.start, entries: read(shared, range) };
            let _ = send_queues.signals.send(Signal::LogRead(result));
        }
    }
}

fn read(shared: &Shared, range: Range<Zxid>) -> Option<EntryFrame> {
    let first = range.start;
    let disk = shared.services.disk().ok()?;
    let entries = shared.queues.unsynced.read(&*disk, range, READ_BYTES).ok()?;

    EntryFrame::new(&entries).filter(|entries| entries.first == first)
}
