//! Undo: finds where the last change began, and grafts the past back onto the tree.

use super::access::Viewer;
use super::changes::{Change, Scope};
use super::{Output, Rewinder, When, not_found, present, present_after, store};
use crate::cluster::Cluster;
use crate::cluster::graft::{Extra, Graft, Summary};
use crate::tree::history::{Actor, Operation, Past, Record};
use crate::tree::{Stamp, Tree, Zxid};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};

/// The longest pause between two entries of one change, in nanoseconds.
const PAUSE_MAX: Stamp = 10_000_000_000;
/// Up to this many paths are restored one by one. Beyond that it is faster to restore the whole
/// directory, provided that nothing else in it has changed.
const SEPARATE_PATHS_MAX: usize = 64;

pub(crate) struct Undo<'a> {
    pub cluster: &'a dyn Cluster,
    pub viewer: &'a Viewer<'a>,
    pub path: &'a [u8],
    pub dry_run: bool,
    /// The zxid of a preview. If the path has changed since, the undo fails with `AlreadyExists`.
    pub seen: Option<Zxid>,
    pub emit: &'a dyn Fn(Output) -> io::Result<()>,
}

/// The entries that count as the last change, collected from the newest to the oldest.
struct LastChange {
    actor: Actor,
    /// The oldest entry so far.
    zxid: Zxid,
    stamp: Stamp,
    /// The operations that may come before it in the same save of a file.
    preceded_by: &'static [Operation],
    paths: BTreeSet<Vec<u8>>,
    /// The newest entry that changed other paths in the scope, or 0.
    other_change: Zxid,
}

impl LastChange {
    fn ending_with(record: &Record) -> LastChange {
        let (actor, zxid, stamp) = (record.actor.clone(), record.zxid, record.stamp);
        LastChange { actor, zxid, stamp, preceded_by: &[], paths: BTreeSet::new(), other_change: 0 }
    }

    /// Adds the next older entry if it belongs to the change. Returns whether any before it can.
    fn offer(&mut self, record: &Record, changes: Vec<Change>) -> bool {
        use Operation::{Create, MoveOut, Remove, Touch, Write};
        if self.stamp.abs_diff(record.stamp) > PAUSE_MAX {
            return false;
        }
        let Some(first) = changes.first() else { return true };
        let same_path = changes.iter().find(|change| self.paths.contains(&change.path));
        let is_member = match self.actor.series {
            _ if record.zxid == self.zxid => true,
            Some(_) => record.actor == self.actor,
            None => {
                record.actor.session == self.actor.session
                    && same_path.is_some_and(|it| self.preceded_by.contains(&it.operation))
            }
        };
        if !is_member {
            self.other_change = self.other_change.max(record.zxid);
            return same_path.is_none();
        }
        self.preceded_by = match same_path.unwrap_or(first) {
            Change { continues: true, .. } => &[Create, Write, Touch],
            Change { operation: Create, .. } => &[Remove, MoveOut],
            _ => &[],
        };
        (self.zxid, self.stamp) = (record.zxid, record.stamp);
        self.paths
            .extend(changes.into_iter().flat_map(|it| it.origin.into_iter().chain([it.path])));
        self.actor.series.is_some() || !self.preceded_by.is_empty()
    }

    /// Returns the changed paths that are not below another one.
    fn topmost_paths(&self) -> Vec<&[u8]> {
        let is_topmost = |path: &&[u8]| {
            !(0..path.len()).any(|end| path[end] == b'/' && self.paths.contains(&path[..end]))
        };
        self.paths.iter().map(Vec::as_slice).filter(is_topmost).collect()
    }
}

