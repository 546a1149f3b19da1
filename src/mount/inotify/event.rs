//! Translates applied changes into the events that a watcher would see if they were made locally.
//!
//! A change is reported under at most 64 of a file's hard links.

use super::overlay::{Overlay, OverlayInode};
use crate::tree::{Applied, Attributes, Change, Ino, Kind, Name, Notice, Tree, Zxid};
use std::collections::BTreeSet;

/// Maximum number of hard links of one file that get an event when it changes.
const NAMES_MAX: usize = 64;

/// A directory entry: the parent's inode and a name.
pub type EntryKey = (Ino, Name);
/// A directory entry and the inode it refers to, or `None` if the entry does not exist.
pub type Binding = (EntryKey, Option<Ino>);

/// A filesystem change to report to local watchers.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    Made {
        at: EntryKey,
        ino: Ino,
        kind: Kind,
    },
    Removed {
        at: EntryKey,
        ino: Ino,
        kind: Kind,
    },
    Moved {
        from: EntryKey,
        to: EntryKey,
        ino: Ino,
        kind: Kind,
        /// The inode that was at `to`. With `exchanged`, it is now at `from`.
        other: Option<(Ino, Kind)>,
        exchanged: bool,
    },
    /// A file's data changed.
    Written {
        at: EntryKey,
        ino: Ino,
        kind: Kind,
    },
    /// A writer has closed the file.
    Closed {
        at: EntryKey,
        ino: Ino,
    },
    /// Mode, owner, timestamps, link count or xattrs changed.
    Touched {
        at: EntryKey,
        ino: Ino,
        kind: Kind,
    },
}

/// Calls `emit` with each event of an applied log entry, in order.
///
/// `tree` is at that entry or later. It still contains inodes that lost their last link, because
/// this host has not released them yet.
pub fn events(applied: &Applied, tree: &Tree, mut emit: impl FnMut(Event)) {
    // Fast path: a single write is by far the most common entry.
    if let [Change::Data { ino, .. }, notices @ ..] = &applied.changes[..]
        && notices.iter().all(|it| Notice::Open.file_of(it) == Some(*ino))
    {
        return written(*ino, !notices.is_empty(), tree).for_each(emit);
    }

    let entry = EntryChanges::new(applied);
    for change in &applied.changes {
        let events = entry.namespace_event(change, tree).into_iter();
        events.chain(entry.inode_events(change, tree)).for_each(&mut emit);
    }
}

/// Returns the events of a write. Unless the file `stays_open`, no close will be reported for it.
fn written(ino: Ino, stays_open: bool, tree: &Tree) -> impl Iterator<Item = Event> {
    let kind = kind(ino, tree);
    let writes = entries_of(ino, tree).map(move |at| Event::Written { at, ino, kind });
    writes.chain((!stays_open).then(|| closed(ino, tree)).into_iter().flatten())
}

fn closed(ino: Ino, tree: &Tree) -> impl Iterator<Item = Event> {
    entries_of(ino, tree).map(move |at| Event::Closed { at, ino })
}

/// The changes of one log entry, indexed to recognize those that are side effects of others.
struct EntryChanges<'a> {
    zxid: Zxid,
    changes: &'a [Change],
    /// The sources and targets of renames.
    moved: BTreeSet<(Ino, &'a Name)>,
    /// Inodes whose attributes changed as a side effect of a namespace or data change.
    implied: BTreeSet<Ino>,
    /// The file that its writer keeps open.
    open: Option<Ino>,
    is_draft: bool,
}

