//! Works out which files a failure concerns, and gives them their stand-ins.

use super::items::{FileItem, Item, Source, directories_above, names_of, path_of, paths_of};
use super::state::Changes;
use super::stored::StoredFiles;
use super::verdict::Verdict;
use crate::backup_api::delivered_files::NameHash;
use crate::backup_api::directory::{NewFailure, Work};
use crate::cluster::health::paths::public_name;
use crate::tree::{DataMark, FileVersion, Ino, StoredData, Time, Tree};
use foldhash::HashSet;
use std::collections::BTreeSet;
use std::io;

const INTERRUPTED: &str = "keepfs was stopped before it was stored";
const ABANDONED: &str = "the host that wrote it went away before it was stored";
const LOST: &str = "no snapshot has its data any more";

/// Fills in the written names and the failures of a snapshot's [`Work`], and updates the marks of
/// its items.
pub(super) struct Judge<'a, 't> {
    pub tree: &'t Tree,
    pub items: &'a mut [Item<'t>],
    pub changes: &'a Changes,
    pub verdict: &'a Verdict,
    /// Reads the catalog at its first call.
    pub stored: &'a dyn Fn() -> io::Result<&'a StoredFiles>,
    pub work: &'a mut Work,
}

/// The files of one failure.
#[derive(Default)]
struct Concerned {
    /// The names of each.
    files: Vec<Vec<NameHash>>,
    /// The one that was written last, and its time.
    last: Option<(Time, Ino)>,
}

impl Judge<'_, '_> {
    /// Judges the files that this mount has written.
    pub fn own_files(&mut self) -> io::Result<()> {
        let Changes { opened, interrupted, .. } = self.changes;
        let has_failed =
            |ino| self.verdict.failure.is_some() && !self.verdict.spared.contains(&ino);
        let times_of_writes = self.times_of_writes();
        let mut failed = Concerned::default();
        let mut stopped = Concerned::default();

        for position in 0..self.items.len() {
            let Item { attributes, ref file, .. } = self.items[position];
            let opened = opened.get(&attributes.ino).filter(|_| file.is_some());
            let is_here = file.as_ref().is_some_and(|it| it.local.is_some());
            let is_changed = is_here && opened.is_some_and(|it| it.is_changed);
            let was_stopped = is_here && interrupted.contains(&attributes.ino);

            if let Some(opened) = opened.filter(|_| has_failed(attributes.ino)) {
                // `gzip` and `cp -p` give a file the time of another, which may be cut.
                let is_finished =
                    opened.has_own_time && !times_of_writes.contains(&attributes.mtime);
                failed.add(self.items, position);
                if is_changed {
                    self.set_failed(position, !is_finished)?;
                }
            } else if is_changed {
                let paths = paths_of(self.items, position);
                self.work.written.extend(paths.map(|path| NameHash::of(&path)));
                self.set_failed(position, false)?;
            } else if was_stopped && !self.is_in_good_snapshot(position)? {
                stopped.add(self.items, position);
                self.set_failed(position, true)?;
            }

            if !is_changed {
                self.judge_again(position)?;
            }
        }

        for (ino, opened) in opened {
            let last_name = self.changes.removed.get(ino).map(|(name, _)| *name);
            if has_failed(*ino) {
                failed.files.extend(last_name.map(|name| vec![name]));
            } else if opened.is_changed {
                self.work.written.extend([opened.name].into_iter().chain(last_name));
            }
        }

        if let Some(reason) = &self.verdict.failure {
            self.add_failure(reason, failed, 0);
        }
        if stopped.last.is_some() || self.changes.was_interrupted && interrupted.is_empty() {
            self.add_failure(INTERRUPTED, stopped, 0);
        }
        Ok(())
    }

    /// Renews the stand-ins of a file that is cut. Its names may have changed, and no mark has the
    /// stand-in of one name alone. [`Self::absent_files`] does that for a file without data.
    fn judge_again(&mut self, position: usize) -> io::Result<()> {
        let Some(file) = &self.items[position].file else { return Ok(()) };
        if !file.mark.has_failed || file.source == Source::Nowhere {
            return Ok(());
        }

        let is_rewritten = file.mark.writer.is_some() && self.is_in_good_snapshot(position)?;
        self.set_failed(position, !is_rewritten)
    }

    /// Returns the times that the writes themselves have given to files.
    fn times_of_writes(&self) -> BTreeSet<Time> {
        let written =
            self.changes.opened.iter().filter(|(_, it)| it.is_changed && !it.has_own_time);
        let times = written.filter_map(|(ino, _)| match self.changes.removed.get(ino) {
            Some((_, mtime)) => Some(*mtime),
            None => self.tree.attributes(*ino).map(|it| it.mtime),
        });
        times.collect()
    }

