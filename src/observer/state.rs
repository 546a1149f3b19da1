//! An observer's state directory, which persists across restarts:
//!
//! ```text
//! DIR/lock           locked while a mount runs
//! DIR/certificate    the host's certificate and private key
//! DIR/machine        the certificate's number, and a hash of the machine id that it belongs to
//! DIR/replicas       the last known replica addresses, one HOST:PORT per line
//! DIR/addresses      what the names among those last resolved to
//! ```

use crate::disk::permissions;
use crate::error::Error;
use crate::peers::identity::{MountCertificate, Token};
use crate::peers::redeem_mount;
use crate::util::host_names;
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

/// Time to wait for the lock. `umount` returns while the previous process is still closing its
/// session.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the error for a state directory without a certificate, with advice.
pub fn no_certificate(state: &Path) -> Error {
    Error::Configuration(format!(
        "this host has no certificate of the cluster in {}; enroll it with a token from `keepfs \
         token --role observer` on a host of the cluster",
        state.display()
    ))
}

/// Returns an id derived from the kernel's boot id and the lock file's inode.
///
/// Two mounts with the same id cannot run at once, because they would need the same lock. A
/// restarted mount can therefore end its predecessor's session, but never that of a clone of its
/// host.
pub(super) fn instance_id(state: &Path) -> u64 {
    let boot = fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let lock = fs::metadata(state.join("lock")).map_or([0; 2], |lock| [lock.dev(), lock.ino()]);
    xxh3_64(&[boot, lock.map(u64::to_le_bytes).concat()].concat())
}

/// A state directory, locked against other mounts until this is dropped.
pub struct State {
    path: PathBuf,
    _lock: Option<File>,
}

impl State {
    /// Creates the directory if it is missing, and locks it. It then keeps the addresses of the
    /// names that this process resolves.
    ///
    /// # Errors
    /// Another mount uses it.
    pub fn open(path: &Path) -> Result<State, Error> {
        permissions::create_directory(path)?;
        let file = path.join("lock");
        let lock = permissions::create(&file).map_err(Error::file("create", &file))?;
        let start = Instant::now();
        while flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            if start.elapsed() > LOCK_TIMEOUT {
                let problem = "another `keepfs mount` uses it: give each its own with --state";
                return Err(Error::DataDirectory {
                    path: path.to_owned(),
                    problem: problem.into(),
                });
            }
            std::thread::sleep(LOCK_POLL_INTERVAL);
        }

        host_names::recall(path);
        host_names::keep_in(path);
        Ok(State { path: path.to_owned(), _lock: Some(lock) })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the stored certificate, or `None` if this host has not enrolled yet.
    pub fn certificate(&self) -> Result<Option<MountCertificate>, Error> {
        let path = self.path.join("certificate");
        match fs::read(&path) {
            Ok(bytes) => match MountCertificate::read(&bytes) {
                Ok(certificate) => Ok(Some(certificate.stored_in(path))),
                Err(error) => {
                    let problem = format!("{error}; remove it and mount with a new token");
                    Err(Error::Damaged { path, problem })
                }
            },
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::file("read", path)(error)),
        }
    }

    /// Enrolls this host under `name` with `token`, and stores the certificate. If the stored
    /// certificate came from the same token, returns it instead; it is valid until that token is
    /// revoked.
    pub fn come_by(&self, token: &Token, name: &str) -> Result<MountCertificate, Error> {
        if let Some(stored) = self.certificate()?
            && stored.subject().incarnation == token.sealed.claims.id
        {
            return Ok(stored);
        }
        let certificate = redeem_mount(token, name)?;
        let path = self.path.join("certificate");
        permissions::replace_file(&path, certificate.to_bytes())
            .map_err(Error::file("write", &path))?;
        Ok(certificate.stored_in(path))
    }

    /// Returns the stored certificate and replica addresses without keeping the lock, so any number
    /// of processes can share the directory. Enrolls with `token` if no certificate from it is
    /// stored.
    ///
    /// # Errors
    /// There is neither a certificate nor a token, or the enrollment fails.
    pub fn visit(
        path: &Path,
        token: Option<&Token>,
        name: &str,
    ) -> Result<(MountCertificate, Vec<String>), Error> {
        permissions::create_directory(path)?;
        host_names::recall(path);
        let (file, mut state) = (path.join("lock"), State { path: path.to_owned(), _lock: None });
        let matches_token = |stored: &MountCertificate| {
            token.is_none_or(|token| stored.subject().incarnation == token.sealed.claims.id)
        };
        if let Some(stored) = state.certificate()?.filter(matches_token) {
            return Ok((stored, state.replicas()));
        }
        let token = token.ok_or_else(|| no_certificate(path))?;
        let lock = permissions::create(&file).map_err(Error::file("create", &file))?;
        flock(&lock, FlockOperation::LockExclusive)
            .map_err(|errno| Error::file("lock", &file)(errno.into()))?;
        state._lock = Some(lock);
        Ok((state.come_by(token, name)?, Vec::new()))
    }

    /// Returns whether `certificate` belongs to another machine. It belongs to the first that asks
    /// and has a machine id.
    pub(crate) fn is_of_other_machine(&self, certificate: &MountCertificate) -> bool {
        let machine_id = fs::read("/etc/machine-id").unwrap_or_default();
        let Ok(machine_id) = hex::decode(machine_id.trim_ascii()) else { return false };
        if machine_id.is_empty() {
            return false;
        }

        let path = self.path.join("machine");
        let number = format!("{:016x} ", certificate.number());
        let own = format!("{number}{:016x}\n", xxh3_64(&machine_id));
        if let Some(recorded) = fs::read_to_string(&path).ok().filter(|it| it.starts_with(&number))
        {
            return recorded != own;
        }

        if let Err(error) = permissions::replace_file(&path, own.as_bytes()) {
            log::warn!("{}", Error::file("write", &path)(error));
        }
        false
    }

    /// Returns the saved replica addresses.
    pub fn replicas(&self) -> Vec<String> {
        let text = fs::read_to_string(self.path.join("replicas")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }

    /// Saves the replica addresses for the next start. All of them may have changed since the token
    /// was issued.
    pub fn keep_replicas(&self, replicas: &[String]) -> Result<(), Error> {
        let path = self.path.join("replicas");
        let text: String = replicas.iter().map(|replica| format!("{replica}\n")).collect();
        permissions::replace_file(&path, text.as_bytes()).map_err(Error::file("write", &path))
    }
}
