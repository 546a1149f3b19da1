//! Decides how long the directories inside a `backup` directory stay.
//!
//! Only files leave with a snapshot, because a script may write into its directory again. The
//! directories leave when their scripts have ended, at `commit`, or after [`IDLE_MAX`].

use super::archive::ArchiveEntry;
use crate::procfs::ancestry::script_of;
use crate::procfs::processes::is_alive;
use crate::tree::{Ino, Tree};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;

/// How long directories stay after the last change, although their script runs.
const IDLE_MAX: SignedDuration = SignedDuration::from_mins(30);
/// The most processes that are tracked. With more, the directories stay for [`IDLE_MAX`].
const PROCESSES_MAX: usize = 256;

/// What the scripts on this mount have done in one `backup` directory.
#[derive(Default)]
pub(super) struct ScriptWork {
    /// The directories that they have made.
    made: BTreeSet<Ino>,
    processes: BTreeSet<u32>,
    /// Whether a script cannot be watched, as in another pid namespace.
    has_unknown_script: bool,
    last_thread: Option<u32>,
    changed: Timestamp,
    /// Whether a file of theirs is in a snapshot.
    has_delivered: bool,
    /// Whether a worker waits for them to end.
    pub is_watched: bool,
}

impl ScriptWork {
    /// Notes that `thread` adds a name. Never blocks.
    pub fn note_addition(&mut self, thread: u32) {
        if self.last_thread != Some(thread) {
            if self.made.is_empty() && !self.goes_on() {
                self.end();
            }
            self.add_script(thread);
        }
        self.changed = Timestamp::now();
    }

    fn add_script(&mut self, thread: u32) {
        if self.processes.len() >= PROCESSES_MAX {
            self.processes.retain(|process| is_alive(*process));
        }

        let script = script_of(thread);
        match script.is_empty() || self.processes.len() >= PROCESSES_MAX {
            true => self.has_unknown_script = true,
            false => self.processes.extend(script),
        }
        self.last_thread = Some(thread);
    }

    pub fn note_delivery(&mut self) {
        self.has_delivered = true;
        self.changed = Timestamp::now();
    }

    pub fn note_directory(&mut self, directory: Ino) {
        self.made.insert(directory);
    }

    /// Returns whether a script may still need its directories. Never blocks.
    pub fn goes_on(&mut self) -> bool {
        while self.processes.first().is_some_and(|process| !is_alive(*process)) {
            self.processes.pop_first();
        }

        let runs = self.has_unknown_script || !self.processes.is_empty();
        runs && Timestamp::now().duration_since(self.changed).abs() < IDLE_MAX
    }

    pub fn has_directories(&self) -> bool {
        !self.made.is_empty()
    }

    /// Returns whether they have made one of these `directories`, and never a file.
    pub fn is_fruitless(&self, directories: &[ArchiveEntry]) -> bool {
        !self.has_delivered && directories.iter().any(|it| self.has_made(it))
    }

    fn has_made(&self, directory: &ArchiveEntry) -> bool {
        self.made.contains(&directory.attributes.ino)
    }

    /// Forgets the directories that were removed from `tree`.
    pub fn retain(&mut self, tree: &Tree) {
        self.made.retain(|it| tree.attributes(*it).is_some());
    }

    /// Returns whether a directory can leave once these scripts have ended. One of another mount or
    /// an earlier daemon may have a script of its own.
    pub fn may_remove(&self, directory: &ArchiveEntry) -> bool {
        let idle =
            Timestamp::now().as_second().saturating_sub(directory.attributes.ctime.seconds());
        self.has_made(directory) || idle >= IDLE_MAX.as_secs()
    }

    /// Forgets the scripts and their directories.
    pub fn end(&mut self) {
        *self = ScriptWork { is_watched: self.is_watched, ..ScriptWork::default() };
    }
}
