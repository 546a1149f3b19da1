//! The helper process: does in the mount what it is told, each time as a program would that makes
//! such a change.

use super::Device;
use super::root::Root;
use crate::mount::proc;
use crate::tree::Kind;
use bincode::config::standard;
use bincode::{Decode, Encode};
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, RenameFlags, ResolveFlags, StatxFlags, Timespec,
    Timestamps, UTIME_NOW, UTIME_OMIT, futimens, mkdirat, mknodat, openat, openat2, renameat_with,
    statx, symlinkat, unlinkat, utimensat,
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

/// A name in `.keepfs` that there is not: asked for by the helper, it tells the daemon that its
/// requests can be told from others'.
pub const GREETING: &str = "replay";

/// One step of the helper.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Action {
    Greet,
    Make {
        at: Path,
        kind: What,
    },
    Remove {
        at: Path,
        kind: What,
    },
    Move {
        from: Path,
        to: Path,
        exchange: bool,
    },
    /// Opens it for writing if it is this inode, and modifies it.
    Write {
        at: Path,
        ino: u64,
    },
    /// Modifies it without opening it.
    Modify {
        at: Path,
    },
    /// Opens it for writing, which it was before, and no more.
    Close {
        at: Path,
        ino: u64,
    },
    Touch {
        at: Path,
    },
    /// Has the kernel look the name up, of which nobody hears.
    Find {
        at: Path,
    },
    /// There is nothing to do for now.
    Rest,
}

impl Action {
    /// The names it is about.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        let paths = match self {
            Action::Greet | Action::Rest => [None, None],
            Action::Move { from, to, .. } => [Some(from), Some(to)],
            Action::Make { at, .. }
            | Action::Remove { at, .. }
            | Action::Write { at, .. }
            | Action::Modify { at }
            | Action::Close { at, .. }
            | Action::Find { at }
            | Action::Touch { at } => [Some(at), None],
        };
        paths.into_iter().flatten()
    }
}

/// A name and the directory it is in, as a path from the mount's root.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Path {
    pub directory: Box<[u8]>,
    pub name: Box<[u8]>,
}

impl Path {
    /// With a slash before it.
    pub fn from_root(&self) -> PathBuf {
        let directory = std::path::Path::new("/").join(OsStr::from_bytes(&self.directory));
        directory.join(OsStr::from_bytes(&self.name))
    }
}

/// What kind of name is made or removed.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub enum What {
    Directory,
    Symlink,
    /// A node of this type, `S_IFMT`.
    Node(u32),
}

impl From<Kind> for What {
    fn from(kind: Kind) -> What {
        match kind {
            Kind::Directory => What::Directory,
            Kind::Symlink => What::Symlink,
            Kind::File | Kind::Stream => What::Node(libc::S_IFREG),
            Kind::Fifo => What::Node(libc::S_IFIFO),
            Kind::Socket => What::Node(libc::S_IFSOCK),
            Kind::CharDevice => What::Node(libc::S_IFCHR),
            Kind::BlockDevice => What::Node(libc::S_IFBLK),
        }
    }
}

/// Longest message, bytes: two paths, and some.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Sends an action to the helper.
pub fn send(to: &mut impl Write, action: &Action) -> io::Result<()> {
    let body = bincode::encode_to_vec(action, standard()).map_err(io::Error::other)?;
    let mut message = (body.len() as u32).to_le_bytes().to_vec();
    message.extend(body);
    to.write_all(&message)
}

fn receive(from: &mut impl Read) -> io::Result<Action> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut body = vec![0; length];
    from.read_exact(&mut body)?;
    let (action, _) = bincode::decode_from_slice(&body, standard()).map_err(io::Error::other)?;
    Ok(action)
}

