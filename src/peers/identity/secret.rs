//! The cluster secret (32 random bytes), the key file and key rotation.
//!
//! A holder of the secret can impersonate any replica. It is therefore never logged or printed by
//! `Debug`, and is zeroed when dropped.

use crate::error::Error;
use crate::util::escape;
use crate::util::secret_file;
use crate::util::{input, random};
use ring::hkdf::{self, KeyType};
use rustix::process::geteuid;
use std::fmt;
use std::fs::{File, Metadata};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use zeroize::Zeroizing;

const SECRET_BYTES: usize = 32;
/// Size limit of a key file, which has only a few lines.
const FILE_BYTES_MAX: u64 = 64 << 10;
/// Maximum number of trusted secrets: the old and the new one during a rotation.
const SECRETS_MAX: usize = 2;
/// The key file's line prefix for a secret that is no longer trusted.
const RETIRED: &str = "retired ";
/// Number of retired secrets to keep. Encrypted data stays readable for this many rotations.
const RETIRED_MAX: usize = 8;

/// A cluster secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(Zeroizing<[u8; SECRET_BYTES]>);

/// The secrets of a cluster. The first trusted secret issues certificates; certificates of any
/// trusted secret are accepted.
#[derive(Clone, PartialEq, Eq)]
pub struct Keyring {
    trusted: Vec<Secret>,
    /// Secrets of earlier rotations, newest first. They are used only to decrypt.
    retired: Vec<Secret>,
}

impl Secret {
    /// Generates a secret from the kernel's random source.
    pub fn generate() -> Result<Secret, Error> {
        let mut bytes = Zeroizing::new([0; SECRET_BYTES]);
        random::fill(&mut *bytes)?;
        Ok(Secret(bytes))
    }

    /// Derives a 32-byte key for `purpose` with HKDF. It reveals neither the secret nor the keys of
    /// other purposes.
    pub(super) fn derive(&self, purpose: &[u8]) -> Zeroizing<[u8; SECRET_BYTES]> {
        struct Length;
        impl KeyType for Length {
            fn len(&self) -> usize {
                SECRET_BYTES
            }
        }
        let mut derived = Zeroizing::new([0; SECRET_BYTES]);
        let key = hkdf::Salt::new(hkdf::HKDF_SHA256, b"keepfs").extract(&*self.0);
        key.expand(&[purpose], Length)
            .and_then(|okm| okm.fill(&mut *derived))
            .expect("HKDF gives up to 8160 bytes");
        derived
    }

    /// Returns the key file form: 64 hexadecimal digits, without a newline.
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(hex::encode(self.0.as_slice()))
    }

    /// Parses the output of [`Secret::to_text`]. Returns `None` if it is malformed.
    pub fn parse(line: &str) -> Option<Secret> {
        let mut bytes = Zeroizing::new([0; SECRET_BYTES]);
        hex::decode_to_slice(line, &mut *bytes).ok()?;
        Some(Secret(bytes))
    }
}

impl Keyring {
    /// Creates a keyring in which `signing` issues certificates. `other` is the second trusted
    /// secret during a rotation.
    pub fn new(signing: Secret, other: Option<Secret>) -> Keyring {
        let trusted = std::iter::once(signing).chain(other).collect();
        Keyring { trusted, retired: Vec::new() }
    }

