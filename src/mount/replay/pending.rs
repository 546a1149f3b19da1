//! Events in their order, until it is known whether anybody watches.

use super::event::{Event, Place};
use super::renames::Renames;
use super::watchers::Watched;
use crate::tree::Ino;
use std::collections::{HashMap, HashSet, VecDeque};
use std::mem::{Discriminant, discriminant};

/// Events kept at most in each queue, where the tree is empty.
const EVENTS_MAX: usize = 65_536;
/// And so many more for each inode: it is made, written, touched and renamed.
const EVENTS_PER_INODE: usize = 4;

/// What the notifier tells.
#[derive(Debug)]
pub enum Heard {
    /// Another host's doing.
    Foreign(Event),
    /// This host's: its kernel has told of it, or is about to.
    Own(Event),
}

/// Numbers grow as events are heard.
pub type Numbered = (u64, Event);

/// The number of an event that was made up here, when nothing else was to be told.
pub const UNHEARD: u64 = u64::MAX;

/// What is told of an inode under one of its names.
type State = (Place, Ino, Discriminant<Event>);

#[derive(Default)]
pub struct Pending {
    /// Somebody watches, as of the last look.
    ready: VecDeque<Numbered>,
    /// Somebody may have begun to watch since then.
    unsure: VecDeque<Numbered>,
    /// Those of them, from the first, that the look under way will decide.
    asked: usize,
    /// What they concern: later events of the same inodes wait behind them.
    unsure_inodes: foldhash::HashMap<Ino, usize>,
    /// The newest event that stands for all changes of an inode's data, or of its attributes.
    newest: HashMap<State, u64>,
    heard: u64,
    /// The names that all of them are about.
    places: HashMap<Place, usize>,
    renames: Renames,
    /// Names that this host has changed, and when that was heard: what came before is not true.
    overruled: HashMap<Place, u64>,
    /// The most that the tree was seen to have.
    inodes: usize,
    /// Events were lost since nothing waited, and the log says so.
    has_lost: bool,
}

impl Pending {
    /// Makes room for all that may happen at once to a tree of so many inodes.
    pub fn fit(&mut self, inodes: u64) {
        self.inodes = self.inodes.max(inodes as usize);
    }

    fn room(&self) -> usize {
        EVENTS_MAX + EVENTS_PER_INODE * self.inodes
    }

    pub fn hear(&mut self, heard: impl IntoIterator<Item = Heard>, watched: &Watched) {
        for heard in heard {
            self.heard += 1;
            match heard {
                Heard::Foreign(event) => self.add((self.heard, event), watched),
                Heard::Own(event) => {
                    let places = event.places().filter(|_| event.is_of_names());
                    self.overruled.extend(places.map(|place| (place.clone(), self.heard)));
                }
            }
        }
        if self.overruled.len() > self.room() {
            self.overruled.retain(|place, _| self.places.contains_key(place));
        }
    }

    fn add(&mut self, (number, event): Numbered, watched: &Watched) {
        self.remember(number, &event);
        let waits = event.concerns().any(|ino| self.unsure_inodes.contains_key(&ino));
        if !waits && watched.concerns(&event) {
            return self.add_ready((number, event));
        }
        self.add_unsure((number, event));
        if self.unsure.len() > self.room() {
            self.thin_unsure();
        }
    }

    /// The next one to replay. A change of data or attributes that another one follows is passed
    /// over: by now it would show the same.
    pub fn next(&mut self) -> Option<Numbered> {
        while let Some((number, event)) = self.ready.pop_front() {
            self.forget(number, &event);
            let Some(state) = state_of(&event) else { return Some((number, event)) };
            if self.newest.get(&state) == Some(&number) {
                self.newest.remove(&state);
                return Some((number, event));
            }
        }
        None
    }

    /// What [`Pending::next`] gave, and nobody could tell.
    pub fn put_back(&mut self, (number, event): Numbered) {
        self.remember(number, &event);
        if let Some(state) = state_of(&event) {
            self.newest.entry(state).or_insert(number);
        }
        self.ready.push_front((number, event));
    }

    /// Whether others will tell what this name means after the event of that number, and nothing of
    /// this host's has come in between.
    pub fn is_followed(&self, number: u64, place: &Place) -> bool {
        let is_overruled = self.overruled.get(place).is_some_and(|overruled| *overruled > number);
        self.places.contains_key(place) && !is_overruled
    }

    /// The number of the last thing that was heard.
    pub fn heard(&self) -> u64 {
        self.heard
    }

    /// An event under the name that its file had then, as far as what came after it was heard.
    pub fn as_named_then(&self, (number, event): &Numbered) -> Numbered {
        let mut event = event.clone();
        self.renames.put_right(if *number == UNHEARD { 0 } else { *number }, &mut event);
        (*number, event)
    }

    /// Nothing waits here; what this host does need not be heard.
    pub fn is_empty(&mut self) -> bool {
        let is_empty = self.ready.is_empty() && self.unsure.is_empty();
        if is_empty {
            self.overruled.clear();
            self.has_lost = false;
        }
        is_empty
    }

    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    pub fn is_unsure(&self) -> bool {
        !self.unsure.is_empty()
    }

    /// A look at who watches begins.
    pub fn ask(&mut self) {
        self.asked = self.unsure.len();
    }

