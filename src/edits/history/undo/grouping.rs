//! Finds the entries of the last command at or below a path, and those of the one before it.

use crate::cluster::issuer::PAUSE_MAX;
use crate::edits::history::changes::Change;
use crate::tree::history::{Actor, Operation, Position, User};
use crate::tree::{Stamp, Zxid};

/// The changes of one log entry at or below the path. There is at least one.
pub(super) struct Entry {
    pub zxid: Zxid,
    pub stamp: Stamp,
    pub actor: Actor,
    pub changes: Vec<Change>,
}

/// The entries that one undo reverts, newest first. There is at least one.
pub(super) struct Group {
    pub entries: Vec<Entry>,
    rule: Rule,
}

/// Which older entries belong to a group.
#[derive(Clone, Copy, PartialEq)]
enum Rule {
    /// All of the same command.
    Command,
    /// A program that may be a service has removed the path: its removals in a row.
    Removals,
    /// It has changed the file at the path: its entries back to the start of that save.
    LastSave,
    /// That save has created the file: the removal of the old one, if that comes next.
    OldFile,
    /// The command is unknown: these operations on the same file, which are steps of a save.
    Steps(&'static [Operation]),
    Closed,
}

/// Sorts the entries of a path, newest first, into groups.
#[derive(Default)]
pub(super) struct Grouping {
    pub last: Option<Group>,
    /// Other commands' entries that came after the first of `last`.
    pub interleaved: Vec<Entry>,
    /// Other commands' entries that are older than all of `last` so far.
    older: Vec<Entry>,
}

impl Entry {
    fn change_of(&self, path: &[u8]) -> Option<&Change> {
        self.changes.iter().find(|change| change.path == path)
    }

    fn only_removes(&self) -> bool {
        self.changes.iter().all(|change| change.operation == Operation::Remove)
    }
}

impl Grouping {
    /// Takes the next older entry. Returns whether any before it can matter.
    pub fn offer(&mut self, path: &[u8], entry: Entry) -> bool {
        let Some(last) = &mut self.last else {
            self.last = Some(Group::ending_with(path, entry));
            return true;
        };

        let is_adjacent = self.older.is_empty();
        match last.offer(path, entry, is_adjacent) {
            None => self.interleaved.append(&mut self.older),
            Some(other) => self.older.push(other),
        }
        last.rule != Rule::Closed || self.older.is_empty()
    }

    /// Returns the newest entry that is not of the last command.
    pub fn previous(&self) -> Option<&Entry> {
        self.interleaved.first().or(self.older.first())
    }
}

impl Group {
    fn ending_with(path: &[u8], entry: Entry) -> Group {
        let may_be_service = entry.actor.program().is_some() && !entry.actor.is_tool();
        let is_known = entry.actor.program().is_some() || entry.actor.series.is_some();
        let rule = match entry.change_of(path).filter(|_| may_be_service) {
            Some(_) if entry.only_removes() => Rule::Removals,
            Some(change) if !change.is_directory => Rule::LastSave,
            _ if is_known => Rule::Command,
            _ => Rule::Steps(&[]),
        };

        let mut group = Group { entries: Vec::new(), rule };
        group.add(path, entry);
        group
    }

    pub fn newest(&self) -> &Entry {
        &self.entries[0]
    }

    pub fn oldest(&self) -> &Entry {
        &self.entries[self.entries.len() - 1]
    }

    /// Returns a zxid that is before all of the command's entries, at whatever path.
    pub fn since(&self) -> Zxid {
        match &self.newest().actor.user {
            User::Command(origin) => origin.id.since,
            _ => self.oldest().zxid - 1,
        }
    }

    /// Returns whether the group is all of its command's work below the path.
    pub fn is_whole_command(&self, path: &[u8]) -> bool {
        let newest = self.newest();
        newest.actor.is_tool()
            || newest.actor.program().is_some() && newest.change_of(path).is_none()
    }

    /// Returns whether `actor` is the group's command.
    pub fn is_by(&self, actor: &Actor) -> bool {
        let own = &self.newest().actor;
        match (&own.user, &actor.user) {
            (User::Command(one), User::Command(other)) => {
                one.id == other.id && own.host == actor.host
            }
            (User::ZooKeeper(_), User::ZooKeeper(_)) => own.session == actor.session,
            _ => own.series.is_some() && own == actor,
        }
    }

    /// Returns whether entries may be missing if the history ends at `oldest`.
    pub fn may_reach_beyond(&self, oldest: Position) -> bool {
        let is_first_state = oldest.stamp == 0;
        self.rule != Rule::Closed && !is_first_state && self.may_have(oldest.zxid, oldest.stamp)
    }

