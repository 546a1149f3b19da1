//! Repository passwords and recovery keys: creation, rotation and revocation.
//!
//! Each has a key file in `keys/` of every copy of the repository, so stock restic accepts it too.
//! The catalog lists the key files. A rotation adds the new key file first. The old one is revoked
//! when every copy has the new one, and each replica deletes it after the grace period. A crash at
//! any point therefore leaves a repository that can be opened.

use crate::backup::Backup;
use crate::backup::catalog::Catalog;
use crate::backup::engine::Engine;
use crate::backup::file_id::FileId;
use crate::backup::model::credentials::{Credentials, KeyFile, KeyFileKind};
use crate::backup::repository::Repositories;
use crate::backup::repository::Repository;
use crate::backup::repository::host_keys::HostKey;
use crate::backup::strategy::KeyOwner;
use crate::backup::strategy::task::Task;
use crate::backup::transfer::peers::Peers;
use crate::error::Error;
use crate::util::escape;
use crate::util::random;
use crate::util::threads::Shutdown;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum number of valid recovery keys per node.
const RECOVERY_KEYS_MAX: usize = 8;
/// The number of revoked key files that the catalog remembers for absent replicas.
const REVOKED_MAX: usize = 32;
/// How long to wait for the other replicas to store a new key file.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A new password or recovery key.
pub struct NewSecret {
    /// The secret, to be shown to the user once.
    pub secret: String,
    /// The replicas that do not have its key file yet.
    pub behind: Vec<String>,
}

impl Backup {
    /// Returns the restic password of a node's repository.
    pub fn password(&self, node: &str) -> Result<String, Error> {
        self.passwords.current(node)
    }

    /// Replaces the password. The master key and the stored data do not change.
    pub fn rotate_password(&self, node: &str) -> Result<NewSecret, Error> {
        self.passwords.rotate(node)
    }

    /// Creates a recovery key, which alone suffices to restore a node's backups on any host. keepfs
    /// does not store it. With `replace`, all earlier recovery keys are revoked.
    pub fn recovery_key(&self, node: &str, replace: bool) -> Result<NewSecret, Error> {
        self.passwords.add_recovery_key(node, replace)
    }

    /// Stores the master key of a `key = host` repository on this host, given its password or a
    /// recovery key.
    pub fn unlock(&self, node: &str, secret: &str) -> Result<(), Error> {
        self.passwords.unlock(node, secret)
    }
}

/// Manages the passwords and recovery keys of repositories.
pub struct Passwords {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub peers: Arc<dyn Peers>,
    pub repositories: Arc<Repositories>,
    pub shutdown: Shutdown,
}

impl Passwords {
    fn current(&self, node: &str) -> Result<String, Error> {
        let repository = self.repository(node)?;
        repository.key()?;
        match &*repository.credentials.password {
            "" => Err(Error::Backup(format!(
                "this host has the key of {node} but not its password; `keepfs backup key password \
                 --rotate {}` sets a new one",
                escape::argument(node)
            ))),
            password => Ok(password.to_owned()),
        }
    }

    fn rotate(&self, node: &str) -> Result<NewSecret, Error> {
        let repository = self.repository(node)?;
        let secret = random_digits()?;
        let new = self.engine.add_key(&repository, &secret)?;
        let is_host_key = repository.credentials.are_hosts();
        if is_host_key {
            let host_keys = self.repositories.own();
            let known = host_keys.read(repository.id())?.ok_or_else(|| key_missing(node))?;
            let mut passwords = known.passwords.clone();
            passwords.insert(new.id, secret.clone());
            host_keys.keep(&HostKey { passwords, ..known })?;
        }
        self.catalog.change_credentials(node, &|credentials| {
            let id = std::mem::replace(&mut credentials.key_id, new.id);
            let content = std::mem::replace(&mut credentials.key, new.content.clone());
            credentials.others.push(KeyFile { id, content, of: KeyFileKind::Former });
            if !is_host_key {
                credentials.password = secret.clone();
            }
            Ok(())
        })?;
        Ok(NewSecret { secret, behind: self.propagate_key_files(node)? })
    }

    fn add_recovery_key(&self, node: &str, replace: bool) -> Result<NewSecret, Error> {
        let Passwords { repositories, catalog, engine, .. } = self;
        let repository = repositories.of_host_or_new(node, &**catalog, || engine.create())?;
        let digits = random_digits()?.into_bytes();
        let groups = digits.chunks(4).map(|group| String::from_utf8_lossy(group));
        let secret = groups.collect::<Vec<_>>().join("-");
        let new = engine.add_key(&repository, &secret)?;
        catalog.change_credentials(node, &|credentials| {
            if replace {
                revoke(credentials, KeyFileKind::Recovery);
            }
            let others = credentials.others.iter();
            if others.filter(|file| file.of == KeyFileKind::Recovery).count() >= RECOVERY_KEYS_MAX {
                return Err(Error::Backup(format!(
                    "{node} already has {RECOVERY_KEYS_MAX} recovery keys; `--replace` revokes \
                     them"
                )));
            }
            credentials.others.push(new.clone());
            Ok(())
        })?;
        Ok(NewSecret { secret, behind: self.propagate_key_files(node)? })
    }

