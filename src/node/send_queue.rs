//! Send queues for the observers of this replica. Each queue is drained by its own thread.
//!
//! Entries are encoded once, and all queues share the frame. A queue that holds too many bytes gets
//! no more entries; its thread then reads from the log, or tells the observer to fetch a snapshot
//! if the log has been compacted.
//!
//! Queuing entries does not wake the thread. They are sent with the next update, for example when a
//! writer waits for that observer, or else by a periodic flush. Idle observers therefore add no
//! latency to a write, and little CPU time.

use super::fanout::FanoutTree;
use crate::peers::fanout::announcement;
use crate::peers::rpc::observer::{Digest, Update, entries_frame};
use crate::replica::ClientId;
use crate::replica::clients::observers::Notice;
use crate::tree::Zxid;
use crate::util::mailbox::{Mailbox, Taken};
use parking_lot::Mutex;
use raft::eraftpb::{Entry, EntryType};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The limit on entry bytes queued for one observer.
const QUEUED_BYTES_MAX: usize = 8 << 20;
/// A queue with this many entry bytes is flushed at the shorter interval, even for a strict
/// observer.
const FLUSH_BYTES: usize = 64 << 10;

/// The flush interval grows by this much per observer, within [`FLUSH_INTERVAL_RANGE`]. So 200
/// observers cost 1,000 sends per second, as 20 do.
const FLUSH_INTERVAL_PER_OBSERVER: Duration = Duration::from_millis(1);
const FLUSH_INTERVAL_RANGE: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(200)];
/// The same for strict observers, which can wait longer. They are woken for changes to anything
/// they cache, and ask before serving anything else, except totals such as those of `df`.
const STRICT_FLUSH_INTERVAL_PER_OBSERVER: Duration = Duration::from_millis(12);

/// The send queues of all connected observers.
pub struct SendQueues {
    queues: Mutex<BTreeMap<ClientId, Arc<SendQueue>>>,
    pub fanout: Mutex<FanoutTree>,
    /// Wakes [`SendQueues::run_flusher`] when entries are queued.
    flush_signal: Mailbox<()>,
    needs_flush: AtomicBool,
    /// The last zxid that is applied and was added to every queue with room for it.
    published: AtomicU64,
}

/// The send queue of one observer.
#[derive(Default)]
pub struct SendQueue {
    pub items: Mailbox<Outbound>,
    /// The size of the entries that are queued or being sent, in bytes.
    queued_bytes: AtomicUsize,
    /// The latest keep-alive ack, which bypasses the queue.
    keep_alive_ack: Mutex<Option<Update>>,
    /// Whether an [`Outbound::Wake`] is queued and not yet handled.
    wake_pending: AtomicBool,
    /// Whether the observer is relaxed: writes do not wait for it, and it may serve stale data.
    is_relaxed: bool,
}

/// An item in a [`SendQueue`].
pub enum Outbound {
    Entries(Arc<EntryFrame>),
    Update(Update),
    /// A request to resend the entries starting at `from`.
    Resend {
        from: Zxid,
    },
    /// A prompt to check state outside the queue: the cluster's status, the keep-alive ack or the
    /// log.
    Wake,
}

/// Entries `first..=last`, encoded as one frame.
pub struct EntryFrame {
    pub first: Zxid,
    pub last: Zxid,
    pub frame: Vec<u8>,
    /// The digest sent in place of the frame to observers that use a relay. Computed on first use.
    announcement: OnceLock<Option<Digest>>,
}

/// Returns an entry's encoded proposal, which is empty for Raft's internal entries.
fn proposal_of(entry: &Entry) -> &[u8] {
    match entry.get_entry_type() {
        EntryType::EntryNormal => &entry.data,
        EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => &entry.context,
    }
}