impl Undo<'_> {
    /// Restores the path as it was at `to`, or reverts its last change.
    pub fn run(&self, to: Option<When>) -> io::Result<()> {
        let Some(when) = to else { return self.revert_last_change() };
        let now = present_after(self.cluster, when)?;
        let mut rewinder = self.rewinder(&now)?;
        // If the path is gone, its counters were highest just before its removal.
        let exists = |tree: &Tree| self.exists(tree, self.path);
        let progress = &|zxid| (self.emit)(Output::Progress(zxid));
        rewinder.progress = progress;
        if !exists(&now) {
            rewinder.walk(when, |past, record| {
                past.revert(record);
                Ok(!exists(&past.tree))
            })?;
        }
        let floor = rewinder.past.tree;
        let mut rewinder = Rewinder { progress, ..self.rewinder(&now)? };
        rewinder.rewind(when)?;
        if !exists(&now) && !exists(&rewinder.past.tree) {
            return Err(not_found(format!("it exists neither now nor at {when}")));
        }
        self.restore(rewinder.past, &[self.path], &now, Some(&floor))
    }

    fn rewinder(&self, now: &Tree) -> io::Result<Rewinder<'_>> {
        Ok(Rewinder::new(store(self.cluster)?, now.clone()))
    }

    fn exists(&self, tree: &Tree, path: &[u8]) -> bool {
        self.viewer.tree_path(tree, path).is_some_and(|path| tree.at_path(&path).is_some())
    }

    fn revert_last_change(&self) -> io::Result<()> {
        let now = present(self.cluster)?;
        let progress = &|zxid| (self.emit)(Output::Progress(zxid));
        let last = self.find_last_change(Rewinder { progress, ..self.rewinder(&now)? }, &now)?;
        let mut rewinder = Rewinder { progress, ..self.rewinder(&now)? };
        rewinder.rewind(When::Zxid(last.zxid - 1))?;
        let mut paths = last.topmost_paths();
        if paths.len() > SEPARATE_PATHS_MAX && last.other_change < last.zxid {
            paths = vec![self.path];
        }
        // A moved file gets its old name back before it loses the new one.
        paths.sort_by_key(|path| !self.exists(&rewinder.past.tree, path));
        self.restore(rewinder.past, &paths, &now, None)
    }

    fn find_last_change(&self, mut rewinder: Rewinder<'_>, now: &Tree) -> io::Result<LastChange> {
        let Undo { viewer, path, .. } = *self;
        let scope = Scope { viewer, now, path, depth: usize::MAX, wants_diff: false };
        let mut last: Option<LastChange> = None;
        rewinder.walk(When::Zxid(0), |past, record| {
            let mut changes = scope.revert(past, record);
            changes.retain(|change| !change.is_transient);
            if last.is_none() && changes.iter().any(|it| !it.is_visible || it.is_erased) {
                return Ok(false);
            }
            for change in &mut changes {
                change.origin.take_if(|origin| self.exists(now, origin));
            }
            if !changes.is_empty() {
                last.get_or_insert_with(|| LastChange::ending_with(record));
            }
            Ok(last.as_mut().is_none_or(|last| last.offer(record, changes)))
        })?;
        last.ok_or_else(|| not_found("the history has no last change of it that you can undo"))
    }

    fn restore(
        &self,
        mut past: Past,
        paths: &[&[u8]],
        now: &Tree,
        floor: Option<&Tree>,
    ) -> io::Result<()> {
        self.check_unchanged()?;
        past.end_sessions();
        let targets = paths.iter().map(|path| self.target(&past, now, path));
        let targets = targets.collect::<io::Result<Vec<_>>>()?;
        past.unlink_erased();
        let mut summary = Summary::default();
        for Target { from, to, extra } in &targets {
            let (source, caller) = (&past.tree, self.viewer.caller.clone());
            let graft =
                Graft { source, from, to, caller, extra: *extra, dry_run: self.dry_run, floor };
            let done = graft.run(self.cluster, &mut |step| {
                summary.count(step.action);
                let _ = (self.emit)(Output::Step(step.clone()));
            });
            done.map_err(|error| {
                let to = past.tree.zxid();
                io::Error::other(match summary == Summary::default() || self.dry_run {
                    true => error.to_string(),
                    false => format!("{error}; the undo is incomplete: repeat it with --to {to}"),
                })
            })?;
        }
        (self.emit)(Output::Undone { to: past.tree.zxid(), summary })
    }

    fn check_unchanged(&self) -> io::Result<()> {
        let Undo { viewer, path, seen: Some(seen), .. } = *self else { return Ok(()) };
        let now = &present(self.cluster)?;
        let scope = Scope { viewer, now, path, depth: usize::MAX, wants_diff: false };
        let mut is_unchanged = true;
        let oldest = self.rewinder(now)?.walk(When::Zxid(seen), |past, record| {
            is_unchanged = scope.revert(past, record).iter().all(|change| change.is_transient);
            Ok(is_unchanged)
        })?;
        if is_unchanged && oldest.is_none() {
            return Ok(());
        }
        let message = "it has changed since the preview; nothing was undone";
        Err(io::Error::new(ErrorKind::AlreadyExists, message))
    }

    /// Checks what the graft cannot know: erasures, and permissions that were withdrawn since.
    fn target(&self, past: &Past, now: &Tree, path: &[u8]) -> io::Result<Target> {
        let paths = self.viewer.tree_path(&past.tree, path).zip(self.viewer.tree_path(now, path));
        let (from, to) = paths.ok_or_else(|| not_found("the mounted directory did not exist"))?;
        if !past.subtree(&from).all(|ino| self.viewer.may(Viewer::READ, ino, past, now)) {
            let message = "permission denied: you must be able to read all of it, then and now";
            return Err(io::Error::new(ErrorKind::PermissionDenied, message));
        }
        let extra = match past.subtree(&from).position(|ino| past.erased.contains(&ino)) {
            Some(0) => return Err(not_found("its history was erased")),
            // A file must not be removed because its past is unknown.
            Some(_) => Extra::Keep,
            None => Extra::Remove,
        };
        Ok(Target { from, to, extra })
    }
}

/// The arguments of one graft.
struct Target {
    from: Vec<u8>,
    to: Vec<u8>,
    extra: Extra,
}
