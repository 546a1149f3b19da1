//! Lists the edits that give a directory the files of a source.

use super::caller::{Caller, WRITE, require};
use super::guard::Guard;
use super::plan::{Action, PlanError};
use super::publication::{EditKind, PERMISSIONS, PublishedEdit};
use crate::tree::{Attributes, Kind, NewNode, Refusal, Role, Tree};
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};

/// The entries to publish, by their path below the directory. Each name follows a slash, so the
/// directory itself has the empty path.
pub(crate) type Source = BTreeMap<Vec<u8>, SourceEntry>;

#[derive(PartialEq, Encode, Decode)]
pub(crate) struct SourceEntry {
    pub node: NewNode,
    pub mode: u32,
    pub data: Box<[u8]>,
}

/// The inputs of a plan.
pub(crate) struct Comparison<'a> {
    pub tree: &'a Tree,
    pub caller: &'a Caller,
    pub directory: &'a [u8],
    pub source: &'a Source,
    /// Whether the entries that the source lacks are removed.
    pub deletes: bool,
    /// Says which of those stay, by their path below the directory.
    pub is_excluded: &'a dyn Fn(&[u8], &Attributes) -> bool,
}

impl PublishedEdit {
    /// Returns `None` if it changes nothing.
    pub fn action(&self) -> Option<Action> {
        match self.kind {
            EditKind::Expect { .. } => None,
            EditKind::Create { .. } => Some(Action::Create),
            EditKind::Update { .. } => Some(Action::Update),
            EditKind::Remove => Some(Action::Remove),
        }
    }
}

impl Comparison<'_> {
    /// Returns the edits. They expect all that was compared, so two publications never mix.
    pub fn plan(&self) -> Result<Vec<PublishedEdit>, PlanError> {
        let mut edits = Vec::new();
        for (inside, wanted) in self.source {
            let path = [self.directory, inside].concat();
            let planned = self.plan_entry(&path, wanted, &mut edits);
            planned.map_err(|refusal| PlanError { path, refusal })?;
        }

        // Removals make room in a quota.
        edits.sort_by_key(|edit| edit.action().map(|action| action != Action::Remove));
        Ok(edits)
    }

    fn plan_entry(
        &self,
        path: &[u8],
        wanted: &SourceEntry,
        edits: &mut Vec<PublishedEdit>,
    ) -> Result<(), Refusal> {
        let edit = |kind| PublishedEdit { path: path.to_vec(), kind };
        let SourceEntry { node, mode, data } = wanted;
        let create = || EditKind::Create { node: node.clone(), mode: *mode, data: data.clone() };

        let Some(found) = self.caller.find(self.tree, path)? else {
            edits.push(edit(create()));
            return Ok(());
        };
        let is_top = path == self.directory;
        if is_top && !found.is_directory() {
            return Err(Refusal::NotADirectory);
        }

        let lists = self.deletes && found.is_directory();
        let guard = Guard::of(self.tree, path);
        edits.push(edit(EditKind::Expect { guard, cversion: lists.then_some(found.cversion) }));
        if lists {
            self.remove_extra(path, &found, edits)?;
        }

        // The mode of a znode is its ACL.
        let is_znode = self.tree.znodes().holding(found.ino).is_some();
        let mode = Some(*mode).filter(|mode| (mode ^ found.mode) & PERMISSIONS != 0 && !is_znode);
        let is_owner = self.caller.owns(&found);

        let kinds = match (node, found.kind) {
            (NewNode::Directory, Kind::Directory) if mode.is_none() || is_top || !is_owner => {
                vec![]
            }
            (NewNode::Directory, Kind::Directory) => vec![EditKind::Update { mode, data: None }],
            (NewNode::Symlink { target }, _)
                if self.tree.symlink_target(found.ino).is_ok_and(|it| *it == **target) =>
            {
                vec![]
            }
            (NewNode::File, Kind::File) => {
                let data = (!self.has_data(&found, data)).then(|| data.clone());
                let may_update = is_owner || mode.is_none() && self.caller.may(WRITE, &found);

                if mode.is_none() && data.is_none() {
                    vec![]
                } else if is_znode || may_update && found.links == 1 {
                    vec![EditKind::Update { mode, data }]
                } else {
                    vec![EditKind::Remove, create()]
                }
            }
            // A new znode would have another ACL.
            (_, Kind::File) if is_znode => return Err(Refusal::NotADirectory),
            _ if is_znode => return Err(Refusal::IsADirectory),
            _ => vec![EditKind::Remove, create()],
        };
        edits.extend(kinds.into_iter().map(edit));
        Ok(())
    }

    fn has_data(&self, file: &Attributes, data: &[u8]) -> bool {
        file.size == data.len() as u64
            && self.caller.may_read(file)
            && self.tree.read(file.ino, 0, data.len()).is_ok_and(|it| it == data)
    }

    /// Removes what the source lacks of a directory's entries, with all below them. A directory
    /// stays above an entry that stays.
    fn remove_extra(
        &self,
        path: &[u8],
        top: &Attributes,
        edits: &mut Vec<PublishedEdit>,
    ) -> Result<(), Refusal> {
        let mut doomed = BTreeSet::new();
        let mut pending = vec![(path.to_vec(), *top)];

        while let Some((path, directory)) = pending.pop() {
            require(self.caller.may_read(&directory))?;
            for name in self.tree.names(directory.ino) {
                let ino = self.tree.lookup(directory.ino, name)?;
                let entry = self.tree.attributes(ino).ok_or(Refusal::Stale)?;
                let path = [&path, &b"/"[..], name].concat();
                let inside = &path[self.directory.len()..];
                if self.source.contains_key(inside) {
                    continue;
                }

                let is_special = entry.role != Role::Plain || self.tree.is_znode_root(ino);
                if is_special
                    || !self.tree.is_publishable(ino)
                    || (self.is_excluded)(inside, &entry)
                {
                    let slashes = (0..path.len()).filter(|end| path[*end] == b'/');
                    slashes.for_each(|end| _ = doomed.remove(&path[..end]));
                    continue;
                }

                doomed.insert(path.clone());
                pending.extend(entry.is_directory().then_some((path, entry)));
            }
        }

        let remove = |path| PublishedEdit { path, kind: EditKind::Remove };
        edits.extend(doomed.into_iter().rev().map(remove));
        Ok(())
    }
}
