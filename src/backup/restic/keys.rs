//! Creates repositories and their key files. A key file holds the master key, encrypted with a
//! password.

use super::{ZSTD_LEVEL, crypto, engine_error, file_id, master_key, rustic, rustic_id};
use crate::backup::file_id::FileId;
use crate::backup::model::credentials::{Credentials, KeyFile, KeyFileKind};
use crate::error::Error;
use crate::limits::BACKUP_PACK_BYTES;
use crate::util::random;
use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::repofile::{self, MasterKey};
use rustic_core::{
    BytesList, ConfigOptions, Credentials as RusticCredentials, ErrorKind, FileType, Id,
    KeyOptions, ReadBackend, RusticError, RusticResult, WriteBackend,
};
use std::sync::Arc;

/// scrypt's cost for a repository's first password. Its 128 random bits cannot be guessed at any
/// cost, and the usual one takes 128 MiB and a third of a second.
const RANDOM_PASSWORD_COST: u32 = 1 << 10;

/// Generates the config, master key, password and first key file of a new repository. Writes
/// nothing to disk.
pub fn create() -> Result<Credentials, Error> {
    let files = Arc::new(KeyBackend::default());
    let repository = rustic(files.clone())?
        .init(&RusticCredentials::Masterkey(MasterKey::new()), &KeyOptions::default(), &config())
        .map_err(|error| engine_error("create a repository", *error))?;
    let (_, config) = files.find(FileType::Config, None)?;

    let password = hex::encode(random::bytes::<16>()?);
    let key = first_key_file(&repository.key(), &password)?;

    Ok(Credentials {
        version: 1,
        repository: repository.config().id.to_hex().parse()?,
        password,
        master_key: key_bytes(repository.key()),
        config,
        key_id: FileId::of(&key),
        key,
        others: Vec::new(),
    })
}

fn unsupported(operation: &'static str) -> Box<RusticError> {
    RusticError::new(ErrorKind::Backend, format!("the backup engine is not allowed to {operation}"))
}

/// Returns the content of a key file for a random password.
fn first_key_file(master_key: &MasterKey, password: &str) -> Result<Vec<u8>, Error> {
    let mut file = repofile::KeyFile {
        hostname: None,
        username: None,
        created: None,
        kdf: "scrypt".to_owned(),
        n: RANDOM_PASSWORD_COST,
        r: 8,
        p: 1,
        data: Vec::new(),
        salt: random::bytes::<64>()?.to_vec(),
    };

    let derived = file.kdf_key(&password).map_err(|error| engine_error("derive a key", *error))?;
    let (encrypt, mac_k, mac_r) = derived.to_keys();
    let plain = serde_json::to_vec(master_key).expect("a key can be serialized");
    file.data = crypto::encrypt(&[encrypt, mac_k, mac_r].concat(), &plain)?;

    Ok(serde_json::to_vec(&file).expect("a key file can be serialized"))
}

/// Returns a new key file that encrypts the master key `key` with `password`. Writes nothing to
/// disk.
pub fn add(credentials: &Credentials, key: &[u8], password: &str) -> Result<KeyFile, Error> {
    let files = Arc::new(KeyBackend::from_credentials(credentials));
    let attempt = "create a key file";
    let added = rustic(files.clone())?
        .open(&RusticCredentials::Masterkey(master_key(key)?))
        .and_then(|repository| repository.add_key(password, &KeyOptions::default()))
        .map_err(|error| engine_error(attempt, *error))?;
    let (id, content) = files.find(FileType::Key, Some(file_id(&added)))?;
    Ok(KeyFile { id, content, of: KeyFileKind::Recovery })
}

/// Returns the master key, or `None` if `password` opens none of the key files.
pub fn unlock(credentials: &Credentials, password: &str) -> Result<Option<Vec<u8>>, Error> {
    let opened = rustic(Arc::new(KeyBackend::from_credentials(credentials)))?
        .open(&RusticCredentials::password(password));
    match opened {
        Ok(repository) => Ok(Some(key_bytes(repository.key()))),
        Err(error) if error.is_incorrect_password() => Ok(None),
        Err(error) => Err(engine_error("open the repository", *error)),
    }
}

