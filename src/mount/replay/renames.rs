//! Under which name a file was changed. The log does not say, and the tree that is asked may be
//! ahead of it: what has happened to the file's names since tells how they were.

use super::event::{Event, Place};
use crate::tree::{Ino, Kind};
use std::collections::BTreeMap;

/// So many later changes of a file's names are looked at.
const STEPS_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Leaves,
    Arrives,
}

/// The names that files leave and get in events that are still to be told, by their numbers.
#[derive(Default)]
pub struct Renames(BTreeMap<(Ino, u64, Step), Place>);

impl Renames {
    pub fn remember(&mut self, number: u64, event: &Event) {
        for (ino, step, place) in steps(event) {
            self.0.insert((ino, number, step), place.clone());
        }
    }

    pub fn forget(&mut self, number: u64, event: &Event) {
        for (ino, step, _) in steps(event) {
            self.0.remove(&(ino, number, step));
        }
    }

    /// Gives an event of a file's data or attributes a name that the file had at that number.
    pub fn put_right(&self, number: u64, event: &mut Event) {
        let (Event::Written { at, ino, .. }
        | Event::Touched { at, ino, .. }
        | Event::Closed { at, ino }) = event
        else {
            return;
        };
        let later = self.0.range((*ino, number, Step::Leaves)..=(*ino, u64::MAX, Step::Arrives));
        let later = later.take(STEPS_MAX).map(|((_, _, step), place)| (*step, place));
        let first = |place: &Place| later.clone().find(|it| it.1 == place).map(|(step, _)| step);
        if first(at) == Some(Step::Arrives)
            && let Some((_, then)) = later.clone().find(|it| first(it.1) == Some(Step::Leaves))
        {
            *at = then.clone();
        }
    }
}

/// Not of directories: to show one under its old name moves it there, with what is mounted in it.
fn steps(event: &Event) -> impl Iterator<Item = (Ino, Step, &Place)> {
    let mut steps = Vec::new();
    match event {
        Event::Made { at, ino, kind } => steps.push((*ino, *kind, Step::Arrives, at)),
        Event::Removed { at, ino, kind } => steps.push((*ino, *kind, Step::Leaves, at)),
        Event::Moved { from, to, ino, kind, other, exchanged } => {
            steps.extend([(*ino, *kind, Step::Leaves, from), (*ino, *kind, Step::Arrives, to)]);
            if let Some((other, kind)) = *other {
                steps.push((other, kind, Step::Leaves, to));
                steps.extend(exchanged.then_some((other, kind, Step::Arrives, from)));
            }
        }
        Event::Written { .. } | Event::Closed { .. } | Event::Touched { .. } => {}
    }
    let of_files = steps.into_iter().filter(|(_, kind, ..)| *kind != Kind::Directory);
    of_files.map(|(ino, _, step, place)| (ino, step, place))
}
