//! Shows directories from several snapshots of a node as one tree.
//!
//! Each path comes from the newest snapshot that backs it up. Older snapshots add nothing to a
//! directory that a newer one backs up, or deleted files would come back. The exception is a path
//! of their own that the newer one excludes.

use crate::backup::engine::SnapshotReader;
use crate::backup::file_id::FileId;
use crate::backup::model::entry::StoredEntry;
use crate::backup::model::origin::Origin;
use crate::backup::strategy::path_pattern::{covers, overlaps};
use crate::error::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// One snapshot's entry at a path.
pub(super) struct Layer<'a> {
    pub snapshot: &'a str,
    /// The paths that the snapshot backs up. They may have wildcards.
    pub roots: &'a [PathBuf],
    /// The directories that it has without their contents.
    pub unsaved: &'a [PathBuf],
    pub found: StoredEntry,
}

impl Layer<'_> {
    /// Returns whether `path` is in the snapshot only because it leads to the snapshot's roots.
    fn only_leads_through(&self, path: &Path) -> bool {
        self.roots.iter().any(|root| overlaps(root, path))
            && !self.roots.iter().any(|root| covers(root, path))
    }
}

/// A path of an older snapshot that a newer one replaces.
pub(super) struct Replaced {
    pub snapshot: String,
    pub path: PathBuf,
    pub by: String,
}

/// A snapshot reader that adds synthetic directories for the merged tree.
pub(super) struct MergedReader {
    reader: Box<dyn SnapshotReader>,
    /// The synthetic directories, by an id that no stored tree has.
    synthetic: BTreeMap<FileId, Vec<StoredEntry>>,
    /// The snapshots that contribute to the tree.
    pub used: BTreeSet<String>,
    pub replaced: Vec<Replaced>,
}

impl MergedReader {
    pub fn new(reader: Box<dyn SnapshotReader>) -> MergedReader {
        MergedReader {
            reader,
            synthetic: BTreeMap::new(),
            used: BTreeSet::new(),
            replaced: Vec::new(),
        }
    }

    /// Merges the entries of `layers` at `path`. `layers` is ordered newest first and must not be
    /// empty.
    ///
    /// The recursion follows the snapshots' roots, so their length limits its depth.
    pub fn merge(&mut self, path: &Path, mut layers: Vec<Layer<'_>>) -> Result<StoredEntry, Error> {
        // An empty mount point must not hide the files that another task has saved there.
        let is_unsaved = |layer: &Layer<'_>| layer.unsaved.iter().any(|it| it == path);
        if !layers.iter().all(is_unsaved) {
            layers.retain(|layer| !is_unsaved(layer));
        }

        let is_directory = layers[0].found.entry.is_directory();
        let owner = layers.iter().position(|it| !is_directory || !it.only_leads_through(path));
        let owner = owner.filter(|at| layers[*at].found.entry.is_directory() == is_directory);
        let first = &layers[owner.unwrap_or(0)];
        let (newest, entry_at_path) = (first.snapshot, first.found.clone());
        let mut kept = Vec::new();
        for (index, layer) in layers.into_iter().enumerate() {
            let can_merge = is_directory && layer.found.entry.is_directory();
            if Some(index) == owner || can_merge && layer.only_leads_through(path) {
                kept.push(layer);
            } else if layer.roots.iter().any(|root| root == path) {
                let (snapshot, by) = (layer.snapshot.to_owned(), newest.to_owned());
                self.replaced.push(Replaced { snapshot, path: path.to_owned(), by });
            }
        }
        if owner.is_some() || kept.len() == 1 {
            self.used.insert(newest.to_owned());
        }
        if kept.len() == 1 {
            return Ok(entry_at_path);
        }
        let mut by_name = BTreeMap::<Vec<u8>, Vec<Layer<'_>>>::new();
        for layer in &kept {
            for found in self.list_as_stored(&layer.found)? {
                let below = by_name.entry(found.entry.name.clone()).or_default();
                below.push(Layer { found, ..*layer });
            }
        }
        let merge =
            |(name, layers): (Vec<u8>, _)| self.merge(&path.join(OsStr::from_bytes(&name)), layers);
        let entries = by_name.into_iter().map(merge).collect::<Result<_, _>>()?;
        Ok(self.directory(entry_at_path, entries))
    }

    /// Lists a stored or synthetic directory, for entries that go into another synthetic one.
    pub fn list_as_stored(&self, directory: &StoredEntry) -> Result<Vec<StoredEntry>, Error> {
        let synthetic = directory.pieces.first().and_then(|id| self.synthetic.get(id));
        synthetic.map_or_else(|| self.reader.list(directory), |it| Ok(it.clone()))
    }

    /// Returns a directory with the attributes of `like` that contains `entries`.
    pub fn directory(
        &mut self,
        template: StoredEntry,
        mut entries: Vec<StoredEntry>,
    ) -> StoredEntry {
        entries.sort_by(|one, other| one.entry.name.cmp(&other.entry.name));
        let id = FileId::of(format!("merged directory {}", self.synthetic.len()).as_bytes());
        self.synthetic.insert(id, entries);
        StoredEntry { pieces: vec![id], ..template }
    }
}

impl SnapshotReader for MergedReader {
    fn root(&self) -> StoredEntry {
        self.reader.root()
    }

    fn root_of(&self, snapshot: FileId) -> Result<StoredEntry, Error> {
        self.reader.root_of(snapshot)
    }

    fn list(&self, directory: &StoredEntry) -> Result<Vec<StoredEntry>, Error> {
        let mut entries = self.list_as_stored(directory)?;
        entries.iter_mut().for_each(separate_versions);
        Ok(entries)
    }

    fn piece(&self, id: FileId) -> Result<Vec<u8>, Error> {
        self.reader.piece(id)
    }

    fn length(&self, id: FileId) -> u64 {
        self.reader.length(id)
    }

    fn origin(&self, snapshot: FileId) -> Result<Origin, Error> {
        self.reader.origin(snapshot)
    }
}

/// Makes a file's identity depend on its content and permissions. An inode can have changed, or
/// been reused, between two snapshots; its names must not become hard links then.
fn separate_versions(found: &mut StoredEntry) {
    let StoredEntry { entry, pieces, .. } = found;
    if let Some((device, inode)) = entry.shared {
        let owner = (entry.owner, &entry.owner_names);
        let version = (device, &entry.kind, entry.mode, owner, &entry.attributes);
        let mut bytes = format!("{version:?}").into_bytes();
        bytes.extend(pieces.iter().flat_map(|piece| piece.0));
        let hash = FileId::of(&bytes).0;
        entry.shared = Some((u64::from_le_bytes(std::array::from_fn(|at| hash[at])), inode));
    }
}
