//! The keeper: a process that holds a persistent mount's FUSE connection while no daemon runs.
//!
//! A daemon starts one keeper per mount, and shares with it the connection and four files in
//! memory ([`Shared`]). The keeper is idle until the daemon leaves. It then lets requests wait for
//! `op_timeout`, and fails them after that (`process`).
//!
//! The next daemon fetches the descriptors from the keeper's socket ([`Predecessor`]). It starts a
//! keeper of its own and retires the old one, so no process of an old binary remains.
//!
//! The daemon reads requests from a clone of the FUSE descriptor, which the keeper holds too. After
//! a crash, the keeper has the unanswered ones resent. It holds the reads and the waits that the
//! holdings name, and enters closes there. The rest fail, so none is applied twice.
//!
//! The connection, the lookup counts (`mount/journal.rs`), the holders of locks
//! (`mount/holdings/file.rs`) and the cache's zxid (`notes`) are kept current, so they survive a
//! crash. They share the version of the keeper's protocol, which the next release must speak.
//! The rest is saved at SIGTERM, with its own version (`mount/saved.rs`). All of it is in memory,
//! and ends with the boot. The daemon notes the keeper's replies for the root (`root`) in a file
//! that only its own keepers get.

mod notes;
mod predecessor;
pub(crate) mod process;
mod protocol;
mod root;
mod stand_in;

pub(super) use notes::Progress;
pub(crate) use predecessor::{Predecessor, Predecessors};
pub(crate) use protocol::{Contact, MountRequest};
pub(super) use protocol::{Description, Retired, Shared};

use crate::mount::saved::Closes;
use crate::util::short_path::with_short_path;
use protocol::Greeting;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The keeper's subcommand and process name. `pkill keepfs` does not match it.
pub(crate) const NAME: &str = "mount-keeper";
/// The directory of the keepers' sockets, in a daemon's data or state directory.
const DIRECTORY: &str = "mounts";
/// How long a leaving daemon waits for its keeper to invalidate the kernel's attributes.
const INVALIDATION_TIMEOUT: Duration = Duration::from_millis(100);

/// Returns whether the daemon with the directory `state` has a keeper for the filesystem `device`.
pub(crate) fn exists(state: &Path, device: &str) -> io::Result<bool> {
    state.join(DIRECTORY).join(device).try_exists()
}

/// A daemon's handle on its keeper. The keeper runs on if this is dropped.
pub(super) struct Keeper {
    process: Child,
    /// Its end tells the keeper that the daemon has left.
    link: UnixStream,
    socket: PathBuf,
}

impl Keeper {
    /// Starts a keeper. Its socket in the directory `state` replaces that of the previous one.
    /// `requests` is the descriptor from which this daemon reads. The keeper passes neither that
    /// nor `root_note` to a successor.
    pub fn start(
        state: &Path,
        mount: &Description,
        shared: &Shared,
        requests: &File,
        root_note: &File,
    ) -> io::Result<Keeper> {
        let directory = std::path::absolute(state.join(DIRECTORY))?;
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;

        let socket = directory.join(&mount.device);
        let temporary = socket.with_extension("new");
        let _ = fs::remove_file(&temporary);
        let listener = with_short_path(&temporary, |short| UnixListener::bind(short))?;
        fs::set_permissions(&temporary, Permissions::from_mode(0o600))?;

        let (link, remote) = UnixStream::pair()?;
        protocol::send_files(&link, &[requests, root_note])?;
        Greeting { mount: mount.clone(), daemon: std::process::id(), patience_left: None }
            .send(&link, shared)?;

        let process = Command::new("/proc/self/exe")
            .arg0("keepfs")
            .arg(NAME)
            .arg(&socket)
            .current_dir("/")
            .env_clear()
            .stdin(OwnedFd::from(remote))
            .stdout(OwnedFd::from(listener))
            .stderr(Stdio::null())
            .spawn()?;
        fs::rename(&temporary, &socket)?;
        shared.holdings.update_header(|header| header.keeper = Some(process.id()));
        Ok(Keeper { process, link, socket })
    }

    pub fn has_exited(&mut self) -> bool {
        !matches!(self.process.try_wait(), Ok(None))
    }

    /// Returns whether a successor would find the keeper. May block on the disk.
    pub fn is_reachable(&mut self) -> bool {
        !self.has_exited() && self.socket.exists()
    }

    /// Leaves the mount to the keeper.
    pub fn leave(mut self, closes: &Closes) {
        let closes =
            bincode::encode_to_vec(closes, bincode::config::standard()).unwrap_or_default();
        let _ = self.link.write_all(&closes);
        let _ = self.link.shutdown(Shutdown::Write);

        let _ = self.link.set_read_timeout(Some(INVALIDATION_TIMEOUT));
        let _ = self.link.read_exact(&mut [0]);
    }

    /// Ends the keeper, so that the connection ends with this process.
    pub fn stop(mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();

        // A later mount may have got the same device number, and so the same socket.
        if with_short_path(&self.socket, |short| UnixStream::connect(short)).is_err() {
            let _ = fs::remove_file(&self.socket);
        }
    }
}