    /// Returns whether the command may have been at work at this entry.
    fn may_have(&self, zxid: Zxid, stamp: Stamp) -> bool {
        match &self.newest().actor.user {
            User::Command(origin) => zxid > origin.id.since,
            _ => self.is_soon_after(stamp),
        }
    }

    fn is_soon_after(&self, stamp: Stamp) -> bool {
        self.oldest().stamp.abs_diff(stamp) <= PAUSE_MAX.as_nanos() as Stamp
    }

    /// Adds the next older entry if it belongs to the group, and returns it otherwise.
    fn offer(&mut self, path: &[u8], entry: Entry, is_adjacent: bool) -> Option<Entry> {
        if self.rule == Rule::Closed {
            return Some(entry);
        }
        if !self.may_have(entry.zxid, entry.stamp) {
            self.rule = Rule::Closed;
            if !(is_adjacent && self.follows_backup(path, &entry)) {
                return Some(entry);
            }
            self.entries.push(entry);
            return None;
        }

        let is_own = self.is_by(&entry.actor) || self.is_write_back(&entry);
        let operation = entry.change_of(path).map(|change| change.operation);
        let (is_member, ends_search) = match self.rule {
            Rule::Command | Rule::LastSave => (is_own, self.rule == Rule::LastSave),
            Rule::Removals => (is_own && entry.only_removes(), is_own),
            Rule::OldFile => {
                (is_own && matches!(operation, Some(Operation::Remove | Operation::MoveOut)), true)
            }
            Rule::Steps(steps) => {
                let step = self.shared_change(&entry);
                let is_same_host = entry.actor.session == self.newest().actor.session;
                let is_step = step.is_some_and(|it| steps.contains(&it.operation));
                (is_same_host && is_step, step.is_some())
            }
            Rule::Closed => (false, true),
        };

        if is_member {
            self.add(path, entry);
            return None;
        }
        if ends_search {
            self.rule = Rule::Closed;
        }
        Some(entry)
    }

    fn add(&mut self, path: &[u8], entry: Entry) {
        use Operation::{Create, MoveIn, MoveOut, Remove, Replace, Touch, Write};
        let is_znode_update = matches!(entry.actor.user, User::ZooKeeper(_));

        self.rule = match (self.rule, entry.change_of(path)) {
            (Rule::LastSave, Some(change)) => match change.operation {
                Create | MoveIn => Rule::OldFile,
                Replace | Remove | MoveOut => Rule::Closed,
                Write if change.starts_save || is_znode_update => Rule::Closed,
                _ => Rule::LastSave,
            },
            (Rule::OldFile, _) => Rule::Closed,
            (Rule::Steps(_), _) => match self.shared_change(&entry).unwrap_or(&entry.changes[0]) {
                Change { continues: true, .. } => Rule::Steps(&[Create, Write, Touch]),
                Change { operation: Create, .. } => Rule::Steps(&[Remove, MoveOut]),
                _ => Rule::Closed,
            },
            (rule, _) => rule,
        };
        self.entries.push(entry);
    }

    /// Returns the entry's change of a path that the group's oldest entry changes too.
    fn shared_change<'e>(&self, entry: &'e Entry) -> Option<&'e Change> {
        let oldest = self.entries.last()?;
        entry.changes.iter().find(|change| oldest.change_of(&change.path).is_some())
    }

    /// Returns whether the entry may be the kernel's write-back of pages that the command mapped.
    fn is_write_back(&self, entry: &Entry) -> bool {
        let is_data = |it: &Change| matches!(it.operation, Operation::Write | Operation::Touch);
        entry.actor.user == User::Unknown
            && entry.actor.session == self.newest().actor.session
            && entry.changes.iter().all(is_data)
            && self.shared_change(entry).is_some()
    }

    /// Returns whether the group has created the file at `path` right after `entry` moved the old
    /// one away, as in `mv f f~; cp new f`. To revert only the creation would leave no file.
    fn follows_backup(&self, path: &[u8], entry: &Entry) -> bool {
        let does = |entry: &Entry, operation| {
            entry.change_of(path).is_some_and(|it| it.operation == operation && !it.is_directory)
        };
        let own = &self.oldest().actor;

        does(self.oldest(), Operation::Create)
            && does(entry, Operation::MoveOut)
            && (entry.actor.session, entry.actor.uid()) == (own.session, own.uid())
            && self.is_soon_after(entry.stamp)
    }
}
