//! Finds the files in the destination of a restore in place that the snapshot lacks, and deletes
//! them on request.
//!
//! It follows a listing of the whole target, once the restore has ended. Like the restore, it names
//! one entry at a time in an open directory, and follows no symbolic link.

use super::coverage::{Coverage, Verdict};
use super::details::SavedFiles;
use super::frames::Frame;
use super::in_place::{name, open_directory_in, open_without_links, parent};
use super::patterns::Patterns;
use super::restorer::{component, first_entry, next_frame};
use super::select::RestoreFilter;
use super::staged::proc_path;
use crate::backup::io::mount_points::{Directory, is_unsaved_mount};
use crate::backup::model::entry::{Entry, is_name};
use crate::cluster::mounted_inode::MountedInode;
use crate::error::Error;
use crate::util::daemon_directory;
use rustix::fs::{AtFlags, unlinkat};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, FileType, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// The most levels of directories, none of them in the snapshot, that are searched.
const DEPTH_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SweepMode {
    /// Names a directory that the snapshot lacks, but not its contents.
    Report,
    /// Reports what `Delete` would do.
    DryRun,
    Delete,
}

/// The settings of a search for leftovers.
pub(crate) struct Sweep<'a> {
    pub mode: SweepMode,
    pub sources: &'a [SavedFiles],
    pub filter: &'a RestoreFilter,
    /// The target's path on the node's host.
    pub top: &'a Path,
    /// The files and directories of the keepfs daemons on this host.
    pub in_use: &'a [PathBuf],
}

/// An entry on disk that the snapshot lacks.
#[derive(Serialize)]
pub(crate) struct Leftover {
    pub path: String,
    #[serde(flatten)]
    pub fate: Fate,
}

#[derive(PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase", tag = "state", content = "why")]
pub(crate) enum Fate {
    /// No deletion was asked for.
    Kept,
    Deleted,
    /// The backup says nothing about it, so it is never deleted.
    Unsaved(Unsaved),
    Failed(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Unsaved {
    LeftOut,
    OtherFilesystem,
    Keepfs,
    Endpoint,
}

impl Unsaved {
    pub fn describe(self) -> &'static str {
        match self {
            Unsaved::LeftOut => "the backup leaves it out",
            Unsaved::OtherFilesystem => "its filesystem is not in the backup",
            Unsaved::Keepfs => "it belongs to keepfs",
            Unsaved::Endpoint => "a process may be using this socket or pipe",
        }
    }
}

impl Sweep<'_> {
    /// Compares the listing in `from` with the absolute path `to`.
    pub fn run(self, from: &mut dyn Read, to: &Path) -> Result<Vec<Leftover>, Error> {
        let in_use = self.in_use.iter().filter_map(|path| path.metadata().ok());
        let mut sweeper = Sweeper {
            mode: self.mode,
            coverage: Coverage::new(self.sources),
            include: Patterns::new(&self.filter.include, self.top, false)?,
            exclude: Patterns::new(&self.filter.exclude, self.top, false)?,
            in_use: in_use.map(|found| identity(&found)).collect(),
            found: Vec::new(),
        };

        let first = first_entry(from)?;
        let place = Place { on_disk: to.to_owned(), saved: self.top.to_owned(), unsaved: None };
        let mut open = vec![sweeper.open_top(place, &first)];
        while let Some(level) = open.last_mut() {
            match (next_frame(from)?, level) {
                (Frame::Entry(entry), level) => {
                    let below = level.as_mut().and_then(|level| sweeper.open_below(level, &entry));
                    open.push(below);
                }
                // Nothing is known about the contents of this directory.
                (Frame::Lost { .. }, level) => *level = None,
                (Frame::Dense | Frame::Data(_) | Frame::Hole(_), _) => {}
                (Frame::End, _) => open.pop().flatten().into_iter().for_each(|it| sweeper.end(it)),
            }
        }
        Ok(sweeper.found)
    }
}

/// The position of an entry.
struct Place {
    on_disk: PathBuf,
    /// Its path on the node's host.
    saved: PathBuf,
    /// Why the backup does not cover it, as far as the disk shows that.
    unsaved: Option<Unsaved>,
}

impl Place {
    fn join(&self, name: &OsStr) -> Place {
        Place { on_disk: self.on_disk.join(name), saved: self.saved.join(name), ..*self }
    }
}

/// A directory that is both in the snapshot and on disk.
struct Level {
    directory: File,
    place: Place,
    /// The names that it has in the snapshot.
    names: BTreeSet<OsString>,
    modified: Option<(i64, u32)>,
}

