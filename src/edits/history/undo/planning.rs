//! Turns a command, or a point in time, into the edits that go back before it.

use super::Search;
use super::grouping::Group;
use super::paths::{ChangedPaths, is_at_or_below};
use super::readers::{OwnChanges, Widenings};
use super::report::Reason;
use super::search::{LastCommand, Move};
use super::sparing::{Sparing, last_run};
use crate::cluster::history::{When, not_found};
use crate::edits::graft::{Extra, GraftError, ancestors};
use crate::edits::history::access::Viewer;
use crate::tree::graft::{Action, PlannedEdit, Planner};
use crate::tree::history::{Operation, Past};
use crate::tree::{Tree, Zxid};
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};

/// The most paths that go back to a point of their own. Each costs a copy of the tree.
const OWN_POINTS_MAX: usize = 256;

/// The edits of an undo.
#[derive(Encode, Decode)]
pub(super) struct Plan {
    /// The zxid to which it goes back.
    pub to: Zxid,
    pub edits: VecDeque<PlannedEdit>,
    pub sparing: Sparing,
    pub widenings: Widenings,
}

/// One of the viewer's paths, and the past to which it goes back.
struct Part<'a> {
    path: &'a [u8],
    source: &'a Source,
}

/// A past that is ready for a graft.
struct Source {
    /// It tells what was erased, and who may read what.
    past: Past,
    /// The same without the erased files.
    tree: Tree,
}

/// A path that another command changed before this one got to it.
#[derive(Clone, Copy)]
struct LateStart {
    /// The zxid to which the path goes back, so that the other change stays.
    zxid: Zxid,
    includes_subtree: bool,
}

impl Source {
    fn new(mut past: Past) -> Source {
        past.end_sessions();
        let mut unlinked = past.clone();
        unlinked.unlink_erased();
        Source { past, tree: unlinked.tree }
    }
}

