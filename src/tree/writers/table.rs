//! The table of holds. The order of fields is the snapshot encoding.

use super::command::{Close, Notice, Purpose};
use crate::tree::inode::Inode;
use crate::tree::ops::orphan::Orphan;
use crate::tree::tracked::Tracked;
use crate::tree::txn::Txn;
use crate::tree::{Ino, Name, SessionId, Tree};
use crate::util::cow_map::CowMap;
use bincode::{Decode, Encode};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

#[derive(Clone, Default)]
pub(in crate::tree) struct WriterTable {
    pub files: Tracked<Arc<Writers>>,
    /// Derived from `files`.
    by_session: CowMap<(SessionId, Ino, Purpose), (), 64>,
    /// The unnamed files, after their directory and the hash of their name. Derived from `files`.
    by_place: CowMap<(Ino, u64, Ino), (), 64>,
}

/// The holds on one file.
#[derive(Clone, Default, Encode, Decode)]
pub(in crate::tree) struct Writers {
    /// The bytes that each has reserved.
    holds: BTreeMap<Hold, u64>,
    /// Set while the file is unnamed.
    place: Option<FuturePlace>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(in crate::tree) struct Hold {
    pub session: SessionId,
    pub purpose: Purpose,
}

/// Where an unnamed file is to appear.
#[derive(Clone, Encode, Decode)]
pub(crate) struct FuturePlace {
    pub parent: Ino,
    pub name: Name,
}

impl WriterTable {
    /// Returns the bytes that a file's drafts count toward the limits.
    pub fn reserved_in(&self, ino: Ino) -> u64 {
        self.files.get(ino).map_or(0, |it| it.holds.values().sum())
    }

    /// Returns what a hold has reserved, or `None` if there is no such hold.
    pub fn reserved_by(&self, ino: Ino, hold: Hold) -> Option<u64> {
        self.files.get(ino)?.holds.get(&hold).copied()
    }

    pub fn holds(&self, ino: Ino) -> impl Iterator<Item = Hold> {
        self.files.get(ino).into_iter().flat_map(|it| it.holds.keys().copied())
    }
}

impl Tree {
    /// Returns the sessions that have changed the file in place, and not closed it yet.
    pub(crate) fn writing_sessions(&self, ino: Ino) -> impl Iterator<Item = SessionId> {
        self.writers.holds(ino).filter(|it| it.purpose == Purpose::InPlace).map(|it| it.session)
    }

    /// Returns the sessions that have written to a draft of the file.
    pub(crate) fn drafting_sessions(&self, ino: Ino) -> impl Iterator<Item = SessionId> {
        let drafts = self.writers.holds(ino).filter(|it| matches!(it.purpose, Purpose::Draft(_)));
        drafts.map(|it| it.session)
    }

    pub(crate) fn is_being_written(&self, ino: Ino) -> bool {
        self.writing_sessions(ino).next().is_some()
    }

    pub(crate) fn has_hold(&self, session: SessionId, ino: Ino, purpose: Purpose) -> bool {
        self.writers.by_session.contains((session, ino, purpose))
    }

    /// Returns the closes that would end all holds of a session.
    pub(crate) fn holds_of(&self, session: SessionId) -> impl Iterator<Item = Close> {
        let holds = self.writers.by_session.from((session, Ino(0), Purpose::InPlace));
        holds.map_while(move |((holder, ino, purpose), ())| {
            (holder == session).then_some(Close::last(ino, purpose))
        })
    }

    /// Returns where a file is to appear, or `None` unless it is unnamed.
    pub(crate) fn future_place(&self, ino: Ino) -> Option<&FuturePlace> {
        self.writers.files.get(ino)?.place.as_ref()
    }

    /// Returns the unnamed files that are to appear under a name.
    pub(crate) fn unnamed_at(&self, parent: Ino, name: &[u8]) -> impl Iterator<Item = Ino> {
        let hash = xxh3_64(name);
        let following = self.writers.by_place.from((parent, hash, Ino(0))).map(|(key, ())| key);

        let candidates = following.take_while(move |key| key.0 == parent && key.1 == hash);
        let has_name = move |ino: &Ino| self.future_place(*ino).is_some_and(|it| *it.name == *name);
        candidates.map(|(.., ino)| ino).filter(has_name)
    }

    /// Returns the unnamed file for which a name is reserved.
    pub(crate) fn reserved_for(&self, parent: Ino, name: &[u8]) -> Option<Ino> {
        let is_draft = |hold: Hold| matches!(hold.purpose, Purpose::Draft(_));
        self.unnamed_at(parent, name).find(|ino| self.writers.holds(*ino).any(is_draft))
    }

    /// Returns whether an orphan never had a name, so that only holds keep it.
    pub(in crate::tree) fn is_kept_by_holds(&self, ino: Ino) -> bool {
        self.future_place(ino).is_some()
            || self.writers.holds(ino).any(|hold| hold.purpose == Purpose::Part)
    }

