//! Writes a stream of frames to disk, or reports what that would do.
//!
//! The [`Restorer`] follows the frames, and handles file data, metadata, hard links and failures.
//! A [`Placement`] gives the entries their names, and keeps other users from redirecting that.

use super::batch::{Batch, Ended, WholeFile};
use super::fences::Fences;
use super::frames::{Frame, receive};
use super::metadata::{apply_metadata, is_fatal};
use super::overwrite::Action;
use super::owners::Owners;
use super::sparse_writer::{Digests, SparseWriter};
use super::staged::{Staged, proc_path};
use crate::backup::file_id::FileId;
use crate::backup::model::entry::{Entry, EntryKind, is_name};
use crate::backup::model::manifest::Missed;
use crate::error::Error;
use rustix::process::geteuid;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Options for [`restore`](super::restore()).
pub struct RestoreOptions<'a> {
    /// Whether to read each file back from the disk and compare it with what was received.
    pub verifies: bool,
    /// The expected SHA-256 when a single file is restored. It is checked only if `verifies` is
    /// set.
    pub digest: Option<FileId>,
    /// A callback that gets 0 for each entry, and the length in bytes of each data frame.
    pub progress: &'a dyn Fn(u64),
}

/// The result of a restore.
#[derive(Default)]
pub struct Restored {
    /// The number of entries created, of any type.
    pub entries: u64,
    pub bytes: u64,
    /// The entries that were not restored intact.
    pub missing: Vec<Missed>,
}

impl Restored {
    /// Returns a message if some entries were not restored intact.
    pub(crate) fn problem(&self) -> Option<String> {
        let count = self.missing.len();
        (count > 0).then(|| format!("{count} entries were not restored intact"))
    }
}

/// The settings that every kind of restore has.
pub(crate) struct Restore<'a> {
    pub options: &'a RestoreOptions<'a>,
    pub owners: &'a mut Owners,
    pub is_dry_run: bool,
    /// A callback for each entry that has been handled, except directories that existed.
    pub report: &'a mut dyn FnMut(Action, &Path),
}

/// A way to put entries into the destination. Each `path` is in the directory that was entered
/// last and has not been left, unless its entry has been staged.
pub(super) trait Placement {
    /// Decides on the saved `entry`, given what is at `path`.
    fn decide(&self, path: &Path, entry: &Entry) -> io::Result<Action>;
    /// Decides on a file just before it gets its name. Others may have changed `path` meanwhile.
    fn decide_again(&self, _path: &Path, file: &mut WholeFile) -> io::Result<Action> {
        Ok(file.action)
    }
    /// Returns whether what is at `path` stays as it is, with all that is in it.
    fn spares(&mut self, _path: &Path, _entry: &Entry) -> bool {
        false
    }
    /// Returns whether an empty directory only stands for the one at `path`, which stays as it is.
    fn is_placeholder(&self, _path: &Path) -> bool {
        false
    }
    /// Returns the metadata of an entry that is kept, if it is as it was saved.
    fn unchanged(&self, path: &Path, entry: &Entry) -> Option<Metadata>;
    /// Opens the socket or pipe at `path`, if `entry` is one too. A new one would have no listener.
    fn endpoint(&self, _path: &Path, _entry: &Entry) -> Option<File> {
        None
    }
    /// Returns whether an unchanged name is replaced if it has become a file of its own.
    fn rejoins_links(&self) -> bool {
        false
    }
    /// Makes `path`, which this restore has written, a name of `kept`. Its directory may be left.
    fn relink(&mut self, _path: &Path, _kept: &LinkSource) -> io::Result<()> {
        Ok(())
    }

    /// Enters a directory, after creating it if `action` says so. Returns the metadata that it gets
    /// when it is left.
    fn enter(&mut self, path: &Path, entry: Entry, action: Action) -> io::Result<Option<Entry>>;
    /// Leaves a directory, and returns it.
    fn leave(&mut self, path: &Path) -> io::Result<Rc<File>>;
    /// Prepares a directory that was left for its saved metadata.
    fn clear(&self, _directory: &File) -> io::Result<()> {
        Ok(())
    }
    /// Makes files or directories durable, unless [`Placement::finish`] does. Returns the result
    /// for each.
    fn sync(&self, files: &[&File]) -> Vec<io::Result<()>> {
        files.iter().map(|_| Ok(())).collect()
    }

