//! The sidecar: a copy of a repository's catalog records, stored next to its packs on every holder.
//! It allows the catalog to be rebuilt from these disks alone.
//!
//! `REPOSITORY/manifests/` contains:
//! * `NAME@CHANGED`: a signed manifest, exactly as in the tree. `CHANGED` is the log entry that
//!   last modified it.
//! * `sealed-ID`: the backup key, encrypted with the cluster secret, or the credentials, encrypted
//!   with the backup key. Older ones are kept while the directory has manifests that the tree
//!   lacks, because those may belong to another cluster.

use crate::backup::file_id::{FileId, FileKind};
use crate::backup::io::atomic_write::make_directory;
use crate::backup::store::Store;
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "manifests";
const SEALED_PREFIX: &str = "sealed-";

/// A node's catalog records, byte for byte as in the tree.
#[derive(Default)]
pub struct CatalogRecords {
    /// The encrypted backup key and the node's encrypted credentials.
    pub sealed: Vec<Vec<u8>>,
    /// The log entry that last modified each manifest, by snapshot name.
    pub versions: BTreeMap<String, u64>,
    /// The snapshot name and JSON of each manifest that was asked for.
    pub manifests: Vec<(String, Vec<u8>)>,
}

impl CatalogRecords {
    /// Returns the path in the repository and the content of each file, the keys before the
    /// manifests that they open.
    pub(crate) fn files(&self) -> impl Iterator<Item = (String, &[u8])> {
        let sealed = self.sealed.iter().map(|content| (sealed_file_name(content), content));
        let manifests = self.manifests.iter().map(|(name, json)| {
            let changed = self.versions.get(name).copied().unwrap_or_default();
            (manifest_file_name(name, changed), json)
        });

        sealed.chain(manifests).map(|(name, content)| (format!("{DIRECTORY}/{name}"), &**content))
    }
}

/// The content of one repository's sidecar. Replicas exchange it as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Sidecar {
    pub repository: FileId,
    /// The encrypted backup keys and credentials.
    pub sealed: Vec<Vec<u8>>,
    /// The signed manifests, by `NAME@CHANGED`.
    pub manifests: BTreeMap<String, String>,
}

fn manifest_file_name(name: &str, changed: u64) -> String {
    format!("{name}@{changed}")
}

/// Splits `NAME@CHANGED` into the snapshot name and the log entry. Returns `None` for other names.
pub fn parse(file: &str) -> Option<(&str, u64)> {
    let (name, changed) = file.split_once('@')?;
    Some((name, changed.parse().ok()?))
}

/// Returns the start of the snapshot's id, with which the name of a manifest ends.
pub fn short_id(manifest: &str) -> &str {
    manifest.rsplit('-').next().unwrap_or_default()
}

fn sealed_file_name(content: &[u8]) -> String {
    format!("{SEALED_PREFIX}{}", FileId::of(content).short())
}

/// Writes the records that are missing or damaged.
pub(crate) fn add(store: &Store, records: &CatalogRecords) -> Result<(), Error> {
    make_directory(&store.root().join(DIRECTORY))?;

    for (path, content) in records.files() {
        let path = store.root().join(path);
        match fs::read(&path) {
            Ok(existing) if existing == content => continue,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            _ => log::error!("backup: {} is damaged, writing it again", path.display()),
        }
        store.aside().put(&path, None, &mut |file| file.write_all(content))?;
    }
    Ok(())
}

