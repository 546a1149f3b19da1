//! The feed: what was applied, in one bounded ring, with a cursor for each reader.
//!
//! A batch is there once, however many read it. A reader that falls so far behind that the ring
//! has let go of what it has not heard is told to forget all it knows ([`Batch::reset`]), and goes
//! on from there: it costs nobody memory or time. What became of a reader's own session is told at
//! its place between the batches, and never left out.

use super::Event;
use crate::tree::{Batch, Zxid};
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

/// Where batches are put in.
pub struct Feed(Arc<Shared>);

struct Shared {
    ring: Mutex<Ring>,
}

struct Ring {
    /// Oldest first; the place of the first is `first`.
    batches: VecDeque<Arc<Batch>>,
    first: u64,
    /// Of all of them, in changes; and of how many there may be.
    weight: usize,
    limit: usize,
    /// Where the tree stands.
    last: Zxid,
    readers: BTreeMap<u64, Cursor>,
    registered: u64,
    /// Nothing more comes.
    over: bool,
}

struct Cursor {
    /// The place of the batch it hears next.
    next: u64,
    /// It has not heard what comes before `next`.
    missed: bool,
    /// Nobody will read on.
    closed: bool,
    /// What it alone hears, each before the batch at a place.
    own: VecDeque<(u64, Event)>,
    /// It waits for this.
    asleep: bool,
    filled: Arc<Condvar>,
}

/// One that hears everything from when it was made.
pub struct Reader {
    shared: Arc<Shared>,
    id: u64,
    filled: Arc<Condvar>,
}

/// Ends a [`Reader`] from elsewhere.
pub struct Closer {
    shared: Arc<Shared>,
    id: u64,
}

/// Names a reader to the [`Feed`] that it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReaderId(u64);

/// What [`Reader::next`] may say besides an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    TimedOut,
    /// There is nothing more to come.
    Over,
}

impl Feed {
    /// Of a tree that stands at `zxid`. No more than `limit` changes are kept for readers.
    pub fn new(zxid: Zxid, limit: usize) -> Feed {
        let ring = Ring {
            batches: VecDeque::new(),
            first: 0,
            weight: 0,
            limit,
            last: zxid,
            readers: BTreeMap::new(),
            registered: 0,
            over: false,
        };
        Feed(Arc::new(Shared { ring: Mutex::new(ring) }))
    }

    /// A reader of what comes from now on.
    pub fn read(&self) -> Reader {
        let mut ring = self.0.ring.lock();
        ring.registered += 1;
        let (id, filled) = (ring.registered, Arc::<Condvar>::default());
        let cursor = Cursor {
            next: ring.end(),
            missed: false,
            closed: false,
            own: VecDeque::new(),
            asleep: false,
            filled: Arc::clone(&filled),
        };
        ring.readers.insert(id, cursor);
        Reader { shared: Arc::clone(&self.0), id, filled }
    }

    /// Everyone hears of it.
    pub fn publish(&self, batch: Batch) {
        self.publish_past(batch, &[]);
    }

    /// Everyone hears of it but `passed`, those of them that have heard all before it: they sleep
    /// on.
    pub fn publish_past(&self, batch: Batch, passed: &[ReaderId]) {
        let mut ring = self.0.ring.lock();
        let place = ring.end();
        for reader in passed {
            let cursor = ring.readers.get_mut(&reader.0);
            if let Some(cursor) = cursor.filter(|cursor| cursor.next == place) {
                cursor.next += 1;
            }
        }
        ring.last = batch.last;
        ring.weight += weight(&batch);
        ring.batches.push_back(Arc::new(batch));
        ring.trim();
        ring.wake();
    }

    /// One reader hears of it, before what is published next.
    pub fn tell(&self, reader: ReaderId, event: Event) {
        let mut ring = self.0.ring.lock();
        let place = ring.end();
        if let Some(cursor) = ring.readers.get_mut(&reader.0) {
            cursor.own.push_back((place, event));
            ring.wake();
        }
    }

    /// Whether the reader is there.
    pub fn has(&self, reader: ReaderId) -> bool {
        self.0.ring.lock().readers.contains_key(&reader.0)
    }

