//! Places entries among existing files.
//!
//! Other users can change the destination meanwhile. Each step therefore names one entry in an open
//! directory, and follows no symbolic link. A file gets its name only when it is complete and
//! synced, and no existing file is ever opened for writing.

use super::batch::WholeFile;
use super::destination::{check_outside_daemons, of_daemon, remove_acls};
use super::overwrite::{self, Action, Overwrite};
use super::restorer::{LinkSource, Placement, Restore, Restored, Restorer, first_entry};
use super::sparse_writer::{Digests, digest_on_disk};
use super::staged::{ITSELF, Staged, proc_path};
use crate::backup::io::mount_points::{cached_status, is_unsaved_mount};
use crate::backup::model::entry::{Entry, EntryKind};
use crate::backup::model::manifest::Missed;
use crate::error::Error;
use crate::util::{daemon_directory, fsync};
use rustix::fs::{CWD, Mode, OFlags, mkdirat, openat};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The settings of a restore in place.
pub(crate) struct InPlace<'a> {
    pub overwrite: Overwrite,
    /// Whether existing directories keep their metadata under every rule.
    pub keeps_directories: bool,
    /// The saved directories above the destination, outermost first. Missing ones are created.
    pub parents: Vec<Entry>,
    /// The directories of the running daemons. One without a mark is left alone as a whole.
    pub in_use: &'a [PathBuf],
    /// The places of the mount points that were saved as empty directories, as lossy text. Those
    /// that exist stay as they are.
    pub placeholders: BTreeSet<String>,
    /// Receives the entries of daemons that the snapshot has, and that were left alone.
    pub spared: &'a mut Vec<PathBuf>,
}

impl Restore<'_> {
    /// Restores the first entry as the absolute path `to`, and the others below it. Problems with
    /// single entries are listed in the result.
    pub fn in_place(
        self,
        from: &mut dyn Read,
        to: &Path,
        settings: InPlace<'_>,
    ) -> Result<Restored, Error> {
        assert!(to.is_absolute(), "{to:?} is resolved from the root");

        let InPlace {
            overwrite,
            keeps_directories,
            parents: mut saved,
            in_use,
            placeholders,
            spared,
        } = settings;
        check_outside_daemons(to)?;
        let unmarked = in_use.iter().filter(|path| !daemon_directory::is_marked(path));
        let in_use = Vec::from_iter(unmarked.filter_map(|path| path.metadata().ok()));
        let is_used = |path: &&Path| path.metadata().is_ok_and(|it| is_among(&it, &in_use));
        if let Some(directory) = to.ancestors().find(is_used) {
            return Err(of_daemon(directory));
        }

        let mut outermost = to;
        let mut parents = Vec::new();
        let directory = loop {
            let above = parent(outermost);
            match (open_without_links(above), saved.pop()) {
                (Err(error), Some(entry)) if error.kind() == ErrorKind::NotFound => {
                    parents.insert(0, entry);
                    outermost = above;
                }
                (opened, _) => break opened.map_err(Error::file("open", above))?,
            }
        };

        let directories = vec![Rc::new(directory)];
        let is_dry_run = self.is_dry_run;
        let placement = AmongFiles {
            overwrite,
            keeps_directories,
            is_dry_run,
            directories,
            in_use,
            placeholders,
            spared: &mut *spared,
        };
        let restorer = Restorer::new(self, placement, outermost.to_owned());
        let restored = restorer.run(parents, first_entry(from)?, from)?;

        // Whoever names a daemon's directory asks for its files too.
        let is_named = daemon_directory::is_marked(to);
        match spared.iter().find(|path| is_named && path.parent() == Some(to)) {
            Some(path) => Err(of_daemon(path)),
            None => Ok(restored),
        }
    }
}

struct AmongFiles<'a> {
    overwrite: Overwrite,
    keeps_directories: bool,
    is_dry_run: bool,
    /// The directory that holds the outermost entry, and those that were entered.
    directories: Vec<Rc<File>>,
    in_use: Vec<Metadata>,
    placeholders: BTreeSet<String>,
    spared: &'a mut Vec<PathBuf>,
}

impl AmongFiles<'_> {
    fn directory(&self) -> &Rc<File> {
        self.directories.last().expect("the outermost directory is never left")
    }

    /// Returns a path to the entry that leads through the descriptor of its directory.
    fn through_directory(&self, path: &Path) -> PathBuf {
        proc_path(self.directory()).join(name(path))
    }
}