    fn unlock(&self, node: &str, secret: &str) -> Result<(), Error> {
        let repository = self.repository(node)?;
        if !repository.credentials.are_hosts() {
            return Err(Error::Backup(format!(
                "nothing to unlock: every replica has the key of {node}"
            )));
        }
        let secret = secret.trim();
        let master_key = self.engine.unlock(&repository, secret)?.ok_or_else(|| {
            Error::Backup(format!("that is neither a recovery key nor the password of {node}"))
        })?;
        let host_keys = self.repositories.own();
        let known = host_keys.read(repository.id()).ok().flatten();
        let passwords = known.map(|known| known.passwords).unwrap_or_default();
        host_keys.keep(&HostKey { version: 1, repository: repository.id(), master_key, passwords })
    }

    /// Returns the description of a node's key for `status`, or `None` unless a task has `key =
    /// host`.
    pub fn key_status(&self, node: &str, tasks: &[Task]) -> Option<String> {
        if !tasks.iter().any(|task| task.strategy.key == KeyOwner::Host) {
            return None;
        }
        let repository = self.repositories.of_host(node, &*self.catalog).ok().flatten();
        let others = repository.iter().flat_map(|repository| &repository.credentials.others);
        let count = others.filter(|file| file.of == KeyFileKind::Recovery).count();
        let host = self.peers.me().name;
        Some(match count {
            0 => format!(
                "on {host} alone, and there is NO RECOVERY KEY: if {host} is lost, all backups of \
             {node} are lost. Make one now: keepfs backup key recovery-key {node}"
            ),
            1 => format!("on {host} alone; there is a recovery key"),
            count => format!("on {host} alone; there are {count} recovery keys"),
        })
    }

    fn repository(&self, node: &str) -> Result<Arc<Repository>, Error> {
        self.repositories.existing(node, &*self.catalog)
    }

    /// Writes the key files locally and waits up to `PROPAGATION_TIMEOUT` for the other replicas.
    /// Returns those that still lack one.
    fn propagate_key_files(&self, node: &str) -> Result<Vec<String>, Error> {
        let mut repository = self.repository(node)?;
        self.repositories.lay_out(node, &repository)?;
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        loop {
            let behind = self.lagging_replicas(&repository);
            if behind.is_empty() || Instant::now() > deadline || self.shutdown.is_stopping() {
                return Ok(behind);
            }
            std::thread::sleep(POLL_INTERVAL);
            // Reload: an old password's key file may have been revoked and will no longer
            // propagate.
            repository = self.repository(node).unwrap_or(repository);
        }
    }

    /// Returns the replicas that are unreachable or have only some of the key files.
    ///
    /// A replica without any key file is not lagging: it holds no copy, or will start with the
    /// current set.
    fn lagging_replicas(&self, repository: &Repository) -> Vec<String> {
        let wanted: BTreeSet<FileId> =
            repository.credentials.key_files().map(|(id, _)| id).collect();
        let has_all = |keys: BTreeSet<FileId>| keys.is_empty() || keys.is_superset(&wanted);
        let others = self.peers.others().into_iter();
        let behind = others.filter(|peer| !repository.keys_of(peer).is_ok_and(has_all));
        behind.map(|peer| peer.name).collect()
    }

    /// Revokes the key files of previous passwords once every copy has the current one.
    pub fn revoke_former_passwords(
        &self,
        node: &str,
        repository: &Repository,
    ) -> Result<(), Error> {
        let others = &repository.credentials.others;
        if !others.iter().any(|file| file.of == KeyFileKind::Former)
            || !self.lagging_replicas(repository).is_empty()
        {
            return Ok(());
        }
        let current = repository.credentials.key_id;
        self.catalog.change_credentials(node, &|credentials| {
            // After another rotation, the check above did not cover the newest key file.
            if credentials.key_id == current {
                revoke(credentials, KeyFileKind::Former);
            }
            Ok(())
        })?;
        log::info!("backup of {node}: every copy has the new password's key file");
        Ok(())
    }
}

/// Revokes all key files of one kind, and forgets the oldest revoked ones beyond `REVOKED_MAX`.
fn revoke(credentials: &mut Credentials, kind: KeyFileKind) {
    for file in credentials.others.iter_mut().filter(|file| file.of == kind) {
        (file.of, file.content) = (KeyFileKind::Ended, Vec::new());
    }
    let is_revoked = |file: &KeyFile| file.of == KeyFileKind::Ended;
    let mut surplus = credentials
        .others
        .iter()
        .filter(|other| is_revoked(other))
        .count()
        .saturating_sub(REVOKED_MAX);
    credentials.others.retain(|file| {
        let is_dropped = is_revoked(file) && surplus > 0;
        surplus -= usize::from(is_dropped);
        !is_dropped
    });
}

/// Returns 128 random bits as hexadecimal digits.
fn random_digits() -> Result<String, Error> {
    Ok(hex::encode(random::bytes::<16>()?))
}

fn key_missing(node: &str) -> Error {
    Error::Backup(format!("the key of {node} is missing from this host's disk"))
}
