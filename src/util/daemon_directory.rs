//! Recognizes the files of daemons, which runs and restores leave alone.
//!
//! A daemon marks its directories with an empty file. Its name has the directory's inode number, so
//! a copy of the directory is not marked. It outlasts the daemon, because a stopped replica must
//! not be rolled back either.
//!
//! Any user can make such a file. So a mark counts only if none but the directory's owner can have
//! made it, and it covers only that owner's entries under the names that keepfs uses there.
//!
//! Root's daemon on a user's directory makes a mark that covers root's entries too. That one holds
//! its own name, because the user could rename any other file of root's.

use super::atomic_file;
use rustix::process::geteuid;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// The write permission of group and others. An ACL that lets anybody else write sets the first.
const OTHERS_WRITE: u32 = 0o022;

const ROOT: u32 = 0;
/// The mode of root's mark in a user's directory. That user's restores must be able to read it.
const ROOT_MARK_MODE: u32 = 0o644;

const DATA_NAMES: [&str; 16] = [
    "backup",
    "control",
    "history",
    "identity",
    "imported",
    "keepfs.log",
    "key",
    "key-in-use",
    "lock",
    "log",
    "migration-key",
    "pid",
    "place",
    "port",
    "snapshots",
    "starts",
];
const STATE_NAMES: [&str; 7] =
    ["certificate", "hooks", "lock", "log", "machine", "replicas", "spool"];
/// What every daemon that serves a mount or a console keeps beside those.
const SERVICE_NAMES: [&str; 8] = [
    "addresses",
    "console.key",
    "console.url",
    "jobs",
    "killed",
    "mounts",
    "refused",
    "registered",
];

const CACHE_EXTENSIONS: [&str; 3] = ["journal", "partial", "snapshot"];
/// The name of a file with such an extension starts with at least this many hex digits.
const CACHE_DIGITS_MIN: usize = 20;

/// The users whose entries a mark covers.
struct Owners {
    of_directory: u32,
    of_mark: u32,
}

impl Owners {
    fn include(&self, uid: u32) -> bool {
        uid == self.of_directory || uid == self.of_mark
    }
}

/// What a daemon uses a directory for.
#[derive(Clone, Copy)]
pub enum Purpose {
    Data,
    State,
    Cache,
}

impl Purpose {
    const ALL: [Purpose; 3] = [Purpose::Data, Purpose::State, Purpose::Cache];

    fn prefix(self) -> &'static str {
        match self {
            Purpose::Data => "keepfs-directory-",
            Purpose::State => "keepfs-state-",
            Purpose::Cache => "keepfs-cache-",
        }
    }

    fn mark_name(self, directory: &Metadata) -> String {
        format!("{}{}", self.prefix(), directory.ino())
    }

    /// Returns whether keepfs uses `name` in such a directory, if only for a temporary file.
    fn uses(self, name: &str) -> bool {
        let (stem, extension) = name.rsplit_once('.').unwrap_or((name, ""));
        let is_name = |known: &&str| match extension {
            atomic_file::EXTENSION => stem.split('.').next() == known.split('.').next(),
            _ => name == *known,
        };
        let is_numbered =
            || stem.bytes().take_while(u8::is_ascii_hexdigit).count() >= CACHE_DIGITS_MIN;

        name.starts_with(self.prefix())
            || match self {
                Purpose::Data => DATA_NAMES.iter().chain(&SERVICE_NAMES).any(is_name),
                Purpose::State => STATE_NAMES.iter().chain(&SERVICE_NAMES).any(is_name),
                Purpose::Cache => {
                    is_name(&"current") || CACHE_EXTENSIONS.contains(&extension) && is_numbered()
                }
            }
    }

    /// Returns whose entries are covered, if `directory` has a mark for this purpose that counts.
    fn owners(self, directory: &Path) -> Option<Owners> {
        let found = directory.metadata().ok().filter(|it| it.mode() & OTHERS_WRITE == 0)?;
        let name = self.mark_name(&found);
        let path = directory.join(&name);
        let mark = path.symlink_metadata().ok().filter(Metadata::is_file)?;

        let counts = mark.len() == 0 && mark.uid() == found.uid()
            || mark.uid() == ROOT && is_mark_of_root(&path, &name);
        counts.then(|| Owners { of_directory: found.uid(), of_mark: mark.uid() })
    }
}

