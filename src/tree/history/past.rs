//! [`Past`]: a copy of the tree that moves backward through the log.

use super::focus::{Focus, Watched};
use super::record::{Record, Step};
use crate::tree::inode::directory::Entries;
use crate::tree::inode::parent_hint::ParentHint;
use crate::tree::inode::{Body, Inode};
use crate::tree::{Attributes, Ino, SessionId, Tree, Zxid};
use std::collections::{BTreeMap, BTreeSet};

/// The files and znodes as they were. Sessions, locks and usage stay those of the present, so the
/// tree is only for reading.
#[derive(Clone)]
pub(crate) struct Past {
    pub tree: Tree,
    /// The files whose content at this point was erased. What the tree has for them is not valid.
    pub erased: BTreeSet<Ino>,
    /// The newest attributes of the inodes whose owner or mode has changed since.
    pub later_attributes: BTreeMap<Ino, Attributes>,
    /// The only part that is reverted. The rest of the tree is neither past nor present.
    watched: Option<Watched>,
}

/// Returns how many names `path` has beyond `top`, or `None` if it is not at or below `top`.
pub(crate) fn depth_below(path: &[u8], top: &[u8]) -> Option<usize> {
    fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
        path.split(|byte| *byte == b'/').filter(|name| !name.is_empty())
    }
    let mut rest = names(path);
    names(top).all(|name| rest.next() == Some(name)).then(|| rest.count())
}

impl Past {
    pub fn new(present: Tree) -> Past {
        Past {
            tree: present,
            erased: BTreeSet::new(),
            later_attributes: BTreeMap::new(),
            watched: None,
        }
    }

    /// Reverts only one part from now on, so that the records of the rest can be left out.
    pub fn restrict_to(&mut self, watched: Watched) {
        self.watched = Some(watched);
    }

    pub fn is_whole(&self) -> bool {
        self.watched.is_none()
    }

    /// Returns whether the tree is right along the path, and for the entries at its end if the
    /// focus has a depth.
    pub fn covers(&self, focus: &Focus) -> bool {
        let Some(watched) = &self.watched else { return true };
        let mut ino = focus.base;
        for name in focus.names() {
            match self.tree.lookup(ino, name) {
                Ok(child) if watched.has_inode(child) => ino = child,
                _ => return watched.has_name(ino, name),
            }
        }
        watched.has_inode(ino) && (focus.depth == 0 || watched.has_entries(ino))
    }

    fn watches(&self, ino: Ino) -> bool {
        self.watched.as_ref().is_none_or(|watched| watched.has_inode(ino))
    }

    /// Reverts a record, which must be the newest one at or before the tree's zxid that changes the
    /// watched part.
    pub fn revert(&mut self, record: &Record) {
        self.tree.drop_ledger();
        for step in &record.steps {
            match step {
                Step::Inode { ino, .. }
                | Step::Slots { ino, .. }
                | Step::Znode { ino, .. }
                | Step::Created(ino)
                | Step::Erased(ino)
                    if !self.watches(*ino) => {}
                Step::Inode { ino, inode, patch } => {
                    if !inode.is_directory() {
                        self.remove_unwatched_entries(*ino);
                    }
                    let mut inode = inode.clone();
                    if let Some(Body::File(mut content)) = self.take_over(*ino, &mut inode)
                        && let Some(patch) = patch
                    {
                        content.apply(patch);
                        inode.body = Body::File(content);
                    }
                    self.put_inode(*ino, inode);
                }
                Step::Entry { parent, name, ino, owner } => {
                    self.revert_entry(*parent, name.as_bytes(), *ino, *owner);
                }
                Step::Slots { ino, slots, last_ticket } => {
                    self.tree.locks.forget(*ino);
                    self.tree.locks.set_slots(*ino, *slots, record.zxid);
                    self.tree.locks.resume_queue(*ino, *last_ticket);
                }
                Step::Znode { ino, znode } => self.tree.revert_znode(*ino, znode.clone()),
                Step::Created(ino) => {
                    self.remove_unwatched_entries(*ino);
                    self.tree.inodes.remove(*ino);
                    self.tree.fenced.remove(*ino);
                    self.later_attributes.remove(ino);
                }
                Step::Erased(ino) => drop(self.erased.insert(*ino)),
            }
        }
        self.skip_to(record.zxid - 1);
    }

