//! Reads through a mount that fail, instead of waiting, once its host is offline.

use crate::admin::find_mount;
use crate::util::threads;
use crossbeam_channel::{RecvTimeoutError, bounded};
use std::io;
use std::path::Path;
use std::time::Duration;

/// How long a read runs before the mount's status is asked, and between two such questions.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the result of `read`, which reads the file at the resolved `path`. If that waits for an
/// offline host, it is left to its thread.
pub(super) fn unless_offline<T: Send + 'static>(
    path: &Path,
    read: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = bounded(1);
    threads::detach("read", move || drop(sender.send(read()))).map_err(io::Error::other)?;

    loop {
        match receiver.recv_timeout(POLL_INTERVAL) {
            Err(RecvTimeoutError::Timeout) if holds_reads(path) => {
                let why = "this host is offline, and its copy may be old; see `keepfs status`";
                return Err(io::Error::new(io::ErrorKind::HostUnreachable, why));
            }
            Err(RecvTimeoutError::Timeout) => {}
            result => return result.map_err(io::Error::other)?,
        }
    }
}

/// Like [`std::fs::read`], under [`unless_offline`].
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    let file = path.to_owned();
    unless_offline(path, move || std::fs::read(file))
}

fn holds_reads(path: &Path) -> bool {
    let status = find_mount::containing(path).and_then(|mount| find_mount::status(&mount).ok());
    status.is_some_and(|status| status.host.offline_mounts.iter().any(|it| it.holds_reads))
}
