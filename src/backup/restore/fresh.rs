//! Places entries in a new or empty destination.
//!
//! No existing file is changed. The destination directory is private to this user until the restore
//! ends, and is accessed through its descriptor. The owner of a parent directory therefore cannot
//! redirect a restore that runs as root.

use super::destination::{self, LOST_AND_FOUND, open_directory};
use super::overwrite::Action;
use super::restorer::{LinkSource, Placement, Restore, Restored, Restorer, component, first_entry};
use super::sparse_writer::{Digests, digest_on_disk};
use super::staged::{ITSELF, Staged};
use crate::backup::model::entry::{Entry, EntryKind};
use crate::backup::model::manifest::Missed;
use crate::error::Error;
use rustix::fs::{
    AtFlags, Mode, OFlags, RenameFlags, linkat, mkdirat, openat, renameat_with, syncfs,
};
use rustix::io::Errno;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Reads frames up to the last one and restores them at `to`, which is a new or empty directory or
/// a new file. The result is durable on return.
///
/// # Errors
/// Fails if the restore cannot continue. Problems with single entries are listed in
/// [`Restored::missing`] instead.
#[cfg(feature = "testing")]
pub fn restore(
    from: &mut dyn Read,
    to: &Path,
    options: &super::RestoreOptions<'_>,
) -> Result<Restored, Error> {
    let owners = &mut super::owners::Owners::default();
    Restore { options, owners, is_dry_run: false, report: &mut |_, _| () }.fresh(from, to)
}

impl Restore<'_> {
    /// Restores as [`restore`] does. It makes no dry run.
    pub fn fresh(self, from: &mut dyn Read, to: &Path) -> Result<Restored, Error> {
        assert!(!self.is_dry_run, "preparing the destination changes it");
        destination::check_outside_daemons(to)?;
        let first = first_entry(from)?;

        let (placement, path) = match first.kind {
            EntryKind::Directory => {
                let (root, existing) = destination::prepare(to)?;
                (Fresh { existing, ..Fresh::new(root.into(), to) }, to.to_owned())
            }
            EntryKind::File if to.is_dir() => Fresh::for_file(&to.join(component(&first)))?,
            EntryKind::File => Fresh::for_file(to)?,
            _ => {
                return Err(Error::Backup(
                    "only a file or directory can be restored: restore its parent directory".into(),
                ));
            }
        };
        Restorer::new(self, placement, path).run(Vec::new(), first, from)
    }
}

struct Fresh {
    root: Rc<File>,
    /// The path of `root`, with which the paths of all entries start.
    root_path: PathBuf,
    /// The owner and permissions that the destination had, if it existed.
    existing: Option<Entry>,
    /// The only file of a restore, which is created in advance.
    only_file: Option<Staged>,
    /// The files to read back.
    written: Vec<(PathBuf, Digests)>,
}

impl Fresh {
    fn new(root: File, root_path: &Path) -> Fresh {
        Fresh {
            root: Rc::new(root),
            root_path: root_path.to_owned(),
            existing: None,
            only_file: None,
            written: Vec::new(),
        }
    }

    /// Creates a single file, and returns its path. Its directory is not private, so only its
    /// descriptor is used for its data and metadata.
    fn for_file(to: &Path) -> Result<(Fresh, PathBuf), Error> {
        let name = to.file_name().ok_or_else(|| Error::Backup(format!("{to:?} names no file")))?;
        let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new("."));
        let root = open_directory(parent).map_err(Error::file("open", parent))?;
        let mut fresh = Fresh::new(root.into(), parent);

        let staged = Staged::named(fresh.root.clone(), name.as_ref(), &EntryKind::File);
        let staged = staged.map_err(Error::file("create", to))?;
        // The file inherits the default ACL of the existing directory.
        destination::remove_acls(&staged.file).map_err(Error::file("create", to))?;
        fresh.only_file = Some(staged);
        Ok((fresh, parent.join(name)))
    }

    fn relative<'a>(&self, path: &'a Path) -> &'a Path {
        path.strip_prefix(&self.root_path).expect("every entry is in the destination")
    }

    fn read_back(&self, path: &Path, digests: Digests) -> io::Result<()> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let opened = openat(&self.root, self.relative(path), flags, Mode::empty());
        digests.check(opened.map_err(io::Error::from).and_then(|it| digest_on_disk(it.into())))
    }
}

impl Placement for Fresh {
    fn decide(&self, _: &Path, _: &Entry) -> io::Result<Action> {
        Ok(Action::Create)
    }

    fn unchanged(&self, _: &Path, _: &Entry) -> Option<Metadata> {
        None
    }

    fn enter(&mut self, path: &Path, entry: Entry, _: Action) -> io::Result<Option<Entry>> {
        let relative = self.relative(path);
        if relative.as_os_str().is_empty() {
            // A directory above the saved paths has no saved permissions.
            let existing = self.existing.take().filter(|_| entry.owner.is_none());
            return Ok(existing.or(Some(entry)));
        }

        match mkdirat(&self.root, relative, Mode::RWXU) {
            Err(Errno::EXIST) if relative == Path::new(LOST_AND_FOUND) => {
                destination::reuse_lost_and_found(&self.root)?;
            }
            created => created?,
        }
        Ok(Some(entry))
    }

    fn leave(&mut self, path: &Path) -> io::Result<Rc<File>> {
        let relative = Path::new(".").join(self.relative(path));
        Ok(Rc::new(openat(&self.root, relative, ITSELF | OFlags::DIRECTORY, Mode::empty())?.into()))
    }

    fn stage(&mut self, path: &Path, kind: &EntryKind) -> io::Result<Staged> {
        match self.only_file.take() {
            Some(staged) => Ok(staged),
            None => Staged::named(self.root.clone(), self.relative(path), kind),
        }
    }

    fn install(
        &mut self,
        path: &Path,
        staged: Staged,
        _: Action,
        digests: Option<Digests>,
    ) -> io::Result<()> {
        staged.keep();
        self.written.extend(digests.map(|digests| (path.to_owned(), digests)));
        Ok(())
    }

    fn salvage(&mut self, path: &Path, staged: Staged) -> io::Result<Option<PathBuf>> {
        let mut damaged = path.to_owned().into_os_string();
        damaged.push(".damaged");
        let damaged = PathBuf::from(damaged);

        let old = self.relative(path);
        let new = self.relative(&damaged);
        renameat_with(&self.root, old, &self.root, new, RenameFlags::NOREPLACE)?;
        staged.keep();
        Ok(Some(damaged))
    }

    /// Never returns `false`: the frames may have the data only for the first name.
    fn link(&mut self, path: &Path, source: Option<&LinkSource>, _: Action) -> io::Result<bool> {
        let failed = || io::Error::other("it is a hard link to a file that was not restored");
        let source = self.relative(&source.ok_or_else(failed)?.path);
        linkat(&self.root, source, &self.root, self.relative(path), AtFlags::empty())?;
        Ok(true)
    }

    fn finish(&mut self) -> io::Result<Vec<Missed>> {
        syncfs(&self.root)?;

        let wrong = |(path, digests): &(PathBuf, Digests)| {
            let why = self.read_back(path, *digests).err()?.to_string();
            Some(Missed { path: path.to_string_lossy().into_owned(), why })
        };
        Ok(self.written.iter().filter_map(wrong).collect())
    }
}
