//! What a mount keeps of itself between its lives, in a directory that is its own:
//!
//! ```text
//! DIR/lock           held while it runs
//! DIR/certificate    certificate and key, by which it is let in
//! DIR/replicas       where replicas were, one HOST:PORT a line
//! ```

use crate::disk::private;
use crate::error::Error;
use crate::peers::identity::{MountCertificate, Token};
use crate::peers::redeem_mount;
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

/// `umount` returns while the process that served still ends its session: for so long the next
/// one waits for it.
const LEAVING: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// What to do where there is no certificate.
pub fn no_certificate(state: &Path) -> Error {
    Error::Configuration(format!(
        "this host has no certificate of the cluster in {}: `keepfs token --role mount` on a host of \
         the cluster prints a token to come by one",
        state.display()
    ))
}

/// A number that two mounts have in common only if they cannot run at once, for they would hold one
/// `lock`. So a mount ends the session of its former life, and not that of a clone of its host.
pub(super) fn instance(state: &Path) -> u64 {
    let boot = fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let lock = fs::metadata(state.join("lock")).map_or([0; 2], |it| [it.dev(), it.ino()]);
    xxh3_64(&[boot, lock.map(u64::to_le_bytes).concat()].concat())
}

/// The directory, which no other process uses as long as this is there.
pub struct State {
    path: PathBuf,
    _lock: Option<File>,
}

impl State {
    /// Makes it if it is missing.
    ///
    /// # Errors
    /// Another mount uses it.
    pub fn open(path: &Path) -> Result<State, Error> {
        private::create_directory(path)?;
        let file = path.join("lock");
        let lock = private::create(&file).map_err(Error::file("create", &file))?;
        let begun = Instant::now();
        while flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            if begun.elapsed() > LEAVING {
                let problem = "another `keepfs mount` uses it: give each its own with --state";
                return Err(Error::DataDirectory {
                    path: path.to_owned(),
                    problem: problem.into(),
                });
            }
            std::thread::sleep(LOOK_EVERY);
        }
        Ok(State { path: path.to_owned(), _lock: Some(lock) })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The certificate that was kept; `None`: this host has none yet.
    pub fn certificate(&self) -> Result<Option<MountCertificate>, Error> {
        let path = self.path.join("certificate");
        match fs::read(&path) {
            Ok(kept) => MountCertificate::read(&kept).map(Some).map_err(|error| Error::Damaged {
                path,
                problem: format!("{error}; remove it, and mount by a new token"),
            }),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::file("read", path)(error)),
        }
    }

    /// Comes by a token, unless this host has done so already: its certificate is as good as the
    /// token's record.
    pub fn come_by(&self, token: &Token, name: &str) -> Result<MountCertificate, Error> {
        if let Some(kept) = self.certificate()?
            && kept.subject().incarnation == token.sealed.claims.id
        {
            return Ok(kept);
        }
        let certificate = redeem_mount(token, name)?;
        let path = self.path.join("certificate");
        private::replace_file(&path, certificate.to_bytes())
            .map_err(Error::file("write", &path))?;
        Ok(certificate)
    }

    /// The certificate and the replicas that are known, for any number of processes at a time. By
    /// a token it is come by, if there is none.
    ///
    /// # Errors
    /// There is none, and no token.
    pub fn visit(
        path: &Path,
        token: Option<&Token>,
        name: &str,
    ) -> Result<(MountCertificate, Vec<String>), Error> {
        private::create_directory(path)?;
        let (file, mut state) = (path.join("lock"), State { path: path.to_owned(), _lock: None });
        let is_of = |kept: &MountCertificate| {
            token.is_none_or(|token| kept.subject().incarnation == token.sealed.claims.id)
        };
        if let Some(kept) = state.certificate()?.filter(is_of) {
            return Ok((kept, state.replicas()));
        }
        let token = token.ok_or_else(|| no_certificate(path))?;
        let lock = private::create(&file).map_err(Error::file("create", &file))?;
        flock(&lock, FlockOperation::LockExclusive)
            .map_err(|errno| Error::file("lock", &file)(errno.into()))?;
        state._lock = Some(lock);
        Ok((state.come_by(token, name)?, Vec::new()))
    }

    /// Where replicas were when they were last kept.
    pub fn replicas(&self) -> Vec<String> {
        let text = fs::read_to_string(self.path.join("replicas")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// For the next life: they may all have moved since the token was made.
    pub fn keep_replicas(&self, replicas: &[String]) -> Result<(), Error> {
        let path = self.path.join("replicas");
        let text: String = replicas.iter().map(|replica| format!("{replica}\n")).collect();
        private::replace_file(&path, text.as_bytes()).map_err(Error::file("write", &path))
    }
}
