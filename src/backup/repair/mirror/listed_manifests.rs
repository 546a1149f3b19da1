//! The manifests in a bucket, which tell a snapshot that keepfs has pruned from one of unknown
//! origin.

use crate::backup::catalog::sidecar::{self, short_id};
use crate::backup::file_id::FileId;
use crate::backup::model::manifest::Manifest;
use crate::backup::transfer::s3::{Bucket, Fetched, object};
use std::collections::BTreeMap;

/// One version of a manifest. Its content never changes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    changed: u64,
    /// The object's path in the repository.
    path: String,
}

/// Whether each version that has been read is marked for deletion.
#[derive(Default)]
pub struct Marks(BTreeMap<Version, bool>);

/// The newest manifest of each snapshot in a listing of one repository.
pub struct ListedManifests<'a> {
    bucket: &'a Bucket,
    repository: FileId,
    /// By the snapshot's short id.
    newest: BTreeMap<String, Version>,
}

impl<'a> ListedManifests<'a> {
    pub fn of<'b>(
        bucket: &'a Bucket,
        repository: FileId,
        paths: impl Iterator<Item = &'b String>,
    ) -> ListedManifests<'a> {
        let mut newest = BTreeMap::new();
        for path in paths {
            let Some((name, changed)) = sidecar::parse(path) else { continue };
            let version = Version { changed, path: path.clone() };

            let known = newest.entry(short_id(name).to_owned()).or_insert_with(|| version.clone());
            *known = version.max(known.clone());
        }

        ListedManifests { bucket, repository, newest }
    }

    pub fn has(&self, snapshot: FileId) -> bool {
        self.newest.contains_key(&snapshot.short())
    }

    /// Returns whether the snapshot's manifest can be read, and is marked for deletion.
    pub fn is_going(&self, snapshot: FileId, marks: &mut Marks) -> bool {
        let Some(version) = self.newest.get(&snapshot.short()) else { return false };
        if let Some(is_going) = marks.0.get(version) {
            return *is_going;
        }

        let fetched = self.bucket.get_current(&object(self.repository, &version.path));
        let Ok(Fetched::Content(json, _)) = fetched else { return false };
        let is_going = Manifest::from_json(&json)
            .is_ok_and(|manifest| manifest.snapshot == snapshot && manifest.going.is_some());

        marks.0.insert(version.clone(), is_going);
        is_going
    }
}
