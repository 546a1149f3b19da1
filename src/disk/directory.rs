//! The data directory: its lock, its layout, and the checks made when it is opened.

use super::boot_ids::{self, BootIds};
use super::file_lock::FileLock;
use super::identity::Identity;
use super::snapshots::{self, SnapshotFile, Snapshots};
use super::{fingerprint, permissions, replacement, seed};
use crate::error::Error;
use crate::replica::SnapshotMark;
use crate::tree::{Incarnation, Tree};
use crate::util::{atomic_file, fsync, threads};
use rustix::fs::FlockOperation;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

/// Names allowed in a directory without an identity: leftovers of an interrupted or rejected first
/// start, files that other commands put there, and the `lost+found` of a dedicated disk.
const ALLOWED_WITHOUT_IDENTITY: [&str; 13] = [
    "lock",
    "log",
    "snapshots",
    "backup",
    "identity",
    "console.url",
    "pid",
    "port",
    "key",
    "new-key",
    "run",
    "keepfs.log",
    "lost+found",
];

/// A data directory, locked by this process until it is dropped.
pub struct DataDirectory {
    path: PathBuf,
    lock: FileLock,
    is_unlocked: AtomicBool,
}

impl DataDirectory {
    /// Creates the directory if it is missing, locks it, restricts its permissions, and completes
    /// an interrupted migration. Its identity and the names in it are durable on return.
    ///
    /// # Errors
    /// [`Error::DataDirectory`] if another process holds the lock, or the directory holds unrelated
    /// files.
    pub fn open(path: &Path) -> Result<DataDirectory, Error> {
        let directory = DataDirectory::open_unsynced(path)?;
        directory.sync_inherited()?;
        Ok(directory)
    }

    /// Like [`DataDirectory::open`], but the caller must call [`DataDirectory::sync_inherited`]
    /// before it relies on the identity or on a name.
    pub(crate) fn open_unsynced(path: &Path) -> Result<DataDirectory, Error> {
        permissions::create_directory(path)?;
        reject_foreign(path)?;
        let lock = lock(path)?;
        permissions::restrict_tree(path)?;
        for part in ["log", "snapshots", "backup"] {
            permissions::create_directory(&path.join(part))?;
        }

        // What these two leave is deleted because the identity exists.
        if seed::exists(path) || replacement::is_staged(path) {
            sync_inherited(path).map_err(Error::file("sync", path))?;
        }
        replacement::complete(path)?;
        Ok(DataDirectory { path: path.to_path_buf(), lock, is_unlocked: AtomicBool::new(false) })
    }

    /// Makes the identity durable, and the names in and above the directory.
    pub(crate) fn sync_inherited(&self) -> Result<(), Error> {
        sync_inherited(&self.path).map_err(Error::file("sync", &self.path))
    }

    /// Releases the lock before the drop. All writers must have ended.
    pub(crate) fn unlock(&self) -> Result<(), Error> {
        self.is_unlocked.store(true, Ordering::Release);
        self.lock.release().map_err(Error::file("unlock", &self.path))
    }

    /// Replaces the identity, log and snapshots of an older format. After a crash, either the old
    /// state is intact or the next [`DataDirectory::open`] completes the replacement.
    pub(crate) fn replace_state(
        &self,
        identity: &Identity,
        mark: &SnapshotMark,
        tree: &Tree,
    ) -> Result<(), Error> {
        replacement::replace(&self.path, identity, mark, tree)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of the Raft log's directory.
    pub fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Opens the snapshot store, removes partial snapshots, and makes the others durable.
    pub fn snapshots(&self) -> Result<Snapshots, Error> {
        let path = self.path.join("snapshots");
        let snapshots = Snapshots::open(path.clone())?;

        snapshots.sync().map_err(Error::file("sync", path))?;
        Ok(snapshots)
    }

    /// Checks that `path` is a data directory or could become one. Changes nothing.
    pub fn check(path: &Path) -> Result<(), Error> {
        if path.exists() { reject_foreign(path) } else { Ok(()) }
    }

    /// Reads the identity without taking the lock. Returns `None` if there is none.
    pub fn identity_in(path: &Path) -> Result<Option<Identity>, Error> {
        Identity::read(&path.join("identity"))
    }

    /// Lists the snapshots, newest first, without taking the lock.
    pub fn snapshots_in(path: &Path) -> Result<Vec<SnapshotFile>, Error> {
        let snapshots = path.join("snapshots");
        snapshots::list(&snapshots).map_err(Error::file("list", snapshots))
    }

    /// Returns the pid of the process that holds the lock, or `None` if the directory is not in
    /// use.
    pub fn user_of(path: &Path) -> Result<Option<String>, Error> {
        let path = path.join("lock");
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            other => other.map_err(Error::file("open", &path))?,
        };

        if FileLock::take(file, FlockOperation::NonBlockingLockShared).is_ok() {
            return Ok(None);
        }
        let holder = fs::read_to_string(&path).map_err(Error::file("read", &path))?;
        Ok(Some(holder.trim().to_owned()))
    }

    /// Fails like [`DataDirectory::open`] if another process holds the lock, but changes nothing.
    pub(crate) fn check_unused(path: &Path) -> Result<(), Error> {
        match DataDirectory::user_of(path)? {
            Some(holder) => Err(in_use(path, &holder)),
            None => Ok(()),
        }
    }

    /// Reads the identity. Returns `None` for a new directory, and fails if there is a log without
    /// an identity.
    pub fn identity(&self) -> Result<Option<Identity>, Error> {
        DataDirectory::checked_identity_in(&self.path)
    }

