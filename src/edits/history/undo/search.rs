//! Reads from the history what the undo of a command needs to know.

use super::Search;
use super::grouping::{Entry, Group, Grouping};
use super::paths::{ChangedPaths, is_at_or_below};
use super::report::Outside;
use crate::cluster::history::{Reach, When, not_found};
use crate::cluster::job_runs::latest_runs;
use crate::edits::graft::{ancestors, shown};
use crate::edits::history::changes::Change;
use crate::tree::Zxid;
use crate::tree::history::{Operation, Record};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The most log entries that are searched for a command's changes outside the path.
const OUTSIDE_ENTRIES_MAX: Zxid = 10_000;

/// The last command at or below a path.
pub(super) struct LastCommand {
    pub group: Group,
    /// Other commands' entries since its first.
    pub interleaved: Vec<Entry>,
    /// The newest entry of another command.
    pub previous: Option<Zxid>,
    /// The start of the history, if the command may have begun before that.
    pub cut_off: Option<Reach>,
}

/// A rename by the command.
pub(super) struct Move<'g> {
    pub from: &'g [u8],
    pub to: &'g [u8],
    pub zxid: Zxid,
}

impl Search<'_> {
    /// Finds the last command up to the entry `newest`, unless the viewer may not see it.
    pub fn last_command(&self, newest: Zxid) -> io::Result<Option<LastCommand>> {
        let path = self.undo.path;
        let scope = self.scope(path);
        let mut grouping = Grouping::default();

        let oldest = self.rewinder([path])?.walk(When::Zxid(0), |past, record| {
            let mut changes = scope.revert(past, record);
            changes.retain(|change| !change.is_transient && !self.is_job_run(record, change));
            if changes.is_empty() || record.zxid > newest {
                return Ok(true);
            }
            if grouping.last.is_none() && !changes.iter().all(Change::is_shown) {
                return Ok(false);
            }

            let actor = record.actor.clone();
            let entry = Entry { zxid: record.zxid, stamp: record.stamp, actor, changes };
            Ok(grouping.offer(path, entry))
        })?;

        let previous = grouping.previous().map(|entry| entry.zxid);
        let Grouping { last: Some(group), interleaved, .. } = grouping else { return Ok(None) };
        let cut_off = oldest.filter(|oldest| group.may_reach_beyond(*oldest));
        let cut_off = cut_off.map(|oldest| Reach::new(oldest.zxid, oldest.stamp));
        Ok(Some(LastCommand { group, interleaved, previous, cut_off }))
    }

    /// Returns whether `keepfs once` has recorded a run or its period, which is no mistake to undo.
    fn is_job_run(&self, record: &Record, change: &Change) -> bool {
        use Operation::{Create, Touch, Write, Xattr};

        !record.actor.is_tool()
            && matches!(change.operation, Create | Write | Touch | Xattr)
            && !latest_runs(self.now, change.ino, 1).is_empty()
    }

    /// Returns the command's renames, without those of its own temporary files into the path.
    pub fn moves<'g>(&self, group: &'g Group) -> io::Result<Vec<Move<'g>>> {
        let is_known = group.newest().actor.program().is_some();
        let mut moves = Vec::new();
        for entry in &group.entries {
            for change in &entry.changes {
                // If the command is unknown, a file that replaces another counts as temporary.
                let from = change.origin.as_deref();
                let from = from.filter(|_| is_known || change.operation == Operation::MoveIn);
                moves.extend(
                    from.map(|from| {
                        (change.ino, Move { from, to: &change.path, zxid: entry.zxid })
                    }),
                );
            }
        }

        let is_outside = |it: &Move<'_>| !is_at_or_below(it.from, self.undo.path);
        let origins = moves.iter().filter(|(_, it)| is_outside(it)).map(|(_, it)| it.from);
        let origins = Vec::from_iter(origins);
        let mut created = BTreeSet::new();
        if is_known && !origins.is_empty() {
            self.rewinder(origins)?.walk(When::Zxid(group.since()), |past, record| {
                if group.is_by(&record.actor) {
                    created.extend(record.created_inodes());
                }
                past.revert(record);
                Ok(true)
            })?;
        }

        moves.retain(|(ino, _)| !created.contains(ino));
        Ok(moves.into_iter().map(|(_, it)| it).collect())
    }

    /// Describes the command's lasting changes other than `reverted`, if it has any.
    pub fn outside(&self, group: &Group, reverted: &ChangedPaths) -> io::Result<Option<Outside>> {
        let path = self.undo.path;
        if path.is_empty() || !group.is_whole_command(path) {
            return Ok(None);
        }
        if self.now.zxid().saturating_sub(group.since()) > OUTSIDE_ENTRIES_MAX {
            return Ok(Some(Outside::Unknown));
        }

        let scope = self.scope(b"");
        // The newest and the oldest operation on each path.
        let mut operations = BTreeMap::<Vec<u8>, [Operation; 2]>::new();
        self.rewinder([&b""[..]])?.walk(When::Zxid(group.since()), |past, record| {
            if !group.is_by(&record.actor) {
                past.revert(record);
                return Ok(true);
            }
            for change in scope.revert(past, record) {
                let is_reverted = is_at_or_below(&change.path, path)
                    || reverted.first_change(&change.path).is_some();
                if change.is_shown() && !change.is_transient && !is_reverted {
                    let operation = change.operation;
                    operations.entry(change.path).or_insert([operation; 2])[1] = operation;
                }
            }
            Ok(true)
        })?;

        operations.retain(|_, operations| {
            use Operation::{Create, MoveIn, MoveOut, Remove};
            !matches!(operations, [Remove | MoveOut, Create | MoveIn])
        });
        let has_all = |top: &&[u8]| operations.keys().all(|it| is_at_or_below(it, top));
        let directory = ancestors(path).find(has_all).filter(|_| !operations.is_empty());
        let paths = operations.len() as u64;
        Ok(directory.map(|directory| Outside::Changed { paths, directory: shown(directory) }))
    }

    /// Fails with `AlreadyExists` if the path has changed after the entry `seen`.
    pub fn check_unchanged_since(&self, seen: Zxid) -> io::Result<()> {
        let scope = self.scope(self.undo.path);
        let mut is_unchanged = true;
        let oldest = self.rewinder([self.undo.path])?.walk(When::Zxid(seen), |past, record| {
            is_unchanged = scope.revert(past, record).iter().all(|change| change.is_transient);
            Ok(is_unchanged)
        })?;

        if is_unchanged && oldest.is_none() {
            return Ok(());
        }
        let message = "it has changed since the preview; nothing was undone";
        Err(io::Error::new(io::ErrorKind::AlreadyExists, message))
    }

    /// Like [`Search::last_command`], but fails unless there is one that can be undone.
    pub fn command_to_undo(&self) -> io::Result<LastCommand> {
        let last = self.last_command(self.now.zxid())?;
        let last = last
            .ok_or_else(|| not_found("the history has no last change of it that you can undo"))?;

        match &last.cut_off {
            Some(reach) if !self.undo.force => Err(not_found(format!(
                "the history may hold only part of the last command, {}: it reaches {reach}; \
                 nothing was changed: try another replica, restore a backup of the tree, or undo \
                 that part with --force",
                super::CommandRow::of(&last.group)
            ))),
            _ => Ok(last),
        }
    }
}