impl<'a> EntryChanges<'a> {
    fn new(applied: &'a Applied) -> EntryChanges<'a> {
        let (zxid, changes) = (applied.zxid, &applied.changes);
        let (mut moved, mut implied) = (BTreeSet::new(), BTreeSet::new());
        for change in changes {
            match change {
                Change::Added { parent, .. } => drop(implied.insert(*parent)),
                Change::Removed { parent, ino, .. } | Change::Replaced { parent, old: ino, .. } => {
                    implied.extend([*parent, *ino]);
                }
                Change::Data { ino, .. } | Change::Stored { ino, .. } => drop(implied.insert(*ino)),
                Change::Moved { from, name, to, new_name, ino } => {
                    moved.extend([(*from, name), (*to, new_name)]);
                    implied.insert(*ino);
                }
                _ => {}
            }
        }

        let open = changes.iter().find_map(|change| Notice::Open.file_of(change));
        let is_draft = changes.iter().any(|change| Notice::Published.file_of(change).is_some());
        EntryChanges { zxid, changes, moved, implied, open, is_draft }
    }

    /// Returns the event for a change that adds, removes or renames a directory entry.
    fn namespace_event(&self, change: &Change, tree: &Tree) -> Option<Event> {
        let at = |parent: &Ino, name: &Name| (*parent, name.clone());
        match change {
            Change::Added { parent, name, ino } if !self.moved.contains(&(*parent, name)) => {
                Some(Event::Made { at: at(parent, name), ino: *ino, kind: kind(*ino, tree) })
            }
            Change::Removed { parent, name, ino } if !self.moved.contains(&(*parent, name)) => {
                Some(Event::Removed { at: at(parent, name), ino: *ino, kind: kind(*ino, tree) })
            }
            Change::Replaced { parent, name, old, new }
                if self.is_recreated(*parent, name, *new, tree) =>
            {
                Some(Event::Removed { at: at(parent, name), ino: *old, kind: kind(*old, tree) })
            }
            // A znode has become a directory. Recursive watchers must learn of it.
            Change::Replaced { parent, name, new, .. }
                if !self.moved.contains(&(*parent, name))
                    && kind(*new, tree) == Kind::Directory =>
            {
                Some(Event::Made { at: at(parent, name), ino: *new, kind: Kind::Directory })
            }
            Change::Moved { from, name, to, new_name, ino } => {
                let (from, to) = (at(from, name), at(to, new_name));
                self.rename(from, to, *ino, tree)
            }
            _ => None,
        }
    }

    /// Returns the events for a change of data or attributes, one per hard link: the log does not
    /// record which name was used.
    fn inode_events(&self, change: &Change, tree: &Tree) -> Vec<Event> {
        if let Some(ino) = Notice::Closed.file_of(change) {
            return closed(ino, tree).collect();
        }

        match *change {
            Change::Data { ino, .. } => written(ino, self.open == Some(ino), tree).collect(),
            Change::Stored { ino, .. } => written(ino, tree.is_being_written(ino), tree).collect(),
            // It follows the removal of the file that it replaces.
            Change::Replaced { parent, ref name, new: ino, .. }
                if self.is_recreated(parent, name, ino, tree) =>
            {
                let made = Event::Made { at: (parent, name.clone()), ino, kind: kind(ino, tree) };
                [made].into_iter().chain(self.arrival(ino, tree)).collect()
            }
            Change::Added { parent, ref name, ino } if !self.moved.contains(&(parent, name)) => {
                self.arrival(ino, tree)
            }
            Change::Attributes { ino } if !self.implied.contains(&ino) => {
                if self.has_written(ino, tree) {
                    return written(ino, self.open == Some(ino), tree).collect();
                }
                let kind = kind(ino, tree);
                let touched = entries_of(ino, tree).map(|at| Event::Touched { at, ino, kind });
                let is_closed = self.open != Some(ino) && looks_touched(ino, tree);
                touched.chain(closed(ino, tree).filter(|_| is_closed)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns whether a name has passed to the file `new` without a rename that this host sees.
    fn is_recreated(&self, parent: Ino, name: &Name, new: Ino, tree: &Tree) -> bool {
        let is_unseen = tree.is_projection() && !self.moved.contains(&(parent, name));
        self.is_draft
            || is_unseen && kind(new, tree) != Kind::Directory && tree.ticket(new).is_none()
    }

    /// Reports a file that has come from outside this host's subtrees as written here.
    fn arrival(&self, ino: Ino, tree: &Tree) -> Vec<Event> {
        let is_older = |it: Attributes| it.is_file() && it.czxid < self.zxid && it.links == 1;
        let has_arrived = tree.is_projection()
            && !self.is_draft
            && tree.attributes(ino).is_some_and(is_older)
            && tree.ticket(ino).is_none();

        if has_arrived {
            written(ino, tree.is_being_written(ino), tree).collect()
        } else {
            Vec::new()
        }
    }

    /// Returns whether this log entry wrote the file. A truncate or fallocate that changes no bytes
    /// also counts. If the tree already has a later write, that one is reported instead.
    fn has_written(&self, ino: Ino, tree: &Tree) -> bool {
        let file = tree.attributes(ino).filter(|it| it.kind == Kind::File);
        file.is_some_and(|it| it.mzxid == self.zxid && it.czxid != self.zxid)
    }

    /// Returns the event for a rename. An exchange is logged as two moves: the first yields the
    /// event, and the second `None`.
    fn rename(&self, from: EntryKey, to: EntryKey, ino: Ino, tree: &Tree) -> Option<Event> {
        let other = self.changes.iter().find_map(|change| match change {
            Change::Replaced { parent, name, old, new }
                if (*parent, name) == (to.0, &to.1) && *new == ino =>
            {
                Some(*old)
            }
            _ => None,
        });
        let reverse_index = self.changes.iter().position(|change| match change {
            Change::Moved { from: f, name, to: t, new_name, .. } => {
                (*f, name) == (to.0, &to.1) && (*t, new_name) == (from.0, &from.1)
            }
            _ => false,
        });
        let own_index = self
            .changes
            .iter()
            .position(|change| matches!(change, Change::Moved { ino: moved, .. } if *moved == ino));
        if reverse_index.is_some() && reverse_index < own_index {
            return None;
        }
        let other = other.map(|other| (other, kind(other, tree)));
        let kind = kind(ino, tree);
        Some(Event::Moved { from, to, ino, kind, other, exchanged: reverse_index.is_some() })
    }
}

/// Returns the inode's kind. A deleted inode's kind is unknown, so it is assumed to be a file, as
/// most are.
fn kind(ino: Ino, tree: &Tree) -> Kind {
    tree.attributes(ino).map_or(Kind::File, |attributes| attributes.kind)
}

/// Returns up to `NAMES_MAX` directory entries that refer to `ino`. The root is `.` in itself.
pub fn entries_of(ino: Ino, tree: &Tree) -> impl Iterator<Item = EntryKey> {
    let root = (ino == Ino::ROOT).then_some((ino, &b"."[..]));
    let places = root.into_iter().chain(tree.places(ino)).take(NAMES_MAX);
    places.map(|(parent, name)| (parent, name.into()))
}

/// Returns whether the file looks changed by `touch`, which opens it for writing and sets all
/// timestamps to now.
fn looks_touched(ino: Ino, tree: &Tree) -> bool {
    let file = tree.attributes(ino).filter(|it| it.kind == Kind::File);
    file.is_some_and(|it| it.atime == it.ctime && it.mtime == it.ctime)
}

impl Event {
    /// Returns the bindings of the affected entries after the event. Empty unless it changes the
    /// namespace.
    pub fn outcome(&self) -> Vec<Binding> {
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

    /// Restricts the event to the entries of its outcome for which `is_valid` is true.
    ///
    /// A rename with one valid side becomes a removal or a creation. Returns `None` if nothing is
    /// left.
    pub fn restricted_to(self, mut is_valid: impl FnMut(&EntryKey) -> bool) -> Option<Event> {
        let valid: Vec<bool> = self.outcome().iter().map(|(place, _)| is_valid(place)).collect();
        match (self, &valid[..]) {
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

    /// Returns whether this is a rename that cannot be replayed, because the path to one of its
    /// directories now leads through its own source or target.
    pub fn is_entangled(&self, tree: &Tree) -> bool {
        if !matches!(self, Event::Moved { .. }) {
            return false;
        }
        let named: Vec<Ino> = self.places().flat_map(|at| tree.lookup(at.0, &at.1)).collect();
        let mut ancestors = self.places().flat_map(|at| tree.above(at.0).chain([at.0]));
        ancestors.any(|directory| named.contains(&directory))
    }

    /// Splits a rename into one event for its source and one for its target. Empty for other
    /// events.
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

    /// Returns the inode that the event unlinks or overwrites, if any.
    pub fn victim(&self) -> Option<(Ino, Kind)> {
        match *self {
            Event::Removed { ino, kind, .. } => Some((ino, kind)),
            Event::Moved { other, exchanged: false, .. } => other,
            _ => None,
        }
    }

    /// Returns a close event for the file, if it is still empty and has no known writer.
    pub fn closed(ino: Ino, tree: &Tree) -> Option<Event> {
        let is_empty = tree.attributes(ino).is_some_and(|attributes| attributes.size == 0);
        let at =
            entries_of(ino, tree).next().filter(|_| is_empty && !tree.is_being_written(ino))?;
        Some(Event::Closed { at, ino })
    }

    /// Returns whether the event changes the namespace.
    pub fn is_of_names(&self) -> bool {
        matches!(self, Event::Made { .. } | Event::Removed { .. } | Event::Moved { .. })
    }

    /// Returns the inodes whose watchers receive the event.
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

    /// Returns the directory entries that the event affects.
    pub fn places(&self) -> impl Iterator<Item = &EntryKey> {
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

    /// Returns the overlay that the helper must see for its system call to fire this event.
    pub fn scene(&self) -> Overlay {
        let shown = |ino: Ino, kind: Kind, is_removed| Some(OverlayInode { ino, kind, is_removed });
        match self {
            Event::Made { at, ino, kind } => Overlay {
                names: vec![(at.clone(), None)],
                created: shown(*ino, *kind, false),
                ..Overlay::default()
            },
            Event::Removed { at, ino, kind } => {
                let names = vec![(at.clone(), shown(*ino, *kind, true))];
                Overlay { names, ..Overlay::default() }
            }
            Event::Moved { from, to, ino, kind, other, exchanged } => {
                let other = other.and_then(|(ino, kind)| shown(ino, kind, !exchanged));
                let moved = shown(*ino, *kind, false);
                let names = vec![(from.clone(), moved), (to.clone(), other)];
                Overlay { names, ..Overlay::default() }
            }
            Event::Closed { at, ino } => {
                let names = vec![(at.clone(), shown(*ino, Kind::File, false))];
                Overlay { names, ..Overlay::default() }
            }
            Event::Written { at, ino, kind } | Event::Touched { at, ino, kind } => {
                let names = vec![(at.clone(), shown(*ino, *kind, false))];
                Overlay { names, ..Overlay::default() }
            }
        }
    }
}
