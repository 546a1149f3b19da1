//! Finds a host's files, and reads them.

use crate::backup::engine::Selection;
use crate::backup::tally::Tally;
use crate::error::Error;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use ignore::{DirEntry, WalkBuilder};
use jiff::Timestamp;
use parking_lot::Mutex;
use rustic_core::LocalSourceSaveOptions;
use rustic_core::repofile::{Metadata, Node};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A file that changed so shortly before it was looked at may change again under the same time,
/// seconds: the next increment reads it in any case.
const SAME_TIME: i64 = 2;

/// What the kernel makes up: there is nothing to keep.
const MADE_UP: [libc::c_long; 13] = [
    libc::AUTOFS_SUPER_MAGIC,
    libc::BPF_FS_MAGIC,
    libc::CGROUP2_SUPER_MAGIC,
    libc::CGROUP_SUPER_MAGIC,
    libc::DEBUGFS_MAGIC,
    libc::DEVPTS_SUPER_MAGIC,
    libc::HUGETLBFS_MAGIC,
    libc::NSFS_MAGIC,
    libc::PROC_SUPER_MAGIC,
    libc::SECURITYFS_MAGIC,
    libc::SELINUX_MAGIC,
    libc::SYSFS_MAGIC,
    libc::TRACEFS_MAGIC,
];

/// The selected files of this host, in the order a snapshot has them.
pub struct Walk {
    walkers: Vec<Walker>,
    tally: Arc<Tally>,
}

/// One of them.
pub struct Entry {
    pub path: PathBuf,
    pub node: Node,
    /// If it has bytes to read.
    pub open: Option<Opening>,
}

struct Walker {
    builder: WalkBuilder,
    /// Of a directory that is only on the way to what is selected: kept so that a restore has it as
    /// it was.
    is_above: bool,
}

impl Walk {
    /// `own`: a directory of this daemon's, which is never backed up.
    pub fn new(selection: &Selection, tally: Arc<Tally>, own: &Path) -> Result<Walk, Error> {
        let own = own.ancestors().nth(2).and_then(|own| fs::metadata(own).ok());
        let own = own.map(|own| (own.dev(), own.ino()));
        let walker = |root: &PathBuf| -> Result<Walker, Error> {
            // Of a link to a directory, what it leads to is meant.
            let is_link = root.is_symlink() && root.is_dir();
            let root = &if is_link { root.join(".") } else { root.clone() };
            let mut patterns = GitignoreBuilder::new(root);
            for pattern in &selection.exclude {
                patterns.add_line(None, pattern).map_err(|error| unreadable(&error))?;
            }
            let passed = Passed {
                patterns: patterns.build().map_err(|error| unreadable(&error))?,
                own,
                devices: Mutex::default(),
            };
            let below = selection.named.iter().filter(|it| it.starts_with(root) && *it != root);
            for path in below {
                passed.hides(root, path).into_iter().for_each(|why| tally.missed(path, why));
            }
            let mut walker = WalkBuilder::new(root);
            walker.standard_filters(false).follow_links(false).sort_by_file_name(OsStr::cmp);
            walker.filter_entry(move |entry| !passed.covers(entry));
            Ok(Walker { builder: walker, is_above: false })
        };
        let (mut walkers, mut above) = (Vec::new(), BTreeSet::new());
        for root in &selection.roots {
            let mut way: Vec<&Path> = root.ancestors().skip(1).collect();
            way.reverse();
            let new = way.into_iter().filter(|directory| above.insert(directory.to_path_buf()));
            walkers.extend(new.map(alone));
            walkers.push(walker(root)?);
        }
        Ok(Walk { walkers, tally })
    }

