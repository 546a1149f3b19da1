//! Observations of a directory walk that are not errors.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The number of paths that a list names. Further ones are only counted.
const NAMED_MAX: usize = 100;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Notes {
    /// Files that grew while they were read.
    pub appended: PathList,
    /// Entries that were deleted between being listed and being read.
    pub vanished: PathList,
    /// The cluster's key file and copies of it, which were left out.
    pub keys: PathList,
    /// Directories on other filesystems, which were stored without their contents.
    pub other_filesystems: PathList,
    /// Files and directories of keepfs daemons, which were left out.
    #[serde(default)]
    pub daemons: PathList,
    /// Directories of which only the file that tags them was stored.
    pub tagged: PathList,
    /// The entries that each exclude pattern matched.
    pub matches: BTreeMap<String, PathList>,
    /// The entries that were left out only because a pattern's `/` also stands for each path.
    #[serde(default)]
    pub reanchored: PathList,
    /// Whether a znode was stored without its ACL.
    #[serde(skip)]
    pub has_znode_acls: bool,
    /// The mount points that the walk entered.
    #[serde(skip)]
    pub mount_points: Vec<PathBuf>,
    /// Those among them in which it has found only directories.
    #[serde(skip)]
    pub mounts_without_files: Vec<PathBuf>,
    /// All that was left out with its contents for another reason than a pattern or a daemon.
    #[serde(skip)]
    pub left_out: Vec<PathBuf>,
    /// Those among them that are on other filesystems.
    #[serde(skip)]
    pub mounts_left_out: Vec<PathBuf>,
    /// The mount points that were stored as empty directories.
    #[serde(skip)]
    pub placeholders: Vec<PathBuf>,
    /// All the entries of `daemons`.
    #[serde(skip)]
    pub reserved: Vec<PathBuf>,
    /// The size of each path that the strategy names.
    #[serde(skip)]
    pub extents: BTreeMap<PathBuf, Extent>,
    /// The size of each mount that the walk entered, without the mounts in it.
    #[serde(skip)]
    pub mount_extents: BTreeMap<PathBuf, Extent>,
    /// For each named directory that has entries, the best that has become of one.
    #[serde(skip)]
    pub contents: BTreeMap<PathBuf, Contents>,
}

/// What the excludes do to an entry of a named directory, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Contents {
    /// They would exclude it under any name.
    Barred,
    Excluded,
    Kept,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Extent {
    pub entries: u64,
    pub bytes: u64,
}

impl std::iter::Sum for Extent {
    fn sum<I: Iterator<Item = Extent>>(all: I) -> Extent {
        all.fold(Extent::default(), |sum, one| Extent {
            entries: sum.entries + one.entries,
            bytes: sum.bytes + one.bytes,
        })
    }
}

impl Notes {
    /// Counts an entry for each of the `named` paths that holds it, and for its mount.
    pub fn count(&mut self, named: &[PathBuf], entry: &Path, bytes: u64) {
        for path in named.iter().filter(|path| entry.starts_with(path)) {
            let extent = self.extents.entry(path.clone()).or_default();
            extent.entries += 1;
            extent.bytes += bytes;
        }

        let mount = entry.ancestors().find(|it| self.mount_extents.contains_key(*it));
        if let Some(extent) = mount.and_then(|it| self.mount_extents.get_mut(it)) {
            extent.entries += 1;
            extent.bytes += bytes;
        }
    }

    /// Notes a directory that is stored without its contents, because of its filesystem.
    pub fn leave_out_mount(&mut self, path: &Path) {
        self.other_filesystems.add(path);
        self.mounts_left_out.push(path.to_owned());
    }

    /// Returns whether `path` is a named directory that has entries, and in which the excludes
    /// leave out any name.
    pub fn is_barred(&self, path: &Path) -> bool {
        self.contents.get(path) == Some(&Contents::Barred)
    }

    /// Returns whether `path` is a named directory whose entries were all excluded.
    pub fn is_emptied(&self, path: &Path) -> bool {
        self.contents.get(path).is_some_and(|it| *it != Contents::Kept)
    }
}

/// A count of paths, and the first of them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PathList {
    pub count: u64,
    #[serde(serialize_with = "serialize_lossy")]
    pub first: Vec<PathBuf>,
}

impl PathList {
    /// Adds a path, unless it repeats the previous one.
    pub fn add(&mut self, path: &Path) {
        if self.first.last().is_some_and(|last| last == path) {
            return;
        }
        self.count += 1;
        if self.first.len() < NAMED_MAX {
            self.first.push(path.to_owned());
        }
    }
}

/// Serializes paths for display. They need not be UTF-8.
fn serialize_lossy<S: serde::Serializer>(paths: &[PathBuf], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(paths.iter().map(|path| path.to_string_lossy()))
}
