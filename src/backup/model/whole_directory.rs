//! What a manifest records of a snapshot of a whole `backup` directory, and how each snapshot takes
//! over the open failures of the one before.

use crate::backup::file_id::FileId;
use crate::backup_api::delivered_files::{CommandHash, NameHash};
use crate::backup_api::directory::{Ending, ListedEntry, Work};
use crate::limits::{FAILED_NAMES_MAX, OPEN_FAILURES_MAX};
use jiff::SignedDuration;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// How long a failure stays open if its files are not written again.
const FAILURE_LASTS: SignedDuration = SignedDuration::from_hours(12);

/// The field `whole_directory` of a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WholeDirectory {
    /// The number of entries other than directories.
    pub files: u64,
    /// The command line that has made it under `keepfs backup store`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<CommandHash>,
    /// See [`Work::lacks_flag`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_flag: bool,
    /// See [`Work::has_emptied`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_emptied: bool,
    /// Whether work that has not failed has written a file since the snapshot before.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_good_work: bool,
    /// Oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<OpenFailure>,
    /// If this snapshot does not count for `alarm`, the end of the last good one that does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_written: Option<String>,
    /// The tree of the snapshot's directory `aside`, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aside: Option<FileId>,
    pub names: NameSum,
    /// The snapshot before it, if this one has all of its names. The search for a file that this
    /// one lacks can then skip that one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extends: Option<FileId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OpenFailure {
    /// The first snapshot after it.
    pub snapshot: String,
    /// In Unix seconds.
    pub at: i64,
    pub reason: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<CommandHash>,
    /// The names of each of its files that has not been written again, up to [`FAILED_NAMES_MAX`]
    /// in all. A write to any name of a file counts, so that a link does not prolong a failure.
    pub files: Vec<BTreeSet<NameHash>>,
}

/// The sum of the hashes of all paths whose inode numbers are at most `last_inode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NameSum {
    last_inode: u64,
    sum: u64,
}

impl NameSum {
    pub fn of(entries: &[ListedEntry]) -> NameSum {
        NameSum::up_to(entries.iter().map(|it| it.inode).max().unwrap_or(0), entries)
    }

    /// Returns whether `entries` have all names of this sum. New files get higher inode numbers.
    pub fn is_within(self, entries: &[ListedEntry]) -> bool {
        NameSum::up_to(self.last_inode, entries) == self
    }

    fn up_to(last_inode: u64, entries: &[ListedEntry]) -> NameSum {
        let mut ancestors = Vec::new();
        let mut sum = 0u64;

        for entry in entries {
            ancestors.truncate(entry.depth as usize);
            let hash = xxh3_64_with_seed(&entry.name, ancestors.last().copied().unwrap_or(0));
            ancestors.push(hash);

            if entry.inode <= last_inode {
                sum = sum.wrapping_add(hash);
            }
        }
        NameSum { last_inode, sum }
    }
}

/// Returns the failures that are open after `work`, which the snapshot `name` records at the Unix
/// time `now`.
pub(crate) fn open_failures(
    mut open: Vec<OpenFailure>,
    work: &Work,
    name: &str,
    now: i64,
) -> Vec<OpenFailure> {
    if !open.is_empty() && work.flaw.is_none() {
        let written = BTreeSet::from_iter(work.written.iter().copied());
        open.retain_mut(|failure| {
            failure.files.retain(|names| names.is_disjoint(&written));

            let is_rerun = work.command.is_some() && work.command == failure.command;
            let is_rewritten = failure.files.is_empty() && work.counts_as_backup();
            !is_rerun && !is_rewritten
        });
    }

    for new in &work.failures {
        let files = recorded_files(&new.files);
        let command = work.command.filter(|_| work.flaw.is_some());
        let at = now - i64::from(new.age_seconds);

        open.retain(|it| it.files != files || it.command != command);
        let (snapshot, reason) = (name.to_owned(), new.reason.clone());
        open.push(OpenFailure { snapshot, at, reason, command, files });
    }

    // A failed run may have emptied the directory, and a clean-up must not make its rest good.
    let is_only_tidied = |it: &OpenFailure| it.command.is_some() && !work.counts_as_backup();
    open.retain(|it| now - it.at < FAILURE_LASTS.as_secs() || is_only_tidied(it));
    open.split_off(open.len().saturating_sub(OPEN_FAILURES_MAX))
}

/// Returns the `files` that a manifest has room for. Their order does not matter.
fn recorded_files(files: &[Vec<NameHash>]) -> Vec<BTreeSet<NameHash>> {
    let sorted = BTreeSet::from_iter(files.iter().map(|it| BTreeSet::from_iter(it.clone())));
    let mut room = FAILED_NAMES_MAX;

    let recorded = sorted.into_iter().map_while(|names| {
        let kept = BTreeSet::from_iter(names.into_iter().take(room));
        room -= kept.len();
        (!kept.is_empty()).then_some(kept)
    });
    recorded.collect()
}

impl Work {
    /// Returns whether `alarm` counts the snapshot. A clean-up must not hide a dump that has
    /// stopped.
    pub(crate) fn counts_as_backup(&self) -> bool {
        self.ending != Ending::Pause || !self.written.is_empty()
    }

    /// Returns why the snapshot is suspect, given the failures that are `open` after it.
    pub(crate) fn flaw_beside(&self, open: &[OpenFailure]) -> Option<String> {
        let earlier = open.last().filter(|_| self.ending != Ending::Success);
        self.flaw.clone().or(earlier.map(OpenFailure::describe))
    }
}

