//! What the driver has for the observers of this replica: recent entries, and a queue for each.
//!
//! Entries are encoded once and kept in one list, which all connections read at their own pace. A
//! connection that falls out of it reads the log. Publishing thus costs the same for any number of
//! observers.
//!
//! It wakes no connection. Entries are sent with the next update, for example when a writer waits
//! for that observer, or else by a periodic flush. Idle observers therefore add no latency to a
//! write, and little CPU time.
//!
//! An observer that gets a projection has its own queue of patches in place of the entries. A
//! command that has named its paths, such as `keepfs watch`, is woken for each of its patches.

use super::fanout::FanoutTree;
use super::patch_queue::{PatchQueue, Queued};
use super::recent_entries::{EntryFrame, RecentEntries};
use crate::peers::identity::Subject;
use crate::peers::rpc::observer::{Update, entries_frame, update_frame};
use crate::peers::wire::framed::Frames;
use crate::peers::wire::polled::PolledStream;
use crate::replica::ClientId;
use crate::replica::clients::observers::Notice;
use crate::tree::Zxid;
use crate::tree::projection::Feed;
use crate::util::mailbox::{Mailbox, Taken};
use crate::util::waker::Waker;
use bytes::Bytes;
use parking_lot::Mutex;
use raft::eraftpb::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// This many bytes of entries are flushed at the shorter interval, even to strict observers.
const FLUSH_BYTES: usize = 64 << 10;

/// The flush interval grows by this much per observer, within [`FLUSH_INTERVAL_RANGE`]. So 200
/// observers cost 1,000 sends per second, as 20 do.
const FLUSH_INTERVAL_PER_OBSERVER: Duration = Duration::from_millis(1);
const FLUSH_INTERVAL_RANGE: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(200)];
/// The same for strict observers, which can wait longer. They are woken for changes to anything
/// they cache, and ask before serving anything else, except totals such as those of `df`.
const STRICT_FLUSH_INTERVAL_PER_OBSERVER: Duration = Duration::from_millis(12);

/// The most wake-ups for patches between two flushes. Further patches wait for the flush, so a busy
/// directory with many watchers costs little more than without them.
const PROMPT_WAKES_MAX: usize = 32;

/// How soon an observer gets a change that no writer waits for.
#[derive(Clone, Copy, PartialEq)]
pub enum Pace {
    Strict,
    /// Writes never wait for the observer, and it may serve stale data.
    Relaxed,
    /// It is relaxed, and gets only the paths that it has asked for.
    Prompt,
}

/// The send queues of all connected observers.
pub struct SendQueues {
    queues: Mutex<BTreeMap<ClientId, Arc<SendQueue>>>,
    pub recent: Mutex<RecentEntries>,
    pub fanout: Mutex<FanoutTree>,
    /// For the thread that serves the connections, which polls `waker`.
    pub signals: Arc<Mailbox<Signal>>,
    pub waker: Arc<Waker>,
    /// For the thread that reads the log. Each observer has at most one.
    pub log_reads: Mailbox<LogRead>,
    /// Wakes [`SendQueues::run_flusher`] when entries are published.
    flush_signal: Mailbox<()>,
    needs_flush: AtomicBool,
    /// Whether this replica passes its observers on, because it stops.
    pub is_draining: AtomicBool,
    /// The bytes published since the last flush of all queues.
    unflushed_bytes: AtomicUsize,
    /// The wake-ups for patches since the last flush.
    prompt_wakes: AtomicUsize,
    /// The last zxid that is applied, and was added to `recent` if it is encoded.
    published: AtomicU64,
}

/// A message to the thread that serves the connections.
pub enum Signal {
    /// This observer may have something to send.
    Ready(ClientId),
    /// The leader or the quorum has changed.
    StatusChanged,
    /// Closes connections until this many with a session are left.
    Shed {
        kept: usize,
    },
    /// Closes this connection, because a newer one has its session.
    Superseded(ClientId),
    Connected(Box<Arrival>),
    LogRead(LogReadResult),
}

/// An observer whose handshake has succeeded.
pub struct Arrival {
    pub mount: Subject,
    /// The number of its certificate.
    pub key: u64,
    pub address: SocketAddr,
    pub frames: Frames<PolledStream>,
}

