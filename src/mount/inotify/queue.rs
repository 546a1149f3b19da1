//! The queue of events awaiting replay.
//!
//! An event is `ready` if a process is known to watch it. Otherwise it is `undecided` until the
//! next scan for watchers admits or drops it. Repeated data or attribute changes of a file are
//! coalesced.

use super::event::{EntryKey, Event};
use super::renames::Renames;
use super::watchers::WatchSet;
use crate::tree::Ino;
use std::collections::{HashMap, HashSet, VecDeque};
use std::mem::{Discriminant, discriminant};

/// Capacity of each queue for an empty tree.
const EVENTS_MAX: usize = 65_536;
/// Additional capacity per inode: one event each for create, write, close, touch and rename.
const EVENTS_PER_INODE: usize = 5;

/// An event received from the invalidator.
#[derive(Debug)]
pub enum ReplayInput {
    /// A change made by another host.
    Foreign(Event),
    /// A change made by this host. The kernel reports it without a replay.
    Own(Event),
}

/// An event with its sequence number, in order of arrival.
pub type SequencedEvent = (u64, Event);

/// The sequence number of an event that the replayer generated itself.
pub const SYNTHETIC: u64 = u64::MAX;

/// Identifies events that can be coalesced: same entry, inode and event type.
type CoalesceKey = (EntryKey, Ino, Discriminant<Event>);

/// Events that wait for replay, or for a scan to find their watchers.
#[derive(Default)]
pub struct EventQueue {
    /// Events that were watched as of the last scan.
    ready: VecDeque<SequencedEvent>,
    /// Events for which a watch may have been added since the last scan.
    undecided: VecDeque<SequencedEvent>,
    /// Number of events at the front of `undecided` that the current scan will decide.
    in_scan: usize,
    /// Number of undecided events per inode. Later events for these inodes queue behind them.
    undecided_inodes: foldhash::HashMap<Ino, usize>,
    /// Sequence number of the newest ready event per key. It supersedes the older ones.
    newest: HashMap<CoalesceKey, u64>,
    last_sequence: u64,
    /// Number of queued namespace events per directory entry.
    entry_counts: HashMap<EntryKey, usize>,
    renames: Renames,
    /// Entries changed by this host, with the change's sequence number. Earlier events for them are
    /// obsolete.
    local_changes: HashMap<EntryKey, u64>,
    /// The highest inode count seen in the tree.
    inodes: usize,
    /// Whether an overflow has been logged since the queue was last empty.
    has_logged_overflow: bool,
}

impl EventQueue {
    /// Raises the capacity to fit a burst that changes each of `inodes` inodes.
    pub fn grow_for(&mut self, inodes: u64) {
        self.inodes = self.inodes.max(inodes as usize);
    }

    fn capacity(&self) -> usize {
        EVENTS_MAX + EVENTS_PER_INODE * self.inodes
    }

    /// Queues remote events, and records which entries local events have changed.
    pub fn extend(&mut self, inputs: impl IntoIterator<Item = ReplayInput>, watched: &WatchSet) {
        for input in inputs {
            self.last_sequence += 1;
            match input {
                ReplayInput::Foreign(event) => self.add((self.last_sequence, event), watched),
                ReplayInput::Own(event) => {
                    let entries = event.places().filter(|_| event.is_of_names());
                    self.local_changes
                        .extend(entries.map(|entry| (entry.clone(), self.last_sequence)));
                }
            }
        }
        if self.local_changes.len() > self.capacity() {
            self.local_changes.retain(|entry, _| self.entry_counts.contains_key(entry));
        }
    }

    fn add(&mut self, (number, event): SequencedEvent, watched: &WatchSet) {
        self.index(number, &event);
        let is_behind_undecided =
            event.concerns().any(|ino| self.undecided_inodes.contains_key(&ino));
        if !is_behind_undecided && watched.matches(&event) {
            return self.push_ready((number, event));
        }
        self.push_undecided((number, event));
        if self.undecided.len() > self.capacity() {
            self.compact_undecided();
        }
    }

    /// Removes and returns the next ready event. Skips a data or attribute change that a later one
    /// supersedes.
    pub fn next(&mut self) -> Option<SequencedEvent> {
        while let Some((number, event)) = self.ready.pop_front() {
            self.unindex(number, &event);
            let Some(key) = coalesce_key(&event) else { return Some((number, event)) };
            if self.newest.get(&key) == Some(&number) {
                self.newest.remove(&key);
                return Some((number, event));
            }
        }
        None
    }