/// Runs the helper for what is mounted at `mountpoint`, if it is the filesystem `device`: answers
/// each action with its errno. Ends with its daemon.
pub fn run(
    mountpoint: &std::path::Path,
    device: Device,
    mut from: impl Read + AsFd,
    mut to: impl Write,
) -> io::Result<()> {
    // Whoever could look into this process could speak for it.
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let mut root = Root::new(mountpoint, device)?;
    loop {
        root.wait_for(&from)?;
        let Ok(action) = receive(&mut from) else { return Ok(()) };
        let done = match action {
            Action::Rest => {
                root.leave();
                Ok(())
            }
            action => root.within(|root| perform(root, &action)),
        };
        let errno = done.err().map_or(0, Errno::raw_os_error);
        to.write_all(&errno.to_le_bytes())?;
        to.flush()?;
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
            let (directory, mode) = (open(root, &at.directory)?, Mode::RUSR | Mode::WUSR);
            match kind {
                What::Directory => mkdirat(directory, &*at.name, mode),
                What::Symlink => symlinkat("replay", directory, &*at.name),
                What::Node(kind) => {
                    mknodat(directory, &*at.name, FileType::from_raw_mode(*kind), mode, 0)
                }
            }
        }
        Action::Remove { at, kind } => {
            let flags = match kind {
                What::Directory => AtFlags::REMOVEDIR,
                _ => AtFlags::empty(),
            };
            unlinkat(open(root, &at.directory)?, &*at.name, flags)
        }
        Action::Move { from, to, exchange } => {
            let flags = if *exchange { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
            let (source, target) = (open(root, &from.directory)?, open(root, &to.directory)?);
            let rename = || renameat_with(&source, &*from.name, &target, &*to.name, flags);
            match rename() {
                // In the middle of a rename, the kernel fetches no directory from elsewhere.
                Err(Errno::STALE) => {
                    let _ = (open(&source, &from.name), open(&target, &to.name));
                    rename()
                }
                done => done,
            }
        }
        Action::Write { at, ino } => write(&open(root, &at.directory)?, &at.name, *ino),
        Action::Modify { at } => modify(&open(root, &at.directory)?, &at.name),
        Action::Close { at, ino } => {
            open_for_writing(&open(root, &at.directory)?, &at.name, *ino).map(drop)
        }
        Action::Find { at } => open(&open(root, &at.directory)?, &at.name).map(drop),
        Action::Touch { at } => {
            let now = time(UTIME_NOW);
            let times = Timestamps { last_access: now, last_modification: now };
            let flags = AtFlags::SYMLINK_NOFOLLOW;
            utimensat(open(root, &at.directory)?, &*at.name, &times, flags)
        }
    }
}

fn open(root: &OwnedFd, directory: &[u8]) -> rustix::io::Result<OwnedFd> {
    let path = if directory.is_empty() { b"." } else { directory };
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_XDEV | ResolveFlags::NO_SYMLINKS;
    openat2(root, path, flags, Mode::empty(), resolve)
}

/// The kernel may know the name to mean a newer file, which somebody may be about to execute.
fn open_for_writing(directory: &OwnedFd, name: &[u8], ino: u64) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = openat(directory, name, flags, Mode::empty())?;
    let found = statx(&file, "", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::INO)?;
    if found.stx_ino != ino {
        return Err(Errno::XDEV);
    }
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    openat(CWD, proc::own_descriptor_path(file.as_raw_fd()), flags, Mode::empty())
}

/// Modifies a file, and closes what was opened for writing. A program that runs cannot be opened
/// so, nor a file under a lease, whose holder is asked to give it up; both are still told of.
fn write(directory: &OwnedFd, name: &[u8], ino: u64) -> rustix::io::Result<()> {
    match open_for_writing(directory, name, ino) {
        Ok(file) => futimens(&file, &modified()),
        Err(Errno::TXTBSY | Errno::AGAIN) => modify(directory, name),
        Err(errno) => Err(errno),
    }
}

fn modify(directory: &OwnedFd, name: &[u8]) -> rustix::io::Result<()> {
    utimensat(directory, name, &modified(), AtFlags::SYMLINK_NOFOLLOW)
}

/// The time of modification alone, which the kernel tells as one.
fn modified() -> Timestamps {
    Timestamps { last_access: time(UTIME_OMIT), last_modification: time(0) }
}

fn time(nanos: i64) -> Timespec {
    Timespec { tv_sec: 0, tv_nsec: nanos as _ }
}