impl OpenFailure {
    pub fn describe(&self) -> String {
        format!("the files of a failure have not been written again: {}", self.reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup_api::directory::NewFailure;
    use crate::tree::Kind;

    /// Parses an hour and then words: a written name, `!NAME` for one of failed work, `?NAME` for
    /// one of another script's failure, `fails`, `run:COMMAND`, `commit` and `success`. The names
    /// of one failed file are joined by `=`.
    fn work(text: &str) -> (i64, Work) {
        let mut words = text.split(' ');
        let hour: i64 = words.next().unwrap().parse().unwrap();
        let mut work = Work::default();
        let mut failed = None::<Vec<Vec<NameHash>>>;

        for word in words {
            let names = word.trim_start_matches(['!', '?']).split('=');
            let names = Vec::from_iter(names.map(|it| NameHash::of(it.as_bytes())));
            match word {
                "commit" => work.ending = Ending::Request,
                "success" => work.ending = Ending::Success,
                "fails" => _ = failed.get_or_insert_default(),
                _ if word.starts_with("run:") => work.command = Some(CommandHash::for_test(word)),
                _ if word.starts_with(['!', '?']) => failed.get_or_insert_default().push(names),
                _ => work.written.extend(names),
            }
            if word == "fails" || word.starts_with('!') {
                work.flaw = Some("it has failed".into());
            }
        }

        let failure = |files| NewFailure { reason: "it has failed".into(), age_seconds: 0, files };
        work.failures.extend(failed.map(failure));
        (hour * 3600, work)
    }

    /// B62
    #[test]
    fn a_failure_lasts_until_its_files_are_written_again() {
        for (situation, history, is_open, is_suspect) in [
            ("it has just happened", "2 !db", true, true),
            ("its files come again", "2 !a !b; 3 a; 4 b", false, false),
            ("only some come", "2 !a !b; 3 a", true, true),
            ("a file comes under its first name", "2 !a=b; 3 a", false, false),
            ("or under its second", "2 !a=b; 3 b", false, false),
            ("a linked file comes, and another does not", "2 !a=b !c; 3 a b", true, true),
            ("they come with another failure", "2 !a; 3 !a !b; 4 b", true, true),
            ("eleven hours pass", "2 !db; 13 www", true, true),
            ("twelve hours pass", "2 !db; 14 www", false, false),
            ("they pass, and a clean-up follows", "2 !db; 14", false, false),
            ("the same after a run", "2 run:x !db; 14", true, true),
            ("they pass after a run, and a file follows", "2 run:x !db; 14 www", false, false),
            ("its line succeeds", "2 run:x !a; 3 run:x success b", false, false),
            ("another line succeeds", "2 run:x !a; 3 run:y success b", true, false),
            ("another script commits its file", "2 !a; 3 success b", true, false),
            ("the same, in one snapshot", "2 ?a success b", true, false),
            ("a line has found another's failure", "2 run:x ?a success; 3 run:x b", true, true),
            ("a commit without own files", "2 !a; 3 commit", true, true),
            ("no file, and then a clean-up", "2 fails; 3", true, true),
            ("no file, and then any", "2 fails; 3 www", false, false),
        ] {
            let mut open = Vec::new();
            let mut flaw = None;
            for (now, work) in history.split("; ").map(work) {
                open = open_failures(open, &work, "name", now);
                flaw = work.flaw_beside(&open);
            }

            assert_eq!((!open.is_empty(), flaw.is_some()), (is_open, is_suspect), "{situation}");
        }
    }

    #[test]
    fn a_failure_records_a_limited_number_of_names() {
        for (files, links, expected) in [(3, 2, 6), (100, 1, 64), (100, 3, 64), (1, 100, 64)] {
            let name = |file: u8, link: u8| NameHash::of(&[file, link]);
            let names = |file| Vec::from_iter((0..links).map(|link| name(file, link)));
            let recorded = recorded_files(&Vec::from_iter((0..files).map(names)));

            assert_eq!(recorded.iter().flatten().count(), expected, "{files} x {links}");
        }
    }

    /// Parses entries such as `a=1 /b=2`, with a slash for each level and the inode number.
    fn entries(text: &str) -> Vec<ListedEntry> {
        let entry = |word: &str| {
            let (path, inode) = word.split_once('=').unwrap();
            ListedEntry {
                depth: path.matches('/').count() as u32,
                name: path.trim_start_matches('/').into(),
                inode: inode.parse().unwrap(),
                links: 1,
                kind: Kind::Directory,
                mode: 0,
                uid: 0,
                gid: 0,
                device: 0,
                modified: (0, 0),
                target: Vec::new(),
                xattrs: Vec::new(),
                data: None,
            }
        };
        text.split(' ').map(entry).collect()
    }

    #[test]
    fn a_sum_of_names_shows_that_none_is_gone() {
        for (situation, later, expected) in [
            ("nothing has changed", "a=1 /b=2 c=3", true),
            ("files are added", "a=1 /a=5 /b=2 c=3 d=4", true),
            ("one is removed", "a=1 /b=2 d=4", false),
            ("one is renamed", "a=1 /b=2 d=3", false),
            ("one is moved", "a=1 b=2 c=3", false),
        ] {
            let sum = NameSum::of(&entries("a=1 /b=2 c=3"));
            assert_eq!(sum.is_within(&entries(later)), expected, "{situation}");
        }
    }
}