    /// Reverts a name that is watched, or that leads to a watched inode before or after.
    fn revert_entry(
        &mut self,
        parent: Ino,
        name: &[u8],
        ino: Option<Ino>,
        owner: Option<SessionId>,
    ) {
        let ino = ino.filter(|ino| self.watches(*ino));
        let is_watched = ino.is_some()
            || self.watched.is_none()
            || self.tree.lookup(parent, name).is_ok_and(|newer| self.watches(newer));
        if is_watched {
            self.put_entry(parent, name, ino, owner);
        }
    }

    /// Empties a directory that ceases to exist, so that no inode keeps a hint to it.
    fn remove_unwatched_entries(&mut self, ino: Ino) {
        let directory = self.tree.inodes.get(ino).and_then(Inode::directory);
        let Some(directory) = directory.filter(|_| self.watched.is_some()) else { return };

        let names = Vec::from_iter(directory.entries.after(0).map(|(_, entry)| entry.name.clone()));
        for name in names {
            self.put_entry(ino, name.as_bytes(), None, None);
        }
    }

    /// Moves back to `zxid` over entries that do not change the watched part.
    pub fn skip_to(&mut self, zxid: Zxid) {
        self.tree.zxid = self.tree.zxid.min(zxid);
    }

    /// Gives `older` the current inode's names and entries, which other steps revert. Returns the
    /// current body, if the inode exists.
    fn take_over(&mut self, ino: Ino, older: &mut Inode) -> Option<Body> {
        older.clear_parent_hints();
        if let Some(directory) = older.directory_mut() {
            directory.entries = Entries::new(self.tree.name_key);
        }
        let newer = self.tree.inodes.get_mut(ino)?;
        if (newer.uid, newer.gid, newer.mode) != (older.uid, older.gid, older.mode) {
            self.later_attributes.entry(ino).or_insert_with(|| newer.attributes(ino));
        }
        newer.parent_hints().for_each(|hint| older.add_parent_hint(hint));
        if let (Some(older), Some(newer)) = (older.directory_mut(), newer.directory_mut()) {
            std::mem::swap(&mut older.entries, &mut newer.entries);
            std::mem::swap(&mut older.owners, &mut newer.owners);
        }
        Some(std::mem::replace(&mut newer.body, Body::Fifo))
    }

    fn put_inode(&mut self, ino: Ino, inode: Inode) {
        if inode.ext.as_ref().is_some_and(|rare| rare.fence.is_some()) {
            self.tree.fenced.insert(ino, ());
        } else {
            self.tree.fenced.remove(ino);
        }
        self.tree.inodes.insert(ino, inode);
    }

    fn put_entry(&mut self, parent: Ino, name: &[u8], ino: Option<Ino>, owner: Option<SessionId>) {
        let Some(directory) = self.tree.directory_mut(parent) else { return };
        let removed = directory.entries.find(name).inspect(|(cookie, _)| {
            directory.entries.remove(*cookie);
            directory.owners.remove(*cookie);
        });
        let added = ino.map(|ino| (directory.entries.add(name, ino), ino));
        if let Some(((cookie, _), owner)) = added.zip(owner) {
            directory.owners.insert(cookie, owner);
        }
        if let Some((cookie, ino)) = removed
            && let Some(inode) = self.tree.inodes.get_mut(ino)
        {
            inode.remove_parent_hint(ParentHint::new(parent, cookie));
        }
        if let Some((cookie, ino)) = added {
            self.tree.add_parent_hint(ino, ParentHint::new(parent, cookie));
        }
    }