/// Updates the sidecar: writes missing and damaged records, and deletes superseded ones.
///
/// A manifest that the tree lacks is kept as long as its snapshot file exists.
pub fn write(store: &Store, records: &CatalogRecords) -> Result<(), Error> {
    let directory = store.root().join(DIRECTORY);
    add(store, records)?;

    let sealed = BTreeSet::from_iter(records.sealed.iter().map(|it| sealed_file_name(it)));
    let snapshots = store.list(FileKind::Snapshot)?;
    let snapshots: BTreeSet<String> =
        snapshots.iter().map(|snapshot| snapshot.id.short()).collect();
    let (mut obsolete, mut other_sealed, mut no_foreign_manifests) = (Vec::new(), Vec::new(), true);
    for path in list_directory(&directory)? {
        let Some(name) = name_of(&path) else { continue };
        match parse(name) {
            Some((name, changed)) => match records.versions.get(name) {
                Some(known) if *known == changed => {}
                None if snapshots.contains(short_id(name)) => {
                    no_foreign_manifests = false;
                }
                _ => obsolete.push(path),
            },
            None if name.starts_with(SEALED_PREFIX) && !sealed.contains(name) => {
                other_sealed.push(path)
            }
            None => {}
        }
    }
    if no_foreign_manifests {
        obsolete.append(&mut other_sealed);
    }
    let remove = |path: PathBuf| fs::remove_file(&path).map_err(Error::file("remove", path));
    obsolete.into_iter().try_for_each(remove)
}

/// Reads a repository's sidecar. Returns `None` if it has no manifests.
pub fn read(store: &Store, repository: FileId) -> Result<Option<Sidecar>, Error> {
    let directory = store.root().join(DIRECTORY);
    let content = |path: &Path| fs::read(path).map_err(Error::file("read", path));
    let (mut sealed, mut manifests) = (Vec::new(), BTreeMap::new());
    for path in list_directory(&directory)? {
        match name_of(&path) {
            Some(name) if parse(name).is_some() => {
                // A file that is not UTF-8 will fail the signature check and be reported as forged.
                let text = String::from_utf8_lossy(&content(&path)?).into_owned();
                manifests.insert(name.to_owned(), text);
            }
            Some(name) if name.starts_with(SEALED_PREFIX) => sealed.push(content(&path)?),
            _ => {}
        }
    }
    Ok((!manifests.is_empty()).then_some(Sidecar { repository, sealed, manifests }))
}

/// Returns the paths of all sidecar files, relative to the repository.
pub fn names(store: &Store) -> Result<BTreeSet<String>, Error> {
    let files = list_directory(&store.root().join(DIRECTORY))?;
    Ok(files.iter().filter_map(|path| Some(format!("{DIRECTORY}/{}", name_of(path)?))).collect())
}

fn name_of(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()
}

fn list_directory(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.and_then(Iterator::collect::<io::Result<Vec<_>>>),
    };
    let entries = entries.map_err(Error::file("list", directory))?;
    Ok(entries.iter().map(fs::DirEntry::path).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::time::Duration;

    #[test]
    fn follows_the_tree_but_keeps_unknown_manifests_of_present_snapshots() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), Duration::MAX, Arc::default()).unwrap();
        let id = FileId::of(b"snapshot");
        let names = ["2026-01-01-0a0a0a0a".to_owned(), format!("2026-01-02-{}", id.short())];
        let write = |key: &[u8], changed: u64, names: &[String]| {
            let manifests = names.iter().map(|name| (name.clone(), key.to_vec())).collect();
            let versions = names.iter().map(|name| (name.clone(), changed)).collect();
            let sealed = vec![key.to_vec()];
            super::write(&store, &CatalogRecords { sealed, versions, manifests }).unwrap();
            let sidecar = read(&store, id).unwrap();
            sidecar.map(|kept| (kept.manifests.into_keys().collect(), kept.sealed.len()))
        };
        let all = |changed: u64| {
            names.iter().map(|name| manifest_file_name(name, changed)).collect::<Vec<_>>()
        };
        assert_eq!(write(b"old", 9, &names), Some((all(9), 1)));
        assert_eq!(write(b"old", 10, &names), Some((all(10), 1)));
        // A new cluster's log starts over. The old key stays for the manifest that it lacks.
        store.write(FileKind::Snapshot, id, &[b"snapshot"]).unwrap();
        let mixed = vec![manifest_file_name(&names[0], 3), manifest_file_name(&names[1], 10)];
        assert_eq!(write(b"new", 3, &names[..1]), Some((mixed, 2)));
        assert_eq!(write(b"new", 4, &names), Some((all(4), 1)));
        store.forget_pending(id).unwrap();
        assert_eq!(write(b"new", 5, &[]), None);
    }
}
