//! The records of watchers, through a mount.

use super::{Place, RECORD_MODE, RecordFile, WatcherAccess};
use crate::admin::find_mount::{self, destination, xattr};
use crate::cli::access::watch::{EntrySource, EntryState, local_names};
use crate::client::BIND_XATTR;
use crate::cluster::mounted_inode::MountedInode;
use crate::cluster::watchers::{DIRECTORY, RECORD_XATTR, ROOT_INODE, SETUP_STEPS, Watcher};
use crate::error::Error;
use crate::mount::control::ControlFile;
use crate::mount::make_job_directory;
use crate::procfs::mountinfo;
use rustix::fs::{CWD, FileType, Mode, XattrFlags, lsetxattr, mknodat};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub(super) fn place_of(path: &Path) -> Result<Place, Error> {
    let outer_link =
        |at: &Path| fs::read_link(at).ok().filter(|_| find_mount::containing(at).is_none());
    let absolute = std::path::absolute(path).map_err(Error::file("find", path))?;
    let local = destination(&absolute, outer_link);

    let mount = mountinfo::containing(&local).filter(|it| it.kind == mountinfo::TYPE);
    let mount = mount.ok_or_else(|| find_mount::outside(path))?;
    let below = local.strip_prefix(&mount.point).unwrap_or(Path::new(""));
    let in_tree = mount.root.join(below).components().collect();

    let is_part = |root: &PathBuf| MountedInode::at(root).is_some_and(|it| it.ino.0 != ROOT_INODE);
    let Some(root) = find_mount::root_mount(&mount.point).filter(|root| !is_part(root)) else {
        return Err(Error::Other(format!(
            "{} shows only a part of the tree, without the records of watchers: use a mount of \
             the whole tree, or --cluster",
            mount.point.display()
        )));
    };
    Ok(Place { local, in_tree, root })
}

/// Never opens its file. A command that starts meanwhile would have to close it, and wait for the
/// daemon.
pub(super) struct MountedRecord {
    root: PathBuf,
    path: PathBuf,
    /// The record for which the daemon has refused to set up the directory. Another host may.
    refused: Vec<u8>,
}

impl MountedRecord {
    pub fn new(root: &Path, name: &str) -> MountedRecord {
        let path = root.join(DIRECTORY).join(name);
        MountedRecord { root: root.to_owned(), path, refused: Vec::new() }
    }

    fn create(&mut self, record: &[u8]) -> io::Result<()> {
        let directory = self.root.join(DIRECTORY);
        let is_ready = || xattr(&directory, BIND_XATTR).is_ok_and(|it| it == "process");

        for _ in 0..SETUP_STEPS {
            if is_ready() || self.refused == record {
                break;
            }
            let made = File::open(&self.root)
                .and_then(|root| make_job_directory(&root, DIRECTORY.as_ref()));
            if made.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
                self.refused = record.to_vec();
            }
        }

        if !is_ready() {
            return Err(ErrorKind::NotFound.into());
        }
        Ok(mknodat(CWD, &self.path, FileType::RegularFile, Mode::from_raw_mode(RECORD_MODE), 0)?)
    }
}

impl RecordFile for MountedRecord {
    fn keep(&mut self, record: &[u8]) -> io::Result<()> {
        match xattr(&self.path, RECORD_XATTR) {
            Ok(stored) if stored.as_bytes() == record => return Ok(()),
            Err(error) if error.raw_os_error() != Some(libc::ENODATA) => self.create(record)?,
            _ => {}
        }
        Ok(lsetxattr(&self.path, RECORD_XATTR, record, XattrFlags::empty())?)
    }
}

pub(super) struct MountedWatchers {
    pub root: PathBuf,
}

impl EntrySource for MountedWatchers {
    fn stat(&self, at: &Path) -> io::Result<EntryState> {
        EntryState::of_local(at)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        local_names(directory)
    }
}

impl WatcherAccess for MountedWatchers {
    fn root(&self) -> &Path {
        &self.root
    }

    fn catch_up(&self) -> Result<(), Error> {
        let synced = File::open(&self.root).and_then(|root| root.sync_all());
        synced.map_err(Error::file("get the latest changes of", &self.root))
    }

    fn watchers(&self) -> Result<Vec<Watcher>, Error> {
        let directory = self.root.join(DIRECTORY);
        if !directory.exists() {
            find_mount::check_in_sight(&directory).map_err(Error::file("read", &directory))?;
        }

        let file = self.root.join(".keepfs").join(ControlFile::WatchersJson.name());
        let read = || Ok::<_, io::Error>(serde_json::from_slice(&fs::read(&file)?)?);
        read().map_err(|error| match error.kind() {
            ErrorKind::NotFound => Error::Other(format!(
                "the daemon of {} has ended, or is too old for this command",
                self.root.display()
            )),
            _ => Error::file("read", &file)(error),
        })
    }

    fn read_link(&self, at: &Path) -> Option<PathBuf> {
        fs::read_link(at).ok()
    }

    fn has_all_of(&self, path: &Path) -> bool {
        let subtrees = find_mount::subtrees_below(&self.root);
        subtrees.is_none_or(|tops| tops.iter().any(|top| path.starts_with(top)))
    }
}
