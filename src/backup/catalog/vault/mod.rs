//! The cluster's backup key, which encrypts (*seals*) repository credentials and signs manifests.
//!
//! The key is random and generated once. It is stored with `/backup` in the tree, sealed with the
//! cluster secret, so only replicas can use it. When the secret is rotated, only this key is
//! resealed; credentials and signatures stay valid.

mod keys;
mod new_key;

pub use keys::VaultKey;
pub(crate) use new_key::NewKey;

use crate::cluster::{Cluster, Failure};
use crate::error::Error;
use crate::peers::identity::{Keyring, SIGNATURE_BYTES, Secret};
use crate::tree::{Command, Ino, Refusal};
use parking_lot::Mutex;
use std::sync::Arc;
use zeroize::Zeroizing;

/// The first of four domain separation labels, one for each use of a key.
const KEY: &[u8] = b"key of backups 1";
const CREDENTIALS: &[u8] = b"credentials of a repository 1";
const MANIFEST: &[u8] = b"manifest 1";
const LOGIN: &[u8] = b"login of a node 1";
/// The start of a manifest's last field, the signature of all preceding bytes.
const SIGNATURE: &str = ",\n  \"signature\": \"";
const END: &str = "\n}\n";
const SIGNED_END: &str = "\"\n}\n";

/// A handle on the backup key. It is cheap to clone.
#[derive(Clone)]
pub struct Vault {
    cluster: Arc<dyn Cluster>,
    /// The source of the cluster secret.
    keyring: Arc<dyn Fn() -> Keyring + Send + Sync>,
    /// The keyring for which this replica last resealed the key. It reseals once per keyring:
    /// during a rotation replicas disagree on the primary secret, and the last one to switch wins.
    resealed_for: Arc<Mutex<Option<Keyring>>>,
}

impl Vault {
    pub fn new(
        cluster: Arc<dyn Cluster>,
        keyring: impl Fn() -> Keyring + Send + Sync + 'static,
    ) -> Vault {
        Vault { cluster, keyring: Arc::new(keyring), resealed_for: Arc::default() }
    }

    pub fn seal_credentials(&self, json: &[u8]) -> Result<Vec<u8>, Error> {
        self.key_or_new()?.seal(CREDENTIALS, json)
    }

    pub fn open_credentials(&self, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, Error> {
        let opened = self.key()?.and_then(|key| key.open(CREDENTIALS, sealed));
        opened.ok_or_else(|| {
            Error::Backup("cannot decrypt the repository's credentials: they were modified".into())
        })
    }

    /// Returns the manifest with a signature appended.
    pub fn sign(&self, manifest: &[u8]) -> Result<Vec<u8>, Error> {
        sign(&self.key_or_new()?, manifest)
    }

    /// Returns a node's login secret: the signature of `text`, as 64 hexadecimal digits.
    pub fn sign_login(&self, text: &str) -> Result<String, Error> {
        Ok(hex::encode(self.key_or_new()?.sign(LOGIN, text.as_bytes())))
    }

    /// Checks a manifest's signature.
    ///
    /// # Errors
    /// Fails unless a replica of this cluster signed exactly these bytes.
    pub fn check_manifest(&self, manifest: &[u8]) -> Result<(), Error> {
        let forged = || Error::Backup("a manifest is forged or damaged: invalid signature".into());
        let (text, signature) = split(manifest).ok_or_else(forged)?;
        let key = self.key()?.ok_or_else(forged)?;
        if key.has_signed(MANIFEST, text, &signature) { Ok(()) } else { Err(forged()) }
    }

    /// Returns the backup key, or `None` before the first backup. Reseals it if the secret was
    /// rotated.
    fn key(&self) -> Result<Option<Secret>, Error> {
        let sealed = self.cluster.tree().sealed(Ino::BACKUP).map(<[u8]>::to_vec);
        let Some(sealed) = sealed else { return Ok(None) };
        let keyring = (self.keyring)();
        let opens = |secret: &Secret| Some((secret.clone(), secret.open(KEY, &sealed)?));
        let Some((sealed_by, text)) = keyring.known().find_map(opens) else {
            return Err(Error::Backup(
                "the backup key is encrypted with a secret that is not in the cluster's key \
                 file: put the cluster's key back. Only if that key was rotated, add a line with \
                 `retired` followed by the previous secret"
                    .into(),
            ));
        };
        let key = std::str::from_utf8(&text).ok().and_then(Secret::parse);
        let key = key.ok_or_else(|| Error::Backup("the stored backup key is invalid".into()))?;
        if sealed_by != *keyring.signs() {
            self.reseal(&key, sealed, keyring);
        }
        Ok(Some(key))
    }

    fn key_or_new(&self) -> Result<Secret, Error> {
        loop {
            if let Some(key) = self.key()? {
                return Ok(key);
            }
            let new = NewKey::generate()?.seal_with((self.keyring)().signs())?;
            let command = Command::KeepSealed { ino: Ino::BACKUP, old: None, new: new.into() };
            let session = self.cluster.wait_for_session().map_err(failed)?;
            match self.cluster.submit_and_wait(session, command) {
                // If another replica was first, the next iteration loads its key.
                Ok(_) | Err(Failure::Refused(Refusal::AlreadyExists)) => {}
                Err(failure) => return Err(failed(failure)),
            }
        }
    }

    /// Submits the key, sealed with the primary secret. Does not wait, so reads work without a
    /// quorum.
    fn reseal(&self, key: &Secret, old: Vec<u8>, keyring: Keyring) {
        let Some(session) = self.cluster.session() else { return };
        let Ok(new) = keyring.signs().seal(KEY, key.to_text().as_bytes()) else { return };
        let mut resealed_for = self.resealed_for.lock();
        if resealed_for.as_ref() == Some(&keyring) {
            return;
        }
        *resealed_for = Some(keyring);
        drop(resealed_for);
        let (old, new) = (Some(old.into()), new.into());
        let done = Arc::clone(&self.resealed_for);
        let command = Command::KeepSealed { ino: Ino::BACKUP, old, new };
        self.cluster.submit(
            session,
            command,
            Box::new(move |result| match result {
                Ok(_) => log::info!(
                    "backup: the backup key is now encrypted with the new cluster secret"
                ),
                // The next use of the key retries.
                Err(_) => *done.lock() = None,
            }),
        );
    }
}

fn sign(key: &Secret, manifest: &[u8]) -> Result<Vec<u8>, Error> {
    let text = manifest.strip_suffix(END.as_bytes());
    let text = text.ok_or_else(|| {
        Error::Backup("cannot sign a manifest: unexpected end of its JSON".into())
    })?;
    let signature = hex::encode(key.sign(MANIFEST, text));
    Ok([text, SIGNATURE.as_bytes(), signature.as_bytes(), SIGNED_END.as_bytes()].concat())
}

/// Splits a signed manifest into the signed bytes and the signature.
fn split(manifest: &[u8]) -> Option<(&[u8], [u8; SIGNATURE_BYTES])> {
    let text = manifest.strip_suffix(SIGNED_END.as_bytes())?;
    let (text, digits) = text.split_at_checked(text.len().checked_sub(2 * SIGNATURE_BYTES)?)?;
    let mut signature = [0; SIGNATURE_BYTES];
    hex::decode_to_slice(digits, &mut signature).ok()?;
    Some((text.strip_suffix(SIGNATURE.as_bytes())?, signature))
}

fn failed(failure: Failure) -> Error {
    let source = std::io::Error::from_raw_os_error(failure.errno());
    Error::File { attempt: "create the backup key in", path: "/backup".into(), source }
}
