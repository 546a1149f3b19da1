//! The change feed: a bounded ring of applied batches, with a cursor for each reader.
//!
//! Each batch is stored once, regardless of the number of readers. A slow reader never blocks the
//! publisher. If batches that it has not read are evicted, it receives a [`Batch::reset`], must
//! drop its cached state, and continues from there. Events for one reader, such as the loss of its
//! session, are delivered in order between the batches and are never dropped.

use super::Event;
use crate::tree::{Batch, Zxid};
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use std::time::Instant;

/// The publishing side of the change feed. Dropping it ends the feed.
pub struct Feed(Arc<Shared>);

struct Shared {
    ring: Mutex<Ring>,
}

struct Ring {
    /// The retained batches, oldest first.
    batches: VecDeque<Arc<Batch>>,
    /// The position of the oldest retained batch. Positions count all batches ever published.
    first: u64,
    /// The total [`weight`] of the retained batches, which is kept within `limit`.
    weight: usize,
    limit: usize,
    /// The zxid of the last published batch.
    last: Zxid,
    readers: BTreeMap<u64, Cursor>,
    last_reader_id: u64,
    /// The tasks to wake when the next batch is published.
    wakers: Vec<Waker>,
    /// Whether the feed has ended.
    ended: bool,
}

struct Cursor {
    /// The position of the next batch to deliver.
    next: u64,
    /// Whether unread batches before `next` were evicted.
    missed: bool,
    /// Whether a [`Closer`] has closed the reader.
    closed: bool,
    /// Events for this reader only, each with the position of the batch that it precedes.
    private_events: VecDeque<(u64, Event)>,
    /// Whether the reader is waiting on `wakeup`.
    asleep: bool,
    wakeup: Arc<Condvar>,
}

/// A subscription that receives all events published after its creation.
pub struct Reader {
    shared: Arc<Shared>,
    id: u64,
    wakeup: Arc<Condvar>,
}

/// A handle that closes a [`Reader`] from another thread.
pub struct Closer {
    shared: Arc<Shared>,
    id: u64,
}

/// The id of a reader within its [`Feed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReaderId(u64);

/// The reason why [`Reader::next`] returned no event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecvError {
    /// The deadline passed.
    TimedOut,
    /// The feed has ended or the reader was closed.
    Over,
}

impl Feed {
    /// Creates a feed for a tree at `zxid` that retains about `limit` changes for slow readers.
    pub fn new(zxid: Zxid, limit: usize) -> Feed {
        let ring = Ring {
            batches: VecDeque::new(),
            first: 0,
            weight: 0,
            limit,
            last: zxid,
            readers: BTreeMap::new(),
            last_reader_id: 0,
            wakers: Vec::new(),
            ended: false,
        };
        Feed(Arc::new(Shared { ring: Mutex::new(ring) }))
    }

    /// Returns a reader that receives all future events.
    pub fn read(&self) -> Reader {
        let mut ring = self.0.ring.lock();
        ring.last_reader_id += 1;
        let (id, wakeup) = (ring.last_reader_id, Arc::<Condvar>::default());
        let cursor = Cursor {
            next: ring.end(),
            missed: false,
            closed: false,
            private_events: VecDeque::new(),
            asleep: false,
            wakeup: Arc::clone(&wakeup),
        };
        ring.readers.insert(id, cursor);
        Reader { shared: Arc::clone(&self.0), id, wakeup }
    }

    /// Publishes a batch to all readers.
    pub fn publish(&self, batch: Batch) {
        self.publish_past(batch, &[]);
    }

    /// Publishes a batch, but neither delivers it to nor wakes the readers in `skipped`. A skipped
    /// reader that has unread batches still receives it.
    pub fn publish_past(&self, batch: Batch, skipped: &[ReaderId]) {
        let mut ring = self.0.ring.lock();
        let position = ring.end();
        for reader in skipped {
            let cursor = ring.readers.get_mut(&reader.0);
            if let Some(cursor) = cursor.filter(|cursor| cursor.next == position) {
                cursor.next += 1;
            }
        }
        ring.last = batch.last;
        ring.weight += weight(&batch);
        ring.batches.push_back(Arc::new(batch));
        ring.trim();
        ring.wake();
        let wakers = std::mem::take(&mut ring.wakers);
        drop(ring);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Wakes a task once, when the next batch is published.
    pub(crate) fn wake_on_publish(&self, waker: &Waker) {
        let wakers = &mut self.0.ring.lock().wakers;
        if !wakers.iter().any(|known| known.will_wake(waker)) {
            wakers.push(waker.clone());
        }
    }

    /// Sends an event to one reader, ordered before the next published batch.
    pub fn tell(&self, reader: ReaderId, event: Event) {
        let mut ring = self.0.ring.lock();
        let position = ring.end();
        if let Some(cursor) = ring.readers.get_mut(&reader.0) {
            cursor.private_events.push_back((position, event));
            ring.wake();
        }
    }

    /// Returns whether the reader still exists.
    pub fn has(&self, reader: ReaderId) -> bool {
        self.0.ring.lock().readers.contains_key(&reader.0)
    }

    /// Ends the feed. Each reader receives [`Event::Stopping`] after its remaining events.
    pub fn end(&self) {
        let mut ring = self.0.ring.lock();
        if std::mem::replace(&mut ring.ended, true) {
            return;
        }
        let position = ring.end();
        for cursor in ring.readers.values_mut() {
            cursor.private_events.push_back((position, Event::Stopping));
        }
        ring.wake();
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.end();
    }
}

impl Ring {
    /// Returns the position that the next published batch will have.
    fn end(&self) -> u64 {
        self.first + self.batches.len() as u64
    }