/// A request for the first entries of a range that is applied.
pub struct LogRead {
    pub client: ClientId,
    pub range: Range<Zxid>,
}

pub struct LogReadResult {
    pub client: ClientId,
    pub first: Zxid,
    /// `None` if the log has been compacted.
    pub entries: Option<EntryFrame>,
}

/// The frames that wait for one observer, apart from entries.
pub struct SendQueue {
    pub client: ClientId,
    frames: Mutex<VecDeque<QueuedFrame>>,
    /// The latest keep-alive ack, which bypasses the queue.
    keep_alive_ack: Mutex<Option<Update>>,
    /// The next entry that the connection wants, or `Zxid::MAX` if it wants none.
    next_entry: AtomicU64,
    signals: Arc<Mailbox<Signal>>,
    /// Whether a [`Signal::Ready`] is queued and not yet handled.
    wake_pending: AtomicBool,
    pace: Pace,
    /// Set if the observer gets a projection.
    pub patches: OnceLock<Mutex<PatchQueue>>,
}

struct QueuedFrame {
    /// The last entry that must be sent before it.
    after: Zxid,
    frame: Bytes,
}

impl SendQueues {
    /// Creates the queues for a replica whose tree is at `zxid`.
    pub fn new(zxid: Zxid, waker: Waker) -> SendQueues {
        let waker = Arc::new(waker);
        SendQueues {
            queues: Mutex::default(),
            recent: Mutex::default(),
            fanout: Mutex::default(),
            signals: Arc::new(Mailbox::with_bell(Arc::clone(&waker))),
            waker,
            log_reads: Mailbox::default(),
            flush_signal: Mailbox::default(),
            is_draining: AtomicBool::new(false),
            needs_flush: AtomicBool::new(false),
            unflushed_bytes: AtomicUsize::new(0),
            prompt_wakes: AtomicUsize::new(0),
            published: AtomicU64::new(zxid),
        }
    }

