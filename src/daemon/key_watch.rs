//! Reloads the cluster key when its file changes, so that a rotation needs no restart. Any other
//! key is refused, as [`crate::node::key_file`] explains.

use crate::backup::catalog::vault::Vault;
use crate::cluster::Cluster;
use crate::cluster::health::WrongKeyFile;
use crate::node::Node;
use crate::node::key_file::SAVED_KEY_FILE;
use crate::peers::identity::Keyring;
use crate::tree::Ino;
use crate::util::atomic_file;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Detects changes of the key file by polling its metadata.
pub struct KeyWatch {
    node: Node,
    version: Option<FileVersion>,
    /// The saved key as the last examination left it.
    saved_version: Option<FileVersion>,
    problem: Option<WrongKeyFile>,
}

/// Device, inode, and change time (seconds, nanoseconds) of a file.
type FileVersion = (u64, u64, i64, i64);

impl KeyWatch {
    /// Examines the file at once, because it may have been replaced while the replica started.
    pub fn new(node: &Node) -> KeyWatch {
        let version = file_version(&node.key_file());
        let mut watch =
            KeyWatch { node: node.clone(), version, saved_version: None, problem: None };

        watch.examine();
        watch
    }

    /// Examines the file if it has changed. Returns a warning while it lacks the cluster's key.
    pub fn poll(&mut self) -> Option<WrongKeyFile> {
        let version = file_version(&self.node.key_file());
        let has_copy_changed =
            self.problem.is_some() && file_version(&self.saved()) != self.saved_version;
        if version != self.version || has_copy_changed {
            self.version = version;
            self.examine();
        }

        if self.opens_backups(&self.node.bulk().keyring()) == Some(false) {
            let reason = "the replica has started with a key that does not open the backups; put \
                          the cluster's key back";
            return Some(self.warning(reason.into()));
        }
        self.problem.clone()
    }

    fn saved(&self) -> PathBuf {
        self.node.data().join(SAVED_KEY_FILE)
    }

    fn examine(&mut self) {
        let saved = self.saved();
        let Err(reason) = self.reload() else {
            self.problem = None;
            // A copy that cannot be read may still hold the only right key.
            if Keyring::read(&saved).is_ok() {
                let _ = fs::remove_file(saved);
            }
            return;
        };

        // A key that was taken off the disk is not put back on it. Nor is a wrong one saved: the
        // next start would prefer it to the right one.
        let in_use = self.node.bulk().keyring();
        let is_right = self.opens_backups(&in_use);
        if self.version.is_some()
            && is_right != Some(false)
            && let Err(error) = atomic_file::replace(&saved, in_use.to_text().as_bytes())
        {
            log::warn!("cannot save the key in use as {}: {error}", saved.display());
        }
        self.saved_version = file_version(&saved);

        let copy = saved.display();
        let problem = self.warning(if Keyring::read(&saved).is_err() {
            format!("{reason}; the replica keeps its key only until it stops")
        } else if is_right == Some(true) {
            format!("{reason}; the replica keeps its key: copy {copy} over the file")
        } else {
            format!(
                "{reason}; the replica keeps its key. If the file was overwritten by mistake, \
                 copy {copy} over it. If it holds the cluster's key, stop the replica, remove \
                 that copy, and start it"
            )
        });
        log::warn!("{problem}");
        self.problem = Some(problem);
    }

    fn warning(&self, reason: String) -> WrongKeyFile {
        let path = self.node.key_file().display().to_string();
        WrongKeyFile { host: self.node.name().to_owned(), path, reason }
    }

    /// Puts the file's keyring to use, or returns the reason not to.
    fn reload(&self) -> Result<(), String> {
        let keyring = Keyring::read(&self.node.key_file()).map_err(|error| error.to_string())?;
        let in_use = self.node.bulk().keyring();
        if keyring == in_use {
            return Ok(());
        }
        if !keyring.continues(&in_use) && !self.corrects_wrong_start(&keyring, &in_use) {
            return Err("it holds a key that `keepfs key rotate` did not make".into());
        }

        self.node.set_keyring(keyring).map_err(|error| error.to_string())?;
        log::info!("the key file has changed; reloaded it");
        Ok(())
    }

    /// Returns whether nothing depends on the key in use: there is no cluster yet, or `keyring` is
    /// the one that opens the backups.
    fn corrects_wrong_start(&self, keyring: &Keyring, in_use: &Keyring) -> bool {
        match self.opens_backups(in_use) {
            None => self.node.is_founding(),
            Some(is_right) => !is_right && self.opens_backups(keyring) == Some(true),
        }
    }

    /// Returns `None` before the first backup.
    fn opens_backups(&self, keyring: &Keyring) -> Option<bool> {
        let sealed = self.node.tree().sealed(Ino::BACKUP)?.to_vec();
        let keyring = keyring.clone();

        let vault = Vault::new(Arc::new(self.node.clone()), move || keyring.clone());
        Some(vault.open_key(&sealed).is_some())
    }
}

fn file_version(path: &Path) -> Option<FileVersion> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.dev(), metadata.ino(), metadata.ctime(), metadata.ctime_nsec()))
}