impl Search<'_> {
    /// Plans to make the path what it was at `when`.
    pub fn plan_return(&self, when: When) -> io::Result<Plan> {
        let path = self.undo.path;
        // If the path is gone, its counters were highest just before its removal.
        let mut rewinder = self.rewinder([path])?;
        if !self.exists(self.now, path) {
            rewinder.walk(when, |past, record| {
                past.revert(record);
                Ok(!self.exists(&past.tree, path))
            })?;
        }
        let floor = rewinder.past.tree;

        let mut rewinder = self.rewinder([path])?;
        rewinder.rewind(when)?;
        self.check_reachable(&rewinder.past)?;
        if !self.exists(self.now, path) && !self.exists(&rewinder.past.tree, path) {
            return Err(not_found(format!("it exists neither now nor at {when}")));
        }

        let source = Source::new(rewinder.past);
        let mut sparing = Sparing::default();
        let whole = [Part { path, source: &source }];
        let mut edits = self.plan_parts(&whole, Some(&floor))?.remove(0);
        let jobs = self.lost_jobs(&edits, &source.tree, when)?;
        if !jobs.is_empty() {
            let jobs = jobs.iter().map(|(path, source)| Part { path, source });
            let parts = Vec::from_iter(whole.into_iter().chain(jobs));
            edits = self.plan_parts(&parts, Some(&floor))?.into_iter().flatten().collect();
        }

        self.protect(&edits, &source.tree, &mut sparing);
        let widenings = self.widenings(&edits, &source.past, None);
        Ok(Plan { to: source.tree.zxid(), edits: edits.into(), sparing, widenings })
    }

    /// Fails unless the viewer may search the directories above the path, then and now. Any other
    /// answer would tell whether the path exists.
    fn check_reachable(&self, past: &Past) -> io::Result<()> {
        let viewer = self.undo.viewer;
        let may_search = |path: &[u8]| {
            let find = |tree: &Tree| tree.attributes(tree.at_path(&viewer.tree_path(tree, path)?)?);
            let present = find(self.now).filter(|it| it.is_directory());

            present.is_none_or(|it| viewer.is_granted(Viewer::SEARCH, it))
                && find(&past.tree)
                    .is_none_or(|it| viewer.may(Viewer::SEARCH, it.ino, past, self.now))
        };

        if ancestors(self.undo.path).all(may_search) { Ok(()) } else { Err(unreadable()) }
    }

    /// Returns the last state of each job's records that `edits` bring back. An older state would
    /// let the job run again.
    fn lost_jobs(
        &self,
        edits: &[PlannedEdit],
        source: &Tree,
        when: When,
    ) -> io::Result<Vec<(Vec<u8>, Source)>> {
        let is_lost =
            |path: &&[u8]| last_run(source, path).is_some() && last_run(self.now, path).is_none();
        let paths = edits.iter().map(|planned| &planned.edit.path[..]);
        let mut lost = BTreeSet::from_iter(paths.filter(is_lost));
        let mut found = Vec::new();
        if lost.is_empty() || self.undo.force {
            return Ok(found);
        }

        let mut rewinder = self.rewinder(lost.iter().map(|path| self.viewer_path(path)))?;
        rewinder.walk(when, |past, record| {
            past.revert(record);
            lost.retain(|path| {
                let run = last_run(&past.tree, path);
                if run > last_run(source, path) {
                    found.push((self.viewer_path(path).to_vec(), Source::new(past.clone())));
                }
                run.is_none()
            });
            Ok(!lost.is_empty())
        })?;
        Ok(found)
    }

    /// Plans to revert a command. Also returns the paths that this concerns.
    pub fn plan_revert(&self, last: &LastCommand) -> io::Result<(Plan, ChangedPaths)> {
        let mut changed = ChangedPaths::of(&last.group);
        let mut sparing = Sparing::default();
        self.add_moves(self.moves(&last.group)?, &mut changed, &mut sparing);
        let late_starts = self.late_starts(last, &changed, &mut sparing);

        let to = last.group.oldest().zxid - 1;
        let origins = changed.topmost().filter(|path| !is_at_or_below(path, self.undo.path));
        let mut rewinder = self.rewinder(origins.chain([self.undo.path]))?;
        let mut sources = BTreeMap::new();
        let points = BTreeSet::from_iter(late_starts.values().map(|it| it.zxid).chain([to]));
        for zxid in points.into_iter().rev() {
            rewinder.rewind(When::Zxid(zxid))?;
            sources.insert(zxid, Source::new(rewinder.past.clone()));
        }

        let source = &sources[&to];
        let mut parts = Vec::from_iter(changed.topmost().map(|path| Part { path, source }));
        // A moved file gets its old name back before it loses the new one.
        parts.sort_by_key(|part| {
            (self.exists(self.now, part.path), !self.exists(&source.tree, part.path))
        });
        let ordinary = parts.len();
        parts
            .extend(late_starts.iter().map(|(path, it)| Part { path, source: &sources[&it.zxid] }));

        let mut edits = VecDeque::new();
        let mut widenings = Widenings::new();
        let own = OwnChanges::of(last);
        let planned = self.plan_parts(&parts, None).map_err(|it| as_told(it, &last.group))?;
        for (index, (part, mut planned)) in parts.iter().zip(planned).enumerate() {
            let has_subtree = index < ordinary || late_starts[part.path].includes_subtree;
            planned.retain(|PlannedEdit { edit, action, .. }| {
                let path = self.viewer_path(&edit.path);
                let is_parent = !is_at_or_below(path, part.path) && *action != Some(Action::Remove);
                is_parent
                    || path == part.path
                    || has_subtree && changed.first_change(path).is_some()
            });
            self.protect(&planned, &part.source.tree, &mut sparing);
            widenings.extend(self.widenings(&planned, &part.source.past, Some(&own)));
            edits.extend(planned);
        }

        edits.extend(self.restore_times(&last.group, &edits, &source.tree));
        Ok((Plan { to, edits, sparing, widenings }, changed))
    }

    /// Adds the old names of the files that the command has moved into the path.
    fn add_moves(&self, moves: Vec<Move<'_>>, changed: &mut ChangedPaths, sparing: &mut Sparing) {
        for Move { from, to, zxid } in moves {
            sparing.moves.insert(self.tree_path(from), self.tree_path(to));
            if is_at_or_below(from, self.undo.path) {
                continue;
            }

            if !self.exists(self.now, from) {
                changed.add(from, zxid, true);
            } else if !self.undo.force {
                sparing.spare(&self.tree_path(from), Reason::Changed, true);
                sparing.left.insert(self.tree_path(from), Reason::Changed);
            }
        }
    }

    /// Spares the paths that another command changed after this one, and returns those that it
    /// changed before.
    fn late_starts<'l>(
        &self,
        last: &'l LastCommand,
        changed: &ChangedPaths,
        sparing: &mut Sparing,
    ) -> BTreeMap<&'l [u8], LateStart> {
        let mut starts = BTreeMap::<&[u8], LateStart>::new();
        for entry in last.interleaved.iter().filter(|_| !self.undo.force) {
            for change in &entry.changes {
                let Some(first) = changed.first_overlap(change) else { continue };
                let includes_subtree = change.operation.changes_name();
                let has_room = starts.len() < OWN_POINTS_MAX || starts.contains_key(&*change.path);
                if first < entry.zxid || !has_room {
                    sparing.spare(&self.tree_path(&change.path), Reason::Changed, includes_subtree);
                    continue;
                }

                let start = LateStart { zxid: first - 1, includes_subtree };
                let start = starts.entry(&change.path).or_insert(start);
                start.zxid = start.zxid.min(first - 1);
                start.includes_subtree |= includes_subtree;
            }
        }
        starts
    }

    /// Returns the edits for the files of which the command has changed only the time. Any other
    /// restored file gets the present time, so that programs notice the change.
    fn restore_times(
        &self,
        group: &Group,
        edits: &VecDeque<PlannedEdit>,
        source: &Tree,
    ) -> Vec<PlannedEdit> {
        let changes = group.entries.iter().flat_map(|entry| &entry.changes);
        let touched = changes.filter(|change| change.operation == Operation::Touch);
        let mut touched = BTreeSet::from_iter(touched.map(|change| self.tree_path(&change.path)));
        for planned in edits {
            touched.remove(&planned.edit.path);
        }

        let caller = &self.undo.viewer.caller;
        let restore = |path: Vec<u8>| PlannedEdit::restore_time(path, source, self.now, caller);
        touched.into_iter().filter_map(restore).collect()
    }

    fn protect(&self, edits: &[PlannedEdit], source: &Tree, sparing: &mut Sparing) {
        for planned in edits.iter().filter(|_| !self.undo.force) {
            sparing.protect(&planned.edit.path, source, self.now);
        }
    }

    /// Returns the edits of each part, as they follow each other.
    fn plan_parts(
        &self,
        parts: &[Part<'_>],
        floor: Option<&Tree>,
    ) -> io::Result<Vec<Vec<PlannedEdit>>> {
        let targets = parts.iter().map(|part| self.target(&part.source.past, part.path));
        let targets = targets.collect::<io::Result<Vec<_>>>()?;

        let caller = &self.undo.viewer.caller;
        let planners = parts.iter().zip(&targets).map(|(part, Target { from, to, extra })| {
            let source = &part.source.tree;
            Planner { source, from, to, caller, extra: *extra, floor, session: self.session }
        });
        let planned = Planner::plan_with_guards(&Vec::from_iter(planners), self.now);
        planned.map_err(|error| io::Error::other(GraftError::of_plan(error, self.now).to_string()))
    }

    /// Checks what the graft cannot know: erasures, and permissions that were withdrawn since.
    fn target(&self, past: &Past, path: &[u8]) -> io::Result<Target> {
        let viewer = self.undo.viewer;
        let from = viewer.tree_path(&past.tree, path);
        let from = from.ok_or_else(|| not_found("the mounted directory did not exist"))?;
        if !past.subtree(&from).all(|ino| viewer.may(Viewer::READ, ino, past, self.now)) {
            return Err(unreadable());
        }

        let extra = match past.subtree(&from).position(|ino| past.erased.contains(&ino)) {
            Some(0) => return Err(not_found("its history was erased")),
            // A file must not be removed because its past is unknown.
            Some(_) => Extra::Keep,
            None => Extra::Remove,
        };
        Ok(Target { from, to: self.tree_path(path), extra })
    }
}

fn unreadable() -> io::Error {
    let message = "permission denied: you must be able to read all of it, then and now";
    io::Error::new(ErrorKind::PermissionDenied, message)
}

/// Returns what the viewer learns of a plan's `error`, which may name any path of the command.
fn as_told(error: io::Error, command: &Group) -> io::Error {
    let mut changes = command.entries.iter().flat_map(|entry| &entry.changes);
    if changes.all(|change| change.is_visible) { error } else { unreadable() }
}

/// The arguments of one graft.
struct Target {
    from: Vec<u8>,
    to: Vec<u8>,
    extra: Extra,
}
