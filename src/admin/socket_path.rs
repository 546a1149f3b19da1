//! Locates, binds and connects to admin sockets, including those whose path is too long for a
//! socket address.

use crate::config::{Config, Flags};
use crate::error::Error;
use crate::util::short_path::with_short_path;
use rustix::process::geteuid;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

/// The default run directory of root's daemons.
pub const ROOT_RUN_DIRECTORY: &str = "/run/keepfs";

/// Returns the default run directory: `/run/keepfs` for root, else `$XDG_RUNTIME_DIR/keepfs`.
/// Returns `None` if that variable is unset or empty.
pub fn default_run_directory() -> Option<PathBuf> {
    if geteuid().is_root() {
        return Some(PathBuf::from(ROOT_RUN_DIRECTORY));
    }
    let runtime_dir = std::env::var_os("XDG_RUNTIME_DIR").filter(|own| !own.is_empty())?;
    Some(Path::new(&runtime_dir).join("keepfs"))
}

/// Returns the directories to search for sockets: the `run` setting, then the default.
pub fn run_directories() -> Vec<PathBuf> {
    let configured = Config::of_process(None, Flags::default()).ok().and_then(|config| config.run);
    configured.into_iter().chain(default_run_directory()).collect()
}

/// Returns the files in the run directory that have this extension.
pub fn files_in(run: &Path, extension: &str) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(run) else { return Vec::new() };
    let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
    paths.filter(|path| path.extension().is_some_and(|end| end == extension)).collect()
}

/// Creates the run directory if it is missing. It is world-readable, because the daemon authorizes
/// each connection itself.
pub fn create_run_directory(run: &Path) -> Result<(), Error> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(run)
        .map_err(Error::file("create", run))
}

/// Binds `path`, replacing a stale socket. Fails with `AddrInUse` if a daemon is listening there.
pub fn bind(path: &Path) -> io::Result<UnixListener> {
    match with_short_path(path, |short| UnixListener::bind(short)) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && !is_alive(path) => {
            fs::remove_file(path)?;
            with_short_path(path, |short| UnixListener::bind(short))
        }
        other => other,
    }
}

pub fn connect(path: &Path) -> io::Result<UnixStream> {
    with_short_path(path, |short| UnixStream::connect(short))
}

/// Returns whether a daemon is listening on `path`.
pub fn is_alive(path: &Path) -> bool {
    connect(path).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binds_long_paths_and_replaces_stale_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("d".repeat(200));
        create_run_directory(&deep).unwrap();
        let path = deep.join("a.sock");
        let listener = bind(&path).unwrap();
        assert!(is_alive(&path));
        assert_eq!(bind(&path).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        let link = dir.path().join("control");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert!(is_alive(&link));
        rustix::net::shutdown(listener, rustix::net::Shutdown::Both).unwrap();
        assert!(!is_alive(&path));
        let _again = bind(&path).unwrap();
        assert!(is_alive(&path));
    }
}
