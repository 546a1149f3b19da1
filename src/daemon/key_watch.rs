//! Reloads the cluster key when its file changes, so that a rotation needs no restart.

use crate::node::Node;
use crate::peers::identity::Keyring;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Detects changes of the key file by polling its metadata.
pub struct KeyWatch {
    path: PathBuf,
    version: Option<FileVersion>,
}

/// Device, inode, and change time (seconds, nanoseconds) of a file.
type FileVersion = (u64, u64, i64, i64);

impl KeyWatch {
    /// Watches `path`. A file that no longer holds `in_use` counts as changed: it was replaced
    /// while the replica started.
    pub fn new(path: PathBuf, in_use: &Keyring) -> KeyWatch {
        let is_loaded = |_: &FileVersion| Keyring::read(&path).is_ok_and(|key| key == *in_use);
        KeyWatch { version: file_version(&path).filter(is_loaded), path }
    }

    /// Returns whether the file exists and has changed since the last call.
    fn take_change(&mut self) -> bool {
        let previous = std::mem::replace(&mut self.version, file_version(&self.path));
        self.version.is_some() && self.version != previous
    }

    /// Reloads the key if the file has changed. A missing or invalid file leaves the current key in
    /// use.
    pub fn poll(&mut self, node: &Node) {
        if self.take_change() {
            match node.read_key_again() {
                Ok(()) => log::info!("the key file has changed; reloaded it"),
                Err(error) => {
                    log::warn!(
                        "the key file has changed but cannot be loaded; keeping the old key: \
                         {error}"
                    )
                }
            }
        }
    }
}

fn file_version(path: &Path) -> Option<FileVersion> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.dev(), metadata.ino(), metadata.ctime(), metadata.ctime_nsec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::permissions::replace_file;
    use crate::peers::identity::Secret;

    #[test]
    fn a_file_that_was_replaced_during_the_start_is_reloaded_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        replace_file(&path, Secret::generate().unwrap().to_text().as_bytes()).unwrap();
        let in_use = Keyring::read(&path).unwrap();
        assert!(!KeyWatch::new(path.clone(), &in_use).take_change());

        let next = Keyring::read(&path).unwrap().begin().unwrap();
        replace_file(&path, next.to_text().as_bytes()).unwrap();
        let mut watch = KeyWatch::new(path, &in_use);
        assert!(watch.take_change());
        assert!(!watch.take_change());
    }
}
