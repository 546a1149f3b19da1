//! Lets commands find a daemon that has neither a mount nor an admin socket yet.
//!
//! Such a daemon keeps a locked file in the run directory. The lock ends with the process, so the
//! file of a killed daemon means nothing, and the next start replaces it.

use super::{find_mount, socket_path};
use crate::disk::permissions;
use crate::util::escape;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::xxh3_64;

const EXTENSION: &str = "starting";
/// The size limit of such a file, which has two paths.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// A daemon that runs, but does not serve yet.
#[derive(Serialize, Deserialize)]
pub(crate) struct StartingDaemon {
    pid: u32,
    name: String,
    is_observer: bool,
    /// The data or state directory.
    directory: PathBuf,
    mount: Option<PathBuf>,
}

/// Shows this process as a [`StartingDaemon`] until it is dropped.
pub(crate) struct StartNotice {
    path: PathBuf,
    _lock: File,
}

impl StartingDaemon {
    pub fn replica(name: String, data: &Path, mount: Option<&Path>) -> StartingDaemon {
        StartingDaemon {
            pid: std::process::id(),
            name,
            is_observer: false,
            directory: absolute(data),
            mount: mount.map(absolute),
        }
    }

    pub fn observer(name: String, state: &Path, mount: &Path) -> StartingDaemon {
        StartingDaemon { is_observer: true, ..StartingDaemon::replica(name, state, Some(mount)) }
    }

    /// Returns `None` if this user has no usable run directory. The daemon starts nevertheless.
    pub fn publish(&self, run: Option<&Path>) -> Option<StartNotice> {
        let run = run.map(Path::to_owned).or_else(socket_path::default_run_directory)?;
        socket_path::create_run_directory(&run).ok()?;

        let id = xxh3_64(self.directory.as_os_str().as_bytes());
        let path = absolute(&run).join(format!("{id:016x}.{EXTENSION}"));
        Some(StartNotice { _lock: self.write_locked(&path).ok()?, path })
    }

    /// The file is new, and private until it is locked, so that no other user can take the lock.
    fn write_locked(&self, path: &Path) -> io::Result<File> {
        let _ = fs::remove_file(path);
        let file = permissions::options().write(true).create_new(true).open(path)?;
        file.try_lock()?;

        serde_json::to_writer(&file, self)?;
        file.set_permissions(Permissions::from_mode(0o644))?;
        Ok(file)
    }

    /// Returns any starting daemon of this user or of root.
    pub fn any() -> Option<StartingDaemon> {
        StartingDaemon::all().next()
    }

    /// Returns the one for which `at` is the name, the directory or the mount point.
    pub fn named(at: &Path) -> Option<StartingDaemon> {
        StartingDaemon::all().find(|daemon| {
            let mut paths = daemon.mount.iter().chain([&daemon.directory]);
            at == Path::new(&daemon.name) || paths.any(|path| *path == absolute(at))
        })
    }

    fn all() -> impl Iterator<Item = StartingDaemon> {
        let runs = socket_path::run_directories().into_iter();
        runs.chain([socket_path::ROOT_RUN_DIRECTORY.into()])
            .flat_map(|run| socket_path::files_in(&run, EXTENSION))
            .filter_map(|path| StartingDaemon::read(&path))
    }

    fn read(path: &Path) -> Option<StartingDaemon> {
        let file = File::open(path).ok()?;
        let is_running = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));

        is_running.then(|| serde_json::from_reader(file.take(FILE_BYTES_MAX)).ok())?
    }
}

impl fmt::Display for StartingDaemon {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = escape::line(&self.name);
        let pid = self.pid;

        match self.mount.as_deref().filter(|_| self.is_observer) {
            Some(mount) => write!(
                f,
                "observer {name} runs as process {pid}, and waits for the replicas before it \
                 mounts {}; check that they run, and that this host reaches them",
                escape::argument(mount)
            ),
            None => write!(
                f,
                "replica {name} runs as process {pid}, and is still starting; wait, or read its log"
            ),
        }
    }
}

impl Drop for StartNotice {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

fn absolute(path: &Path) -> PathBuf {
    let path = find_mount::absolute(path).or_else(|_| std::path::absolute(path));
    path.unwrap_or_default()
}