    /// Like [`DataDirectory::identity`], without taking the lock.
    pub(crate) fn checked_identity_in(path: &Path) -> Result<Option<Identity>, Error> {
        let identity = DataDirectory::identity_in(path)?;
        let has_log = || fs::read_dir(path.join("log")).is_ok_and(|mut all| all.next().is_some());

        if identity.is_none() && has_log() {
            return Err(Error::DataDirectory {
                path: path.to_owned(),
                problem: format!(
                    "has a log but no `identity` file; restore that file if you can. {}",
                    super::REPLACEMENT_ADVICE
                ),
            });
        }
        Ok(identity)
    }

    /// Replaces the identity, atomically and durably.
    pub fn write_identity(&self, identity: &Identity) -> Result<(), Error> {
        // A handshake with a peer can outlast the node.
        if self.is_unlocked.load(Ordering::Acquire) {
            let problem = "its replica has stopped".into();
            return Err(Error::DataDirectory { path: self.path.clone(), problem });
        }
        identity.write(&self.path.join("identity"))
    }

    /// Generates a random incarnation for a new identity.
    pub fn new_incarnation() -> Result<Incarnation, Error> {
        boot_ids::random()
    }

    /// Durably records a new boot id. Must be called before the replica contacts any peer.
    pub fn note_start(&self) -> Result<BootIds, Error> {
        BootIds::record(&self.path.join("starts"))
    }

    /// Returns whether the fingerprint no longer matches. The directory was then moved or copied,
    /// and may lack votes and entries that its replica has acknowledged.
    pub fn is_displaced(&self) -> Result<bool, Error> {
        let path = self.fingerprint_path();
        Ok(!fingerprint::is_valid(&path).map_err(Error::file("check", &path))?)
    }

    /// Durably writes a new fingerprint, which declares the directory up to date in this location.
    pub fn settle(&self) -> Result<(), Error> {
        let path = self.fingerprint_path();
        fingerprint::write(&path).map_err(Error::file("write", &path))
    }

    fn fingerprint_path(&self) -> PathBuf {
        self.path.join("place")
    }

    /// Deletes the Raft log, including its votes and acknowledged entries.
    pub fn clear_log(&self) -> Result<(), Error> {
        let log = self.log();
        fs::remove_dir_all(&log).map_err(Error::file("remove", &log))?;
        permissions::create_directory(&log)
    }
}

/// Syncs what an earlier process may have written or renamed without a sync. Peers remember the
/// identity, and a seed is deleted because it exists.
fn sync_inherited(directory: &Path) -> io::Result<()> {
    let identity = directory.join("identity");
    let mut own = vec![directory.to_owned()];
    own.extend(identity.exists().then_some(identity));
    let names = fsync::names_leading_to(directory)?;

    let (own, names) = threads::both(
        "sync",
        || fsync::at_once(&own, &|path| fsync::sync_file(path)),
        || fsync::at_once(&names, &|name| fsync::sync_name(name)),
    );
    own.and(names)
}

/// Rejects a directory that has no identity and holds unrelated files, whose permissions keepfs
/// must not change.
fn reject_foreign(directory: &Path) -> Result<(), Error> {
    if directory.join("identity").exists() || seed::exists(directory) {
        return Ok(());
    }
    if directory.join(seed::STAGING).exists() {
        let problem = match directory.join("backup").exists() {
            true => "holds an unfinished recovery; run `keepfs recover --from` again".into(),
            false => "holds an unfinished import; run `keepfs zookeeper import` again".into(),
        };
        return Err(Error::DataDirectory { path: directory.to_path_buf(), problem });
    }
    for entry in fs::read_dir(directory).map_err(Error::file("list", directory))? {
        let name = entry.map_err(Error::file("list", directory))?.file_name();
        if !is_allowed_without_identity(&name.to_string_lossy()) {
            return Err(Error::DataDirectory {
                path: directory.to_path_buf(),
                problem: format!(
                    "holds unrelated files ({}); give keepfs a directory of its own",
                    name.to_string_lossy()
                ),
            });
        }
    }
    Ok(())
}

/// Returns whether keepfs writes this name, or has left it as a temporary file in a crash.
fn is_allowed_without_identity(name: &str) -> bool {
    let is_temporary = name.rsplit('.').next() == Some(atomic_file::EXTENSION);
    let has_stem_of = |known: &str| name.split('.').next() == known.split('.').next();

    ALLOWED_WITHOUT_IDENTITY
        .iter()
        .any(|known| name == *known || is_temporary && has_stem_of(known))
}

/// Takes the directory's lock and writes this process's pid to the lock file.
fn lock(directory: &Path) -> Result<FileLock, Error> {
    let path = directory.join("lock");
    let file = permissions::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(Error::file("open", &path))?;

    let lock = match FileLock::take(file, FlockOperation::NonBlockingLockExclusive) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            let holder = fs::read_to_string(&path).unwrap_or_default();
            return Err(in_use(directory, holder.trim()));
        }
        other => other.map_err(Error::file("lock", &path))?,
    };

    let mut file = lock.file();
    let written = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    written.map_err(Error::file("write", &path))?;
    Ok(lock)
}

fn in_use(directory: &Path, holder: &str) -> Error {
    let problem = format!(
        "in use by process {holder}; stop it first, or give this one a directory of its own"
    );
    Error::DataDirectory { path: directory.to_path_buf(), problem }
}