    /// Reads a key file.
    ///
    /// # Errors
    /// The file is missing, is accessible to other users, or holds no valid secret.
    pub fn read(path: &Path) -> Result<Keyring, Error> {
        // Without `O_NONBLOCK`, opening a FIFO would block.
        let opened = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path);
        let file = opened.map_err(Error::file("read the key", path))?;
        let metadata = file.metadata().map_err(Error::file("stat", path))?;
        check_key_file(&metadata).map_err(|problem| {
            Error::Configuration(problem.replace("FILE", &escape::argument(path)))
        })?;
        let bytes = input::read(file, FILE_BYTES_MAX).map_err(Error::file("read the key", path))?;
        let bytes = Zeroizing::new(bytes);
        let text = input::decode(&bytes).map_err(|problem| format!("cannot be read: {problem}"));
        text.and_then(Keyring::parse).map_err(|problem| {
            Error::Configuration(format!("the key {} {problem}", path.display()))
        })
    }

    /// Parses the contents of a key file.
    ///
    /// # Errors
    /// Returns a description of the problem, phrased to follow the file's name.
    pub fn parse(text: &str) -> Result<Keyring, String> {
        let lines = text.lines().map(str::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let (retired, trusted): (Vec<&str>, Vec<&str>) =
            lines.partition(|line| line.starts_with(RETIRED));
        let secrets = |lines: Vec<&str>| -> Option<Vec<Secret>> {
            lines.iter().map(|line| Secret::parse(line.trim_start_matches(RETIRED))).collect()
        };
        match (secrets(trusted), secrets(retired)) {
            (Some(trusted), Some(retired)) if (1..=SECRETS_MAX).contains(&trusted.len()) => {
                Ok(Keyring { trusted, retired })
            }
            _ => {
                Err("is not a valid key: it must hold the line that `keepfs key` printed, or two \
                     such lines during a rotation"
                    .into())
            }
        }
    }

    /// Returns the contents of the key file.
    pub fn to_text(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(String::new());
        let trusted = self.trusted.iter().map(|secret| ("", secret));
        let retired = self.retired.iter().map(|secret| (RETIRED, secret));
        for (prefix, secret) in trusted.chain(retired) {
            text.push_str(prefix);
            text.push_str(&secret.to_text());
            text.push('\n');
        }
        text
    }

    /// Returns names for the trusted secrets, in their order, which reveal nothing of them.
    pub(crate) fn ids(&self) -> Vec<String> {
        self.trusted.iter().map(|secret| hex::encode(&secret.derive(b"key id")[..8])).collect()
    }

    /// Step 1 of a rotation: generates a new secret and trusts it in addition to the old one.
    ///
    /// # Errors
    /// A rotation is already in progress.
    pub fn begin(mut self) -> Result<Keyring, Error> {
        if self.trusted.len() != 1 {
            let text = "holds two secrets: a rotation is under way; finish it first";
            return Err(Error::Configuration(text.into()));
        }
        self.trusted.push(Secret::generate()?);
        Ok(self)
    }

    /// Step 2 of a rotation: issues certificates with the other secret. Calling it again undoes the
    /// step.
    ///
    /// # Errors
    /// No rotation is in progress.
    pub fn switch(mut self) -> Result<Keyring, Error> {
        self.ensure_rotating()?;
        self.trusted.swap(0, 1);
        Ok(self)
    }

    /// Step 3 of a rotation: trusts only the secret that issues certificates. The other one is
    /// retired and kept, because a replica may still hold data encrypted with it.
    ///
    /// # Errors
    /// No rotation is in progress.
    pub fn finish(mut self) -> Result<Keyring, Error> {
        self.ensure_rotating()?;
        self.retired.splice(0..0, self.trusted.drain(1..));
        self.retired.truncate(RETIRED_MAX);
        Ok(self)
    }

    /// Returns whether this keyring still has the secret with which `earlier` encrypts, as it does
    /// after any steps of a rotation.
    pub(crate) fn continues(&self, earlier: &Keyring) -> bool {
        self.known().any(|secret| secret == earlier.signs())
    }

    fn ensure_rotating(&self) -> Result<(), Error> {
        match self.trusted.len() {
            2 => Ok(()),
            _ => Err(Error::Configuration("holds one secret: begin the rotation first".into())),
        }
    }

    /// Returns the secret that issues certificates.
    pub fn signs(&self) -> &Secret {
        &self.trusted[0]
    }

    /// Returns the secrets whose certificates are accepted.
    pub fn trusted(&self) -> &[Secret] {
        &self.trusted
    }

    /// Returns the secrets that were trusted before a rotation, and no longer are.
    pub(super) fn retired(&self) -> impl Iterator<Item = &Secret> {
        self.retired.iter().filter(|secret| !self.trusted.contains(secret))
    }

    /// Returns all secrets that may have encrypted data, including retired ones.
    pub fn known(&self) -> impl Iterator<Item = &Secret> {
        self.trusted.iter().chain(&self.retired)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring of {}", self.trusted.len())
    }
}