struct Sweeper<'a> {
    mode: SweepMode,
    coverage: Coverage<'a>,
    include: Patterns,
    exclude: Patterns,
    in_use: Vec<Identity>,
    found: Vec<Leftover>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Identity {
    device: u64,
    inode: u64,
}

fn identity(found: &Metadata) -> Identity {
    Identity { device: found.dev(), inode: found.ino() }
}

impl Sweeper<'_> {
    fn open_top(&mut self, mut place: Place, entry: &Entry) -> Option<Level> {
        let above = open_without_links(parent(&place.on_disk)).ok()?;
        let mut parents = place.on_disk.ancestors().filter_map(|path| path.metadata().ok());
        if parents.any(|found| self.in_use.contains(&identity(&found))) {
            place.unsaved = Some(Unsaved::Keepfs);
        }

        // The user has chosen the filesystem of another destination.
        let is_chosen = place.on_disk != place.saved;
        self.open(&above, place, entry, is_chosen)
    }

    fn open_below(&mut self, level: &mut Level, entry: &Entry) -> Option<Level> {
        let name = is_name(&entry.name).then(|| component(entry))?;
        level.names.insert(name.to_owned());
        if !entry.is_directory() {
            return None;
        }

        let place = level.place.join(name);
        let is_excluded = self.exclude.matches(&place.saved, true);
        if is_excluded { None } else { self.open(&level.directory, place, entry, false) }
    }

    /// Opens a directory of the snapshot on disk. Returns `None` if there is no such directory.
    fn open(
        &mut self,
        above: &File,
        mut place: Place,
        entry: &Entry,
        is_chosen: bool,
    ) -> Option<Level> {
        let name = name(&place.on_disk);
        let found = proc_path(above).join(name).symlink_metadata().ok()?;
        if !(found.is_dir() && entry.is_directory()) {
            return None;
        }
        let directory = open_directory_in(above, name).map_err(|it| self.fail(&place, &it)).ok()?;

        let itself = proc_path(&directory).join(".");
        let is_named = self.coverage.is_named(&place.saved);
        if self.is_of_daemon(&proc_path(above).join(name), &found)
            || MountedInode::at(&itself).is_some()
        {
            place.unsaved = Some(Unsaved::Keepfs);
        } else if place.unsaved != Some(Unsaved::Keepfs) {
            let is_foreign = !is_chosen
                && Directory::at(&itself).is_none_or(|it| it.is_mount_point)
                && !self.coverage.has_filesystem(&place.saved);
            let is_tagged = !is_named && self.coverage.is_tagged(&itself);
            place.unsaved = (place.unsaved.filter(|_| !is_named))
                .or(is_foreign.then_some(Unsaved::OtherFilesystem))
                .or(is_tagged.then_some(Unsaved::LeftOut));
        }
        Some(Level { directory, place, names: BTreeSet::new(), modified: entry.modified })
    }

    fn end(&mut self, level: Level) {
        // The snapshot has only the mount point of `/proc` and the like.
        if level.names.is_empty() && is_unsaved_mount(&proc_path(&level.directory).join(".")) {
            return;
        }

        if let Err(error) = self.sweep_level(&level) {
            self.fail(&level.place, &error);
        }
    }

    fn sweep_level(
        &mut self,
        Level { directory, place, names, modified }: &Level,
    ) -> io::Result<()> {
        let before = directory.metadata()?;
        let on_disk = list(directory)?;

        // A filesystem that ignores case can list a restored file under another name.
        let look_up = |name: &OsString| proc_path(directory).join(name).symlink_metadata().ok();
        let aliases = names.iter().filter(|name| !on_disk.contains_key(*name)).filter_map(look_up);
        let aliases: BTreeSet<_> = aliases.map(|found| identity(&found)).collect();
        let is_alias = |name| look_up(name).is_some_and(|it| aliases.contains(&identity(&it)));

        let reported = self.found.len();
        for (name, kind) in &on_disk {
            if !names.contains(name) && (aliases.is_empty() || !is_alias(name)) {
                self.sweep(directory, &place.join(name), *kind, 0);
            }
        }

        let has_deleted = self.found[reported..].iter().any(|it| it.fate == Fate::Deleted);
        if self.mode == SweepMode::Delete && has_deleted {
            if *modified == Some((before.mtime(), before.mtime_nsec() as u32)) {
                directory.set_modified(before.modified()?)?;
            }
            directory.sync_all()?;
        }
        Ok(())
    }

    /// Handles an entry that the snapshot lacks. Returns whether it is gone.
    fn sweep(&mut self, above: &File, place: &Place, kind: FileType, depth: usize) -> bool {
        match self.try_sweep(above, place, kind, depth) {
            Ok(fate) => {
                let is_gone = fate == Some(Fate::Deleted);
                fate.into_iter().for_each(|fate| self.record(place, fate));
                is_gone
            }
            Err(error) if error.kind() == ErrorKind::NotFound => true,
            Err(error) => {
                self.fail(place, &error);
                false
            }
        }
    }

    /// Returns `None` for an entry that is not selected, or that stays for its contents.
    fn try_sweep(
        &mut self,
        above: &File,
        place: &Place,
        kind: FileType,
        depth: usize,
    ) -> io::Result<Option<Fate>> {
        let is_directory = kind.is_dir();
        let is_selected =
            self.include.is_empty() || self.include.covers(&place.saved, is_directory);
        if self.exclude.matches(&place.saved, is_directory) || !(is_selected || is_directory) {
            return Ok(None);
        }

        let unsaved = match self.coverage.verdict(&place.saved, is_directory) {
            Ok(Verdict::Outside) => return Ok(None),
            Ok(Verdict::LeftOut) => Some(Unsaved::LeftOut),
            Ok(Verdict::Saved) if kind.is_socket() || kind.is_fifo() => Some(Unsaved::Endpoint),
            Ok(Verdict::Saved) => place.unsaved,
            Err(error) => return Err(io::Error::other(error.to_string())),
        };
        if let Some(unsaved) = unsaved {
            return Ok(is_selected.then_some(Fate::Unsaved(unsaved)));
        }

        // Only now is the entry accessed: what a backup leaves out may be a mount that hangs.
        let name = name(&place.on_disk);
        let found = proc_path(above).join(name).symlink_metadata()?;
        if let Some(unsaved) = self.boundary(above, name, &found)? {
            return Ok(is_selected.then_some(Fate::Unsaved(unsaved)));
        }
        if is_selected && self.mode == SweepMode::Report {
            return Ok(Some(Fate::Kept));
        }

        let is_empty = !is_directory || self.sweep_contents(above, place, &found, depth)?;
        if !(is_selected && is_empty) {
            return Ok(None);
        }
        if self.mode == SweepMode::Delete {
            unlinkat(
                above,
                name,
                if is_directory { AtFlags::REMOVEDIR } else { AtFlags::empty() },
            )?;
        }
        Ok(Some(Fate::Deleted))
    }

    /// Returns why the disk shows that an entry which the snapshot lacks must stay.
    fn boundary(
        &self,
        above: &File,
        name: &OsStr,
        found: &Metadata,
    ) -> io::Result<Option<Unsaved>> {
        let at = proc_path(above).join(name);
        let is_mount_point = |path: &Path| Directory::at(path).is_some_and(|it| it.is_mount_point);
        // A subvolume has a device of its own, but is no mount point.
        let is_mounted =
            is_mount_point(&at) || found.is_dir() && found.dev() != above.metadata()?.dev();
        let is_for_fsck = name == super::destination::LOST_AND_FOUND
            && is_mount_point(&proc_path(above).join("."));

        Ok(if self.is_of_daemon(&at, found) {
            Some(Unsaved::Keepfs)
        } else if is_mounted || is_for_fsck {
            Some(Unsaved::OtherFilesystem)
        } else {
            (found.is_dir() && self.coverage.is_tagged(&at)).then_some(Unsaved::LeftOut)
        })
    }

    fn is_of_daemon(&self, path: &Path, found: &Metadata) -> bool {
        self.in_use.contains(&identity(found)) || daemon_directory::is_reserved(path)
    }

    /// Handles the contents of the directory `found`. Returns whether all are gone.
    fn sweep_contents(
        &mut self,
        above: &File,
        place: &Place,
        found: &Metadata,
        depth: usize,
    ) -> io::Result<bool> {
        if depth == DEPTH_MAX {
            return Err(io::Error::other(format!("it is more than {DEPTH_MAX} levels deep")));
        }
        let directory = open_directory_in(above, name(&place.on_disk))?;
        if identity(&directory.metadata()?) != identity(found) {
            return Err(io::Error::other("another process replaced it"));
        }

        let mut is_empty = true;
        for (name, kind) in list(&directory)? {
            is_empty &= self.sweep(&directory, &place.join(&name), kind, depth + 1);
        }
        Ok(is_empty)
    }

    fn fail(&mut self, place: &Place, error: &io::Error) {
        self.record(place, Fate::Failed(error.to_string()));
    }

    fn record(&mut self, place: &Place, fate: Fate) {
        self.found.push(Leftover { path: place.on_disk.to_string_lossy().into_owned(), fate });
    }
}

fn list(directory: &File) -> io::Result<BTreeMap<OsString, FileType>> {
    let describe = |entry: fs::DirEntry| Ok((entry.file_name(), entry.file_type()?));
    fs::read_dir(proc_path(directory))?.map(|entry| describe(entry?)).collect()
}