    /// Creates an entry that is not a directory.
    fn stage(&mut self, path: &Path, kind: &EntryKind) -> io::Result<Staged>;
    /// Makes a complete, synced entry final. `digest` is that of a file that must be verified.
    fn install(
        &mut self,
        path: &Path,
        staged: Staged,
        action: Action,
        digest: Option<Digests>,
    ) -> io::Result<()>;
    /// Keeps the readable parts of a damaged file, and returns where. `None` discards them.
    fn salvage(&mut self, path: &Path, staged: Staged) -> io::Result<Option<PathBuf>>;
    /// Makes a further name of a hard-linked entry. `source` is `None` if no earlier name is
    /// intact. Returns `false` if the entry must be restored from its own frames.
    fn link(
        &mut self,
        path: &Path,
        source: Option<&LinkSource>,
        action: Action,
    ) -> io::Result<bool>;

    /// Makes the restore durable, and returns the entries that then prove wrong.
    fn finish(&mut self) -> io::Result<Vec<Missed>>;
}

/// An intact entry to which further names are linked.
pub(super) struct LinkSource {
    pub path: PathBuf,
    /// `None` if a dry run would have written it.
    pub metadata: Option<Metadata>,
    /// The names that this restore has given to a new file. Empty for a file that was kept.
    written: Vec<PathBuf>,
}

/// An entry whose `End` frame has not arrived yet.
enum OpenEntry {
    /// A directory that was entered, and the metadata that it gets at its end.
    Directory(Option<Entry>),
    /// A directory that a dry run would have created.
    Planned,
    File(Box<NewFile>),
    /// An entry that is complete, is kept or has failed. Its remaining frames are ignored.
    Skipped,
}

struct NewFile {
    entry: Entry,
    action: Action,
    staged: Staged,
    writer: SparseWriter,
}

/// The state of one restore.
pub(super) struct Restorer<'a, P> {
    settings: Restore<'a>,
    placement: P,
    open: Vec<OpenEntry>,
    batch: Batch,
    /// By original device and inode. `None` until a name of the file is intact.
    hard_links: BTreeMap<(u64, u64), Option<LinkSource>>,
    outcome: Outcome,
}

/// The current entry's path, and the results so far.
struct Outcome {
    path: PathBuf,
    is_root: bool,
    fences: Fences,
    restored: Restored,
}

/// Reads the frame that starts a stream.
pub(super) fn first_entry(from: &mut dyn Read) -> Result<Entry, Error> {
    match next_frame(from)? {
        Frame::Entry(entry) => Ok(entry),
        _ => Err(Error::Backup("the snapshot stream does not start with an entry".into())),
    }
}

pub(super) fn next_frame(from: &mut dyn Read) -> Result<Frame, Error> {
    receive(from).map_err(Error::network("receive the snapshot from", "the daemon"))
}

/// Returns the entry's path component. An invalid name becomes `?`, so that every entry adds
/// exactly the one component that its `End` removes.
pub(super) fn component(entry: &Entry) -> &OsStr {
    OsStr::from_bytes(if is_name(&entry.name) { &entry.name } else { b"?" })
}