/// Serializes a master key in the layout of [`Credentials::master_key`].
fn key_bytes(key: MasterKey) -> Vec<u8> {
    [key.encrypt, key.mac.k, key.mac.r].concat()
}

/// Returns the compression and pack size options of a new repository.
fn config() -> ConfigOptions {
    let pack = format!("{BACKUP_PACK_BYTES}B").parse().expect("a byte count parses as a size");
    let mut config = ConfigOptions::default();
    config.set_compression = Some(ZSTD_LEVEL);
    // Every read checks the blob's MAC. Verifying right after writing only protects against faulty
    // memory.
    config.set_extra_verify = Some(false);
    config.set_datapack_size = Some(pack);
    config.set_datapack_size_limit = Some(pack);
    config.set_datapack_growfactor = Some(0);
    config.set_treepack_growfactor = Some(0);
    config
}

/// An in-memory backend that holds only a repository's config and key files.
#[derive(Default)]
struct KeyBackend(Mutex<Vec<(FileType, FileId, Vec<u8>)>>);

impl KeyBackend {
    fn from_credentials(credentials: &Credentials) -> KeyBackend {
        let config = (FileType::Config, file_id(&Id::default()), credentials.config.clone());
        let keys = credentials.key_files();
        let keys = keys.map(|(id, content)| (FileType::Key, id, content.to_vec()));
        KeyBackend(Mutex::new([config].into_iter().chain(keys).collect()))
    }

    /// Returns the file of `kind` with the id `name`, or the first one if `name` is `None`.
    fn find(&self, kind: FileType, name: Option<FileId>) -> Result<(FileId, Vec<u8>), Error> {
        let files = self.0.lock();
        let found = files.iter().find(|(of, id, _)| *of == kind && name.is_none_or(|it| it == *id));
        let found = found.map(|(_, id, content)| (*id, content.clone()));
        found.ok_or_else(|| Error::Backup("the repository's config or key file is missing".into()))
    }
}

impl ReadBackend for KeyBackend {
    fn location(&self) -> String {
        "a repository's keys".to_owned()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        let files = self.0.lock();
        let files = files.iter().filter(|(of, ..)| *of == kind);
        Ok(files.map(|(_, id, content)| (rustic_id(*id), content.len() as u32)).collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let found = self.find(kind, Some(file_id(id)));
        found
            .map(|(_, content)| content.into())
            .map_err(|_| unsupported("read files other than the config and keys"))
    }

    fn read_partial(
        &self,
        _kind: FileType,
        _id: &Id,
        _cacheable: bool,
        _offset: u32,
        _length: u32,
    ) -> RusticResult<Bytes> {
        Err(unsupported("read part of a config or key file"))
    }

    fn warmup_path(&self, _kind: FileType, id: &Id) -> String {
        id.to_hex().to_string()
    }
}

impl WriteBackend for KeyBackend {
    fn write_bytes(
        &self,
        kind: FileType,
        id: &Id,
        _cacheable: bool,
        content: BytesList,
    ) -> RusticResult<()> {
        self.0.lock().push((kind, file_id(id), content.slice().concat()));
        Ok(())
    }

    fn remove(&self, _kind: FileType, _id: &Id, _cacheable: bool) -> RusticResult<()> {
        Err(unsupported("remove a file"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_file_opens_only_with_its_password() {
        let mut credentials = create().unwrap();
        let key = credentials.master_key.clone();
        let added = add(&credentials, &key, "other").unwrap();
        assert_eq!(FileId::of(&added.content), added.id);
        assert_eq!(unlock(&credentials, "other").unwrap(), None);
        credentials.others.push(added);
        assert_eq!(unlock(&credentials, &credentials.password).unwrap().as_ref(), Some(&key));
        assert_eq!(unlock(&credentials, "other").unwrap(), Some(key));
        assert_eq!(unlock(&credentials, "").unwrap(), None);
        credentials.others[0].of = KeyFileKind::Ended;
        assert_eq!(unlock(&credentials, "other").unwrap(), None);
    }
}