    /// Replaces all holds on a file.
    pub(in crate::tree) fn put_writers(&mut self, ino: Ino, writers: Option<&Writers>) {
        self.set_future_place(ino, None);
        for hold in Vec::from_iter(self.writers.holds(ino)) {
            self.set_hold(ino, hold, None);
        }

        if let Some(Writers { holds, place }) = writers {
            holds.iter().for_each(|(hold, bytes)| self.set_hold(ino, *hold, Some(*bytes)));
            self.set_future_place(ino, place.clone());
        }
    }

    /// Sets the bytes that a hold reserves, or removes the hold.
    pub(in crate::tree) fn set_hold(&mut self, ino: Ino, hold: Hold, bytes: Option<u64>) {
        let before = self.writers.reserved_by(ino, hold);
        if before == bytes {
            return;
        }

        let key = (hold.session, ino, hold.purpose);
        if let Some(bytes) = bytes {
            self.writers.by_session.insert(key, ());
            self.edit_writers(ino, |writers| _ = writers.holds.insert(hold, bytes));
        } else {
            self.writers.by_session.remove(key);
            self.edit_writers(ino, |writers| _ = writers.holds.remove(&hold));
        }

        let [before, after] = [before, bytes].map(Option::unwrap_or_default);
        self.bytes = self.bytes + after - before;
        self.ledger.resize(ino, before, after);
    }

    pub(super) fn set_future_place(&mut self, ino: Ino, place: Option<FuturePlace>) {
        let key = |place: &FuturePlace| (place.parent, xxh3_64(&place.name), ino);
        match self.future_place(ino).map(key) {
            Some(former) => _ = self.writers.by_place.remove(former),
            None if place.is_none() => return,
            None => {}
        }

        if let Some(place) = &place {
            self.writers.by_place.insert(key(place), ());
        }
        self.edit_writers(ino, |writers| writers.place = place);
    }

    fn edit_writers(&mut self, ino: Ino, edit: impl FnOnce(&mut Writers)) {
        let mut writers = self.writers.files.remove(ino).unwrap_or_default();
        edit(Arc::make_mut(&mut writers));

        if !writers.holds.is_empty() || writers.place.is_some() {
            self.writers.files.insert(ino, writers);
        }
    }

    /// Checks that each hold has a file and a session, and that each unnamed file has a hold.
    pub(in crate::tree) fn check_writers(&self) -> Result<(), String> {
        for (ino, writers) in self.writers.files.iter() {
            let has_sessions = writers.holds.keys().all(|it| self.host_of(it.session).is_some());
            if self.content(ino).is_none() || writers.holds.is_empty() || !has_sessions {
                return Err(format!("the writers of inode {ino} lack a file or a session"));
            }
            if writers.place.is_some() && !self.orphans.contains(ino) {
                return Err(format!("the unnamed inode {ino} is not an orphan"));
            }
        }
        Ok(())
    }
}

impl Txn<'_> {
    pub fn own_hold(&self, purpose: Purpose) -> Hold {
        Hold { session: self.session, purpose }
    }

    /// Notes that the proposing session keeps a file open after this entry.
    pub(super) fn keep_open(&mut self, ino: Ino) {
        if self.tree.content(ino).is_some() {
            self.tree.set_hold(ino, self.own_hold(Purpose::InPlace), Some(0));
            self.emit(Notice::Open.about(ino));
        }
    }

    /// Adds an orphan that the proposing session holds. `path` decides whose scope it is in.
    pub fn add_held_orphan(&mut self, inode: Inode, purpose: Purpose, path: Option<&[u8]>) -> Ino {
        let ino = self.add_inode(Inode { links: 0, ..inode });
        self.tree.orphans.insert(ino, Orphan { path: path.map(Arc::from), ..Orphan::default() });
        self.tree.set_hold(ino, self.own_hold(purpose), Some(0));
        ino
    }

    /// Ends a hold, if the session has it. A file that never had a name ends with its last hold.
    pub fn close_hold(&mut self, session: SessionId, Close { ino, purpose, is_last }: Close) {
        if !self.tree.has_hold(session, ino, purpose) {
            return;
        }

        if purpose == Purpose::InPlace {
            self.emit(Notice::Closed.about(ino));
        }
        // Projections learn only of the inodes that an entry has touched.
        self.tree.writers.files.get_mut(ino);
        if is_last {
            self.tree.set_hold(ino, Hold { session, purpose }, None);
        }

        if purpose == Purpose::Part {
            self.free_if_released(ino);
        } else if self.tree.writers.holds(ino).next().is_none() {
            self.unlink_unnamed(ino);
        }
    }

    /// Makes an unnamed file an orphan like any other, because a process may have it open.
    pub(super) fn unlink_unnamed(&mut self, ino: Ino) {
        if self.tree.future_place(ino).is_none() {
            return;
        }

        self.tree.set_future_place(ino, None);
        let path = self.take_orphan(ino).path;
        self.drop_link(ino);
        if let Some(orphan) = self.tree.orphans.get_mut(ino) {
            orphan.path = path;
        }
    }

    /// Gives a formerly unnamed file the link that its name will have.
    pub(super) fn take_orphan(&mut self, ino: Ino) -> Orphan {
        let orphan = self.tree.orphans.remove(ino).expect("an unnamed file is an orphan");
        assert_eq!(orphan.open_count, 0, "only holds keep an unnamed file");

        self.inode_mut(ino).links = 1;
        orphan
    }
}