/// Checks a key file's type, owner and mode. In the error text, `FILE` stands for the path.
fn check_key_file(metadata: &Metadata) -> Result<(), String> {
    let euid = geteuid().as_raw();
    if !metadata.is_file() {
        return Err(
            "the key FILE is not a regular file; create one with `keepfs key --output FILE`".into(),
        );
    }
    if metadata.uid() != 0 && metadata.uid() != euid {
        return Err(format!(
            "the key FILE belongs to user {}, who may read and write it: chown {euid} FILE; if that \
             user may have read it, make a new one",
            metadata.uid()
        ));
    }
    if secret_file::is_exposed(metadata) {
        return Err(
            "other users may read or write the key FILE: chmod 600 FILE; if they may have \
                    read it, make a new one"
                .into(),
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_key_file_round_trips_and_debug_hides_the_secret() {
        let (one, two) = (Secret::generate().unwrap(), Secret::generate().unwrap());
        assert_ne!(one, two);
        let keyring = Keyring::new(one.clone(), Some(two));
        assert_eq!(Keyring::parse(&keyring.to_text()).unwrap(), keyring);
        assert_eq!(
            Keyring::parse(&format!("# ours\n\n{}\n", *one.to_text())).unwrap().trusted(),
            [one]
        );
        let debug_text = format!("{keyring:?} {:?}", keyring.signs());
        assert!(!debug_text.contains(&keyring.signs().to_text()[..8]), "{debug_text}");
        for wrong in ["", "# nothing\n", "abc\n", &"0".repeat(63), &"g".repeat(64)] {
            assert!(Keyring::parse(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_rotation_ends_with_the_new_secret_alone() {
        let old = Keyring::new(Secret::generate().unwrap(), None);
        assert!(old.clone().switch().is_err() && old.clone().finish().is_err());
        let begun = old.clone().begin().unwrap();
        assert_eq!(begun.signs(), old.signs());
        assert!(begun.clone().begin().is_err());
        assert_eq!(
            begun.clone().finish().unwrap().trusted(),
            old.trusted(),
            "an aborted rotation keeps the old secret"
        );
        let switched = begun.clone().switch().unwrap();
        assert_eq!(switched.trusted().len(), 2);
        assert_eq!(switched.signs(), &begun.trusted()[1]);
        let finished = switched.finish().unwrap();
        assert_eq!(finished.trusted(), &begun.trusted()[1..]);
        assert!(
            finished.known().any(|secret| secret == old.signs()),
            "the old secret can still decrypt"
        );
        assert_eq!(Keyring::parse(&finished.to_text()).unwrap(), finished);
    }

    #[test]
    fn a_key_readable_by_others_is_rejected_with_advice() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        fs::write(&path, &*Secret::generate().unwrap().to_text()).unwrap();
        for mode in [0o644, 0o604, 0o620] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            let error = Keyring::read(&path).unwrap_err().to_string();
            assert!(error.contains(&format!("chmod 600 {}", path.display())), "{error}");
        }
        for mode in [0o600, 0o640, 0o440] {
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            Keyring::read(&path).unwrap();
        }
    }

    #[test]
    fn derived_keys_differ_by_purpose_and_secret() {
        let (one, two) = (Secret::generate().unwrap(), Secret::generate().unwrap());
        assert_eq!(one.derive(b"a"), one.clone().derive(b"a"));
        assert_ne!(one.derive(b"a"), one.derive(b"b"));
        assert_ne!(one.derive(b"a"), two.derive(b"a"));
    }
}
