//! What a watcher would have seen of a change, had it been made on this host.

use super::scene::{Scene, Shown};
use crate::tree::{Applied, Change, Ino, Kind, Name, Tree, Zxid};
use std::collections::BTreeSet;

/// Of the names of one file, so many hear of its changes.
const NAMES_MAX: usize = 64;

/// A directory and a name in it.
pub type Place = (Ino, Name);
/// What a name means; `None`: nothing.
pub type Meaning = (Place, Option<Ino>);

#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    Made {
        at: Place,
        ino: Ino,
        kind: Kind,
    },
    Removed {
        at: Place,
        ino: Ino,
        kind: Kind,
    },
    Moved {
        from: Place,
        to: Place,
        ino: Ino,
        kind: Kind,
        /// What was there before; with `exchanged`, it is at `from` now.
        other: Option<(Ino, Kind)>,
        exchanged: bool,
    },
    /// The data of a file.
    Written {
        at: Place,
        ino: Ino,
        kind: Kind,
    },
    /// A file that is new or was touched, without a write.
    Closed {
        at: Place,
        ino: Ino,
    },
    /// Mode, owner, times, links or xattrs.
    Touched {
        at: Place,
        ino: Ino,
        kind: Kind,
    },
}

/// Tells what an entry of the log did, as events in their order. `tree` stands at that entry or
/// later; what lost its last name is still in it, for this host has not let go of it.
pub fn events(applied: &Applied, tree: &Tree, mut tell: impl FnMut(Event)) {
    // The most frequent entry by far.
    if let [Change::Data { ino, .. }] = applied.changes[..] {
        return written(ino, tree).for_each(tell);
    }
    let entry = Entry::new(applied);
    for change in &applied.changes {
        let events = entry.of_names(change, tree).into_iter();
        events.chain(entry.of_inode(change, tree)).for_each(&mut tell);
    }
}

fn written(ino: Ino, tree: &Tree) -> impl Iterator<Item = Event> {
    let kind = kind(ino, tree);
    places(ino, tree).map(move |at| Event::Written { at, ino, kind })
}

/// The changes of one entry, and which of them only follow from others.
struct Entry<'a> {
    zxid: Zxid,
    changes: &'a [Change],
    /// Where a rename began or ended.
    moved: BTreeSet<(Ino, &'a Name)>,
    /// Inodes whose attributes changed with a name, or with the data.
    follow: BTreeSet<Ino>,
}

