//! Reads the names of a delivery's files from its snapshot. Its manifest has only some of them.

use super::target::descend;
use crate::backup::engine::{FILES, SnapshotReader};
use crate::backup::model::delivery::Delivery;
use crate::backup::model::night::Listing;
use crate::backup_api::delivered_files::NameHash;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Returns `None` if the snapshot cannot be opened. Leaves out the directories that are lost.
pub(crate) fn read(reader: &dyn SnapshotReader, delivery: &Delivery) -> Option<Listing> {
    let root = reader.root_of(delivery.manifest.snapshot).ok()?;
    let top = descend(reader, root, Path::new(FILES)).ok()??;
    let mut pending = vec![(PathBuf::new(), top)];
    let mut names = Listing::new();

    while let Some((prefix, directory)) = pending.pop() {
        for found in reader.list(&directory).unwrap_or_default() {
            let path = prefix.join(OsStr::from_bytes(&found.entry.name));
            if found.entry.is_directory() {
                pending.push((path, found));
            } else {
                names.insert(NameHash::of(path.as_os_str().as_bytes()));
            }
        }
    }
    Some(names)
}
