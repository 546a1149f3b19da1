//! Opens this replica's repositories, and maintains the `node/HOST` symlinks that let operators
//! find them by name.

use super::Repository;
use crate::backup::catalog::Catalog;
use crate::backup::file_id::FileId;
use crate::backup::io::atomic_write;
use crate::backup::metrics::Metrics;
use crate::backup::model::credentials::Credentials;
use crate::backup::repository::host_keys::HostKeys;
use crate::backup::repository::memory_cache::MemoryCache;
use crate::backup::store::registry::StoreRegistry;
use crate::backup::transfer::peers::Peers;
use crate::backup::transfer::s3::Bucket;
use crate::error::Error;
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// All repositories of this replica, and the resources that they share.
pub struct Repositories {
    pub stores: Arc<StoreRegistry>,
    /// The directory `DATA/backup/node`. Locked while a symlink in it is created.
    links: Mutex<PathBuf>,
    host_keys: HostKeys,
    pub(super) peers: Arc<dyn Peers>,
    bucket: Option<Arc<Bucket>>,
    metrics: Arc<Metrics>,
}

impl Repositories {
    /// Opens the directory `root`, which is `DATA/backup`. A file's checksum verification stays
    /// valid for `trust`.
    pub fn open(
        root: &Path,
        trust: Duration,
        peers: Arc<dyn Peers>,
        metrics: Arc<Metrics>,
    ) -> Result<Repositories, Error> {
        let (repositories, links) = (root.join("repository"), root.join("node"));
        atomic_write::make_directory(&repositories)?;
        atomic_write::make_directory(&links)?;
        let stores = Arc::new(StoreRegistry::new(repositories, trust, metrics.clone()));
        let host_keys = HostKeys::open(root.join("keys"))?;
        Ok(Repositories {
            stores,
            links: Mutex::new(links),
            host_keys,
            peers,
            bucket: None,
            metrics,
        })
    }

    /// Sets the bucket from which files are fetched if no peer has them.
    pub fn with_bucket(self, bucket: Option<Arc<Bucket>>) -> Repositories {
        Repositories { bucket, ..self }
    }

    pub(crate) fn has_bucket(&self) -> bool {
        self.bucket.is_some()
    }

    /// Returns the keys that only this host has.
    pub fn own(&self) -> &HostKeys {
        &self.host_keys
    }

    /// Returns the host's repository, or `None` before its first backup. Writes nothing, so reads
    /// keep working on a full disk.
    pub fn of_host(
        &self,
        host: &str,
        catalog: &dyn Catalog,
    ) -> Result<Option<Arc<Repository>>, Error> {
        let Some(json) = catalog.credentials(host)? else { return Ok(None) };
        let repository = self.with(host, Credentials::from_json(&json)?)?;
        let pruned = catalog.pruned(host)?.into_iter();
        let replaced = pruned.flat_map(|pruned| pruned.replaced).collect();
        repository.store.going().set_obsolete_indexes(replaced);
        Ok(Some(repository))
    }

    /// Like [`Repositories::of_host`], but fails if the node has no repository yet.
    pub(crate) fn existing(
        &self,
        node: &str,
        catalog: &dyn Catalog,
    ) -> Result<Arc<Repository>, Error> {
        self.of_host(node, catalog)?.ok_or_else(|| {
            Error::Backup(format!("{node} has no repository before its first backup"))
        })
    }

    /// Creates or repairs the parts that are not replicated from peers: the directories, `config`,
    /// the key files and `node/HOST`.
    pub fn lay_out(&self, host: &str, repository: &Repository) -> Result<(), Error> {
        repository.store.lay_out(&repository.credentials)?;
        self.link(host, repository.id())
    }

    /// Returns the repository with these credentials, completed with this host's own key if it has
    /// one.
    pub fn with(&self, host: &str, credentials: Credentials) -> Result<Arc<Repository>, Error> {
        let store = self.stores.get(credentials.repository)?;
        let host_key = match credentials.are_hosts() {
            true => self.host_keys.read(credentials.repository)?,
            false => None,
        };
        let credentials = match host_key {
            Some(host_key) => host_key.complete(credentials),
            None => credentials,
        };
        let (host, bucket) = (host.to_owned(), self.bucket.clone());
        let (peers, metrics) = (self.peers.clone(), self.metrics.clone());
        let (memory_cache, last_source) = (MemoryCache::default(), Mutex::default());
        Ok(Arc::new(Repository {
            host,
            credentials,
            store,
            peers,
            bucket,
            metrics,
            memory_cache,
            last_source,
        }))
    }

    /// Removes the `node/HOST` symlink if it points to repository `id`.
    pub fn unlink(&self, host: &str, id: FileId) -> Result<(), Error> {
        let link = self.links.lock().join(host);
        match std::fs::read_link(&link) {
            Ok(target) if target.ends_with(id.to_string()) => {
                std::fs::remove_file(&link).map_err(Error::file("remove", &link))
            }
            _ => Ok(()),
        }
    }

    /// Atomically points the `node/HOST` symlink at repository `id`.
    fn link(&self, host: &str, id: FileId) -> Result<(), Error> {
        let links = self.links.lock();
        atomic_write::make_directory(&links)?;
        let link = links.join(host);
        let target = Path::new("../repository").join(id.to_string());
        if std::fs::read_link(&link).is_ok_and(|current| current == target) {
            return Ok(());
        }
        let temporary = links.with_file_name("link-aside");
        let linked = match std::fs::remove_file(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => std::os::unix::fs::symlink(&target, &temporary),
        };
        linked
            .and_then(|()| std::fs::rename(&temporary, &link))
            .map_err(Error::file("link", &link))?;
        atomic_write::sync_directory(&links)
    }
}
