//! Lists the edits that make a path in one tree equal to a path in another.

use super::caller::{Action, Caller, require};
use super::command::{Edit, Operation, Put};
use super::guard::Guard;
use super::readers::Readers;
use super::state::{Counters, State};
use crate::limits::DEPTH_MAX;
use crate::tree::txn::Txn;
use crate::tree::znodes::Lifetime;
use crate::tree::{Attributes, Ino, Refusal, SessionId, Tree, UNREVIEWED};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The treatment of entries that only the target has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Extra {
    Keep,
    Remove,
}

#[derive(Encode, Decode)]
pub(crate) struct PlannedEdit {
    pub edit: Edit,
    /// `None` if another edit already reports the path.
    pub action: Option<Action>,
    /// What must hold before the edit. `None` if that is not asked for, or is the plan's own work.
    pub guard: Option<Guard>,
    /// Who may read the path afterward, if the edit can change that.
    pub readers: Option<Readers>,
}

impl PlannedEdit {
    /// Returns the edit that gives a file the time that it has in `source`, if one is needed and
    /// the caller may make it.
    pub fn restore_time(
        path: Vec<u8>,
        source: &Tree,
        target: &Tree,
        caller: &Caller,
    ) -> Option<PlannedEdit> {
        let then = caller.find(source, &path).ok()??;
        let now = caller.find(target, &path).ok()??;
        let guard = Some(Guard::of(target, &path));

        let operation = Operation::Finish { mtime: Some(then.mtime), lifetime: None };
        let edit = Edit { path, operation };
        let is_due = then.mtime != now.mtime && caller.owns(&now);
        is_due.then_some(PlannedEdit { edit, action: Some(Action::Update), guard, readers: None })
    }
}

/// The path at which a graft is refused.
#[derive(Debug)]
pub(crate) struct PlanError {
    pub path: Vec<u8>,
    pub refusal: Refusal,
}

/// The inputs of a plan.
pub(crate) struct Planner<'a> {
    pub source: &'a Tree,
    pub from: &'a [u8],
    pub to: &'a [u8],
    pub caller: &'a Caller,
    pub extra: Extra,
    /// A further tree whose counters the result must not fall below.
    pub floor: Option<&'a Tree>,
    /// The session that will propose the edits.
    pub session: SessionId,
}

impl Planner<'_> {
    /// Applies the graft to `target`, a private copy, and returns its edits.
    pub fn plan(&self, target: &mut Tree) -> Result<Vec<PlannedEdit>, PlanError> {
        self.plan_from(&self.source.without_sessions(), target, None, &mut Links::default())
    }

    /// Plans grafts that follow each other, and returns the edits of each. Their guards refuse to
    /// overwrite what changes after `target`. Planners with the same source should be adjacent.
    pub fn plan_with_guards(
        planners: &[Planner<'_>],
        target: &Tree,
    ) -> Result<Vec<Vec<PlannedEdit>>, PlanError> {
        let mut copy = target.clone();
        let mut plans = Vec::new();
        for planners in planners.chunk_by(|one, other| std::ptr::eq(one.source, other.source)) {
            let source = planners[0].source.without_sessions();
            let mut links = Links::default();
            for planner in planners {
                plans.push(planner.plan_from(&source, &mut copy, Some(target), &mut links)?);
            }
        }
        Ok(plans)
    }

    fn plan_from(
        &self,
        source: &Tree,
        target: &mut Tree,
        guarded: Option<&Tree>,
        links: &mut Links,
    ) -> Result<Vec<PlannedEdit>, PlanError> {
        let (from, to) = (&normalized(self.from), &normalized(self.to));
        let mut walk = Walk {
            inputs: &Planner { source, from, to, ..*self },
            target,
            edits: Vec::new(),
            finishes: Vec::new(),
            fences: Vec::new(),
            guarded,
            links,
        };
        match self.caller.find(source, from).map_err(at(from))? {
            Some(top) if source.is_generated(top.ino) => Err(at(from)(Refusal::NotPermitted)),
            Some(top) => walk.copy_subtree(top),
            None if self.extra == Extra::Remove => walk.remove_subtree(to),
            None => Err(at(from)(Refusal::NotFound)),
        }?;
        Ok(walk.edits)
    }
}

/// A plan under construction.
struct Walk<'a> {
    inputs: &'a Planner<'a>,
    /// The target with all edits so far.
    target: &'a mut Tree,
    edits: Vec<PlannedEdit>,
    /// The edits that follow all entries.
    finishes: Vec<Edit>,
    /// The edits that come last, because a fence would refuse the others.
    fences: Vec<Edit>,
    /// The target before any edit, if the edits get guards.
    guarded: Option<&'a Tree>,
    links: &'a mut Links,
}

