//! Main loop and protocol of the inotify helper process.
//!
//! The daemon sends one [`Action`] at a time. The helper makes the system calls that a local
//! program would use for that change, and replies with the errno.

use super::private_mount::PrivateMount;
use crate::mount::inotify::Device;
use crate::procfs;
use crate::tree::Kind;
use bincode::config::standard;
use bincode::{Decode, Encode};
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, RenameFlags, ResolveFlags, StatxFlags, Timespec,
    Timestamps, UTIME_NOW, UTIME_OMIT, mkdirat, mknodat, openat, openat2, renameat_with, statx,
    symlinkat, unlinkat, utimensat,
};
use rustix::io::Errno;
use rustix::process::{
    DumpableBehavior, Signal, set_dumpable_behavior, set_parent_process_death_signal,
};
use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// A nonexistent name in `.keepfs` that a new helper looks up. The lookup proves to the daemon that
/// it can identify the helper's requests.
pub const GREETING: &str = "replay";

/// A command from the daemon to the helper.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Action {
    /// Looks up [`GREETING`].
    Greet,
    Make {
        at: Path,
        kind: EntryType,
    },
    Remove {
        at: Path,
        kind: EntryType,
    },
    Move {
        from: Path,
        to: Path,
        exchange: bool,
    },
    /// Never sent. It keeps the numbers of the later variants, because a program that links the
    /// library can run the helper of another release.
    Reserved,
    /// Sets the file's mtime without opening it.
    Modify {
        at: Path,
    },
    /// Opens the file for writing and closes it, which fires only `IN_CLOSE_WRITE`.
    Close {
        at: Path,
        ino: u64,
    },
    /// Sets both timestamps, which fires `IN_ATTRIB`.
    Touch {
        at: Path,
    },
    /// Makes the kernel look up a directory. Fires no event.
    Find {
        at: Path,
    },
    /// Releases the mount, because the daemon has no more work for now.
    Rest,
}

impl Action {
    /// Returns the paths that the action operates on.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        let paths = match self {
            Action::Greet | Action::Reserved | Action::Rest => [None, None],
            Action::Move { from, to, .. } => [Some(from), Some(to)],
            Action::Make { at, .. }
            | Action::Remove { at, .. }
            | Action::Modify { at }
            | Action::Close { at, .. }
            | Action::Find { at }
            | Action::Touch { at } => [Some(at), None],
        };
        paths.into_iter().flatten()
    }
}

/// A directory entry: the directory's path relative to the mount root, and a name in it.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Path {
    pub directory: Box<[u8]>,
    pub name: Box<[u8]>,
}

impl Path {
    /// Returns the entry's full path, with a leading slash.
    pub fn absolute(&self) -> PathBuf {
        let directory = std::path::Path::new("/").join(OsStr::from_bytes(&self.directory));
        directory.join(OsStr::from_bytes(&self.name))
    }
}

/// The file type of an entry to create or remove.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub enum EntryType {
    Directory,
    Symlink,
    /// Any other type, given by its `S_IFMT` bits.
    Node(u32),
}

impl From<Kind> for EntryType {
    fn from(kind: Kind) -> EntryType {
        match kind {
            Kind::Directory => EntryType::Directory,
            Kind::Symlink => EntryType::Symlink,
            Kind::File | Kind::Stream => EntryType::Node(libc::S_IFREG),
            Kind::Fifo => EntryType::Node(libc::S_IFIFO),
            Kind::Socket => EntryType::Node(libc::S_IFSOCK),
            Kind::CharDevice => EntryType::Node(libc::S_IFCHR),
            Kind::BlockDevice => EntryType::Node(libc::S_IFBLK),
        }
    }
}

/// Maximum message size: enough for two paths and the other fields.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Sends an action to the helper, prefixed with its length.
pub fn send(output: &mut impl Write, action: &Action) -> io::Result<()> {
    let body = bincode::encode_to_vec(action, standard()).map_err(io::Error::other)?;
    let mut message = (body.len() as u32).to_le_bytes().to_vec();
    message.extend(body);
    output.write_all(&message)
}

fn receive(input: &mut impl Read) -> io::Result<Action> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut body = vec![0; length];
    input.read_exact(&mut body)?;
    let (action, _) = bincode::decode_from_slice(&body, standard()).map_err(io::Error::other)?;
    Ok(action)
}