    /// Each directory before what is in it, and names in order. What cannot be had is told of.
    pub fn entries(self) -> impl Iterator<Item = Entry> {
        let Walk { walkers, tally } = self;
        let walks = walkers.into_iter().map(|it| (it.is_above, it.builder.build()));
        let entries = walks.flat_map(|(is_above, walk)| walk.map(move |entry| (is_above, entry)));
        let goes_on = tally.clone();
        let entries = entries.take_while(move |_| !goes_on.is_stopped());
        entries.filter_map(move |(is_above, entry)| {
            let entry = match entry {
                Ok(entry) => entry,
                // What is missing will be told of what is below it.
                Err(_) if is_above => return None,
                Err(error) => {
                    tally.missed(path_of(&error), sentence(&error));
                    return None;
                }
            };
            // The root directory itself has no name to be kept under.
            entry.path().file_name()?;
            let (path, is_named) = (entry.path().to_owned(), entry.depth() == 0);
            match describe(entry, &tally) {
                Ok((node, stamp)) => {
                    if !is_above {
                        tally.found(node.meta.size);
                    }
                    let opening =
                        |stamp| Opening { path: path.clone(), stamp, tally: tally.clone() };
                    let open = stamp.map(opening);
                    Some(Entry { path, node, open })
                }
                // It went since its directory was read.
                Err(_) if !is_named && fs::symlink_metadata(&path).is_err_and(is_absent) => None,
                Err(_) if is_above => None,
                Err(why) => {
                    tally.missed(&path, why);
                    None
                }
            }
        })
    }
}

/// A directory without what is in it. What a link leads to, if it is one.
fn alone(directory: &Path) -> Walker {
    let mut builder = WalkBuilder::new(directory.join("."));
    builder.standard_filters(false).max_depth(Some(0));
    Walker { builder, is_above: true }
}

/// What is passed over.
struct Passed {
    patterns: Gitignore,
    /// Device and inode of this daemon's own backups.
    own: Option<(u64, u64)>,
    /// Whether what is on them is passed over.
    devices: Mutex<BTreeMap<u64, bool>>,
}

impl Passed {
    /// Why the walk from `root` does not come to a path below it, if so.
    fn hides(&self, root: &Path, path: &Path) -> Option<String> {
        // Links may lead to another place below the root.
        let real = root.canonicalize().ok().zip(path.canonicalize().ok());
        let real = real.and_then(|(top, real)| Some(root.join(real.strip_prefix(top).ok()?)));
        real.as_deref().unwrap_or(path).ancestors().take_while(|step| *step != root).find_map(
            |step| {
                let what = match fs::symlink_metadata(step) {
                    Err(error) => return Some(error.to_string()),
                    Ok(found) if found.is_symlink() => "kept as a link",
                    Ok(found)
                        if self.is_passed(
                            &root.join(step.strip_prefix(root).ok()?),
                            found.is_dir(),
                        ) =>
                    {
                        "left out"
                    }
                    Ok(_) => return None,
                };
                Some(format!("{} is {what}: name this in a line of its own", step.display()))
            },
        )
    }

    fn covers(&self, entry: &DirEntry) -> bool {
        let is_directory = entry.file_type().is_some_and(|kind| kind.is_dir());
        entry.depth() > 0 && self.is_passed(entry.path(), is_directory)
    }

    fn is_passed(&self, path: &Path, is_directory: bool) -> bool {
        if self.patterns.matched(path, is_directory).is_ignore() {
            return true;
        }
        let Some(found) = is_directory.then(|| fs::symlink_metadata(path).ok()).flatten() else {
            return false;
        };
        if self.own == Some((found.dev(), found.ino())) {
            return true;
        }
        let mut devices = self.devices.lock();
        *devices.entry(found.dev()).or_insert_with(|| is_made_up(path))
    }
}

/// Whether a filesystem holds nothing of its own: the kernel's, and keepfs, which keeps its tree
/// itself.
fn is_made_up(root: &Path) -> bool {
    let Ok(filesystem) = rustix::fs::statfs(root) else { return false };
    let kind = filesystem.f_type as libc::c_long;
    MADE_UP.contains(&kind)
        || kind == libc::FUSE_SUPER_MAGIC && root.join(".keepfs/status").exists()
}

/// What tells whether a file is as it was.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    size: u64,
    modified: Option<Timestamp>,
    changed: Option<Timestamp>,
}

impl Stamp {
    fn of(found: &fs::Metadata) -> Stamp {
        let time = |seconds, nanos: i64| Timestamp::new(seconds, nanos as i32).ok();
        Stamp {
            inode: found.ino(),
            size: found.len(),
            modified: time(found.mtime(), found.mtime_nsec()),
            changed: time(found.ctime(), found.ctime_nsec()),
        }
    }
}