    /// A file is stored before it gets its mark, which can fail.
    fn is_in_good_snapshot(&self, position: usize) -> io::Result<bool> {
        let Item { attributes, file, .. } = &self.items[position];
        let size = file.as_ref().and_then(|it| it.frozen.as_ref()).map(|it| it.size);
        let is_same = |it: FileVersion| {
            it == FileVersion::of(attributes, it.data) && Some(it.data.size) == size
        };

        for path in paths_of(self.items, position) {
            if (self.stored)()?.last_good(&path)?.is_some_and(is_same) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn set_failed(&mut self, position: usize, has_failed: bool) -> io::Result<()> {
        let Some(mark) = self.items[position].file.as_ref().map(|it| it.mark) else {
            return Ok(());
        };
        let stand_in = if has_failed { self.find_stand_ins(position, &mark)? } else { None };

        self.file_at(position).mark = DataMark { has_failed, stand_in, ..mark };
        Ok(())
    }

    fn file_at(&mut self, position: usize) -> &mut FileItem {
        self.items[position].file.as_mut().expect("it is a file")
    }

    /// Returns the stand-in that all names of a cut file share. If their paths had different
    /// versions, there is none, and each name gets that of its own.
    ///
    /// | Before | The failed work | Good snapshots after it |
    /// |---|---|---|
    /// | `a` | `>a` | `a` is old. |
    /// | `a` | `>a; mv a b` | `b` is the old `a`. |
    /// | `a`, linked to `b` | `>a` | Both are old, and linked. |
    /// | `a` | `>a; ln a b` | `a` is old, and `b` is cut. |
    /// | `a`, `b` | `>a; ln -f a b` | Each is its old self. |
    /// | `a` | `>a; mv a b; ln b c` | Both are cut. |
    fn find_stand_ins(
        &mut self,
        position: usize,
        mark: &DataMark,
    ) -> io::Result<Option<FileVersion>> {
        let names = Vec::from_iter(names_of(self.items, position));
        if let [name] = names[..] {
            let overwritten = mark.stored.filter(|_| !mark.has_failed);
            return match mark.stand_in {
                None => Ok(self.last_good(name, mark)?.or(overwritten)),
                earlier => Ok(earlier),
            };
        }

        let versions = names.iter().map(|name| self.last_good(*name, mark));
        let versions = versions.collect::<io::Result<Vec<_>>>()?;
        if versions.iter().all(|it| *it == versions[0]) {
            return Ok(versions[0]);
        }

        for (name, version) in names.into_iter().zip(versions) {
            self.items[name].stand_in = version.map(Box::new);
        }
        Ok(None)
    }

    /// Returns the last good version at the path of one `name` of the cut file with this `mark`.
    fn last_good(&self, name: usize, mark: &DataMark) -> io::Result<Option<FileVersion>> {
        let Item { depth, attributes, .. } = &self.items[name];
        let above = directories_above(self.items, name);
        let version = (self.stored)()?.stand_in(&path_of(self.items, name), &above)?;

        // A user must not get another's file by putting a cut one at its path, in a directory
        // of the same name as the one that has protected it.
        let is_own = |it: &FileVersion| *depth == 0 || [0, it.uid].contains(&attributes.uid);
        // A snapshot that a replica of 0.1.9 has made does not say which of its files are cut.
        let is_cut = |it: &FileVersion| mark.has_failed && mark.current() == Some(*it);
        Ok(version.filter(|it| is_own(it) && !is_cut(it)))
    }

    /// Returns the good version that the newest snapshot has of a file without its mark.
    fn good_unmarked(&self, position: usize) -> io::Result<Option<FileVersion>> {
        let stored = (self.stored)()?;
        let attributes = &self.items[position].attributes;

        for path in paths_of(self.items, position) {
            let version = stored.unmarked(&path, attributes)?;
            if version.is_some() && !stored.is_cut(0, &path)? {
                return Ok(version);
            }
        }
        Ok(None)
    }

    /// Judges the files whose data this mount cannot get. Each is reported once. `lost` is the
    /// stored data that no snapshot has.
    pub fn absent_files(&mut self, lost: &HashSet<StoredData>) -> io::Result<()> {
        let mut abandoned = Concerned::default();
        let mut gone = Concerned::default();

        for position in 0..self.items.len() {
            let Some(file) = &self.items[position].file else { continue };
            let was_reported = file.mark.has_failed;

            let concerned = match file.source {
                Source::Snapshot(data) if lost.contains(&data) => {
                    let file = self.file_at(position);
                    file.source = Source::Nowhere;
                    file.mark.has_failed = true;
                    &mut gone
                }
                Source::Nowhere if let Some(version) = self.good_unmarked(position)? => {
                    let file = self.file_at(position);
                    file.source = Source::Snapshot(version.data);
                    file.mark = DataMark { stored: Some(version), ..DataMark::default() };
                    continue;
                }
                Source::Nowhere => {
                    self.set_failed(position, true)?;
                    &mut abandoned
                }
                _ => continue,
            };

            if !was_reported {
                concerned.add(self.items, position);
            }
        }

        // An old failure must not make today's snapshots suspect.
        if let Some((written, _)) = abandoned.last {
            let age = Time::of(self.tree.stamp()).seconds().saturating_sub(written.seconds());
            self.add_failure(ABANDONED, abandoned, age.try_into().unwrap_or(0));
        }
        if gone.last.is_some() {
            self.add_failure(LOST, gone, 0);
        }
        Ok(())
    }

    fn add_failure(&mut self, reason: &str, concerned: Concerned, age_seconds: u32) {
        let last = concerned.last.and_then(|(_, ino)| public_name(self.tree, ino));
        let last = last.map(|name| format!(" (last file: {name})")).unwrap_or_default();

        let reason = format!("{reason}{last}");
        self.work.failures.push(NewFailure { reason, age_seconds, files: concerned.files });
    }
}

impl Concerned {
    fn add(&mut self, items: &[Item<'_>], position: usize) {
        let attributes = &items[position].attributes;

        self.files.push(paths_of(items, position).map(|path| NameHash::of(&path)).collect());
        self.last = self.last.max(Some((attributes.ctime, attributes.ino)));
    }
}