/// Runs the helper for the filesystem `device`, normally mounted at `mountpoint`.
///
/// Reads actions from `input` and writes each one's errno (0 for success) to `output`. Exits with
/// its daemon.
pub fn run(
    mountpoint: &std::path::Path,
    device: Device,
    mut input: impl Read + AsFd,
    mut output: impl Write,
) -> io::Result<()> {
    // A process that could ptrace the helper could send requests with its identity.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let mut root = PrivateMount::new(mountpoint, device)?;
    loop {
        root.wait_readable(&input)?;
        let Ok(action) = receive(&mut input) else { return Ok(()) };
        let result = match action {
            Action::Rest => {
                root.release();
                Ok(())
            }
            action => root.with_root(|root| perform(root, &action)),
        };
        let errno = result.err().map_or(0, Errno::raw_os_error);
        output.write_all(&errno.to_le_bytes())?;
        output.flush()?;
    }
}

fn perform(root: &OwnedFd, action: &Action) -> rustix::io::Result<()> {
    match action {
        Action::Rest => Ok(()),
        Action::Greet => {
            let greeting = format!(".keepfs/{GREETING}");
            match statx(root, greeting, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::TYPE) {
                Err(Errno::NOENT) | Ok(_) => Ok(()),
                Err(errno) => Err(errno),
            }
        }
        Action::Make { at, kind } => {
            let (directory, mode) = (open_directory(root, &at.directory)?, Mode::RUSR | Mode::WUSR);
            match kind {
                EntryType::Directory => mkdirat(directory, &*at.name, mode),
                EntryType::Symlink => symlinkat("replay", directory, &*at.name),
                EntryType::Node(kind) => {
                    mknodat(directory, &*at.name, FileType::from_raw_mode(*kind), mode, 0)
                }
            }
        }
        Action::Remove { at, kind } => {
            let flags = match kind {
                EntryType::Directory => AtFlags::REMOVEDIR,
                _ => AtFlags::empty(),
            };
            unlinkat(open_directory(root, &at.directory)?, &*at.name, flags)
        }
        Action::Move { from, to, exchange } => {
            let flags = if *exchange { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
            let (source, target) =
                (open_directory(root, &from.directory)?, open_directory(root, &to.directory)?);
            let rename = || renameat_with(&source, &*from.name, &target, &*to.name, flags);
            match rename() {
                // The kernel cannot relocate a directory's dentry during a rename, so look up both
                // names first.
                Err(Errno::STALE) => {
                    let _ =
                        (open_directory(&source, &from.name), open_directory(&target, &to.name));
                    rename()
                }
                result => result,
            }
        }
        Action::Reserved => Err(Errno::NOSYS),
        Action::Modify { at } => modify(&open_directory(root, &at.directory)?, &at.name),
        Action::Close { at, ino } => {
            open_for_writing(&open_directory(root, &at.directory)?, &at.name, *ino).map(drop)
        }
        Action::Find { at } => {
            open_directory(&open_directory(root, &at.directory)?, &at.name).map(drop)
        }
        Action::Touch { at } => {
            let now = timespec(UTIME_NOW);
            let times = Timestamps { last_access: now, last_modification: now };
            let flags = AtFlags::SYMLINK_NOFOLLOW;
            utimensat(open_directory(root, &at.directory)?, &*at.name, &times, flags)
        }
    }
}

/// Opens a directory below `root` with `O_PATH`, without following symlinks or crossing mounts.
fn open_directory(root: &OwnedFd, directory: &[u8]) -> rustix::io::Result<OwnedFd> {
    let path = if directory.is_empty() { b"." } else { directory };
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_XDEV | ResolveFlags::NO_SYMLINKS;
    openat2(root, path, flags, Mode::empty(), resolve)
}

/// Opens `name` for writing if it refers to inode `ino`, and fails with `EXDEV` otherwise.
///
/// The kernel may resolve the name to a newer file that a process is about to execute.
fn open_for_writing(directory: &OwnedFd, name: &[u8], ino: u64) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = openat(directory, name, flags, Mode::empty())?;
    let stat = statx(&file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::INO)?;
    if stat.stx_ino != ino {
        return Err(Errno::XDEV);
    }
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    openat(CWD, procfs::own_descriptor_path(file.as_raw_fd()), flags, Mode::empty())
}

fn modify(directory: &OwnedFd, name: &[u8]) -> rustix::io::Result<()> {
    utimensat(directory, name, &mtime_only(), AtFlags::SYMLINK_NOFOLLOW)
}

/// Returns timestamps that set only the mtime, which the kernel reports as `IN_MODIFY`.
fn mtime_only() -> Timestamps {
    Timestamps { last_access: timespec(UTIME_OMIT), last_modification: timespec(0) }
}

fn timespec(nanos: i64) -> Timespec {
    Timespec { tv_sec: 0, tv_nsec: nanos as _ }
}