impl Placement for AmongFiles<'_> {
    fn decide(&self, path: &Path, entry: &Entry) -> io::Result<Action> {
        self.overwrite.decide(entry, &self.through_directory(path))
    }

    /// Verifies the file first, because that can take long.
    fn decide_again(&self, path: &Path, file: &mut WholeFile) -> io::Result<Action> {
        if let Some(digests) = file.digests.take() {
            digests.check(file.staged.file.try_clone().and_then(digest_on_disk))?;
        }

        self.overwrite.decide(&file.entry, &file.staged.beside(name(path)))
    }

    fn spares(&mut self, path: &Path, entry: &Entry) -> bool {
        let uid = entry.owner.map(|(uid, _)| uid);
        let at = self.through_directory(path);
        let is_in_use = || at.symlink_metadata().is_ok_and(|it| is_among(&it, &self.in_use));
        let is_of_daemon =
            daemon_directory::is_reserved_for(&at, uid) || !self.in_use.is_empty() && is_in_use();

        self.spared.extend(is_of_daemon.then(|| path.to_owned()));
        is_of_daemon
    }

    fn is_placeholder(&self, path: &Path) -> bool {
        let at = self.through_directory(path);
        let exists = || !cached_status(&at).is_err_and(|it| it.kind() == ErrorKind::NotFound);

        // A snapshot may have no record of them.
        if self.placeholders.contains(&*path.to_string_lossy()) {
            exists()
        } else {
            is_unsaved_mount(&at)
        }
    }

    fn unchanged(&self, path: &Path, entry: &Entry) -> Option<Metadata> {
        let at = self.through_directory(path);
        at.symlink_metadata().ok().filter(|found| overwrite::is_unchanged(entry, &at, found))
    }

    fn endpoint(&self, path: &Path, entry: &Entry) -> Option<File> {
        let is_alike = match entry.kind {
            EntryKind::Pipe => FileTypeExt::is_fifo,
            EntryKind::Socket => FileTypeExt::is_socket,
            _ => return None,
        };

        let file = File::from(openat(self.directory(), name(path), ITSELF, Mode::empty()).ok()?);
        is_alike(&file.metadata().ok()?.file_type()).then_some(file)
    }

    fn rejoins_links(&self) -> bool {
        self.overwrite == Overwrite::IfChanged
    }

    fn relink(&mut self, path: &Path, kept: &LinkSource) -> io::Result<()> {
        let Some(file) = reopen(kept).filter(|_| !self.is_dry_run) else { return Ok(()) };
        let directory = Rc::new(File::open(proc_path(&open_without_links(parent(path))?))?);
        let modified = directory.metadata()?.modified()?;

        Staged::link(Rc::clone(&directory), file).install(name(path), true)?;
        // Only its owner can have restored the directory's time.
        let _ = directory.set_modified(modified);
        directory.sync_all()
    }

    fn enter(&mut self, path: &Path, entry: Entry, action: Action) -> io::Result<Option<Entry>> {
        if action == Action::Create {
            mkdirat(self.directory(), name(path), Mode::RWXU)?;
        }
        self.directories.push(Rc::new(open_directory_in(self.directory(), name(path))?));

        // A directory above the saved paths may have no saved metadata.
        // A daemon could not use its directory with a former owner.
        let may_update = entry.owner.is_some()
            && !self.keeps_directories
            && !daemon_directory::is_marked(&proc_path(self.directory()));
        let updates = action == Action::Create || action == Action::Replace && may_update;
        Ok(updates.then_some(entry))
    }

    fn leave(&mut self, _: &Path) -> io::Result<Rc<File>> {
        Ok(self.directories.pop().expect("a directory was entered"))
    }

    fn clear(&self, directory: &File) -> io::Result<()> {
        remove_acls(directory)
    }

    /// `syncfs` would also wait for the data of other programs, and does not reach a FUSE daemon.
    fn sync(&self, files: &[&File]) -> Vec<io::Result<()>> {
        fsync::each(files)
    }

    fn stage(&mut self, _: &Path, kind: &EntryKind) -> io::Result<Staged> {
        match kind {
            EntryKind::File => Staged::file(self.directory().clone()),
            special => Staged::special(self.directory().clone(), special),
        }
    }

    fn install(
        &mut self,
        path: &Path,
        staged: Staged,
        action: Action,
        _: Option<Digests>,
    ) -> io::Result<()> {
        staged.install(name(path), action == Action::Replace)
    }

    fn salvage(&mut self, _: &Path, _: Staged) -> io::Result<Option<PathBuf>> {
        Ok(None)
    }

    fn link(
        &mut self,
        path: &Path,
        source: Option<&LinkSource>,
        action: Action,
    ) -> io::Result<bool> {
        let Some(source) = source.and_then(reopen) else { return Ok(false) };
        let staged = Staged::link(self.directory().clone(), source);
        staged.install(name(path), action == Action::Replace).map(|()| true)
    }

    fn finish(&mut self) -> io::Result<Vec<Missed>> {
        // A directory that may be written but not read cannot be synced.
        File::open(proc_path(self.directory())).map_or(Ok(()), |it| it.sync_all())?;
        Ok(Vec::new())
    }
}

fn is_among(found: &Metadata, all: &[Metadata]) -> bool {
    all.iter().any(|it| (it.dev(), it.ino()) == (found.dev(), found.ino()))
}

/// Opens an earlier name of a hard-linked entry, if it still is the same file.
fn reopen(LinkSource { path, metadata, .. }: &LinkSource) -> Option<File> {
    let directory = open_without_links(parent(path)).ok()?;
    let file = File::from(openat(directory, name(path), ITSELF, Mode::empty()).ok()?);
    let identity = |it: &Metadata| (it.dev(), it.ino(), it.uid());
    (identity(&file.metadata().ok()?) == identity(metadata.as_ref()?)).then_some(file)
}

/// Returns the directory in which `path` has the [`name`]. The root is its own parent.
pub(super) fn parent(path: &Path) -> &Path {
    path.parent().filter(|_| path.file_name().is_some()).unwrap_or(path)
}

pub(super) fn name(path: &Path) -> &OsStr {
    path.file_name().unwrap_or(OsStr::new("."))
}

/// Opens a directory for reading. Fails if `name` is a symbolic link.
pub(super) fn open_directory_in(parent: &File, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, name, flags, Mode::empty())?.into())
}

/// Opens an absolute path. Fails if any of its components is a symbolic link.
pub(super) fn open_without_links(path: &Path) -> io::Result<File> {
    let mut file = File::from(openat(CWD, "/", ITSELF, Mode::empty())?);
    for name in path.iter().skip(1) {
        file = openat(&file, name, ITSELF, Mode::empty())?.into();
        if file.metadata()?.is_symlink() {
            let why = format!("{name:?} is a symbolic link: give the real path as DEST");
            return Err(io::Error::other(why));
        }
    }
    Ok(file)
}
