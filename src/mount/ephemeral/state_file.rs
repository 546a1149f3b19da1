//! The file from which a daemon reregisters entries if its predecessor has handed nothing over.

use super::saved::SavedEphemerals;
use crate::mount::MountConfig;
use crate::procfs;
use crate::util::atomic_file;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use xxhash_rust::xxh3::xxh3_64;

/// The version of the format, which includes that of [`SavedEphemerals`].
const VERSION: u32 = 1;

/// The file `registered/MOUNT` in the daemon's state directory.
pub(super) struct StateFile {
    path: PathBuf,
    /// The first line: the version, and the scope in which the file's pids are valid.
    header: String,
}

impl StateFile {
    /// Returns `None` if the mount has no state directory, or reboots cannot be detected.
    pub fn of(config: &MountConfig) -> Option<StateFile> {
        let directory = config.roll.as_ref()?.sibling("registered");
        let mountpoint: PathBuf = config.mountpoint.components().collect();
        let mount = xxh3_64(mountpoint.as_os_str().as_encoded_bytes());

        let header = format!("{VERSION} {}\n", procfs::pid_scope()?);
        Some(StateFile { path: directory.join(format!("{mount:016x}")), header })
    }

    /// Returns the stored bindings, or `None` if there are none that can be used.
    pub fn load(&self) -> Option<SavedEphemerals> {
        match fs::read(&self.path).and_then(|bytes| self.decode(&bytes)) {
            Ok(saved) => return Some(saved),
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            Err(error) => log::info!("reregistering nothing from {}: {error}", self.path.display()),
        }

        let _ = fs::remove_file(&self.path);
        None
    }

    fn decode(&self, bytes: &[u8]) -> io::Result<SavedEphemerals> {
        let rest = bytes
            .strip_prefix(self.header.as_bytes())
            .ok_or_else(|| io::Error::other("it is of another boot, pid namespace or version"))?;
        let (_, body) = rest
            .split_first_chunk::<8>()
            .filter(|(checksum, body)| u64::from_le_bytes(**checksum) == xxh3_64(body))
            .ok_or_else(|| io::Error::other("it is damaged"))?;

        let decoded = bincode::decode_from_slice(body, bincode::config::standard());
        decoded.map(|(saved, _)| saved).map_err(io::Error::other)
    }

    /// Replaces the stored bindings. Blocks on the disk.
    pub fn store(&self, saved: &SavedEphemerals) {
        if !saved.is_empty() {
            let Err(error) = self.write(saved) else { return };
            log::warn!(
                "cannot write {}: {error}; no entry is reregistered if this daemon crashes",
                self.path.display()
            );
        }

        // An outdated file would bring back entries that were removed.
        let _ = fs::remove_file(&self.path);
    }

    fn write(&self, saved: &SavedEphemerals) -> io::Result<()> {
        let body =
            bincode::encode_to_vec(saved, bincode::config::standard()).map_err(io::Error::other)?;
        let bytes = [self.header.as_bytes(), &xxh3_64(&body).to_le_bytes(), &body].concat();

        let directory = self.path.parent().expect("the file is in `registered`");
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;

        atomic_file::replace(&self.path, &bytes)
    }
}
