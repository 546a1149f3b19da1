//! The entries of a restore that are complete, and wait to be synced together.
//!
//! Each holds a descriptor, and the room of a file that it will replace is not free yet. Both are
//! bounded, so that a batch does not make a restore fail.

use super::overwrite::Action;
use super::sparse_writer::Digests;
use super::staged::Staged;
use crate::backup::model::entry::Entry;
use crate::util::descriptors;
use rustix::fs::fstatvfs;
use std::fs::File;
use std::path::PathBuf;
use std::rc::Rc;

const ENTRIES_MAX: usize = 256;
/// A batch takes at most one in this many of the descriptors that the process may open.
const DESCRIPTOR_SHARE: usize = 4;
const BYTES_MAX: u64 = 4 << 20;
/// No file waits on a filesystem with fewer free bytes.
const ROOM_MIN: u64 = 16 * BYTES_MAX;

/// An entry whose `End` frame has arrived.
pub(super) enum Ended {
    File(Box<WholeFile>),
    /// A directory, and the metadata that it gets once its files have their names.
    Directory(Rc<File>, Option<Entry>),
}

/// A file that has all its data and metadata.
pub(super) struct WholeFile {
    pub entry: Entry,
    pub action: Action,
    pub staged: Staged,
    pub digests: Option<Digests>,
    pub length: u64,
}

/// Entries with their paths, in the order in which they ended.
#[derive(Default)]
pub(super) struct Batch {
    entries: Vec<(PathBuf, Ended)>,
    bytes: u64,
}

impl Batch {
    /// Adds an entry, and returns whether the batch may wait for more.
    pub fn add(&mut self, path: PathBuf, ended: Ended) -> bool {
        let may_wait = match &ended {
            Ended::File(file) => {
                self.bytes = self.bytes.saturating_add(file.length);
                // A killed process would leave each temporary name behind.
                !file.staged.has_name() && has_room(&file.staged.file)
            }
            Ended::Directory(..) => !self.entries.is_empty(),
        };
        self.entries.push((path, ended));

        let entries_max = ENTRIES_MAX.min(descriptors::limit() / DESCRIPTOR_SHARE);
        may_wait && self.entries.len() < entries_max && self.bytes < BYTES_MAX
    }

    /// Returns whether the batch must be finished before `next` begins, because that is too large
    /// to join it, or is another name of one of its files.
    pub fn blocks(&self, next: &Entry) -> bool {
        let is_its_file = |(_, ended): &(PathBuf, Ended)| match ended {
            Ended::File(file) => file.entry.shared == next.shared,
            Ended::Directory(..) => false,
        };
        self.bytes.saturating_add(next.size) > BYTES_MAX
            || next.shared.is_some() && self.entries.iter().any(is_its_file)
    }

    pub fn take(&mut self) -> Vec<(PathBuf, Ended)> {
        std::mem::take(self).entries
    }
}

/// Returns whether the filesystem of `file` has plenty of bytes and inodes for a batch.
fn has_room(file: &File) -> bool {
    fstatvfs(file).is_ok_and(|disk| {
        // Some filesystems have no fixed number of inodes, and report 0.
        let has_inodes = disk.f_files == 0 || disk.f_favail > ENTRIES_MAX as u64;
        has_inodes && disk.f_bavail.saturating_mul(disk.f_frsize) >= ROOM_MIN
    })
}
