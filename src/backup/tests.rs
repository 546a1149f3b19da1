//! Stand-ins that the unit tests of several backup modules share.

use super::catalog::sidecar::CatalogRecords;
use super::catalog::{Access, Catalog, CopyPolicy, NewSnapshot, RecordError};
use super::file_id::FileId;
use super::model::credentials::Credentials;
use super::model::manifest::{Manifest, PruneRecord};
use super::recovery::offline::NoPeers;
use super::repository::Repositories;
use crate::error::Error;
use jiff::Timestamp;
use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Opens the repositories of a replica without peers.
pub(super) fn repositories(root: &Path) -> Repositories {
    Repositories::open(root, Duration::MAX, Arc::new(NoPeers), Arc::default()).unwrap()
}

/// Returns credentials with a key that decrypts nothing.
pub(super) fn credentials() -> Credentials {
    Credentials {
        version: 1,
        repository: FileId::of(b"repository"),
        password: String::new(),
        master_key: vec![0; 64],
        config: Vec::new(),
        key_id: FileId::of(b"key"),
        key: Vec::new(),
        others: Vec::new(),
    }
}

/// A read-only catalog of one node. Its manifests count as committed after all prunes.
#[derive(Default)]
pub(super) struct FixedCatalog {
    /// As JSON, oldest first.
    pub manifests: Vec<Vec<u8>>,
    pub prunes: Vec<PruneRecord>,
    pub is_held: bool,
}

thread_local! {
    /// The number of manifests that this test has read from a [`FixedCatalog`].
    pub(super) static MANIFESTS_READ: Cell<usize> = const { Cell::new(0) };
}

fn name_of(manifest: &[u8]) -> String {
    Manifest::from_json(manifest).unwrap().name()
}

fn unsupported<T>() -> T {
    panic!("a fixed catalog only reads manifests and prune records")
}

impl Catalog for FixedCatalog {
    fn snapshots(&self, _: &str) -> Result<Vec<String>, Error> {
        Ok(self.manifests.iter().map(|it| name_of(it)).collect())
    }

    fn manifest(&self, _: &str, snapshot: &str) -> Result<Vec<u8>, Error> {
        MANIFESTS_READ.set(MANIFESTS_READ.get() + 1);
        Ok(self.manifests.iter().find(|it| name_of(it) == snapshot).unwrap().clone())
    }

    fn pruned(&self, _: &str) -> Result<Vec<PruneRecord>, Error> {
        Ok(self.prunes.clone())
    }

    fn is_held(&self, _: &str) -> bool {
        self.is_held
    }

    fn now(&self) -> Result<Timestamp, Error> {
        Ok(Timestamp::MAX)
    }

    fn recorded(&self, _: &str, _: &str) -> Result<Timestamp, Error> {
        self.now()
    }

    fn hosts(&self) -> Result<Vec<String>, Error> {
        unsupported()
    }

    fn is_registered(&self, _: &str) -> bool {
        unsupported()
    }

    fn credentials(&self, _: &str) -> Result<Option<Vec<u8>>, Error> {
        unsupported()
    }

    fn found(&self, _: &str, _: &[u8]) -> Result<Vec<u8>, Error> {
        unsupported()
    }

    fn latest(&self, _: &str) -> Result<Option<String>, Error> {
        unsupported()
    }

    fn record(&self, _: &str, _: NewSnapshot) -> Result<(), RecordError> {
        unsupported()
    }

    fn amend(&self, _: &str, _: &str, _: &dyn Fn(&mut Manifest)) -> Result<Manifest, Error> {
        unsupported()
    }

    fn forget(&self, _: &str, _: &str, _: &dyn Fn(&Manifest) -> bool) -> Result<bool, Error> {
        unsupported()
    }

    fn terms(&self, _: &str) -> Result<CopyPolicy, Error> {
        unsupported()
    }

    fn originals(&self, _: &str, _: &dyn Fn(&str, u64) -> bool) -> Result<CatalogRecords, Error> {
        unsupported()
    }

    fn originals_of(&self, _: &str, _: &[String]) -> Result<CatalogRecords, Error> {
        unsupported()
    }

    fn record_pruned(&self, _: &str, _: &PruneRecord) -> Result<(), Error> {
        unsupported()
    }

    fn forget_pruned(&self, _: &str, _: Timestamp) -> Result<(), Error> {
        unsupported()
    }
}

impl Access for FixedCatalog {
    fn change_credentials(
        &self,
        _: &str,
        _: &dyn Fn(&mut Credentials) -> Result<(), Error>,
    ) -> Result<Credentials, Error> {
        unsupported()
    }

    fn own_key_at(&self, _: &str) -> Result<Option<String>, Error> {
        unsupported()
    }

    fn sign_login(&self, _: &str) -> Result<String, Error> {
        unsupported()
    }
}
