//! Tracking of the READDIR replies that the kernel may still add to its cache.
//!
//! A reply only wakes the listing thread. That thread then appends the entries to the directory's
//! cached listing, and holds no page lock until it does. It can thus append them after a later
//! change was invalidated, even to a listing that another thread has begun since.
//!
//! The kernel uses a cached listing only after an empty reply has ended it, and discards one that
//! lacks a page. So if an outdated reply may have reached the cache, the directory is *tainted*,
//! and its pages are dropped again before the empty reply is sent.

use crate::procfs::processes::{self, ThreadState};
use crate::tree::Ino;
use foldhash::HashMap;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// How long a thread that is runnable, or cannot be inspected, may take to process a reply.
const PROCESSING_TIME_MAX: Duration = Duration::from_secs(10);
/// The number of replies from which those of exited threads are removed.
const PRUNE_FROM: usize = 64;

/// A READDIR or READDIRPLUS request.
#[derive(Clone, Copy)]
pub(crate) struct ListRequest {
    /// The listing thread, or 0 if it is outside the daemon's pid namespace.
    pub thread: u32,
    pub directory: Ino,
    pub offset: u64,
}

/// Identifies the latest reason to distrust a cached listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Taint(u64);

/// The last reply to each listing thread, and the tainted directories.
#[derive(Default)]
pub(crate) struct ListingReplies {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    replies: Vec<SentReply>,
    /// The number of replies that the last pruning kept.
    kept: usize,
    tainted: HashMap<Ino, Taint>,
    last_taint: Taint,
}

struct SentReply {
    request: ListRequest,
    sent: Instant,
    is_empty: bool,
    /// Whether the directory has been invalidated since.
    is_outdated: bool,
}

impl ListingReplies {
    /// Records a reply that is about to be sent. Call it under the reply lock.
    ///
    /// Returns a taint if the reply must wait until the directory's pages are dropped.
    pub fn record(&self, request: ListRequest, is_empty: bool) -> Option<Taint> {
        let mut table = self.table.lock();
        if let Some(index) = table.replies.iter().rposition(|reply| reply.precedes(request)) {
            table.retire(index);
        }

        let is_suspect =
            |reply: &SentReply| reply.is_outdated && reply.request.directory == request.directory;
        table.retire_all(|reply| is_suspect(reply) && reply.is_processed());
        if table.replies.iter().any(is_suspect) {
            table.taint(request.directory);
        }

        if table.replies.len() >= PRUNE_FROM.max(2 * table.kept) {
            table.retire_all(SentReply::is_abandoned);
            table.kept = table.replies.len();
        }

        // Nothing would show that an unknown thread has processed its last reply.
        if request.thread != 0 || !is_empty {
            let sent = Instant::now();
            table.replies.push(SentReply { request, sent, is_empty, is_outdated: false });
        }
        table.tainted.get(&request.directory).copied().filter(|_| is_empty)
    }

    /// Marks the replies for a directory as outdated. Call it before invalidating the pages.
    pub fn outdate(&self, directory: Ino) {
        for reply in &mut self.table.lock().replies {
            reply.is_outdated |= reply.request.directory == directory;
        }
    }

    /// Clears `taint` after the directory's pages were dropped. A later taint stays.
    pub fn clear(&self, directory: Ino, taint: Taint) {
        let tainted = &mut self.table.lock().tainted;
        if tainted.get(&directory) == Some(&taint) {
            tainted.remove(&directory);
        }
    }

    /// Drops the state of an inode that the kernel has evicted.
    pub fn forget(&self, ino: Ino) {
        let mut table = self.table.lock();
        table.tainted.remove(&ino);
        table.replies.retain(|reply| reply.request.directory != ino);
    }
}

impl Table {
    fn taint(&mut self, directory: Ino) {
        self.last_taint.0 += 1;
        self.tainted.insert(directory, self.last_taint);
    }

    /// Removes a reply that its thread has processed, possibly after an invalidation.
    fn retire(&mut self, index: usize) {
        let reply = self.replies.remove(index);
        if reply.is_outdated && !reply.is_empty {
            self.taint(reply.request.directory);
        }
    }

    fn retire_all(&mut self, is_processed: impl Fn(&SentReply) -> bool) {
        for index in (0..self.replies.len()).rev() {
            if is_processed(&self.replies[index]) {
                self.retire(index);
            }
        }
    }
}

impl SentReply {
    /// Returns whether `next` comes from this reply's thread. Unknown threads can only be counted:
    /// each continuation of a listing stands for one reply.
    fn precedes(&self, next: ListRequest) -> bool {
        let continues = next.directory == self.request.directory && next.offset != 0;
        next.thread == self.request.thread && (next.thread != 0 || continues)
    }

    /// Returns whether the thread is done with this reply, which must have been sent.
    fn is_processed(&self) -> bool {
        let state = match self.request.thread {
            0 => ThreadState::Running,
            thread => processes::thread_state(thread),
        };
        match state {
            ThreadState::Asleep => true,
            // Copying an entry may wait for a page of the thread's buffer.
            ThreadState::Blocked => self.is_empty,
            ThreadState::Running => self.sent.elapsed() > PROCESSING_TIME_MAX,
        }
    }

    fn is_abandoned(&self) -> bool {
        match self.request.thread {
            0 => self.is_processed(),
            thread => !processes::is_alive(thread),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRECTORY: Ino = Ino(20);
    /// Higher than any thread id.
    const EXITED: u32 = 1 << 23;

    fn begin(replies: &ListingReplies, thread: u32) {
        let request = ListRequest { thread, directory: DIRECTORY, offset: 0 };
        assert_eq!(replies.record(request, false), None);
    }

    /// Ends a listing, and returns whether it stays cached.
    fn end(replies: &ListingReplies, thread: u32) -> bool {
        let taint = replies.record(ListRequest { thread, directory: DIRECTORY, offset: 9 }, true);
        taint.inspect(|taint| replies.clear(DIRECTORY, *taint)).is_none()
    }

    fn list(replies: &ListingReplies, thread: u32) -> bool {
        begin(replies, thread);
        end(replies, thread)
    }

    #[test]
    fn no_listing_is_cached_while_an_outdated_reply_is_unprocessed() {
        for (slow, other) in [(crate::procfs::this_thread(), EXITED), (0, 0)] {
            let replies = ListingReplies::default();
            begin(&replies, slow);
            assert!(list(&replies, other));

            replies.outdate(DIRECTORY);
            assert!(!list(&replies, other));
            assert!(!list(&replies, other));
            assert!(!end(&replies, slow));
            assert!(list(&replies, other));
        }
    }

    #[test]
    fn a_change_between_listings_taints_nothing() {
        let replies = ListingReplies::default();
        for thread in [EXITED, EXITED + 1, 0, 0] {
            assert!(list(&replies, thread));
            replies.outdate(DIRECTORY);
        }
    }

    #[test]
    fn abandoned_listings_are_pruned_and_taint_once() {
        let replies = ListingReplies::default();
        (EXITED..EXITED + 200).for_each(|thread| begin(&replies, thread));
        assert!(replies.table.lock().replies.len() <= PRUNE_FROM);

        replies.outdate(DIRECTORY);
        assert!(!list(&replies, EXITED));
        assert!(list(&replies, EXITED));
    }
}