impl<'a, P: Placement> Restorer<'a, P> {
    /// Prepares a restore whose outermost entry goes to `path`.
    pub fn new(settings: Restore<'a>, placement: P, path: PathBuf) -> Restorer<'a, P> {
        let outcome = Outcome {
            path,
            is_root: geteuid().is_root(),
            fences: Fences::default(),
            restored: Restored::default(),
        };
        Restorer {
            settings,
            placement,
            open: Vec::new(),
            batch: Batch::default(),
            hard_links: BTreeMap::new(),
            outcome,
        }
    }

    /// Restores `first` from the frames that follow it, inside the nested directories `parents`.
    /// Problems with single entries are listed in the result.
    pub fn run(
        mut self,
        parents: Vec<Entry>,
        first: Entry,
        from: &mut dyn Read,
    ) -> Result<Restored, Error> {
        // After a failure too, the files that are complete get their names.
        let applied = self.apply_all(parents, first, from);
        let finished = self.finish_batch();
        applied.and(finished.map_err(Error::file("restore", &self.outcome.path)))?;
        assert!(self.open.is_empty(), "every entry has ended");

        let Outcome { path, mut fences, mut restored, .. } = self.outcome;
        if !self.settings.is_dry_run {
            restored.missing.extend(fences.set());
            let wrong = self.placement.finish().map_err(Error::file("write to disk", &path))?;
            restored.missing.extend(wrong);
        }
        Ok(restored)
    }

    fn apply_all(
        &mut self,
        parents: Vec<Entry>,
        first: Entry,
        from: &mut dyn Read,
    ) -> Result<(), Error> {
        let depth = parents.len();
        for entry in parents.into_iter().chain([first]) {
            self.apply(Frame::Entry(entry))?;
        }
        while self.open.len() > depth {
            self.apply_next(from)?;
        }
        (0..depth).try_for_each(|_| self.apply(Frame::End))
    }

    /// Applies the next frame, and for a directory also those up to the first that is no directory.
    /// Only the frame after a directory's shows whether that is empty.
    fn apply_next(&mut self, from: &mut dyn Read) -> Result<(), Error> {
        let mut frame = next_frame(from)?;
        while let Frame::Entry(directory) = &frame
            && directory.is_directory()
        {
            let following = next_frame(from)?;
            let is_entered = matches!(self.open.last(), Some(OpenEntry::Directory(_)));
            if following == Frame::End
                && is_entered
                && self.placement.is_placeholder(&self.outcome.path.join(component(directory)))
            {
                return Ok(());
            }
            self.apply(std::mem::replace(&mut frame, following))?;
        }
        self.apply(frame)
    }

    /// Applies one frame. Fails only on an error that ends the restore.
    fn apply(&mut self, frame: Frame) -> Result<(), Error> {
        let is_end = frame == Frame::End;
        let result = match frame {
            Frame::Entry(entry) => self.start(entry),
            Frame::Dense => self.write(0, |writer| {
                writer.is_dense = true;
                Ok(())
            }),
            Frame::Data(data) => self.write(data.len() as u64, |writer| writer.append(&data)),
            Frame::Hole(bytes) => self.write(bytes, |writer| writer.append_zeros(bytes)),
            Frame::Lost { bytes, why } => self.lose(bytes, why),
            Frame::End => self.end(),
        };

        if let Err(error) = self.outcome.tolerate(result) {
            return Err(Error::file("restore", &self.outcome.path)(error));
        }
        if is_end && !self.open.is_empty() {
            self.outcome.path.pop();
        }
        Ok(())
    }

    /// Opens an entry. One that fails stays open as skipped, so that its `End` closes it.
    fn start(&mut self, entry: Entry) -> io::Result<()> {
        (self.settings.options.progress)(0);
        if !self.open.is_empty() {
            self.outcome.path.push(component(&entry));
        }

        match self.begin(entry) {
            Ok(opened) => self.open.push(opened),
            Err(error) => {
                self.open.push(OpenEntry::Skipped);
                return Err(error);
            }
        }
        Ok(())
    }

    /// Decides on the current entry, and restores as much of it as needs no further frames.
    fn begin(&mut self, mut entry: Entry) -> io::Result<OpenEntry> {
        let is_planned = match self.open.last() {
            None => false,
            Some(OpenEntry::Skipped) => return Ok(OpenEntry::Skipped),
            Some(OpenEntry::Directory(_)) if is_name(&entry.name) => false,
            Some(OpenEntry::Planned) if is_name(&entry.name) => true,
            Some(_) => return Err(io::Error::other("its name is not a valid file name")),
        };
        // The check before the restore has not seen the parents, nor a snapshot made since.
        if !self.settings.owners.resolve(&mut entry) && !self.settings.is_dry_run {
            self.settings.owners.check().map_err(io::Error::other)?;
        }

        if self.batch.blocks(&entry) {
            self.finish_batch()?;
        }

        let path = &self.outcome.path;
        if !is_planned && self.placement.spares(path, &entry) {
            return Ok(OpenEntry::Skipped);
        }

        let action =
            if is_planned { Action::Create } else { self.placement.decide(path, &entry)? };

        if entry.is_directory() {
            return self.begin_directory(entry, action);
        }
        if let Some(file) = self.placement.endpoint(path, &entry).filter(|_| !is_planned) {
            // Another name may be someone else's.
            let is_its_own = entry.shared.is_some() || file.metadata()?.nlink() == 1;
            if action == Action::Replace && is_its_own && !self.settings.is_dry_run {
                self.outcome.set_metadata(&file, &entry);
            }
            self.keep(&entry, false)?;
        } else if action == Action::Keep {
            self.keep(&entry, self.placement.rejoins_links())?;
        } else if self.link(&entry, action)? {
            self.count(action, 0);
        } else if self.settings.is_dry_run {
            self.record_link_source(&entry, None);
            self.count(action, if entry.kind == EntryKind::File { entry.size } else { 0 });
        } else {
            let staged = self.placement.stage(&self.outcome.path, &entry.kind)?;
            if entry.kind == EntryKind::File {
                let file = staged.file.try_clone()?;
                let writer = SparseWriter::new(file, self.settings.options.verifies);
                return Ok(OpenEntry::File(Box::new(NewFile { entry, action, staged, writer })));
            }
            self.outcome.set_metadata(&staged.file, &entry);
            self.install(staged, &entry, action, None)?;
            self.count(action, 0);
        }
        Ok(OpenEntry::Skipped)
    }

    /// Keeps the current entry. If it is as it was saved, its other names are linked to it.
    fn keep(&mut self, entry: &Entry, may_replace: bool) -> io::Result<()> {
        let path = self.outcome.path.clone();
        let mut action = Action::Keep;

        if let Some(file) = entry.shared
            && let Some(found) = self.placement.unchanged(&path, entry)
        {
            let is_same = |it: &Metadata| (it.dev(), it.ino()) == (found.dev(), found.ino());
            let source = self.hard_links.entry(file).or_default();

            if let Some(kept) = source.as_ref().filter(|it| it.written.is_empty()) {
                let is_apart = !kept.metadata.as_ref().is_some_and(is_same);
                if is_apart && may_replace && self.link(entry, Action::Replace)? {
                    action = Action::Replace;
                }
            } else {
                let written = source.take().map_or(Vec::new(), |it| it.written);
                let kept =
                    source.insert(LinkSource { path, metadata: Some(found), written: Vec::new() });
                written.iter().try_for_each(|name| self.placement.relink(name, kept))?;
            }
        }

        self.count(action, 0);
        Ok(())
    }

    fn begin_directory(&mut self, entry: Entry, action: Action) -> io::Result<OpenEntry> {
        let opened = match self.settings.is_dry_run && action == Action::Create {
            true => OpenEntry::Planned,
            false => {
                OpenEntry::Directory(self.placement.enter(&self.outcome.path, entry, action)?)
            }
        };

        if action == Action::Create {
            self.count(action, 0);
        }
        Ok(opened)
    }

    /// Links the current entry to an earlier name of it. Returns `false` if it needs its own data.
    fn link(&mut self, entry: &Entry, action: Action) -> io::Result<bool> {
        let Some(file) = entry.shared else { return Ok(false) };
        match self.hard_links.get_mut(&file) {
            Some(source) if self.settings.is_dry_run => Ok(source.is_some()),
            Some(source) => {
                let is_linked = self.placement.link(&self.outcome.path, source.as_ref(), action)?;
                if let Some(new) = source.as_mut().filter(|it| is_linked && !it.written.is_empty())
                {
                    new.written.push(self.outcome.path.clone());
                }
                Ok(is_linked)
            }
            None => {
                self.hard_links.insert(file, None);
                Ok(false)
            }
        }
    }

    /// Calls `step`, which adds `bytes`, if a file is being written.
    fn write(
        &mut self,
        bytes: u64,
        step: impl FnOnce(&mut SparseWriter) -> io::Result<()>,
    ) -> io::Result<()> {
        (self.settings.options.progress)(bytes);
        let Some(open) = self.open.last_mut() else { return Ok(()) };
        let OpenEntry::File(file) = open else { return Ok(()) };

        // Dropping the file removes its part, which could be mistaken for the whole.
        step(&mut file.writer).inspect_err(|_| *open = OpenEntry::Skipped)
    }

    fn lose(&mut self, bytes: u64, why: String) -> io::Result<()> {
        match self.open.last_mut() {
            Some(OpenEntry::File(file)) => file.writer.skip_lost(bytes, why),
            Some(OpenEntry::Directory(_) | OpenEntry::Planned) => {
                return Err(io::Error::other(format!("its contents are lost: {why}")));
            }
            Some(OpenEntry::Skipped) | None => {}
        }
        Ok(())
    }

    fn end(&mut self) -> io::Result<()> {
        match self.open.pop() {
            Some(OpenEntry::Directory(metadata)) => {
                let directory = self.placement.leave(&self.outcome.path)?;
                match self.settings.is_dry_run {
                    true => Ok(()),
                    false => self.add_to_batch(Ended::Directory(directory, metadata)),
                }
            }
            Some(OpenEntry::File(file)) => self.end_file(*file),
            Some(OpenEntry::Planned | OpenEntry::Skipped) | None => Ok(()),
        }
    }

    fn end_file(&mut self, file: NewFile) -> io::Result<()> {
        let NewFile { entry, action, staged, mut writer } = file;
        let received = writer.finish()?;
        self.outcome.set_metadata(&staged.file, &entry);

        let length = writer.length();
        if writer.lost == 0 {
            let recorded = self.settings.options.digest;
            let digests = received.map(|received| Digests { received, recorded });
            let file = WholeFile { entry, action, staged, digests, length };
            return self.add_to_batch(Ended::File(Box::new(file)));
        }

        let SparseWriter { lost, loss_reason: why, .. } = writer;
        let Some(damaged) = self.placement.salvage(&self.outcome.path, staged)? else {
            let advice = "restore into a new directory to get the rest";
            return Err(io::Error::other(format!("data is lost ({why}); {advice}")));
        };
        self.count(action, length.saturating_sub(lost));
        Err(io::Error::other(format!(
            "{lost} of its {length} bytes are lost ({why}); the others are in {}",
            damaged.display()
        )))
    }

    fn add_to_batch(&mut self, ended: Ended) -> io::Result<()> {
        let may_wait = self.batch.add(self.outcome.path.clone(), ended);
        if may_wait { Ok(()) } else { self.finish_batch() }
    }

    /// Syncs and installs the files of the batch, and then completes and syncs its directories.
    /// Fails only on an error that ends the restore, and leaves the path at its entry.
    fn finish_batch(&mut self) -> io::Result<()> {
        let current = self.outcome.path.clone();
        let mut files = Vec::new();
        let mut directories = Vec::new();
        for (path, ended) in self.batch.take() {
            match ended {
                Ended::File(file) => files.push((path, file)),
                Ended::Directory(directory, entry) => directories.push((path, directory, entry)),
            }
        }

        let synced = self.placement.sync(&Vec::from_iter(files.iter().map(|it| &it.1.staged.file)));
        for ((path, file), synced) in files.into_iter().zip(synced) {
            self.outcome.path = path;
            let installed = synced.and_then(|()| self.install_file(*file));
            self.outcome.tolerate(installed)?;
        }

        for (path, directory, entry) in &directories {
            let Some(entry) = entry else { continue };
            self.outcome.path.clone_from(path);
            let cleared = self.placement.clear(directory);
            let changed = cleared.map(|()| self.outcome.set_metadata(directory, entry));
            self.outcome.tolerate(changed)?;
        }

        let synced = self.placement.sync(&Vec::from_iter(directories.iter().map(|it| &*it.1)));
        for ((path, ..), synced) in directories.into_iter().zip(synced) {
            self.outcome.path = path;
            self.outcome.tolerate(synced)?;
        }
        self.outcome.path = current;
        Ok(())
    }

    fn install_file(&mut self, mut file: WholeFile) -> io::Result<()> {
        let action = self.placement.decide_again(&self.outcome.path, &mut file)?;
        if action == Action::Keep {
            self.count(action, 0);
            return Ok(());
        }

        self.install(file.staged, &file.entry, action, file.digests)?;
        self.count(action, file.length);
        Ok(())
    }

    fn install(
        &mut self,
        staged: Staged,
        entry: &Entry,
        action: Action,
        digests: Option<Digests>,
    ) -> io::Result<()> {
        let metadata = entry.shared.map(|_| staged.file.metadata()).transpose()?;
        self.placement.install(&self.outcome.path, staged, action, digests)?;
        self.record_link_source(entry, metadata);
        Ok(())
    }

    /// Makes the current entry the source of further hard links, unless they have one.
    fn record_link_source(&mut self, entry: &Entry, metadata: Option<Metadata>) {
        if let Some(file) = entry.shared {
            let source = self.hard_links.entry(file).or_default();
            let path = self.outcome.path.clone();
            source.get_or_insert_with(|| LinkSource {
                written: vec![path.clone()],
                path,
                metadata,
            });
        }
    }

    fn count(&mut self, action: Action, bytes: u64) {
        self.outcome.restored.entries += u64::from(action != Action::Keep);
        self.outcome.restored.bytes += bytes;
        (self.settings.report)(action, &self.outcome.path);
    }
}

impl Outcome {
    fn set_metadata(&mut self, file: &File, entry: &Entry) {
        let path = proc_path(file);
        self.fences.add(&path, entry, || self.path.clone());
        apply_metadata(&path, entry, self.is_root).unwrap_or_else(|why| self.record_missing(why));
    }

    /// Records an error that concerns only the current entry, and returns any other.
    fn tolerate(&mut self, result: io::Result<()>) -> io::Result<()> {
        match result {
            Err(error) if is_fatal(&error) => return Err(error),
            Err(error) => self.record_missing(error.to_string()),
            Ok(()) => {}
        }
        Ok(())
    }

    fn record_missing(&mut self, why: String) {
        self.restored.missing.push(Missed { path: self.path.to_string_lossy().into_owned(), why });
    }
}
