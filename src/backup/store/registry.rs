//! The registry of all repository stores on this replica.
//!
//! It needs neither keys nor the catalog, so files are served to peers and scrubbed even if the
//! local tree does not know their node.

use super::Store;
use crate::backup::file_id::FileId;
use crate::backup::metrics::Metrics;
use crate::error::Error;
use crate::util::disk_reserve;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The [`Store`] of each local repository, opened once.
pub struct StoreRegistry {
    /// `DATA/backup/repository`.
    root: PathBuf,
    /// How long a verification is valid.
    validity: Duration,
    metrics: Arc<Metrics>,
    open: Mutex<BTreeMap<FileId, Arc<Store>>>,
}

impl StoreRegistry {
    /// Creates a registry for the repositories in `root`.
    pub fn new(root: PathBuf, validity: Duration, metrics: Arc<Metrics>) -> StoreRegistry {
        StoreRegistry { root, validity, metrics, open: Mutex::default() }
    }

    /// Returns a repository's store, whether or not it exists on the disk or in the catalog yet.
    pub fn get(&self, id: FileId) -> Result<Arc<Store>, Error> {
        let mut open = self.open.lock();
        if let Some(store) = open.get(&id) {
            return Ok(store.clone());
        }
        let root = self.root.join(id.to_string());
        let store = Arc::new(Store::open(&root, self.validity, self.metrics.clone())?);
        open.insert(id, store.clone());
        Ok(store)
    }

    /// Returns how many bytes backups may still write to the disk.
    pub(crate) fn room(&self) -> Result<u64, Error> {
        disk_reserve::room(&self.root).map_err(Error::file("check the free space of", &self.root))
    }

    /// Returns the stores of all repositories on the disk.
    pub fn all(&self) -> Result<Vec<Arc<Store>>, Error> {
        Ok(self.all_with_ids()?.into_iter().map(|(_, store)| store).collect())
    }

    /// Like [`StoreRegistry::all`], with the repository ids.
    pub fn all_with_ids(&self) -> Result<Vec<(FileId, Arc<Store>)>, Error> {
        let entries =
            std::fs::read_dir(&self.root).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(Error::file("list", &self.root))?;
        let ids = entries.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        ids.map(|id| Ok((id, self.get(id)?))).collect()
    }

    /// Returns a repository's store. Fails if its directory does not exist.
    pub fn existing(&self, id: FileId) -> Result<Arc<Store>, Error> {
        let root = self.root.join(id.to_string());
        std::fs::metadata(&root).map_err(Error::file("open", root))?;
        self.get(id)
    }
}