    /// Flushes published entries periodically, until [`SendQueues::stop`] is called.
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
                    || self.unflushed_bytes.load(Ordering::Relaxed) >= FLUSH_BYTES
                    || last_full_flush.elapsed()
                        >= self.flush_interval(STRICT_FLUSH_INTERVAL_PER_OBSERVER);
                if flush_all {
                    last_full_flush = Instant::now();
                    self.unflushed_bytes.store(0, Ordering::Relaxed);
                }
                self.flush(|queue| flush_all || queue.pace != Pace::Strict);
            }
        }
    }

    /// Wakes the selected connections that have something to send, and drops the entries that all
    /// have taken.
    fn flush(&self, is_due: impl Fn(&SendQueue) -> bool) {
        self.prompt_wakes.store(0, Ordering::Relaxed);
        let published = self.published();
        let queues = Vec::from_iter(self.queues.lock().values().cloned());

        let due = queues.iter().filter(|queue| is_due(queue) && queue.has_unsent(published));
        let woken = Vec::from_iter(due.filter_map(|queue| queue.take_wake_signal()));
        if !woken.is_empty() {
            let _ = self.signals.send_all(woken.into_iter());
        }

        let readers = queues.iter().filter(|queue| queue.patches.get().is_none());
        let oldest_wanted = readers.map(|queue| queue.next_entry());
        self.recent.lock().drop_before(oldest_wanted.fold(published + 1, Zxid::min));
    }

    fn flush_interval(&self, per_observer: Duration) -> Duration {
        (per_observer * self.count() as u32).clamp(FLUSH_INTERVAL_RANGE[0], FLUSH_INTERVAL_RANGE[1])
    }

    /// Ends the flusher, and all connections.
    pub fn stop(&self) {
        self.flush_signal.close();
        self.signals.close();
        self.log_reads.close();
    }

    pub fn open(&self, client: ClientId, pace: Pace) -> Arc<SendQueue> {
        let queue = Arc::new(SendQueue {
            client,
            frames: Mutex::default(),
            keep_alive_ack: Mutex::default(),
            next_entry: AtomicU64::new(Zxid::MAX),
            signals: Arc::clone(&self.signals),
            wake_pending: AtomicBool::new(false),
            pace,
            patches: OnceLock::new(),
        });
        self.queues.lock().insert(client, Arc::clone(&queue));
        queue
    }

    /// Returns the queue of an observer that is still connected.
    pub fn get(&self, client: ClientId) -> Option<Arc<SendQueue>> {
        self.queues.lock().get(&client).cloned()
    }

    /// Returns the queue of the relay from which an observer fetches large entries, if it has one.
    pub fn relay_of(&self, client: ClientId) -> Option<Arc<SendQueue>> {
        let relay = self.fanout.lock().ancestors(client.0).next()?;
        self.get(ClientId(relay))
    }

    pub fn close(&self, client: ClientId) {
        self.fanout.lock().remove(client.0);
        self.queues.lock().remove(&client);
    }

    pub fn published(&self) -> Zxid {
        self.published.load(Ordering::Acquire)
    }

    /// Encodes entries that are about to be applied. Returns `None` if there are no entries or no
    /// observers.
    pub fn frame(&self, entries: &[Entry]) -> Option<EntryFrame> {
        (self.count() > 0).then(|| EntryFrame::new(entries)).flatten()
    }

    /// Records that the tree has reached `zxid` through `entries`. Pass `None` after a snapshot.
    pub fn publish(&self, zxid: Zxid, entries: Option<EntryFrame>) {
        let bytes = entries.as_ref().map(|entries| entries.frame.len());
        match entries {
            Some(entries) => self.recent.lock().push(entries),
            None => self.recent.lock().drop_before(Zxid::MAX),
        }
        // Store this last, so that a connection that finds an entry missing knows that it is gone.
        self.published.store(zxid, Ordering::Release);

        let Some(bytes) = bytes else { return self.flush(|_| true) };
        self.unflushed_bytes.fetch_add(bytes, Ordering::Relaxed);
        if !self.needs_flush.swap(true, Ordering::AcqRel) {
            let _ = self.flush_signal.send(());
        }
    }

    /// Queues images and patches. Call this before their entries are published.
    pub fn feed(&self, feeds: Vec<(ClientId, Feed)>) {
        let mut last: Option<(Arc<[u8]>, Bytes)> = None;
        for (client, feed) in feeds {
            let Some(queue) = self.get(client) else { continue };
            let patches = queue.patches.get().expect("a viewer has a queue of patches");

            match feed {
                Feed::Image(image) => {
                    patches.lock().push(Queued::Image(image));
                    queue.wake();
                }
                Feed::Patch { zxid, bytes } => {
                    last.take_if(|(shared, _)| !Arc::ptr_eq(shared, &bytes));
                    let (_, frame) = last.get_or_insert_with(|| {
                        let frame = entries_frame(zxid, [&*bytes].into_iter());
                        (bytes.clone(), frame.expect("a patch fits into a frame").into())
                    });
                    patches.lock().push(Queued::Patch { zxid, frame: frame.clone() });

                    if queue.pace == Pace::Prompt
                        && self.prompt_wakes.fetch_add(1, Ordering::Relaxed) < PROMPT_WAKES_MAX
                    {
                        queue.wake();
                    }
                }
            }
        }
    }

    /// Forwards the replica's notices to their observers. They share one wake-up.
    pub fn notify(&self, notices: Vec<(ClientId, Notice)>) {
        let mut woken = Vec::new();
        for (client, notice) in notices {
            let Some(queue) = self.get(client) else { continue };
            match Update::of_notice(notice) {
                ack @ Some(Update::KeptAlive { .. }) => *queue.keep_alive_ack.lock() = ack,
                Some(update) => queue.push_update(self.published(), &update),
                None => {}
            }
            woken.extend(queue.take_wake_signal());
        }

        if !woken.is_empty() {
            let _ = self.signals.send_all(woken.into_iter());
        }
    }

    /// Has a connection closed whose session a newer one has taken.
    pub fn close_superseded(&self, client: ClientId) {
        let _ = self.signals.send(Signal::Superseded(client));
    }

    /// Has the cluster's status sent to every observer now.
    pub fn announce_status(&self) {
        let _ = self.signals.send(Signal::StatusChanged);
    }

    pub fn count(&self) -> usize {
        self.queues.lock().len()
    }
}

impl SendQueue {
    /// Queues an update behind the entries up to `after`. It does not wake the connection.
    pub fn push_update(&self, after: Zxid, update: &Update) {
        let frame = update_frame(update).expect("a reply is smaller than the largest frame");
        self.push_frame(after, frame.into());
    }

