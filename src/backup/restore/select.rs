//! Sends the part of a target that `--include` and `--exclude` select.

use super::frames::Frame;
use super::patterns::Patterns;
use super::{Depth, OpenedTarget, Target, send};
use crate::backup::model::entry::{Entry, StoredEntry};
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The patterns of a restore. Without `include`, everything that is not excluded is restored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RestoreFilter {
    pub include: Vec<String>,
    pub exclude: Vec<String>,
}

impl RestoreFilter {
    /// Returns whether a restore of `top` leaves out all of `directory`.
    pub fn excludes(&self, directory: &Path, top: &Path) -> bool {
        Patterns::new(&self.exclude, top, false).is_ok_and(|it| it.covers(directory, true))
    }

    /// Returns whether each `include` selects one of `paths`, which are below `top`.
    pub fn includes_match(&self, paths: &[&Path], top: &Path) -> bool {
        self.include.iter().filter(|pattern| !pattern.starts_with('!')).all(|pattern| {
            let pattern = Patterns::new(std::slice::from_ref(pattern), top, false);
            pattern.is_ok_and(|it| paths.iter().any(|path| it.covers(path, true)))
        })
    }
}

/// An opened target with its patterns.
pub(crate) struct SelectedTarget {
    opened: OpenedTarget,
    top: PathBuf,
    include: Patterns,
    exclude: Patterns,
}

/// A directory that is being traversed.
struct Level {
    path: PathBuf,
    /// The directory's entry, until it or something in it is selected.
    unsent: Option<Entry>,
    children: std::vec::IntoIter<StoredEntry>,
}

type Visit<'a> = dyn FnMut(&Frame) -> io::Result<()> + 'a;

impl SelectedTarget {
    /// Compiles the patterns. Fails if one is invalid or nothing is selected.
    pub fn new(
        opened: OpenedTarget,
        target: &Target,
        filter: &RestoreFilter,
    ) -> Result<SelectedTarget, Error> {
        let top = target.top(&opened.found.entry);
        let include = Patterns::new(&filter.include, &top, false)?;
        let exclude = Patterns::new(&filter.exclude, &top, false)?;
        let selected = SelectedTarget { opened, top, include, exclude };
        // The error stops the traversal at its first frame.
        match selected.walk(false, &mut |_| Err(io::ErrorKind::Interrupted.into())) {
            Err(_) => Ok(selected),
            Ok(()) => Err(Error::Backup(format!(
                "the patterns select nothing: {}; `keepfs backup find` searches all snapshots",
                shell_words::join(filter.include.iter().chain(&filter.exclude))
            ))),
        }
    }

    /// Returns the patterns of `filter` that match no entry of the target.
    pub fn unmatched(&self, filter: &RestoreFilter) -> Result<RestoreFilter, Error> {
        let mut left = BTreeMap::new();
        for pattern in filter.include.iter().chain(&filter.exclude) {
            let body = pattern.strip_prefix('!').unwrap_or(pattern).to_owned();
            left.insert(pattern, Patterns::new(&[body], &self.top, false)?);
        }

        let mut pending = vec![(self.top.clone(), self.opened.found.clone())];
        while let Some((path, found)) = pending.pop() {
            let is_directory = found.entry.is_directory();
            left.retain(|_, pattern| !pattern.matches(&path, is_directory));
            if is_directory && !left.is_empty() {
                // The restore reports a directory that is lost.
                let children = self.opened.reader.list(&found).unwrap_or_default().into_iter();
                pending
                    .extend(children.map(|it| (path.join(OsStr::from_bytes(&it.entry.name)), it)));
            }
        }

        let select =
            |all: &[String]| all.iter().filter(|it| left.contains_key(it)).cloned().collect();
        Ok(RestoreFilter { include: select(&filter.include), exclude: select(&filter.exclude) })
    }

    /// Visits the frames of the selected entries and of the directories that lead to them. Each
    /// name of a hard-linked file has the data, because the receiver may skip the first.
    pub fn walk(&self, with_data: bool, visit: &mut Visit<'_>) -> io::Result<()> {
        let depth = if with_data { Depth::All } else { Depth::Names(0) };
        let mut open = Vec::new();
        self.enter(&self.opened.found, self.top.clone(), depth, &mut open, visit)?;
        while let Some(level) = open.last_mut() {
            if let Some(found) = level.children.next() {
                let path = level.path.join(OsStr::from_bytes(&found.entry.name));
                self.enter(&found, path, depth, &mut open, visit)?;
            } else if open.pop().is_some_and(|level| level.unsent.is_none()) {
                visit(&Frame::End)?;
            }
        }
        Ok(())
    }

    /// Visits an entry if it is selected, and adds a directory to `open` unless it is excluded.
    fn enter(
        &self,
        found: &StoredEntry,
        path: PathBuf,
        depth: Depth,
        open: &mut Vec<Level>,
        visit: &mut Visit<'_>,
    ) -> io::Result<()> {
        let (reader, is_directory) = (&*self.opened.reader, found.entry.is_directory());
        let is_top_directory = is_directory && open.is_empty();
        if !is_top_directory && self.exclude.matches(&path, is_directory) {
            return Ok(());
        }
        let is_selected = self.include.is_empty() || self.include.covers(&path, is_directory);
        let mut lost = None;
        if is_directory {
            let listed = reader.list(found).map_err(|error| lost = Some(error.to_string()));
            let children = listed.unwrap_or_default().into_iter();
            open.push(Level { path, unsent: Some(self.opened.format().entry(found)), children });
        }
        // A lost directory is reported, because it may have had a match.
        if !is_selected && lost.is_none() {
            return Ok(());
        }
        for entry in open.iter_mut().filter_map(|level| level.unsent.take()) {
            visit(&Frame::Entry(entry))?;
        }
        match lost {
            Some(why) => visit(&Frame::Lost { bytes: 0, why }),
            None if is_directory => Ok(()),
            None => send::walk(reader, found, depth, self.opened.format(), visit),
        }
    }
}
