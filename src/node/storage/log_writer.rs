//! The log writer, which performs group commit.
//!
//! All queued writes share one append and one sync. The messages that required them to be durable
//! are then sent, and the driver is notified.

use crate::disk::LogWrite;
use crate::node::queues::Job;
use crate::node::shared::Shared;
use crate::replica::Persist;
use crate::util::mailbox::Taken;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// Writes queued jobs until the queue is closed and drained, or a write fails.
pub fn run(shared: &Shared) {
    let mut jobs = Vec::new();
    while shared.queues.persist.take(&mut jobs, None) == Taken::Items {
        if let Err(error) = write(shared, &mut jobs) {
            return shared.fail(error.to_string());
        }
    }
}

/// Makes the jobs durable, reports that, and sends the messages that waited for them.
fn write(shared: &Shared, jobs: &mut Vec<Persist>) -> io::Result<()> {
    let mut number = 0;
    let mut messages = Vec::new();
    let mut writes = Vec::with_capacity(jobs.len());
    for job in jobs.drain(..) {
        number = job.number;
        messages.extend(job.after);
        writes.push(LogWrite {
            restart_after: job.snapshot.map(|mark| mark.index),
            entries: job.entries,
            compact_to: job.compact_to,
            hard_state: job.hard_state,
        });
    }

    if writes.iter().any(changes_log) {
        let started = Instant::now();
        shared.services.disk()?.write(&writes)?;
        shared.published.metrics.record_sync(started.elapsed());
    }

    // The driver sets the flag before it looks into its inbox, so one of the two sees the other.
    shared.queues.inbox.leave(Job::Persisted { number });
    if shared.queues.awaits_disk.load(Ordering::SeqCst) {
        shared.queues.inbox.rouse();
    }

    for (to, message) in messages {
        shared.queue(to, message);
    }
    shared.services.peers.flush();

    if writes.iter().any(|write| write.compact_to.is_some() || write.restart_after.is_some()) {
        shared.services.disk()?.purge()?;
    }
    Ok(())
}

fn changes_log(write: &LogWrite) -> bool {
    let LogWrite { restart_after, entries, compact_to, hard_state } = write;
    !entries.is_empty() || hard_state.is_some() || restart_after.is_some() || compact_to.is_some()
}