    /// Makes the tree a source for a graft: forgets the sessions of the present, and removes what
    /// belonged to those of the past. No record can be reverted afterward.
    pub fn end_sessions(&mut self) {
        let tree = &mut self.tree;
        (tree.sessions, tree.ended_sessions) = Default::default();
        (tree.orphans, tree.open_orphans, tree.dirs_to_empty) = Default::default();
        tree.watermarks = Default::default();
        tree.writers = Default::default();
        let locks = std::mem::take(&mut tree.locks);
        let mut owned = BTreeSet::from_iter(tree.znodes.ephemeral_inodes());
        for (ino, inode) in tree.inodes.iter() {
            if inode.directory().is_some_and(|directory| directory.state.role.has_tickets()) {
                tree.locks.set_slots(ino, locks.slots(ino), tree.zxid);
                tree.locks.resume_queue(ino, locks.last_ticket(ino));
            }
            owned.extend((inode.owner() != SessionId::NONE).then_some(ino));
        }
        owned.into_iter().for_each(|ino| self.end_entries(ino));
    }

    /// Removes the names of an inode that a session owns, and returns a claim to its queue.
    fn end_entries(&mut self, ino: Ino) {
        let places = Vec::from_iter(self.tree.places(ino).map(|(at, name)| (at, name.to_vec())));
        let Some(inode) = self.tree.inodes.get_mut(ino).filter(|_| !places.is_empty()) else {
            return;
        };
        let claim = inode.ext.as_ref().and_then(|rare| rare.claimed.clone());
        inode.set_owner(SessionId::NONE);
        for (parent, name) in &places {
            let directory = self.tree.inodes.get(*parent).and_then(Inode::directory);
            let owner = directory.and_then(|it| it.owners.get(it.entries.find(name)?.0));
            if owner.is_some() || places.len() == 1 {
                self.put_entry(*parent, name, None, None);
            }
        }
        let Some((queue, name)) = claim.map(|claim| *claim) else { return };
        let numbered = [&name, format!(".{ino}").as_bytes()].concat();
        let unused =
            [&*name, &numbered].into_iter().find(|it| self.tree.lookup(queue, it).is_err());
        match unused.filter(|_| self.tree.path(queue).is_some()) {
            Some(name) => self.put_entry(queue, name, Some(ino), None),
            None => places.iter().for_each(|(at, name)| self.put_entry(*at, name, Some(ino), None)),
        }
    }

    /// Removes the names of the erased files. No record can be reverted afterward.
    pub fn unlink_erased(&mut self) {
        for ino in self.erased.clone() {
            let places = self.tree.places(ino).map(|(parent, name)| (parent, name.to_vec()));
            for (parent, name) in places.collect::<Vec<_>>() {
                self.put_entry(parent, &name, None, None);
            }
        }
    }

    /// Returns the inodes at and below `path`.
    pub fn subtree(&self, path: &[u8]) -> impl Iterator<Item = Ino> + use<'_> {
        let mut pending = Vec::from_iter(self.tree.at_path(path));
        std::iter::from_fn(move || {
            let ino = pending.pop()?;
            if let Some(directory) = self.tree.inodes.get(ino).and_then(Inode::directory) {
                pending.extend(directory.entries.after(0).map(|(_, entry)| entry.ino));
            }
            Some(ino)
        })
    }

    /// Adds the inodes at and below `path`, other than directories, to `files`.
    pub fn collect_files(&self, path: &[u8], files: &mut BTreeSet<Ino>) {
        files.extend(self.subtree(path).filter(|ino| self.tree.parent(*ino).is_none()));
    }

    /// Like [`Past::collect_files`], for only the files that reverting `record` has brought there.
    pub fn collect_returned_files(&self, record: &Record, path: &[u8], files: &mut BTreeSet<Ino>) {
        for step in &record.steps {
            let Step::Entry { parent, name, ino: Some(_), .. } = step else { continue };
            let Some(entry) = self.tree.path(*parent) else { continue };
            let entry = [&entry, &b"/"[..], name.as_bytes()].concat();
            if depth_below(&entry, path).is_some() {
                self.collect_files(&entry, files);
            } else if depth_below(path, &entry).is_some() {
                self.collect_files(path, files);
            }
        }
    }
}