/// Returns whether `path` is a file of root's that holds just `name`. The directory's owner can
/// replace it at any time, so the open file is judged.
fn is_mark_of_root(path: &Path, name: &str) -> bool {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let Ok(mut file) = File::options().read(true).custom_flags(flags).open(path) else {
        return false;
    };

    let fits = |it: Metadata| {
        it.uid() == ROOT && it.mode() & OTHERS_WRITE == 0 && it.len() == name.len() as u64
    };
    let mut content = vec![0; name.len()];
    file.metadata().is_ok_and(fits)
        && file.read_exact(&mut content).is_ok()
        && content == name.as_bytes()
}

/// Marks a directory. A failure, as on a full disk, does not stop the daemon.
pub fn mark(directory: &Path, purpose: Purpose) {
    if let Err(error) = set_mark(directory, purpose) {
        log::warn!("cannot mark {}, so backups may include it: {error}", directory.display());
    }
}

/// Returns whether `path` leads to a directory that a daemon has marked.
pub fn is_marked(path: &Path) -> bool {
    Purpose::ALL.iter().any(|purpose| purpose.owners(path).is_some())
}

/// Returns whether the entry `path` is a daemon's, or would be taken for one if it were created.
/// For most names it makes no system call.
pub fn is_reserved(path: &Path) -> bool {
    is_covered(path, |_| true)
}

/// Like [`is_reserved`], for an entry that would be created with the owner `uid`.
pub fn is_reserved_for(path: &Path, uid: Option<u32>) -> bool {
    is_covered(path, |owners| uid.is_some_and(|uid| owners.include(uid)))
}

fn is_covered(path: &Path, if_missing: impl Fn(&Owners) -> bool) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    let Some((directory, name)) = path.parent().zip(name) else { return false };

    let purposes = Purpose::ALL.into_iter().filter(|purpose| purpose.uses(name));
    purposes.filter_map(|purpose| purpose.owners(directory)).any(|owners| {
        match path.symlink_metadata() {
            Ok(found) => owners.include(found.uid()),
            Err(error) => error.kind() == ErrorKind::NotFound && if_missing(&owners),
        }
    })
}

/// Returns the daemon's entry that `path` is, is in, or would be created in.
pub fn around(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    let resolve = |above: &Path| {
        let rest = path.strip_prefix(above).ok()?;
        Some(PathBuf::from_iter(above.canonicalize().ok()?.components().chain(rest.components())))
    };
    let real = path.ancestors().find_map(resolve)?;

    real.ancestors().chain([&*path]).find(|it| is_reserved(it)).map(Path::to_owned)
}

/// Returns whether `directory` is a daemon's, and has no other files.
pub fn has_nothing_else(directory: &Path) -> bool {
    let is_own =
        |entry: fs::DirEntry| entry.file_name() == "lost+found" || is_reserved(&entry.path());

    is_marked(directory)
        && directory.read_dir().is_ok_and(|mut all| all.all(|entry| entry.is_ok_and(is_own)))
}

/// Also removes the marks that the directory has brought along from another place.
fn set_mark(directory: &Path, purpose: Purpose) -> io::Result<()> {
    let found = directory.metadata()?;
    let own = purpose.mark_name(&found);
    let path = directory.join(&own);
    let user = geteuid().as_raw();
    let is_valid = || purpose.owners(directory).is_some_and(|owners| owners.include(user));

    if !is_valid() {
        let content = if user == ROOT && found.uid() != ROOT { own.as_bytes() } else { &[] };
        let mode = if content.is_empty() { atomic_file::PRIVATE } else { ROOT_MARK_MODE };
        let temporary = path.with_extension(atomic_file::EXTENSION);
        let fill = |file: &mut File| {
            // The umask must not narrow the mode.
            file.set_permissions(Permissions::from_mode(mode))?;
            file.write_all(content)
        };
        atomic_file::stage(temporary, mode, fill)?.commit(&path)?;
    }

    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix(purpose.prefix()));
        if number.is_some_and(|it| it.parse::<u64>().is_ok()) && name != *own {
            fs::remove_file(directory.join(name))?;
        }
    }

    let why = "only its owner may write to it, and the daemon must run as that user or as root";
    if is_valid() { Ok(()) } else { Err(io::Error::other(why)) }
}