    /// Like [`SendQueue::push_update`], for exactly one encoded frame.
    pub fn push_frame(&self, after: Zxid, frame: Bytes) {
        self.frames.lock().push_back(QueuedFrame { after, frame });
    }

    /// Takes the first frame, unless it must wait for entries.
    pub fn take_frame(&self) -> Option<Bytes> {
        let mut frames = self.frames.lock();
        frames.front().filter(|queued| queued.after < self.next_entry())?;
        frames.pop_front().map(|queued| queued.frame)
    }

    pub fn len(&self) -> usize {
        self.frames.lock().len()
    }

    fn has_unsent(&self, published: Zxid) -> bool {
        let has_entries = match self.patches.get() {
            Some(patches) => !patches.lock().is_empty(),
            None => self.next_entry() <= published,
        };
        has_entries || self.len() > 0
    }

    pub fn take_keep_alive_ack(&self) -> Option<Update> {
        self.keep_alive_ack.lock().take()
    }

    pub fn next_entry(&self) -> Zxid {
        self.next_entry.load(Ordering::Acquire)
    }

    pub fn set_next_entry(&self, next: Zxid) {
        self.next_entry.store(next, Ordering::Release);
    }

    /// Makes the connection send all that it has.
    pub fn wake(&self) {
        if let Some(signal) = self.take_wake_signal() {
            let _ = self.signals.send(signal);
        }
    }

    /// Returns the signal that the caller must send, or `None` if one is on its way.
    fn take_wake_signal(&self) -> Option<Signal> {
        (!self.wake_pending.swap(true, Ordering::AcqRel)).then_some(Signal::Ready(self.client))
    }

    /// Allows the next wake-up. Call this before checking the state, so that no change is missed.
    pub fn clear_wake(&self) {
        self.wake_pending.swap(false, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publish(queues: &SendQueues, index: Zxid) {
        queues.publish(index, queues.frame(&[Entry { index, ..Entry::default() }]));
    }

    fn count_signals(queues: &SendQueues) -> usize {
        let mut signals = Vec::new();
        queues.signals.look(&mut signals, false);
        signals.len()
    }

    #[test]
    fn only_a_flush_wakes_observers_and_it_keeps_what_the_slowest_wants() {
        let queues = SendQueues::new(0, Waker::new().unwrap());
        let all = [2, 3, 4].map(|id| queues.open(ClientId(id), Pace::Strict));
        (1..=3).for_each(|index| publish(&queues, index));
        assert_eq!(count_signals(&queues), 0);

        all.iter().for_each(|queue| queue.set_next_entry(queue.client.0));
        queues.flush(|_| true);
        queues.flush(|_| true);
        assert_eq!(count_signals(&queues), 2);
        assert_eq!(queues.recent.lock().start_after(0), Some(2));
    }

    #[test]
    fn patches_wake_only_commands_and_only_so_often_between_flushes() {
        let queues = SendQueues::new(0, Waker::new().unwrap());
        let wakes = |id, pace| {
            let queue = queues.open(ClientId(id), pace);
            queue.patches.get_or_init(Default::default);
            for zxid in 1..=100 {
                queues.feed(vec![(queue.client, Feed::Patch { zxid, bytes: [0].into() })]);
                queue.clear_wake();
            }
            count_signals(&queues)
        };

        assert_eq!(wakes(1, Pace::Strict) + wakes(2, Pace::Relaxed), 0);
        assert_eq!(wakes(3, Pace::Prompt) + wakes(4, Pace::Prompt), PROMPT_WAKES_MAX);
        queues.flush(|_| false);
        assert_eq!(wakes(5, Pace::Prompt), PROMPT_WAKES_MAX);
    }

    #[test]
    fn a_reply_follows_the_entries_that_were_published_before_it() {
        let queues = SendQueues::new(0, Waker::new().unwrap());
        let queue = queues.open(ClientId(1), Pace::Strict);
        queue.set_next_entry(1);
        publish(&queues, 1);
        queues.notify(vec![(queue.client, Notice::Awaited { zxid: 1 })]);
        publish(&queues, 2);
        assert!(queue.take_frame().is_none());

        queue.set_next_entry(2);
        assert!(queue.take_frame().is_some());
    }
}