    /// Removes all events, in an order that keeps that of each inode.
    pub(super) fn drain(&mut self) -> Vec<Event> {
        let next = || self.next().or_else(|| self.pop_undecided());
        std::iter::from_fn(next).map(|(_, event)| event).collect()
    }

    /// Puts back an event from [`EventQueue::next`] that could not be replayed.
    pub fn requeue(&mut self, (number, event): SequencedEvent) {
        self.index(number, &event);
        if let Some(key) = coalesce_key(&event) {
            self.newest.entry(key).or_insert(number);
        }
        self.ready.push_front((number, event));
    }

    /// Returns whether a queued event also changes this entry, and this host has not changed it
    /// since event `number`.
    pub fn has_later_event(&self, number: u64, entry: &EntryKey) -> bool {
        let is_changed_locally =
            self.local_changes.get(entry).is_some_and(|changed_at| *changed_at > number);
        self.entry_counts.contains_key(entry) && !is_changed_locally
    }

    /// Returns the sequence number of the last input.
    pub fn last_sequence(&self) -> u64 {
        self.last_sequence
    }

    /// Returns the event under the name that its file had at the time, judging by the renames
    /// received since.
    pub fn with_original_name(&self, (number, event): &SequencedEvent) -> SequencedEvent {
        let mut event = event.clone();
        self.renames.restore_name(if *number == SYNTHETIC { 0 } else { *number }, &mut event);
        (*number, event)
    }

