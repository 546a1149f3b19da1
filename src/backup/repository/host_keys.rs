//! Keys that only this host has, for repositories whose strategy says `key = host`.
//!
//! Each is a file in `DATA/backup/keys/` that only its owner can read. It is made durable before
//! the catalog learns of the repository or of a new password, so a crash cannot lose a key in use.

use crate::backup::file_id::FileId;
use crate::backup::io::atomic_write::AtomicWriter;
use crate::backup::model::credentials::{Credentials, hexadecimal};
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;

/// The secrets that open one repository.
#[derive(Clone, Serialize, Deserialize)]
pub struct HostKey {
    /// The format version, currently 1.
    pub version: u32,
    pub repository: FileId,
    /// As in [`Credentials::master_key`].
    #[serde(with = "hexadecimal")]
    pub master_key: Vec<u8>,
    /// The passwords by key file id. Empty if the key was obtained with a recovery key.
    pub passwords: BTreeMap<FileId, String>,
}

impl HostKey {
    /// Splits new credentials into the part for the catalog and the secrets for this host.
    pub fn of(credentials: Credentials) -> (Credentials, HostKey) {
        let Credentials { repository, key_id, password, master_key, .. } = credentials.clone();
        let host_key =
            HostKey { version: 1, repository, master_key, passwords: [(key_id, password)].into() };
        let (password, master_key) = (String::new(), Vec::new());
        (Credentials { version: 2, password, master_key, ..credentials }, host_key)
    }

    /// Returns the catalog's `credentials` with the master key and password filled in.
    pub fn complete(self, credentials: Credentials) -> Credentials {
        let password = self.passwords.get(&credentials.key_id).cloned().unwrap_or_default();
        Credentials { password, master_key: self.master_key, ..credentials }
    }
}

/// The directory of host keys.
pub struct HostKeys {
    directory: PathBuf,
    writer: AtomicWriter,
}

impl HostKeys {
    /// Opens the directory, which is created on first use.
    pub fn open(directory: PathBuf) -> Result<HostKeys, Error> {
        let writer = AtomicWriter::open(directory.join("aside"))?;
        Ok(HostKeys { directory, writer })
    }

    /// Returns a repository's key, or `None` if this host does not have it.
    pub fn read(&self, repository: FileId) -> Result<Option<HostKey>, Error> {
        let path = self.path(repository);
        let json = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(Error::file("read", &path))?,
        };
        let host_key: HostKey = serde_json::from_slice(&json).map_err(|_| {
            let problem =
                "not a valid key file; `keepfs backup key unlock` recreates it".to_owned();
            Error::Damaged { path: path.clone(), problem }
        })?;
        Ok((host_key.repository == repository).then_some(host_key))
    }

    /// Stores a key durably.
    pub fn keep(&self, host_key: &HostKey) -> Result<(), Error> {
        let json = serde_json::to_vec_pretty(host_key).expect("a key is plain data");
        let write = &mut |file: &mut fs::File| file.write_all(&json);
        self.writer.put(&self.path(host_key.repository), None, write).map(drop)
    }

    /// Deletes the key of a repository that the catalog rejected in favor of another.
    pub fn forget(&self, repository: FileId) {
        // A leftover file is harmless: its repository does not exist.
        let _ = fs::remove_file(self.path(repository));
    }

    fn path(&self, repository: FileId) -> PathBuf {
        self.directory.join(repository.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::model::credentials::{KeyFile, KeyFileKind};
    use crate::util::random;

    #[test]
    fn the_tree_holds_no_secret_of_a_host_only_key() {
        let mut credentials = Credentials {
            version: 1,
            repository: FileId::of(b"repository"),
            password: "secret".into(),
            master_key: random::bytes::<64>().unwrap().to_vec(),
            config: vec![1],
            key_id: FileId::of(b"key"),
            key: b"{}".to_vec(),
            others: Vec::new(),
        };
        let ended = KeyFile { id: FileId::of(b"old"), content: Vec::new(), of: KeyFileKind::Ended };
        credentials.others = vec![KeyFile { of: KeyFileKind::Recovery, ..ended.clone() }, ended];
        let key = credentials.master_key.clone();
        let (tree, host_key) = HostKey::of(credentials);
        assert_eq!((&host_key.master_key, &*host_key.passwords[&tree.key_id]), (&key, "secret"));
        let json = String::from_utf8(tree.to_json()).unwrap();
        assert!(!json.contains("secret") && !json.contains(&hexadecimal::digits(&key)), "{json}");
        let back = Credentials::from_json(json.as_bytes()).unwrap();
        assert!(back.are_hosts());
        assert_eq!(back.key_files().count(), 2, "a revoked key file must not count");
    }
}