impl<'a> Entry<'a> {
    fn new(applied: &'a Applied) -> Entry<'a> {
        let (zxid, changes) = (applied.zxid, &applied.changes);
        let (mut moved, mut follow) = (BTreeSet::new(), BTreeSet::new());
        for change in changes {
            match change {
                Change::Added { parent, .. } => drop(follow.insert(*parent)),
                Change::Removed { parent, ino, .. } | Change::Replaced { parent, old: ino, .. } => {
                    follow.extend([*parent, *ino]);
                }
                Change::Data { ino, .. } | Change::Stored { ino, .. } => drop(follow.insert(*ino)),
                Change::Moved { from, name, to, new_name, ino } => {
                    moved.extend([(*from, name), (*to, new_name)]);
                    follow.insert(*ino);
                }
                _ => {}
            }
        }
        Entry { zxid, changes, moved, follow }
    }

    fn of_names(&self, change: &Change, tree: &Tree) -> Option<Event> {
        let at = |parent: &Ino, name: &Name| (*parent, name.clone());
        match change {
            Change::Added { parent, name, ino } if !self.moved.contains(&(*parent, name)) => {
                Some(Event::Made { at: at(parent, name), ino: *ino, kind: kind(*ino, tree) })
            }
            Change::Removed { parent, name, ino } if !self.moved.contains(&(*parent, name)) => {
                Some(Event::Removed { at: at(parent, name), ino: *ino, kind: kind(*ino, tree) })
            }
            Change::Moved { from, name, to, new_name, ino } => {
                let (from, to) = (at(from, name), at(to, new_name));
                self.rename(from, to, *ino, tree)
            }
            _ => None,
        }
    }

    /// The log does not say under which name an inode was changed: it is told under each.
    fn of_inode(&self, change: &Change, tree: &Tree) -> Vec<Event> {
        match *change {
            Change::Data { ino, .. } | Change::Stored { ino, .. } => written(ino, tree).collect(),
            Change::Attributes { ino } if !self.follow.contains(&ino) => {
                if self.has_written(ino, tree) {
                    return written(ino, tree).collect();
                }
                let kind = kind(ino, tree);
                let touched = places(ino, tree).map(|at| Event::Touched { at, ino, kind });
                let closed = places(ino, tree).filter(|_| is_by_touch(ino, tree));
                touched.chain(closed.map(|at| Event::Closed { at, ino })).collect()
            }
            _ => Vec::new(),
        }
    }

    /// A truncation or an allocation that leaves all bytes as they are is a write all the same. If
    /// the tree has a later one, that is told.
    fn has_written(&self, ino: Ino, tree: &Tree) -> bool {
        let file = tree.attributes(ino).filter(|it| it.kind == Kind::File);
        file.is_some_and(|it| it.mzxid == self.zxid && it.czxid != self.zxid)
    }

    /// An exchange comes as two moves, of which the first tells all.
    fn rename(&self, from: Place, to: Place, ino: Ino, tree: &Tree) -> Option<Event> {
        let other = self.changes.iter().find_map(|change| match change {
            Change::Replaced { parent, name, old, new }
                if (*parent, name) == (to.0, &to.1) && *new == ino =>
            {
                Some(*old)
            }
            _ => None,
        });
        let back = self.changes.iter().position(|change| match change {
            Change::Moved { from: f, name, to: t, new_name, .. } => {
                (*f, name) == (to.0, &to.1) && (*t, new_name) == (from.0, &from.1)
            }
            _ => false,
        });
        let this = self
            .changes
            .iter()
            .position(|change| matches!(change, Change::Moved { ino: moved, .. } if *moved == ino));
        if back.is_some() && back < this {
            return None;
        }
        let other = other.map(|other| (other, kind(other, tree)));
        let kind = kind(ino, tree);
        Some(Event::Moved { from, to, ino, kind, other, exchanged: back.is_some() })
    }
}

/// Of an inode that is gone there is no telling; few are no files.
fn kind(ino: Ino, tree: &Tree) -> Kind {
    tree.attributes(ino).map_or(Kind::File, |attributes| attributes.kind)
}

/// The root is `.` in itself.
pub fn places(ino: Ino, tree: &Tree) -> impl Iterator<Item = Place> {
    let root = (ino == Ino::ROOT).then_some((ino, &b"."[..]));
    let places = root.into_iter().chain(tree.places(ino)).take(NAMES_MAX);
    places.map(|(parent, name)| (parent, name.into()))
}

/// `touch` sets all times to now, through a descriptor for writing.
fn is_by_touch(ino: Ino, tree: &Tree) -> bool {
    let file = tree.attributes(ino).filter(|it| it.kind == Kind::File);
    file.is_some_and(|it| it.atime == it.ctime && it.mtime == it.ctime)
}

impl Event {
    /// What the names it is about mean after it.
    pub fn outcome(&self) -> Vec<Meaning> {
        match self {
            Event::Made { at, ino, .. } => vec![(at.clone(), Some(*ino))],
            Event::Removed { at, .. } => vec![(at.clone(), None)],
            Event::Moved { from, to, ino, other, exchanged, .. } => {
                let left = other.filter(|_| *exchanged).map(|(other, _)| other);
                vec![(from.clone(), left), (to.clone(), Some(*ino))]
            }
            Event::Written { .. } | Event::Closed { .. } | Event::Touched { .. } => Vec::new(),
        }
    }

    /// What is left of it where `holds` is false for some of the places of its outcome.
    pub fn as_far_as(self, mut holds: impl FnMut(&Place) -> bool) -> Option<Event> {
        let held: Vec<bool> = self.outcome().iter().map(|(place, _)| holds(place)).collect();
        match (self, &held[..]) {
            (whole, held) if held.iter().all(|holds| *holds) => Some(whole),
            (Event::Moved { from, ino, kind, exchanged: false, .. }, [true, false]) => {
                Some(Event::Removed { at: from, ino, kind })
            }
            (Event::Moved { to, ino, kind, .. }, [false, true]) => {
                Some(Event::Made { at: to, ino, kind })
            }
            _ => None,
        }
    }