    /// Returns whether both queues are empty. If so, also resets the record of local changes and
    /// the overflow flag.
    pub fn is_empty(&mut self) -> bool {
        let is_empty = self.ready.is_empty() && self.undecided.is_empty();
        if is_empty {
            self.local_changes.clear();
            self.has_logged_overflow = false;
        }
        is_empty
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub fn has_undecided(&self) -> bool {
        !self.undecided.is_empty()
    }

    /// Marks the events that are undecided now as covered by the scan that is starting.
    pub fn ask(&mut self) {
        self.in_scan = self.undecided.len();
    }

    /// Moves the undecided events that are watched to the ready queue, in order.
    pub fn admit(&mut self, watched: &WatchSet) {
        if watched.is_empty() {
            return;
        }
        let in_scan = self.in_scan;
        for index in 0..self.undecided.len() {
            let Some(mut event) = self.pop_undecided() else { return };
            self.renames.restore_name(event.0, &mut event.1);
            if watched.matches(&event.1) {
                self.push_ready(event);
                continue;
            }
            self.push_undecided(event);
            self.in_scan += usize::from(index < in_scan);
        }
    }

    /// Drops the events that the finished scan covered and found no watcher for.
    pub fn drop_unwatched(&mut self) {
        for _ in 0..self.in_scan {
            if let Some((number, event)) = self.pop_undecided() {
                self.unindex(number, &event);
            }
        }
    }

    fn push_undecided(&mut self, event: SequencedEvent) {
        for ino in event.1.concerns() {
            *self.undecided_inodes.entry(ino).or_default() += 1;
        }
        self.undecided.push_back(event);
    }

    fn pop_undecided(&mut self) -> Option<SequencedEvent> {
        let event = self.undecided.pop_front()?;
        self.in_scan = self.in_scan.saturating_sub(1);
        for ino in event.1.concerns() {
            if let Some(count) = self.undecided_inodes.get_mut(&ino) {
                *count -= 1;
                if *count == 0 {
                    self.undecided_inodes.remove(&ino);
                }
            }
        }
        Some(event)
    }

    fn push_ready(&mut self, (number, event): SequencedEvent) {
        if let Some(key) = coalesce_key(&event) {
            self.newest.insert(key, number);
        }
        self.ready.push_back((number, event));
        if self.ready.len() > self.capacity() {
            self.compact_ready();
        }
    }

    /// Drops superseded ready events, and then the oldest ones if the queue is still too full.
    fn compact_ready(&mut self) {
        let newest = &self.newest;
        let is_newest = |number: &u64, state| newest.get(&state) == Some(number);
        self.ready
            .retain(|(number, event)| coalesce_key(event).is_none_or(|it| is_newest(number, it)));
        while self.is_too_full(self.ready.len()) && self.next().is_some() {
            self.log_overflow();
        }
    }

    /// Drops superseded undecided events, and then the oldest ones if the queue is still too full.
    fn compact_undecided(&mut self) {
        let mut seen = HashSet::new();
        let mut is_newest = |event| coalesce_key(event).is_none_or(|state| seen.insert(state));
        let kept: Vec<bool> =
            self.undecided.iter().rev().map(|(_, event)| is_newest(event)).collect();
        let in_scan = kept.iter().rev().take(self.in_scan).filter(|is_kept| **is_kept).count();
        for is_kept in kept.into_iter().rev() {
            if let Some(event) = self.pop_undecided().filter(|_| is_kept) {
                self.push_undecided(event);
            }
        }
        self.in_scan = in_scan;
        while self.is_too_full(self.undecided.len())
            && let Some((number, lost)) = self.pop_undecided()
        {
            self.unindex(number, &lost);
            self.log_overflow();
        }
    }

    /// Returns whether `events` exceeds three quarters of the capacity. The headroom keeps
    /// compaction rare.
    fn is_too_full(&self, events: usize) -> bool {
        events > self.capacity() / 4 * 3
    }

    fn log_overflow(&mut self) {
        if !std::mem::replace(&mut self.has_logged_overflow, true) {
            log::warn!(
                "inotify queue overflow: other hosts change names faster than they can be \
                 replayed; with {} events queued, the oldest are lost",
                self.capacity()
            );
        }
    }

    fn index(&mut self, number: u64, event: &Event) {
        self.renames.insert(number, event);
        for entry in event.places().filter(|_| event.is_of_names()) {
            *self.entry_counts.entry(entry.clone()).or_default() += 1;
        }
    }

    fn unindex(&mut self, number: u64, event: &Event) {
        self.renames.remove(number, event);
        for entry in event.places().filter(|_| event.is_of_names()) {
            if let Some(count) = self.entry_counts.get_mut(entry) {
                *count -= 1;
                if *count == 0 {
                    self.entry_counts.remove(entry);
                }
            }
        }
    }
}

/// Returns the key by which a data, attribute or close event is coalesced, or `None` for a
/// namespace event.
fn coalesce_key(event: &Event) -> Option<CoalesceKey> {
    match event {
        Event::Written { at, ino, .. }
        | Event::Touched { at, ino, .. }
        | Event::Closed { at, ino } => Some((at.clone(), *ino, discriminant(event))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Kind;
    use std::cell::RefCell;

    thread_local!(static LINES: RefCell<Vec<String>> = RefCell::default());

    struct CapturingLogger;

    impl log::Log for CapturingLogger {
        fn enabled(&self, _: &log::Metadata) -> bool {
            true
        }
        fn log(&self, record: &log::Record) {
            let _ = LINES.try_with(|lines| lines.borrow_mut().push(record.args().to_string()));
        }
        fn flush(&self) {}
    }

    /// **W4**
    #[test]
    fn overflow_is_logged_once_per_burst() {
        log::set_logger(&CapturingLogger).expect("no other test sets a logger");
        log::set_max_level(log::LevelFilter::Warn);
        let made = |number: usize| {
            let at = (Ino::ROOT, b"name"[..].into());
            (number as u64, Event::Made { at, ino: Ino(100), kind: Kind::Fifo })
        };
        let mut pending = EventQueue::default();
        for is_watched in [true, false] {
            let add = |pending: &mut EventQueue, number| match is_watched {
                true => pending.push_ready(made(number)),
                false => pending.add(made(number), &WatchSet::default()),
            };
            (0..EVENTS_MAX).for_each(|number| add(&mut pending, number));
            assert_eq!(LINES.take(), [""; 0]);
            add(&mut pending, EVENTS_MAX);
            let lines = LINES.take();
            assert!(matches!(&lines[..], [it] if it.ends_with("the oldest are lost")), "{lines:?}");
            let left = if is_watched { &mut pending.ready } else { &mut pending.undecided };
            assert!(left.drain(..).map(|it| it.0 as usize).eq(16_385..=EVENTS_MAX));
            assert!(pending.is_empty());
        }
    }
}
