//! A repository's credentials: its restic config, master key, password and key files.
//!
//! The first writer for a node creates them; the log order decides between concurrent writers. They
//! are stored encrypted with the node's directory in the tree, where users cannot read, change or
//! remove them. Every replica writes `config` and `keys/*` from them.
//!
//! The restic format is always encrypted, so a copy of the repository's files is useless without
//! the tree and the cluster secret.
//!
//! With `key = host`, the tree's credentials lack the password and master key. Only the node's own
//! host has those, as a `HostKey`.

use crate::backup::file_id::FileId;
use crate::error::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

const MASTER_KEY_BYTES: usize = 64;

/// A repository's identity and keys. Every version reads this format: add fields, never change
/// them.
#[derive(Clone, Serialize, Deserialize)]
pub struct Credentials {
    /// The format version: 1 includes the password and master key, 2 omits them.
    pub version: u32,
    /// The repository's id, which is also in its config.
    pub repository: FileId,
    /// The password that `restic -r DIRECTORY` asks for.
    pub password: String,
    /// The decrypted master key: the encryption key (32 bytes), then the MAC's `k` and `r` (16
    /// bytes each). Storing it avoids running scrypt on every open.
    #[serde(with = "hexadecimal")]
    pub master_key: Vec<u8>,
    /// The content of the `config` file, encrypted.
    #[serde(with = "hexadecimal")]
    pub config: Vec<u8>,
    /// The id of the current password's key file, `keys/KEY_ID`.
    pub key_id: FileId,
    /// The content of that key file.
    #[serde(with = "hexadecimal")]
    pub key: Vec<u8>,
    /// All other key files, including revoked ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<KeyFile>,
}

/// A restic key file: the master key, encrypted with a password or recovery key.
#[derive(Clone, Serialize, Deserialize)]
pub struct KeyFile {
    pub id: FileId,
    /// The file's content; empty once the key file is revoked.
    #[serde(with = "hexadecimal")]
    pub content: Vec<u8>,
    pub of: KeyFileKind,
}

/// The purpose of a key file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyFileKind {
    /// The key file of a recovery key.
    Recovery,
    /// The key file of a previous password. It is kept until every holder has the new one.
    Former,
    /// A revoked key file. Replicas delete it after the grace period.
    Ended,
}

impl Credentials {
    /// Returns whether only the node's own host has the master key (`key = host`).
    pub fn are_hosts(&self) -> bool {
        self.version == 2
    }

    /// Returns the id and content of every key file that is not revoked.
    pub fn key_files(&self) -> impl Iterator<Item = (FileId, &[u8])> {
        let others = self.others.iter().filter(|file| file.of != KeyFileKind::Ended);
        let others = others.map(|file| (file.id, &*file.content));
        [(self.key_id, &*self.key)].into_iter().chain(others)
    }

    /// Returns whether these are a later version of `other`, after a new password or recovery key.
    pub(crate) fn supersedes(&self, other: &Credentials) -> bool {
        let progress = |it: &Credentials| {
            let revoked = it.others.iter().filter(|file| file.of == KeyFileKind::Ended);
            (it.others.len(), revoked.count())
        };
        match self.key_id == other.key_id {
            true => progress(self) > progress(other),
            false => self.others.iter().any(|file| file.id == other.key_id),
        }
    }

    pub fn to_json(&self) -> Vec<u8> {
        let mut json = serde_json::to_vec_pretty(self).expect("credentials are plain data");
        json.push(b'\n');
        json
    }

    pub fn from_json(json: &[u8]) -> Result<Credentials, Error> {
        let credentials: Credentials = serde_json::from_slice(json).map_err(|error| {
            Error::Backup(format!("cannot parse the repository's credentials: {error}"))
        })?;
        match credentials.version {
            1 if credentials.master_key.len() == MASTER_KEY_BYTES => Ok(credentials),
            2 if credentials.master_key.is_empty() => Ok(credentials),
            1 | 2 => Err(Error::Backup(
                "the credentials contain a master key of the wrong length".into(),
            )),
            newer => Err(Error::Backup(format!(
                "the credentials have version {newer}, but this keepfs supports only 1 and 2: \
                 upgrade it"
            ))),
        }
    }
}

/// Serde adapter that encodes bytes as a hexadecimal string.
pub mod hexadecimal {
    use super::*;

    pub fn digits(bytes: &[u8]) -> String {
        hex::encode(bytes)
    }

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&digits(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        hex::decode(String::deserialize(deserializer)?)
            .map_err(|_| serde::de::Error::custom("not pairs of hexadecimal digits"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::random;

    #[test]
    fn credentials_are_read_back_and_a_newer_version_is_refused() {
        let credentials = Credentials {
            version: 1,
            repository: FileId::of(b"repository"),
            password: "secret".into(),
            master_key: random::bytes::<64>().unwrap().to_vec(),
            config: vec![0, 255, 16],
            key_id: FileId::of(b"key"),
            key: b"{}".to_vec(),
            others: Vec::new(),
        };
        let json = credentials.to_json();
        let back = Credentials::from_json(&json).unwrap();
        assert_eq!(back.to_json(), json);
        assert_eq!(back.config, [0, 255, 16]);
        let newer = String::from_utf8(json).unwrap().replace("\"version\": 1", "\"version\": 3");
        assert!(Credentials::from_json(newer.as_bytes()).is_err());
    }
}