    /// A move cannot be shown if the way to one of its directories leads through one of its own
    /// names by now.
    pub fn is_entangled(&self, tree: &Tree) -> bool {
        if !matches!(self, Event::Moved { .. }) {
            return false;
        }
        let named: Vec<Ino> = self.places().flat_map(|at| tree.lookup(at.0, &at.1)).collect();
        let mut ways = self.places().flat_map(|at| tree.above(at.0).chain([at.0]));
        ways.any(|directory| named.contains(&directory))
    }

    /// A move as names that go and come; nothing of anything else.
    pub fn halves(&self) -> Vec<Event> {
        let Event::Moved { from, to, ino, kind, other, exchanged } = self.clone() else {
            return Vec::new();
        };
        let left = match other.filter(|_| exchanged) {
            Some((ino, kind)) => Event::Made { at: from, ino, kind },
            None => Event::Removed { at: from, ino, kind },
        };
        vec![left, Event::Made { at: to, ino, kind }]
    }

    /// What loses a name by it, and gets none.
    pub fn victim(&self) -> Option<(Ino, Kind)> {
        match *self {
            Event::Removed { ino, kind, .. } => Some((ino, kind)),
            Event::Moved { other, exchanged: false, .. } => other,
            _ => None,
        }
    }

    /// Of a file that is there and has still no data.
    pub fn closed(ino: Ino, tree: &Tree) -> Option<Event> {
        let is_empty = tree.attributes(ino).is_some_and(|attributes| attributes.size == 0);
        let at = places(ino, tree).next().filter(|_| is_empty)?;
        Some(Event::Closed { at, ino })
    }

    /// Whether it tells what names mean.
    pub fn is_of_names(&self) -> bool {
        matches!(self, Event::Made { .. } | Event::Removed { .. } | Event::Moved { .. })
    }

    /// Whoever watches one of these hears of it.
    pub fn concerns(&self) -> impl Iterator<Item = Ino> {
        let all = match self {
            Event::Made { at, .. } => [Some(at.0), None, None, None],
            Event::Removed { at, ino, .. }
            | Event::Written { at, ino, .. }
            | Event::Closed { at, ino }
            | Event::Touched { at, ino, .. } => [Some(at.0), Some(*ino), None, None],
            Event::Moved { from, to, ino, other, .. } => {
                [Some(from.0), Some(to.0), Some(*ino), other.map(|(other, _)| other)]
            }
        };
        all.into_iter().flatten()
    }

    /// The names it is about.
    pub fn places(&self) -> impl Iterator<Item = &Place> {
        let places = match self {
            Event::Moved { from, to, .. } => [Some(from), Some(to)],
            Event::Made { at, .. }
            | Event::Removed { at, .. }
            | Event::Written { at, .. }
            | Event::Closed { at, .. }
            | Event::Touched { at, .. } => [Some(at), None],
        };
        places.into_iter().flatten()
    }

    /// What the helper must find, for the kernel to tell of this.
    pub fn scene(&self) -> Scene {
        let shown = |ino: Ino, kind: Kind, is_removed| Some(Shown { ino, kind, is_removed });
        match self {
            Event::Made { at, ino, kind } => Scene {
                names: vec![(at.clone(), None)],
                made: shown(*ino, *kind, false),
                ..Scene::default()
            },
            Event::Removed { at, ino, kind } => {
                let names = vec![(at.clone(), shown(*ino, *kind, true))];
                Scene { names, ..Scene::default() }
            }
            Event::Moved { from, to, ino, kind, other, exchanged } => {
                let other = other.and_then(|(ino, kind)| shown(ino, kind, !exchanged));
                let moved = shown(*ino, *kind, false);
                let names = vec![(from.clone(), moved), (to.clone(), other)];
                Scene { names, ..Scene::default() }
            }
            Event::Closed { at, ino } => {
                let names = vec![(at.clone(), shown(*ino, Kind::File, false))];
                Scene { names, ..Scene::default() }
            }
            Event::Written { at, ino, kind } | Event::Touched { at, ino, kind } => {
                let names = vec![(at.clone(), shown(*ino, *kind, false))];
                Scene { names, ..Scene::default() }
            }
        }
    }
}