    /// Readers hear that the cluster stops, and then nothing more.
    pub fn end(&self) {
        let mut ring = self.0.ring.lock();
        if std::mem::replace(&mut ring.over, true) {
            return;
        }
        let place = ring.end();
        for cursor in ring.readers.values_mut() {
            cursor.own.push_back((place, Event::Stopping));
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
    /// The place of the batch that comes next.
    fn end(&self) -> u64 {
        self.first + self.batches.len() as u64
    }

    /// Those that sleep and have something to hear.
    fn wake(&mut self) {
        let end = self.end();
        for cursor in self.readers.values_mut().filter(|cursor| cursor.asleep) {
            if cursor.next < end || !cursor.own.is_empty() {
                cursor.asleep = false;
                cursor.filled.notify_one();
            }
        }
    }

    /// Lets go of what everyone has heard, and of what is too much. A batch that comes alone is
    /// kept for those who wait for it, however much it is.
    fn trim(&mut self) {
        let heard = self.readers.values().map(|cursor| cursor.next).min().unwrap_or(u64::MAX);
        while let Some(oldest) = self.batches.front() {
            let is_heard = self.first < heard;
            let is_too_much = self.weight > self.limit && self.batches.len() > 1;
            if !is_heard && !is_too_much {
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

    fn sleeps(&mut self, reader: u64, asleep: bool) {
        if let Some(cursor) = self.readers.get_mut(&reader) {
            cursor.asleep = asleep;
        }
    }

    fn is_closed(&self, reader: u64) -> bool {
        self.readers.get(&reader).is_none_or(|cursor| cursor.closed)
    }

    fn take(&mut self, reader: u64) -> Option<Event> {
        let (first, last) = (self.first, self.last);
        let end = self.end();
        let cursor = self.readers.get_mut(&reader)?;
        if let Some((place, _)) = cursor.own.front()
            && *place <= cursor.next
        {
            return cursor.own.pop_front().map(|(_, event)| event);
        }
        if std::mem::take(&mut cursor.missed) {
            // The tree is as new as the newest batch, so those between are news no more; but not
            // beyond what the reader alone has to hear between them.
            let until = cursor.own.front().map_or(end, |(place, _)| (*place).min(end));
            cursor.next = until;
            let at = match until == end {
                true => last,
                false => self.batches.get((until - first) as usize - 1).map_or(last, |b| b.last),
            };
            return Some(Event::Batch(Arc::new(Batch {
                last: at,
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
    pub fn id(&self) -> ReaderId {
        ReaderId(self.id)
    }

    /// Lets another thread end it.
    pub fn closer(&self) -> Closer {
        Closer { shared: Arc::clone(&self.shared), id: self.id }
    }

    /// The next event; waits for it until `deadline`, or for ever.
    ///
    /// # Errors
    /// See [`Silence`].
    pub fn next(&self, deadline: Option<Instant>) -> Result<Event, Silence> {
        let mut ring = self.shared.ring.lock();
        loop {
            if !ring.is_closed(self.id)
                && let Some(event) = ring.take(self.id)
            {
                return Ok(event);
            }
            if ring.over || ring.is_closed(self.id) {
                return Err(Silence::Over);
            }
            ring.sleeps(self.id, true);
            let timed_out = match deadline {
                Some(deadline) => self.filled.wait_until(&mut ring, deadline).timed_out(),
                None => {
                    self.filled.wait(&mut ring);
                    false
                }
            };
            ring.sleeps(self.id, false);
            if timed_out {
                return ring.take(self.id).ok_or(Silence::TimedOut);
            }
        }
    }
}

impl Closer {
    /// The reader hears nothing more, and wakes if it sleeps.
    pub fn close(&self) {
        let mut ring = self.shared.ring.lock();
        if let Some(cursor) = ring.readers.get_mut(&self.id) {
            // It keeps nothing for itself any more.
            (cursor.closed, cursor.next) = (true, u64::MAX);
            cursor.filled.notify_one();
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

/// In changes; an entry weighs something without any.
fn weight(batch: &Batch) -> usize {
    1 + batch.applied.iter().map(|applied| 1 + applied.changes.len()).sum::<usize>()
}

#[cfg(test)]
mod tests;