/// The hard links that a plan has met.
#[derive(Default)]
struct Links {
    /// The path in the target of each source file that has several names.
    first_names: BTreeMap<Ino, Vec<u8>>,
    /// The target's files with several names that already stand for a source file.
    reused: BTreeSet<Ino>,
}

impl Walk<'_> {
    fn copy_subtree(&mut self, top: Attributes) -> Result<(), PlanError> {
        let Planner { source, from, to, caller, .. } = *self.inputs;
        for end in (0..to.len()).filter(|end| from == to && to[*end] == b'/') {
            let path = &to[..end];
            if let (Ok(None), Ok(Some(parent))) = (self.find(path), caller.find(source, path)) {
                self.copy_entry(&parent, path)?;
            }
        }
        let mut pending = vec![(top, to.to_vec())];
        while let Some((entry, path)) = pending.pop() {
            if !self.copy_entry(&entry, &path)? || !entry.is_directory() {
                continue;
            }
            let directory = self.target.at_path(&path).ok_or(Refusal::Stale).map_err(at(&path))?;
            for (name, child) in source.saved_entries(entry.ino).into_iter().rev() {
                // A copy of a deleted backup node's remnant would be a node again.
                if source.sealed(child.ino).is_some_and(<[u8]>::is_empty) {
                    continue;
                }
                let is_hidden = source.znodes().unlisted_data_file(entry.ino) == Some(child.ino);
                if !is_hidden || self.target.is_znode_data(directory, name) {
                    pending.push((child, join(&path, name)?));
                }
            }
        }
        // Fences go from the inside out. Files come first, since they can have several parents.
        let mut fences = std::mem::take(&mut self.fences);
        fences.reverse();
        fences.sort_by_key(|it| matches!(self.find(&it.path), Ok(Some(it)) if it.is_directory()));
        for Edit { path, operation } in std::mem::take(&mut self.finishes).into_iter().chain(fences)
        {
            self.push(&path, operation, None)?;
        }
        Ok(())
    }

    /// Copies one inode without its entries. Returns `false` if the path is left alone.
    fn copy_entry(&mut self, entry: &Attributes, path: &[u8]) -> Result<bool, PlanError> {
        let Planner { source, caller, floor, extra, .. } = *self.inputs;
        if source.is_znode_root(entry.ino) && self.target.awaits_znode_root(path) {
            self.push(path, Operation::EnableZnodes, Some(Action::Create))?;
        }
        let mut found = self.find(path)?;
        // A job that is claimed now must not appear in its queue a second time.
        let survivor = self.survivor(entry);
        if found.into_iter().chain(survivor).any(|it| self.is_off_limits(it.ino)) {
            return Ok(false);
        }
        if !caller.may_read(entry) || found.is_some_and(|found| !caller.may_read(&found)) {
            return require(found == Some(*entry)).map(|()| false).map_err(at(path));
        }
        self.copy_review_mark(entry, path)?;
        if entry.links > 1 && !entry.is_directory() {
            if self.link(entry, found, path)? {
                return Ok(true);
            }
            found = self.find(path)?;
        }
        let others = [Some(&*self.target), floor].into_iter().flatten();
        let counters = others
            .filter_map(|tree| Some(Counters::of(tree, tree.at_path(path)?)))
            .fold(Counters::of(source, entry.ino), Counters::max);
        let state = State::of(source, entry.ino).map_err(at(path))?;
        let mut put = Put { state, counters, mtime: entry.mtime, seen: None };
        match found {
            Some(found) if self.can_reuse(entry, &found, &put.state) => {
                return self.update(entry, &found, put, path).map(|()| true);
            }
            Some(_) if extra == Extra::Remove => self.remove_subtree(path)?,
            Some(_) => self.push(path, Operation::Remove, Some(Action::Remove))?,
            None => {}
        }
        put.counters = counters.next();
        self.push(path, Operation::Put(put.into()), Some(Action::Create))?;
        let lifetime = source.znode_lifetime(entry.ino).filter(|it| *it != Lifetime::Persistent);
        if entry.is_directory() || lifetime.is_some() {
            let operation = Operation::Finish { mtime: Some(entry.mtime), lifetime };
            self.finishes.push(Edit { path: path.to_vec(), operation });
        }
        self.defer_fence(entry, path);
        Ok(true)
    }

    /// Marks the copy of a strategy that an observer wrote, so that no replica trusts it.
    fn copy_review_mark(&mut self, entry: &Attributes, path: &[u8]) -> Result<(), PlanError> {
        let Planner { source, caller, .. } = *self.inputs;
        let name = UNREVIEWED.as_bytes();
        let Some(node) = path.strip_suffix(b"/strategy") else { return Ok(()) };
        let mark = source.places(entry.ino).find_map(|(node, _)| source.lookup(node, name).ok());
        let mark = mark.filter(|it| source.is_generated(*it)).and_then(|it| source.attributes(it));
        let path = &join(node, name)?;
        let (Some(mark), None) = (mark, self.find(path)?) else { return Ok(()) };
        require(caller.may_read(&mark)).map_err(at(path))?;
        let state = State::of(source, mark.ino).map_err(at(path))?;
        let put = Put { state, counters: Counters::default(), mtime: mark.mtime, seen: None };
        self.push(path, Operation::Put(put.into()), Some(Action::Create))
    }

    /// Changes an inode of the right kind, if it differs.
    fn update(
        &mut self,
        entry: &Attributes,
        found: &Attributes,
        put: Put,
        path: &[u8],
    ) -> Result<(), PlanError> {
        let Planner { source, extra, .. } = *self.inputs;
        let mut action = Some(Action::Update);
        if self.fence_of(entry).as_deref() != self.target.fence(found.ino) {
            self.push(path, Operation::Fence(None), action.take())?;
            self.defer_fence(entry, path);
        }
        if extra == Extra::Remove {
            // This comes first, because only an empty directory can become a lock.
            let is_extra = |name: &[u8]| source.lookup(entry.ino, name).is_err();
            for child in self.children(found.ino, path, is_extra)? {
                self.remove_subtree(&child)?;
            }
        }
        let lifetimes = source.znode_lifetime(entry.ino).zip(self.target.znode_lifetime(found.ino));
        let lifetime = lifetimes.filter(|(wanted, now)| wanted != now).map(|(wanted, _)| wanted);
        if lifetime.is_some() {
            let operation = Operation::Finish { mtime: None, lifetime };
            self.finishes.push(Edit { path: path.to_vec(), operation });
        }
        let is_behind = put.counters.is_ahead_of(self.target, found.ino);
        if is_behind || lifetime.is_some() || !self.is_in_state(found, &put.state) {
            self.push(path, Operation::Put(Put { seen: Some(found.ino), ..put }.into()), action)?;
        }
        Ok(())
    }

    /// Makes `path` a further name of a file that the target already has. Returns `false` if there
    /// is no such file.
    fn link(
        &mut self,
        entry: &Attributes,
        found: Option<Attributes>,
        path: &[u8],
    ) -> Result<bool, PlanError> {
        let Planner { source, from, to, .. } = *self.inputs;
        let Some(first) = self.links.first_names.get(&entry.ino).cloned() else {
            self.links.first_names.insert(entry.ino, path.to_vec());
            let state = State::of(source, entry.ino).map_err(at(path))?;
            let is_apart = |it: &Attributes| {
                found.is_none_or(|found| found.ino != it.ino && !found.is_directory())
            };
            let kept = self.survivor(entry).or_else(|| self.under_other_name(entry, &state));
            let kept = kept.filter(|it| from == to && is_apart(it));
            let unchanged = kept.filter(|kept| self.is_in_state(kept, &state));
            let Some(other) = unchanged.and_then(|it| self.target.path(it.ino)) else {
                return Ok(false);
            };

            if found.is_some() {
                self.push(path, Operation::Remove, Some(Action::Remove))?;
            }
            return Ok(self.push(path, Operation::Link(other), Some(Action::Create)).is_ok());
        };
        if found.map(|found| found.ino) != self.target.at_path(&first) {
            if found.is_some() {
                self.push(path, Operation::Remove, Some(Action::Remove))?;
            }
            self.push(path, Operation::Link(first), Some(Action::Create))?;
        }
        Ok(true)
    }

    /// Returns whether `found` can stand for `entry` without a change to unrelated hard links.
    fn can_reuse(&mut self, entry: &Attributes, found: &Attributes, wanted: &State) -> bool {
        if found.links > 1 && !found.is_directory() {
            let is_same = self.survivor(entry) == Some(*found) || self.is_in_state(found, wanted);
            return is_same && self.links.reused.insert(found.ino);
        }
        State::of(self.target, found.ino).is_ok_and(|current| current.node == wanted.node)
    }

    fn is_in_state(&self, found: &Attributes, wanted: &State) -> bool {
        let acceptable = [wanted.access, wanted.access.limited_to(self.inputs.caller, found)];
        State::of(self.target, found.ino)
            .is_ok_and(|current| wanted.is_met_by(&current) && acceptable.contains(&current.access))
    }

    /// Removes what it may of a subtree. Directories stay above entries that are off limits.
    fn remove_subtree(&mut self, top: &[u8]) -> Result<(), PlanError> {
        let (mut pending, mut doomed) = (vec![top.to_vec()], Vec::new());
        while let Some(path) = pending.pop() {
            let found = self.find(&path)?.filter(|found| !self.is_off_limits(found.ino));
            let Some(found) = found else { continue };
            let children = self.children(found.ino, &path, |_| true)?;
            require(children.is_empty() || self.inputs.caller.may_read(&found))
                .map_err(at(&path))?;
            pending.extend(children);
            doomed.push(path);
        }
        for path in doomed.iter().rev() {
            match self.push(path, Operation::Remove, Some(Action::Remove)) {
                Err(PlanError { refusal: Refusal::NotEmpty | Refusal::Busy, .. }) => {}
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Returns the paths of the selected entries in a directory of the target.
    fn children(
        &self,
        directory: Ino,
        path: &[u8],
        selects: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<Vec<u8>>, PlanError> {
        let hidden = self.target.znodes().unlisted_data_file(directory);
        let entries = self.target.saved_entries(directory).into_iter();
        let selected = entries.filter(|(name, child)| Some(child.ino) != hidden && selects(name));
        selected.map(|(name, _)| join(path, name)).collect()
    }

    fn defer_fence(&mut self, entry: &Attributes, path: &[u8]) {
        if let Some(lock) = self.fence_of(entry) {
            self.fences.push(Edit { path: path.to_vec(), operation: Operation::Fence(Some(lock)) });
        }
    }

    /// Returns the fence for the copy of `entry`. A lock inside the subtree moves with it.
    fn fence_of(&self, entry: &Attributes) -> Option<Box<[u8]>> {
        let Planner { source, from, to, .. } = *self.inputs;
        let lock = source.fence(entry.ino)?;
        let inside = lock.strip_prefix(from).filter(|rest| matches!(rest, [] | [b'/', ..]));
        Some(inside.map_or_else(|| lock.into(), |rest| [to, rest].concat().into()))
    }

    /// Returns the source's inode as it is in the target, if it still has a name there.
    fn survivor(&self, entry: &Attributes) -> Option<Attributes> {
        let is_same_cluster = self.target.cluster() == self.inputs.source.cluster();
        let found = self.target.attributes(entry.ino);
        found.filter(|found| is_same_cluster && found.czxid == entry.czxid && found.links > 0)
    }

    /// Returns a file in this state that has one of the source file's names. A saved subtree has
    /// other inode numbers, and so no survivors.
    fn under_other_name(&self, entry: &Attributes, state: &State) -> Option<Attributes> {
        let source = self.inputs.source;
        let in_target = |(parent, name)| {
            let directory = self.target.at_path(&source.path(parent)?)?;
            self.target.attributes(self.target.lookup(directory, name).ok()?)
        };

        let mut namesakes = source.places(entry.ino).filter_map(in_target);
        namesakes.find(|it| it.links > 1 && self.is_in_state(it, state))
    }

    fn is_off_limits(&self, ino: Ino) -> bool {
        let target = &*self.target;
        target.ends_with_session(ino) || target.is_generated(ino) || target.is_hold(ino)
    }

    fn find(&self, path: &[u8]) -> Result<Option<Attributes>, PlanError> {
        self.inputs.caller.find(self.target, path).map_err(at(path))
    }

    /// Applies an edit to the copy of the target, and adds it to the plan if that succeeds.
    fn push(
        &mut self,
        path: &[u8],
        operation: Operation,
        action: Option<Action>,
    ) -> Result<(), PlanError> {
        let guard = self.guarded.and_then(|original| {
            let guard = Guard::of(self.target, path);
            (guard == Guard::Absent || guard == Guard::of(original, path)).then_some(guard)
        });

        let sets_readers = matches!(operation, Operation::Put(_) | Operation::Link(_));
        let edit = Edit { path: path.to_vec(), operation };
        let mut txn = Txn::new(self.target, self.inputs.session);
        txn.apply_edit(self.inputs.caller, &edit).map_err(at(path))?;

        let readers = sets_readers.then(|| Readers::at(self.target, path)).flatten();
        self.edits.push(PlannedEdit { edit, action, guard, readers });
        Ok(())
    }
}

fn at(path: &[u8]) -> impl FnOnce(Refusal) -> PlanError {
    |refusal| PlanError { path: path.to_vec(), refusal }
}

fn join(directory: &[u8], name: &[u8]) -> Result<Vec<u8>, PlanError> {
    if directory.iter().filter(|byte| **byte == b'/').count() >= DEPTH_MAX {
        return Err(at(directory)(Refusal::NameTooLong));
    }
    Ok([directory, b"/", name].concat())
}

/// Returns the path in the form of [`Edit::path`].
fn normalized(path: &[u8]) -> Vec<u8> {
    let names = path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."));
    names.flat_map(|name| [b"/", name].concat()).collect()
}
