//! An entry that is being restored. It disappears again unless it is installed or kept.

use super::destination::remove_acls;
use crate::backup::model::entry::EntryKind;
use crate::util::random;
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, RenameFlags, fstat, linkat, mknodat, openat, renameat,
    renameat_with, symlinkat, unlinkat,
};
use rustix::io::Errno;
use rustix::process::geteuid;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::rc::Rc;

const PRIVATE: Mode = Mode::RUSR.union(Mode::WUSR);
const NEW_FILE: OFlags =
    OFlags::RDWR.union(OFlags::CREATE).union(OFlags::EXCL).union(OFlags::CLOEXEC);
/// Opens an entry of any type, and a symbolic link itself.
pub const ITSELF: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// Returns a path that leads to an open file, whatever becomes of its name.
pub fn proc_path(file: &File) -> PathBuf {
    PathBuf::from("/proc/self/fd").join(file.as_raw_fd().to_string())
}

/// A new entry, which may have no name yet. Dropping it removes the name that it was created with.
pub struct Staged {
    pub file: File,
    directory: Rc<File>,
    name: Option<PathBuf>,
}

impl Staged {
    /// Creates an empty file. Where the filesystem allows, it has no name, so that not even a
    /// killed process leaves it behind.
    pub fn file(directory: Rc<File>) -> io::Result<Staged> {
        let flags = OFlags::RDWR | OFlags::CLOEXEC | OFlags::TMPFILE;
        let staged = match openat(&directory, ".", flags, PRIVATE) {
            Err(Errno::OPNOTSUPP) => {
                Staged::named(directory, &temporary_name()?, &EntryKind::File)?
            }
            opened => Staged { file: opened?.into(), directory, name: None },
        };
        remove_acls(&staged.file)?;
        Ok(staged)
    }

    /// Creates an entry other than a directory as `name`, which must not exist.
    pub fn named(directory: Rc<File>, name: &Path, kind: &EntryKind) -> io::Result<Staged> {
        let node = |device| mknodat(&directory, name, file_type(kind), PRIVATE, device);
        let mut flags = ITSELF;
        match kind {
            EntryKind::File => flags = NEW_FILE,
            EntryKind::Link(to) => symlinkat(&to[..], &directory, name)?,
            EntryKind::Pipe | EntryKind::Socket => node(0)?,
            EntryKind::Block(device) | EntryKind::Character(device) => node(*device)?,
            EntryKind::Directory => return Err(Errno::ISDIR.into()),
        }

        let file = openat(&directory, name, flags, PRIVATE)?.into();
        Ok(Staged { file, directory, name: Some(name.to_owned()) })
    }

    /// Creates a symbolic link, pipe, socket or device in a directory that others can change.
    pub fn special(directory: Rc<File>, kind: &EntryKind) -> io::Result<Staged> {
        let staged = Staged::named(directory, &temporary_name()?, kind)?;
        let found = fstat(&staged.file)?;
        let is_ours = found.st_nlink == 1 && found.st_uid == geteuid().as_raw();
        if !is_ours || FileType::from_raw_mode(found.st_mode) != file_type(kind) {
            return Err(io::Error::other("another process replaced it"));
        }
        // It may have inherited an ACL. This fails if it has none.
        let _ = rustix::fs::removexattr(proc_path(&staged.file), "system.posix_acl_access");
        Ok(staged)
    }

    /// Prepares a hard link to `file`.
    pub fn link(directory: Rc<File>, file: File) -> Staged {
        Staged { file, directory, name: None }
    }

    /// Returns a path to `name` that leads through the descriptor of the entry's directory.
    pub fn beside(&self, name: &OsStr) -> PathBuf {
        proc_path(&self.directory).join(name)
    }

    pub fn has_name(&self) -> bool {
        self.name.is_some()
    }

    /// Lets the entry keep the name that it was created with.
    pub fn keep(mut self) {
        self.name = None;
    }

    /// Gives the entry its final name. Fails if that exists, unless it `replaces`.
    pub fn install(mut self, name: &OsStr, replaces: bool) -> io::Result<()> {
        let (directory, source) = (&*self.directory, proc_path(&self.file));
        let link = |name: &OsStr| linkat(CWD, &source, directory, name, AtFlags::SYMLINK_FOLLOW);
        let temporary: &Path = match &self.name {
            Some(temporary) => temporary,
            None if !replaces => return Ok(link(name)?),
            None => {
                let temporary = temporary_name()?;
                link(temporary.as_ref())?;
                self.name.insert(temporary)
            }
        };
        if replaces {
            return Ok(renameat(directory, temporary, directory, name)?);
        }
        match renameat_with(directory, temporary, directory, name, RenameFlags::NOREPLACE) {
            // NFS lacks the flag.
            Err(Errno::INVAL) => Ok(link(name)?),
            renamed => Ok(renamed?),
        }
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // A rename onto another link of the same file also leaves the temporary name.
        if let Some(name) = &self.name {
            let _ = unlinkat(&self.directory, name, AtFlags::empty());
        }
    }
}

fn file_type(kind: &EntryKind) -> FileType {
    match kind {
        EntryKind::File => FileType::RegularFile,
        EntryKind::Directory => FileType::Directory,
        EntryKind::Link(_) => FileType::Symlink,
        EntryKind::Pipe => FileType::Fifo,
        EntryKind::Socket => FileType::Socket,
        EntryKind::Block(_) => FileType::BlockDevice,
        EntryKind::Character(_) => FileType::CharacterDevice,
    }
}

fn temporary_name() -> io::Result<PathBuf> {
    let suffix = random::suffix().map_err(io::Error::other)?;
    Ok(format!(".keepfs-restore-{suffix}").into())
}