/// An entry as the repository keeps it; with a stamp if it has bytes to read.
fn describe(entry: DirEntry, tally: &Tally) -> Result<(Node, Option<Stamp>), String> {
    let path = entry.path().to_owned();
    let described = LocalSourceSaveOptions::default().map_entry(entry);
    let mut node = described.map_err(|error| error.to_string())?.node;
    let attributes = &node.meta.extended_attributes;
    if let Err(why) = count_attributes(&path).and_then(|count| match count == attributes.len() {
        true => Ok(()),
        false => Err(io::Error::other("some could not be read")),
    }) {
        tally.missed(&path, format!("its extended attributes: {why}"));
    }
    let Metadata { inode, size, mtime: modified, ctime: changed, .. } = node.meta;
    let stamp = node.is_file().then_some(Stamp { inode, size, modified, changed });
    let is_fresh =
        |changed: Timestamp| changed.as_second() + SAME_TIME >= Timestamp::now().as_second();
    if stamp.is_some() && changed.is_some_and(is_fresh) {
        // What the next increment finds will be no match for that.
        node.meta.ctime = Some(Timestamp::UNIX_EPOCH);
    }
    Ok((node, stamp))
}

/// Access lists, capabilities and labels among them. A link's own are not looked at: it has none of
/// users'.
fn count_attributes(path: &Path) -> io::Result<usize> {
    let mut names = vec![0; 1024];
    loop {
        match rustix::fs::llistxattr(path, &mut names) {
            Ok(length) => return Ok(names[..length].iter().filter(|byte| **byte == 0).count()),
            Err(Errno::RANGE) if names.len() < 1 << 20 => names.resize(names.len() * 4, 0),
            Err(Errno::OPNOTSUPP | Errno::NOENT) => return Ok(0),
            Err(error) => return Err(error.into()),
        }
    }
}

/// A file that is about to be read.
pub struct Opening {
    path: PathBuf,
    stamp: Stamp,
    tally: Arc<Tally>,
}

impl Opening {
    /// `None` if it cannot be read, which is told of.
    pub fn open(self) -> Option<Watched> {
        // Should a pipe be in its place by now, nobody waits for the other end.
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY;
        let open = |flags| OpenOptions::new().read(true).custom_flags(flags).open(&self.path);
        // Without a trace, which is for owners only; in a queue of ours, without a claim.
        let opened = open(flags | libc::O_NOATIME).or_else(|error| match error.raw_os_error() {
            Some(libc::EPERM) => open(flags),
            _ => Err(error),
        });
        match opened {
            Ok(file) => {
                let left = self.stamp.size;
                Some(Watched { file, opening: self, left, ended: false })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.tally.changed(&self.path);
                None
            }
            Err(error) => {
                self.tally.missed(&self.path, &error);
                None
            }
        }
    }
}

/// Reads as many bytes as the file had when it was found, and tells if they may not belong
/// together.
pub struct Watched {
    file: File,
    opening: Opening,
    left: u64,
    ended: bool,
}

impl Watched {
    fn end(&mut self) {
        if !std::mem::replace(&mut self.ended, true) {
            let is_same =
                self.file.metadata().is_ok_and(|now| Stamp::of(&now) == self.opening.stamp);
            if !is_same || self.left > 0 {
                self.opening.tally.changed(&self.opening.path);
            }
        }
    }
}

impl Read for Watched {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == 0 || self.ended {
            self.end();
            return Ok(0);
        }
        if self.opening.tally.is_stopped() {
            return Err(io::Error::other("the run was stopped"));
        }
        let want = buffer.len().min(usize::try_from(self.left).unwrap_or(usize::MAX));
        let length = match self.file.read(&mut buffer[..want]) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                self.opening.tally.missed(&self.opening.path, &error);
                return Err(error);
            }
            other => other?,
        };
        if length == 0 {
            self.end();
        }
        self.left -= length as u64;
        self.opening.tally.has_read(length as u64);
        Ok(length)
    }
}

fn is_absent(error: io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
}

fn unreadable(error: &ignore::Error) -> Error {
    Error::Backup(format!("exclude: {error}"))
}

fn path_of(error: &ignore::Error) -> &Path {
    match error {
        ignore::Error::WithPath { path, .. } => path,
        ignore::Error::WithDepth { err, .. } | ignore::Error::WithLineNumber { err, .. } => {
            path_of(err)
        }
        _ => Path::new("?"),
    }
}

/// Why, as the system says it: asked once more, for the crate wraps it in words of its own.
fn sentence(error: &ignore::Error) -> String {
    let path = path_of(error);
    let again = fs::symlink_metadata(path).and_then(|_| fs::read_dir(path).map(drop));
    again.map_or_else(|again| again.to_string(), |()| error.to_string())
}