    /// What is watched becomes ready, in order.
    pub fn admit(&mut self, watched: &Watched) {
        if watched.is_empty() {
            return;
        }
        let asked = self.asked;
        for place in 0..self.unsure.len() {
            let Some(mut event) = self.take_unsure() else { return };
            self.renames.put_right(event.0, &mut event.1);
            if watched.concerns(&event.1) {
                self.add_ready(event);
                continue;
            }
            self.add_unsure(event);
            self.asked += usize::from(place < asked);
        }
    }

    /// The look is over: nobody watches what it was to decide and did not.
    pub fn drop_unwatched(&mut self) {
        for _ in 0..self.asked {
            if let Some((number, event)) = self.take_unsure() {
                self.forget(number, &event);
            }
        }
    }

    fn add_unsure(&mut self, event: Numbered) {
        for ino in event.1.concerns() {
            *self.unsure_inodes.entry(ino).or_default() += 1;
        }
        self.unsure.push_back(event);
    }

    fn take_unsure(&mut self) -> Option<Numbered> {
        let event = self.unsure.pop_front()?;
        self.asked = self.asked.saturating_sub(1);
        for ino in event.1.concerns() {
            if let Some(count) = self.unsure_inodes.get_mut(&ino) {
                *count -= 1;
                if *count == 0 {
                    self.unsure_inodes.remove(&ino);
                }
            }
        }
        Some(event)
    }

    fn add_ready(&mut self, (number, event): Numbered) {
        if let Some(state) = state_of(&event) {
            self.newest.insert(state, number);
        }
        self.ready.push_back((number, event));
        if self.ready.len() > self.room() {
            self.thin_ready();
        }
    }

    /// Drops what [`Pending::next`] would pass over, and if that makes little room, the oldest.
    fn thin_ready(&mut self) {
        let newest = &self.newest;
        let is_newest = |number: &u64, state| newest.get(&state) == Some(number);
        self.ready.retain(|(number, event)| state_of(event).is_none_or(|it| is_newest(number, it)));
        while self.is_crowded(self.ready.len()) && self.next().is_some() {
            self.log_loss();
        }
    }

    /// The same of those that nobody is known to watch.
    fn thin_unsure(&mut self) {
        let mut seen = HashSet::new();
        let mut is_newest = |event| state_of(event).is_none_or(|state| seen.insert(state));
        let kept: Vec<bool> = self.unsure.iter().rev().map(|(_, event)| is_newest(event)).collect();
        let asked = kept.iter().rev().take(self.asked).filter(|is_kept| **is_kept).count();
        for is_kept in kept.into_iter().rev() {
            if let Some(event) = self.take_unsure().filter(|_| is_kept) {
                self.add_unsure(event);
            }
        }
        self.asked = asked;
        while self.is_crowded(self.unsure.len())
            && let Some((number, lost)) = self.take_unsure()
        {
            self.forget(number, &lost);
            self.log_loss();
        }
    }

    /// A quarter is kept free, so that a queue is seldom gone through.
    fn is_crowded(&self, events: usize) -> bool {
        events > self.room() / 4 * 3
    }

    fn log_loss(&mut self) {
        if !std::mem::replace(&mut self.has_lost, true) {
            log::warn!(
                "other hosts change names faster than inotify can tell: of {} events that wait, \
                 the oldest are lost",
                self.room()
            );
        }
    }

    fn remember(&mut self, number: u64, event: &Event) {
        self.renames.remember(number, event);
        for place in event.places().filter(|_| event.is_of_names()) {
            *self.places.entry(place.clone()).or_default() += 1;
        }
    }

    fn forget(&mut self, number: u64, event: &Event) {
        self.renames.forget(number, event);
        for place in event.places().filter(|_| event.is_of_names()) {
            if let Some(count) = self.places.get_mut(place) {
                *count -= 1;
                if *count == 0 {
                    self.places.remove(place);
                }
            }
        }
    }
}

/// An event that says no more than that something is different now, and of what.
fn state_of(event: &Event) -> Option<State> {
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

    struct Lines;

    impl log::Log for Lines {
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
    fn the_log_says_once_for_each_burst_that_the_oldest_are_lost() {
        log::set_logger(&Lines).expect("no other test has one");
        log::set_max_level(log::LevelFilter::Warn);
        let made = |number: usize| {
            let at = (Ino::ROOT, b"name"[..].into());
            (number as u64, Event::Made { at, ino: Ino(100), kind: Kind::Fifo })
        };
        let mut pending = Pending::default();
        for is_watched in [true, false] {
            let add = |pending: &mut Pending, number| match is_watched {
                true => pending.add_ready(made(number)),
                false => pending.add(made(number), &Watched::default()),
            };
            (0..EVENTS_MAX).for_each(|number| add(&mut pending, number));
            assert_eq!(LINES.take(), [""; 0]);
            add(&mut pending, EVENTS_MAX);
            let lines = LINES.take();
            assert!(matches!(&lines[..], [it] if it.ends_with("the oldest are lost")), "{lines:?}");
            let left = if is_watched { &mut pending.ready } else { &mut pending.unsure };
            assert!(left.drain(..).map(|it| it.0 as usize).eq(16_385..=EVENTS_MAX));
            assert!(pending.is_empty());
        }
    }
}
