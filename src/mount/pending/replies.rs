//! The table of FUSE replies that wait for a result from the cluster.
//!
//! A process cannot die while its request is unanswered. A caller that is being killed, or whose
//! deadline has passed, is therefore answered at once, although its command stays in flight.
//!
//! Almost every result arrives within milliseconds, so a thread checks the table only four times a
//! second. It sleeps while the table is empty.

use crate::procfs::processes::{CloseCause, Ending, close_cause, is_being_killed};
use crate::util::threads::Spawner;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A pending reply that can be sent without the cluster's result.
pub trait Cancellable: Send + Sync {
    /// Sends the reply now. It is called at most once and must not block.
    fn cancel(&self);

    /// Returns whether its operation's time limit has passed. Unlike a deadline, that can move.
    fn is_overdue(&self) -> bool {
        false
    }
}

/// A predicate on a thread id that returns whether to cancel the thread's wait.
pub type CancelCheck = fn(u32) -> bool;

/// The pending replies of one mount.
#[derive(Default)]
pub struct PendingReplies {
    table: Mutex<Table>,
    changed: Condvar,
}

#[derive(Default)]
struct Table {
    entries: BTreeMap<u64, Entry>,
    last_id: u64,
    is_asleep: bool,
    closed: bool,
}

struct Entry {
    thread: u32,
    should_cancel: CancelCheck,
    deadline: Option<Instant>,
    /// Whether the previous poll already saw this entry. Only such entries are checked.
    is_old: bool,
    reply: Arc<dyn Cancellable>,
}

/// The id of a pending reply. 0 means that it is not tracked, because its thread cannot be
/// inspected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplyId(u64);

impl PendingReplies {
    /// Starts the polling thread, which ends when the table is closed. Fails if it cannot be
    /// spawned.
    pub fn start(threads: &Spawner) -> io::Result<Arc<PendingReplies>> {
        let replies = Arc::<PendingReplies>::default();
        let closed = Arc::clone(&replies);
        threads.on_stop(move || closed.close());

        let poller = Arc::clone(&replies);
        threads.spawn_blocking("mount-replies", move || poller.run())?;
        Ok(replies)
    }

    /// Registers a pending reply. `thread` is in the daemon's pid namespace, or 0 if it is outside.
    pub fn register(
        &self,
        thread: u32,
        should_cancel: CancelCheck,
        deadline: Option<Instant>,
        reply: Arc<dyn Cancellable>,
    ) -> ReplyId {
        if thread == 0 {
            return ReplyId(0);
        }
        let mut table = self.table.lock();
        table.last_id += 1;
        let id = table.last_id;
        table.entries.insert(id, Entry { thread, should_cancel, deadline, is_old: false, reply });
        if std::mem::take(&mut table.is_asleep) {
            self.changed.notify_one();
        }
        ReplyId(id)
    }

    /// Removes a reply whose result has arrived.
    pub fn remove(&self, id: ReplyId) {
        let removed = self.table.lock().entries.remove(&id.0);
        drop(removed);
    }

    /// Stops the polling thread.
    pub fn close(&self) {
        self.table.lock().closed = true;
        self.changed.notify_one();
    }

    fn run(&self) {
        loop {
            let mut table = self.table.lock();
            while table.entries.is_empty() && !table.closed {
                table.is_asleep = true;
                self.changed.wait(&mut table);
            }
            if table.closed {
                return;
            }
            let poll_entry = |(id, entry): (&u64, &mut Entry)| {
                std::mem::replace(&mut entry.is_old, true).then_some((
                    *id,
                    entry.thread,
                    entry.should_cancel,
                    entry.deadline.is_some_and(|deadline| Instant::now() >= deadline),
                    Arc::clone(&entry.reply),
                ))
            };
            let old: Vec<_> = table.entries.iter_mut().filter_map(poll_entry).collect();
            drop(table);
            for (id, thread, should_cancel, is_late, reply) in old {
                if !(is_late || reply.is_overdue() || should_cancel(thread)) {
                    continue;
                }
                let entry = self.table.lock().entries.remove(&id);
                if let Some(entry) = entry {
                    entry.reply.cancel();
                }
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns whether a thread is being killed or is exiting. An exiting thread still sends requests
/// to close its files.
pub fn is_ending(thread: u32) -> bool {
    is_being_killed(thread) || close_cause(thread) != CloseCause::NotEnding
}

/// Like [`is_ending`], but returns `false` for a voluntary exit.
pub fn is_killed(thread: u32) -> bool {
    Ending::of_process(thread).is_killed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam_channel::{Sender, bounded};

    impl Cancellable for Sender<()> {
        fn cancel(&self) {
            self.send(()).unwrap();
        }
    }

    #[test]
    fn a_live_thread_is_not_canceled_and_a_completed_reply_is_removed() {
        let threads = crate::util::threads::ThreadGroup::default();
        let replies = PendingReplies::start(&threads).unwrap();
        let (sender, receiver) = bounded(2);
        let reply = Arc::new(sender);
        let id = replies.register(std::process::id(), is_ending, None, reply.clone());

        // Replies are checked in order, so the first has been checked when this one is canceled.
        let (marker, canceled) = bounded(1);
        replies.register(std::process::id(), |_| true, None, Arc::new(marker));
        canceled.recv_timeout(Duration::from_secs(60)).unwrap();
        assert!(receiver.is_empty());

        replies.remove(id);
        assert_eq!(replies.register(0, is_ending, None, reply), ReplyId(0));
        assert!(replies.table.lock().entries.is_empty());
        replies.close();
    }
}
