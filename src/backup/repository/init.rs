//! Creates a host's repository at its first backup.

use super::{Repositories, Repository};
use crate::backup::catalog::Catalog;
use crate::backup::model::credentials::Credentials;
use crate::backup::repository::host_keys::HostKey;
use crate::error::Error;
use std::sync::Arc;

/// Explains why the next backup of `host` fails, if its strategy asks for `key = host` too late.
pub(crate) fn key_conflict(host: &str, catalog: &dyn Catalog) -> Option<String> {
    catalog.own_key_at(host).ok()??;
    let credentials = Credentials::from_json(&catalog.credentials(host).ok()??).ok()?;

    (!credentials.are_hosts()).then(|| late_host_key(host))
}

fn late_host_key(host: &str) -> String {
    format!(
        "cannot apply `key = host` to {host}, because all replicas have had its key since its \
         first backup: register it under another name, or remove that setting"
    )
}

impl Repositories {
    /// Returns the host's repository for writing, and creates it if it does not exist.
    ///
    /// `create` generates new credentials and must not write anything. If two replicas create the
    /// repository concurrently, both use the credentials that were committed first.
    ///
    /// # Errors
    /// If this replica lacks the key, or if a strategy sets `key = host` but all replicas already
    /// have the key.
    pub fn of_host_or_new(
        &self,
        host: &str,
        catalog: &dyn Catalog,
        create: impl FnOnce() -> Result<Credentials, Error>,
    ) -> Result<Arc<Repository>, Error> {
        let key_owner = catalog.own_key_at(host)?;
        if let Some(repository) = self.of_host(host, catalog)? {
            if key_owner.is_some() && !repository.credentials.are_hosts() {
                return Err(Error::Backup(late_host_key(host)));
            }
            repository.key()?;
            self.lay_out(host, &repository)?;
            return Ok(repository);
        }
        let me = self.peers.me().name;
        if let Some(other) = key_owner.as_ref().filter(|own_at| **own_at != me) {
            return Err(Error::Locked(format!(
                "the key of {host} must be created on {other}, which runs its backups (key = \
                 host): run this there first"
            )));
        }
        let mut proposed = create()?;
        if key_owner.is_some() {
            let (shared, host_key) = HostKey::of(proposed);
            self.own().keep(&host_key)?;
            proposed = shared;
        }
        let committed = Credentials::from_json(&catalog.found(host, &proposed.to_json())?)?;
        if committed.repository == proposed.repository {
            log::info!(
                "backup: created the repository of {host}, {}",
                committed.repository.short()
            );
        } else {
            self.own().forget(proposed.repository);
        }
        let repository = self.with(host, committed)?;
        repository.key()?;
        self.lay_out(host, &repository)?;
        Ok(repository)
    }
}
