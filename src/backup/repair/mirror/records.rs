//! The records that a recovery needs beside the data: `config`, the key files, the sealed keys and
//! the manifests. The bucket gets them from the catalog, so damage on a disk cannot reach it.

use super::listed_manifests::ListedManifests;
use crate::backup::catalog::{Catalog, sidecar};
use crate::backup::file_id::FileKind;
use crate::backup::model::manifest::Manifest;
use crate::backup::repository::Repository;
use crate::backup::store::ledger::FileKey;
use crate::error::Error;
use std::collections::{BTreeMap, BTreeSet};

/// The authentic records of one repository, by their paths in it.
pub struct Records {
    contents: BTreeMap<String, Vec<u8>>,
    manifests: BTreeMap<String, Manifest>,
}

impl Records {
    pub fn read(
        catalog: &dyn Catalog,
        node: &str,
        repository: &Repository,
    ) -> Result<Records, Error> {
        let credentials = &repository.credentials;
        let keys = credentials.key_files().map(|(id, it)| (format!("keys/{id}"), it.to_vec()));
        let mut contents = BTreeMap::from_iter(keys);
        contents.insert("config".into(), credentials.config.clone());

        let mut originals = catalog.originals(node, &|_, _| false)?;
        originals.manifests.retain(|(name, _)| catalog.manifest(node, name).is_ok());
        contents.extend(originals.files().map(|(path, content)| (path, content.to_vec())));

        let manifests = contents.iter().filter(|(path, _)| sidecar::parse(path).is_some());
        let manifests = manifests.map(|(path, it)| Ok((path.clone(), Manifest::from_json(it)?)));
        let manifests = manifests.collect::<Result<_, Error>>()?;
        Ok(Records { contents, manifests })
    }

    pub fn content(&self, path: &str) -> Option<&[u8]> {
        self.contents.get(path).map(Vec::as_slice)
    }

    /// Returns the paths of the records that open the repository.
    pub fn keys(&self) -> impl Iterator<Item = String> {
        self.contents.keys().filter(|path| !self.manifests.contains_key(*path)).cloned()
    }

    /// Returns the paths of the manifests for the snapshots among `kept`, in upload order.
    ///
    /// A mark for deletion follows the snapshots that replace the marked one, and their manifests.
    pub fn manifests(
        &self,
        kept: &BTreeSet<FileKey>,
        listed: &ListedManifests<'_>,
    ) -> impl Iterator<Item = String> {
        let is_supplied = |it: &Manifest| kept.contains(&(FileKind::Snapshot, it.snapshot));
        let has_replacements = self.manifests.values().filter(|it| it.is_kept()).all(is_supplied);
        let must_wait =
            |it: &Manifest| it.going.is_some() && !has_replacements && listed.has(it.snapshot);

        let mut due = Vec::from_iter(&self.manifests);
        due.retain(|(_, it)| is_supplied(it) && !must_wait(it));
        due.sort_by_key(|(_, it)| it.going.is_some());
        due.into_iter().map(|(path, _)| path.clone())
    }
}