impl EntryFrame {
    /// Encodes the entries. Returns `None` if there are none or they cannot be encoded.
    pub fn new(entries: &[Entry]) -> Option<EntryFrame> {
        let (first, last) = (entries.first()?.index, entries.last()?.index);
        let encoded = entries_frame(first, entries.iter().map(proposal_of));
        encoded
            .inspect_err(|error| {
                log::warn!("cannot encode entries {first}..={last} for observers: {error}")
            })
            .ok()
            .map(|frame| EntryFrame { first, last, frame, announcement: OnceLock::new() })
    }
}

impl SendQueues {
    /// Creates the queues for a replica whose tree is at `zxid`.
    pub fn new(zxid: Zxid) -> SendQueues {
        SendQueues {
            queues: Mutex::default(),
            fanout: Mutex::default(),
            flush_signal: Mailbox::default(),
            needs_flush: AtomicBool::new(false),
            published: AtomicU64::new(zxid),
        }
    }

    /// Flushes queued entries periodically, until [`SendQueues::stop`] is called.
    pub fn run_flusher(&self) {
        let mut signals = Vec::new();
        while self.flush_signal.take(&mut signals, None) == Taken::Items {
            signals.clear();
            // Keep flushing until an interval passes without new entries.
            let (mut last_full_flush, mut is_active) = (Instant::now(), true);
            while is_active {
                self.flush_signal
                    .rest(Instant::now() + self.flush_interval(FLUSH_INTERVAL_PER_OBSERVER));
                is_active = self.needs_flush.swap(false, Ordering::AcqRel);
                let flush_all = !is_active
                    || last_full_flush.elapsed()
                        >= self.flush_interval(STRICT_FLUSH_INTERVAL_PER_OBSERVER);
                if flush_all {
                    last_full_flush = Instant::now();
                }
                let queues = self.queues.lock();
                let due = queues.values().filter(|queue| flush_all || queue.needs_early_flush());
                due.filter(|queue| !queue.is_drained()).for_each(|post| post.items.rouse());
            }
        }
    }

    fn flush_interval(&self, per_observer: Duration) -> Duration {
        (per_observer * self.count() as u32).clamp(FLUSH_INTERVAL_RANGE[0], FLUSH_INTERVAL_RANGE[1])
    }

    pub fn stop(&self) {
        self.flush_signal.close();
    }

    pub fn open(&self, client: ClientId, is_relaxed: bool) -> Arc<SendQueue> {
        let queue = Arc::new(SendQueue { is_relaxed, ..SendQueue::default() });
        self.queues.lock().insert(client, Arc::clone(&queue));
        queue
    }

    /// Returns the digest to send in place of `entries` if the observer gets them from a relay, and
    /// flushes that relay's queue. `None` means that the entries must be sent directly.
    pub fn relay_digest(&self, client: ClientId, entries: &EntryFrame) -> Option<Digest> {
        let relay = ClientId(self.fanout.lock().ancestors(client.0).next()?);
        let digest = (*entries.announcement.get_or_init(|| announcement(&entries.frame)))?;
        self.queues.lock().get(&relay)?.items.rouse();
        Some(digest)
    }

    pub fn close(&self, client: ClientId) {
        self.fanout.lock().remove(client.0);
        if let Some(queue) = self.queues.lock().remove(&client) {
            queue.items.close();
        }
    }

    pub fn published(&self) -> Zxid {
        self.published.load(Ordering::Acquire)
    }

    /// Encodes entries that are about to be applied. Returns `None` if there are no entries or no
    /// observers.
    pub fn frame(&self, entries: &[Entry]) -> Option<EntryFrame> {
        let has_observers = !self.queues.lock().is_empty();
        has_observers.then(|| EntryFrame::new(entries)).flatten()
    }