    /// Wakes the waiting readers that have an event to read.
    fn wake(&mut self) {
        let end = self.end();
        for cursor in self.readers.values_mut().filter(|cursor| cursor.asleep) {
            if cursor.next < end || !cursor.private_events.is_empty() {
                cursor.asleep = false;
                cursor.wakeup.notify_one();
            }
        }
    }

    /// Evicts batches that all readers have consumed, and the oldest ones beyond the limit. The
    /// newest batch is never evicted for its size.
    fn trim(&mut self) {
        let slowest = self.readers.values().map(|cursor| cursor.next).min().unwrap_or(u64::MAX);
        while let Some(oldest) = self.batches.front() {
            let is_consumed = self.first < slowest;
            let is_over_limit = self.weight > self.limit && self.batches.len() > 1;
            if !is_consumed && !is_over_limit {
                break;
            }
            self.weight -= weight(oldest);
            self.batches.pop_front();
            self.first += 1;
        }
        for cursor in self.readers.values_mut().filter(|cursor| cursor.next < self.first) {
            (cursor.next, cursor.missed) = (self.first, true);
        }
    }

    fn set_asleep(&mut self, reader: u64, asleep: bool) {
        if let Some(cursor) = self.readers.get_mut(&reader) {
            cursor.asleep = asleep;
        }
    }

    fn is_closed(&self, reader: u64) -> bool {
        self.readers.get(&reader).is_none_or(|cursor| cursor.closed)
    }

    /// Returns the reader's next event, if one is available, and advances its cursor.
    fn take(&mut self, reader: u64) -> Option<Event> {
        let (first, last) = (self.first, self.last);
        let end = self.end();
        let cursor = self.readers.get_mut(&reader)?;
        if let Some((position, _)) = cursor.private_events.front()
            && *position <= cursor.next
        {
            return cursor.private_events.pop_front().map(|(_, event)| event);
        }
        if std::mem::take(&mut cursor.missed) {
            // A reset makes the retained batches redundant, because the tree already contains them.
            // Skip them, but not past the reader's next private event.
            let until = cursor.private_events.front().map_or(end, |(place, _)| (*place).min(end));
            cursor.next = until;
            let reset_zxid = if until == end {
                last
            } else {
                self.batches.get((until - first) as usize - 1).map_or(last, |b| b.last)
            };
            return Some(Event::Batch(Arc::new(Batch {
                last: reset_zxid,
                applied: Vec::new(),
                reset: true,
            })));
        }
        let batch = self.batches.get((cursor.next - first) as usize)?;
        cursor.next += 1;
        Some(Event::Batch(Arc::clone(batch)))
    }
}

impl Reader {
    /// Returns the id by which the [`Feed`] addresses this reader.
    pub fn id(&self) -> ReaderId {
        ReaderId(self.id)
    }

    /// Returns a handle with which another thread can close this reader.
    pub fn closer(&self) -> Closer {
        Closer { shared: Arc::clone(&self.shared), id: self.id }
    }

    /// Returns the next event, blocking until `deadline`, or indefinitely if it is `None`.
    ///
    /// # Errors
    /// See [`RecvError`].
    pub fn next(&self, deadline: Option<Instant>) -> Result<Event, RecvError> {
        let mut ring = self.shared.ring.lock();
        loop {
            if !ring.is_closed(self.id)
                && let Some(event) = ring.take(self.id)
            {
                return Ok(event);
            }
            if ring.ended || ring.is_closed(self.id) {
                return Err(RecvError::Over);
            }
            ring.set_asleep(self.id, true);
            let timed_out = match deadline {
                Some(deadline) => self.wakeup.wait_until(&mut ring, deadline).timed_out(),
                None => {
                    self.wakeup.wait(&mut ring);
                    false
                }
            };
            ring.set_asleep(self.id, false);
            if timed_out {
                return ring.take(self.id).ok_or(RecvError::TimedOut);
            }
        }
    }
}

impl Closer {
    /// Closes the reader, and wakes it if it is waiting. It receives no further events.
    pub fn close(&self) {
        let mut ring = self.shared.ring.lock();
        if let Some(cursor) = ring.readers.get_mut(&self.id) {
            // A closed reader must not keep batches from being evicted.
            (cursor.closed, cursor.next) = (true, u64::MAX);
            cursor.wakeup.notify_one();
        }
        ring.trim();
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut ring = self.shared.ring.lock();
        ring.readers.remove(&self.id);
        ring.trim();
    }
}

/// Returns the size of a batch: one unit for the batch, each entry and each change.
fn weight(batch: &Batch) -> usize {
    1 + batch.applied.iter().map(|applied| 1 + applied.changes.len()).sum::<usize>()
}

#[cfg(test)]
mod tests;
