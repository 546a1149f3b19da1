//! Lists the edits that give a directory the files of a source.

use super::caller::{Action, Caller, Shown, WRITE, require};
use super::guard::Guard;
use super::plan::PlanError;
use super::publication::{EditKind, PERMISSIONS, PublishedEdit, Publisher};
use super::readers::Readers;
use crate::tree::inode::set_id::SET_GID;
use crate::tree::{Attributes, Ino, Kind, NewNode, Refusal, Role, Tree};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};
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
    pub shown: Shown<'a>,
    pub directory: &'a [u8],
    pub source: &'a Source,
    /// Whether the entries that the source lacks are removed.
    pub deletes: bool,
    /// Says which of those stay, by their path below the directory.
    pub is_excluded: &'a dyn Fn(&[u8], &Attributes) -> bool,
    /// Says whether a file records the runs of a job.
    pub has_runs: &'a dyn Fn(Ino) -> bool,
}

#[derive(Default)]
pub(crate) struct PublicationPlan {
    /// They expect all that was compared, so two publications never mix.
    pub edits: Vec<PublishedEdit>,
    /// The entries that stay, although the source lacks them and no pattern excludes them.
    pub kept: BTreeMap<Vec<u8>, KeptFor>,
}

/// Why an entry is not removed.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum KeptFor {
    Locked,
    JobRecord,
    Session,
    Role,
    Managed,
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

    /// Returns the permissions that it gives to a file or directory, if it sets any.
    pub fn new_mode(&self) -> Option<u32> {
        match self.kind {
            EditKind::Create { node: NewNode::File, mode, .. }
            | EditKind::Update { mode: Some(mode), .. } => Some(mode & PERMISSIONS),
            _ => None,
        }
    }

    /// Returns who may read the path afterward, if it replaces a file of `tree` or sets a mode.
    pub fn new_readers(&self, tree: &Tree, by: &Publisher) -> Option<Readers> {
        let mode = self.new_mode()?;
        let old = Readers::at(tree, &self.path)?;
        if self.action() == Some(Action::Update) {
            return Some(Readers { mode: old.mode & !PERMISSIONS | mode, ..old });
        }

        let slash = self.path.iter().rposition(|byte| *byte == b'/')?;
        let parent = Readers::at(tree, &self.path[..slash])?;
        let gid = if parent.mode & SET_GID == 0 { by.gid } else { parent.gid };
        Some(Readers { kind: Kind::File, mode, uid: by.uid, gid, acl: None })
    }
}

impl Comparison<'_> {
    pub fn plan(&self) -> Result<PublicationPlan, PlanError> {
        let mut plan = PublicationPlan::default();
        for (inside, wanted) in self.source {
            let path = [self.directory, inside].concat();
            let planned = self.plan_entry(&path, wanted, &mut plan);
            planned.map_err(|refusal| PlanError { path, refusal })?;
        }

        // Removals make room in a quota.
        plan.edits.sort_by_key(|edit| edit.action().map(|action| action != Action::Remove));
        Ok(plan)
    }

    fn plan_entry(
        &self,
        path: &[u8],
        wanted: &SourceEntry,
        plan: &mut PublicationPlan,
    ) -> Result<(), Refusal> {
        let edit = |kind| PublishedEdit { path: path.to_vec(), kind };
        let SourceEntry { node, mode, data } = wanted;
        let create = || EditKind::Create { node: node.clone(), mode: *mode, data: data.clone() };

        let Some(found) = self.caller.find_shown(self.tree, path, self.shown)? else {
            plan.edits.push(edit(create()));
            return Ok(());
        };
        let is_top = path == self.directory;
        if is_top && !found.is_directory() {
            return Err(Refusal::NotADirectory);
        }

        let lists = self.deletes && found.is_directory();
        let guard = Guard::of(self.tree, path);
        plan.edits
            .push(edit(EditKind::Expect { guard, cversion: lists.then_some(found.cversion) }));
        if lists {
            self.remove_extra(path, &found, plan)?;
        }

        // The mode of a znode is its ACL.
        let is_znode = self.tree.znodes().holding(found.ino).is_some();
        let mode = Some(*mode).filter(|mode| (mode ^ found.mode) & PERMISSIONS != 0 && !is_znode);
        let shown = (self.shown)(found);
        let is_owner = self.caller.owns(&shown);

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
                let data = (!self.has_data(&shown, data)).then(|| data.clone());
                let may_update = is_owner || mode.is_none() && self.caller.may(WRITE, &shown);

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

        // A new file in its place would be a second lock, or open to hosts that a fence keeps out.
        if matches!(kinds[..], [EditKind::Remove, ..])
            && (self.tree.lock_holder(found.ino).is_some() || self.tree.would_lose_fence(path))
        {
            return Err(Refusal::Busy);
        }
        plan.edits.extend(kinds.into_iter().map(edit));
        Ok(())
    }

    fn has_data(&self, file: &Attributes, data: &[u8]) -> bool {
        file.size == data.len() as u64
            && self.caller.may_read(file)
            && self.tree.read(file.ino, 0, data.len()).is_ok_and(|it| it == data)
    }

    fn reason_to_keep(&self, entry: &Attributes) -> Option<KeptFor> {
        let ino = entry.ino;
        if entry.role != Role::Plain {
            Some(KeptFor::Role)
        } else if self.tree.ends_with_session(ino) {
            Some(KeptFor::Session)
        } else if self.tree.is_znode_root(ino) || !self.tree.is_publishable(ino) {
            Some(KeptFor::Managed)
        } else if self.tree.lock_holder(ino).is_some() {
            Some(KeptFor::Locked)
        } else {
            (self.has_runs)(ino).then_some(KeptFor::JobRecord)
        }
    }

    /// Removes what the source lacks of a directory's entries, with all below them. A directory
    /// stays above an entry that stays.
    fn remove_extra(
        &self,
        path: &[u8],
        top: &Attributes,
        plan: &mut PublicationPlan,
    ) -> Result<(), Refusal> {
        let mut doomed = BTreeSet::new();
        let mut pending = vec![(path.to_vec(), *top)];

        while let Some((path, directory)) = pending.pop() {
            require(self.caller.may_read(&(self.shown)(directory)))?;
            for name in self.tree.names(directory.ino) {
                let ino = self.tree.lookup(directory.ino, name)?;
                let entry = self.tree.attributes(ino).ok_or(Refusal::Stale)?;
                let path = [&path, &b"/"[..], name].concat();
                let inside = &path[self.directory.len()..];
                if self.source.contains_key(inside) {
                    continue;
                }

                let is_excluded = (self.is_excluded)(inside, &entry);
                let reason = if is_excluded { None } else { self.reason_to_keep(&entry) };
                if is_excluded || reason.is_some() {
                    plan.kept.extend(reason.map(|reason| (path.clone(), reason)));
                    let slashes = (0..path.len()).filter(|end| path[*end] == b'/');
                    slashes.for_each(|end| _ = doomed.remove(&path[..end]));
                    continue;
                }

                doomed.insert(path.clone());
                pending.extend(entry.is_directory().then_some((path, entry)));
            }
        }

        let remove = |path| PublishedEdit { path, kind: EditKind::Remove };
        plan.edits.extend(doomed.into_iter().rev().map(remove));
        Ok(())
    }
}
