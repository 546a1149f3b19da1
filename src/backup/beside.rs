//! What the tree says of a repository, once more beside its files, on every replica that holds it:
//! so the catalogue can be made anew of these disks alone (`rebuild.rs`).
//!
//! `REPOSITORY/manifests/` has each manifest as it is in the tree, signed, under `NAME@CHANGED`
//! (the log entry that changed it last). `sealed-ID` are the key of the backups, sealed by the
//! cluster's secret, and the credentials, sealed by that key; there are more while manifests lie
//! here that the tree does not have, for those may be another cluster's.

use super::aside::make_directory;
use super::files::{FileId, FileKind};
use super::store::Store;
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "manifests";
const SEALED: &str = "sealed-";

/// What the tree has of a host's backups, byte by byte.
#[derive(Default)]
pub struct Originals {
    /// The key of the backups, and the host's credentials.
    pub sealed: Vec<Vec<u8>>,
    /// By snapshot, the log entry that changed its manifest last.
    pub versions: BTreeMap<String, u64>,
    /// Those of them that are to be written.
    pub manifests: Vec<(String, Vec<u8>)>,
}

/// What lies beside one repository, as replicas send it to each other: JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Kept {
    pub repository: FileId,
    pub sealed: Vec<Vec<u8>>,
    /// By `NAME@CHANGED`.
    pub manifests: BTreeMap<String, String>,
}

fn file(name: &str, changed: u64) -> String {
    format!("{name}@{changed}")
}

/// The snapshot's name, and when its manifest was changed.
pub fn parse(file: &str) -> Option<(&str, u64)> {
    let (name, changed) = file.split_once('@')?;
    Some((name, changed.parse().ok()?))
}

/// Whether this version of a manifest is there.
pub fn has(store: &Store, name: &str, changed: u64) -> bool {
    store.root().join(DIRECTORY).join(file(name, changed)).exists()
}

/// Writes what is new, and removes what it replaces. A manifest that the tree does not have stays
/// for as long as its snapshot does.
pub fn write(store: &Store, originals: &Originals) -> Result<(), Error> {
    let directory = store.root().join(DIRECTORY);
    make_directory(&directory)?;
    let sealed = originals
        .sealed
        .iter()
        .map(|sealed| (format!("{SEALED}{}", FileId::of(sealed).short()), sealed));
    let sealed: BTreeMap<_, _> = sealed.collect();
    for (name, content) in &sealed {
        let path = directory.join(name);
        if !path.exists() {
            store.put_beside(&path, content)?;
        }
    }
    for (name, json) in &originals.manifests {
        let changed = originals.versions.get(name).copied().unwrap_or_default();
        store.put_beside(&directory.join(file(name, changed)), json)?;
    }
    let snapshots = store.list(FileKind::Snapshot)?;
    let snapshots: BTreeSet<String> = snapshots.iter().map(|it| it.id.short()).collect();
    let (mut replaced, mut others, mut are_alone) = (Vec::new(), Vec::new(), true);
    for path in files(&directory)? {
        let Some(name) = name_of(&path) else { continue };
        match parse(name) {
            Some((name, changed)) => match originals.versions.get(name) {
                Some(known) if *known == changed => {}
                None if snapshots.contains(name.rsplit('-').next().unwrap_or_default()) => {
                    are_alone = false;
                }
                _ => replaced.push(path),
            },
            None if name.starts_with(SEALED) && !sealed.contains_key(name) => others.push(path),
            None => {}
        }
    }
    if are_alone {
        replaced.append(&mut others);
    }
    let remove = |path: PathBuf| fs::remove_file(&path).map_err(Error::file("remove", path));
    replaced.into_iter().try_for_each(remove)
}

/// What lies beside a repository; `None` if nothing does.
pub fn read(store: &Store, repository: FileId) -> Result<Option<Kept>, Error> {
    let directory = store.root().join(DIRECTORY);
    let content = |path: &Path| fs::read(path).map_err(Error::file("read", path));
    let (mut sealed, mut manifests) = (Vec::new(), BTreeMap::new());
    for path in files(&directory)? {
        match name_of(&path) {
            Some(name) if parse(name).is_some() => {
                // What is no text is no manifest, and will be told as one that is forged.
                let text = String::from_utf8_lossy(&content(&path)?).into_owned();
                manifests.insert(name.to_owned(), text);
            }
            Some(name) if name.starts_with(SEALED) => sealed.push(content(&path)?),
            _ => {}
        }
    }
    Ok((!manifests.is_empty()).then_some(Kept { repository, sealed, manifests }))
}

/// Where all that lies in the repository, in order.
pub fn names(store: &Store) -> Result<BTreeSet<String>, Error> {
    let files = files(&store.root().join(DIRECTORY))?;
    Ok(files.iter().filter_map(|path| Some(format!("{DIRECTORY}/{}", name_of(path)?))).collect())
}

fn name_of(path: &Path) -> Option<&str> {
    path.file_name()?.to_str()
}

fn files(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other.and_then(Iterator::collect::<io::Result<Vec<_>>>),
    };
    let entries = entries.map_err(Error::file("list", directory))?;
    Ok(entries.iter().map(fs::DirEntry::path).collect())
}

impl Store {
    fn put_beside(&self, path: &Path, content: &[u8]) -> Result<(), Error> {
        self.aside().put(path, None, &mut |file| file.write_all(content)).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::time::Duration;

    #[test]
    fn the_tree_decides_and_what_it_has_not_stays_with_its_snapshot() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), Duration::MAX, Arc::default()).unwrap();
        let id = FileId::of(b"snapshot");
        let names = ["2026-01-01-0a0a0a0a".to_owned(), format!("2026-01-02-{}", id.short())];
        let write = |key: &[u8], changed: u64, names: &[String]| {
            let manifests = names.iter().map(|name| (name.clone(), key.to_vec())).collect();
            let versions = names.iter().map(|name| (name.clone(), changed)).collect();
            let sealed = vec![key.to_vec()];
            super::write(&store, &Originals { sealed, versions, manifests }).unwrap();
            let kept = read(&store, id).unwrap();
            kept.map(|kept| (kept.manifests.into_keys().collect(), kept.sealed.len()))
        };
        let all = |changed: u64| names.iter().map(|name| file(name, changed)).collect::<Vec<_>>();
        assert_eq!(write(b"old", 9, &names), Some((all(9), 1)));
        assert!(has(&store, &names[0], 9) && !has(&store, &names[0], 10));
        assert_eq!(write(b"old", 10, &names), Some((all(10), 1)));
        // Another cluster, which counts from the start: what it has not is read by the old key.
        store.write(FileKind::Snapshot, id, &[b"snapshot"]).unwrap();
        let mixed = vec![file(&names[0], 3), file(&names[1], 10)];
        assert_eq!(write(b"new", 3, &names[..1]), Some((mixed, 2)));
        assert_eq!(write(b"new", 4, &names), Some((all(4), 1)));
        store.forget_pending(id).unwrap();
        assert_eq!(write(b"new", 5, &[]), None);
    }
}
