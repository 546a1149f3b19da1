//! Reads through a mount that fail, instead of waiting, once its host is offline.

use crate::admin::find_mount;
use crate::cluster::Status;
use crate::procfs::mountinfo;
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

/// Returns whether a read of `path` waits now. Backups are read offline too, and may take long.
fn holds_reads(path: &Path) -> bool {
    let Some(mount) = mountinfo::containing(path) else { return false };
    let in_tree = mount.root.join(path.strip_prefix(&mount.point).unwrap_or(path));
    let is_offline = |status: Status| status.host.offline_mounts.iter().any(|it| it.holds_reads);

    !in_tree.starts_with("/backup") && find_mount::status(&mount.point).is_ok_and(is_offline)
}