    /// Records that the tree has reached `zxid` and queues the entries. Pass `None` after a
    /// snapshot.
    pub fn publish(&self, zxid: Zxid, entries: Option<EntryFrame>) {
        let queues = self.queues.lock();
        let mut lagging = Vec::new();
        let entries = entries.map(Arc::new);
        for queue in queues.values() {
            let sent = entries.as_ref().is_some_and(|entries| queue.push_entries(entries));
            if !sent {
                lagging.push(queue);
            }
        }
        // Store this after queuing, so that a writer that is behind `published` with an empty queue
        // knows that it has missed entries.
        self.published.store(zxid, Ordering::Release);
        lagging.into_iter().for_each(|queue| queue.wake());
        let has_observers = !queues.is_empty();
        drop(queues);
        if has_observers && !self.needs_flush.swap(true, Ordering::AcqRel) {
            let _ = self.flush_signal.send(());
        }
    }

    /// Forwards a notice from the replica to one observer.
    pub fn notify(&self, client: ClientId, notice: Notice) {
        if let Some(queue) = self.queues.lock().get(&client) {
            match Update::of_notice(notice) {
                ack @ Some(Update::KeptAlive { .. }) => {
                    *queue.keep_alive_ack.lock() = ack;
                    queue.wake();
                }
                Some(update) => queue.push_update(update),
                None => queue.items.rouse(),
            }
        }
    }

    /// Wakes every observer's writer, because the cluster's status has changed.
    pub fn wake_all(&self) {
        self.queues.lock().values().for_each(|queue| queue.wake());
    }

    pub fn count(&self) -> usize {
        self.queues.lock().len()
    }
}

impl SendQueue {
    pub fn push_update(&self, update: Update) {
        let _ = self.items.send(Outbound::Update(update));
    }

    pub fn take_keep_alive_ack(&self) -> Option<Update> {
        self.keep_alive_ack.lock().take()
    }

    fn needs_early_flush(&self) -> bool {
        self.is_relaxed || self.queued_bytes.load(Ordering::Acquire) >= FLUSH_BYTES
    }

    /// Queues entries without waking the writer. Returns `false` if the queue is full.
    fn push_entries(&self, entries: &Arc<EntryFrame>) -> bool {
        let bytes = entries.frame.len();
        let has_room = self.queued_bytes.load(Ordering::Acquire) <= QUEUED_BYTES_MAX;
        if has_room {
            self.queued_bytes.fetch_add(bytes, Ordering::AcqRel);
            self.items.leave(Outbound::Entries(Arc::clone(entries)));
        }
        has_room
    }

    fn wake(&self) {
        if !self.wake_pending.swap(true, Ordering::AcqRel) {
            let _ = self.items.send(Outbound::Wake);
        }
    }

    /// Discards items until the queue is closed.
    pub fn discard_until_closed(&self) {
        let mut items = Vec::new();
        while self.items.take(&mut items, None) != Taken::Closed {
            items.clear();
        }
    }

    /// Allows the next wake-up. Call this before checking the state, so that no change is missed.
    pub fn clear_wake(&self) {
        self.wake_pending.store(false, Ordering::Release);
    }

    /// Subtracts sent entries from the queued bytes.
    pub fn mark_sent(&self, entries: &EntryFrame) {
        self.queued_bytes.fetch_sub(entries.frame.len(), Ordering::AcqRel);
    }

    /// Returns whether no entries are queued or being sent.
    pub fn is_drained(&self) -> bool {
        self.queued_bytes.load(Ordering::Acquire) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_observers_share_a_bounded_set_of_frames() {
        const BYTES: usize = 1 << 20;
        let queues = SendQueues::new(0);
        let all: Vec<Arc<SendQueue>> = (0..50).map(|id| queues.open(ClientId(id), false)).collect();
        for index in 1..=20 {
            let entry = Entry { index, data: vec![7; BYTES].into(), ..Entry::default() };
            queues.publish(index, queues.frame(&[entry]));
        }
        let mut items = Vec::new();
        all[0].items.take(&mut items, Some(Instant::now()));
        let ref_counts = items.iter().filter_map(|item| match item {
            Outbound::Entries(entries) => Some(Arc::strong_count(entries)),
            _ => None,
        });
        assert_eq!(ref_counts.collect::<Vec<_>>(), [all.len(); QUEUED_BYTES_MAX / BYTES]);
    }
}
