//! Traverses a snapshot and emits its frames, continuing past data that cannot be read.

use super::frames::Frame;
use crate::backup::engine::SnapshotReader;
use crate::backup::file_id::FileId;
use crate::backup::io::holes::{HOLE_BLOB, HOLE_BYTES};
use crate::backup::model::entry::{Entry, EntryKind, StoredEntry};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;

/// How much of a snapshot to read.
#[derive(Clone, Copy, Debug)]
pub enum Depth {
    /// All entries and all file data.
    All,
    /// All entries and a sixteenth of the data blobs. The number selects which sixteenth.
    Sample(u8),
    /// Entries only, down to this many directory levels.
    Names(usize),
}

/// How the holes of sparse files are sent.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Holes {
    #[default]
    AsData,
    /// As a [`Frame::Hole`].
    AsLength,
}

/// The form of frames that a receiver has asked for.
#[derive(Clone, Copy, Default)]
pub(super) struct Format {
    pub holes: Holes,
    pub has_owner_names: bool,
}

impl Format {
    /// Returns the entry that is sent for `found`.
    pub fn entry(self, found: &StoredEntry) -> Entry {
        if self.has_owner_names { found.entry.clone() } else { found.entry.without_owner_names() }
    }
}

impl Depth {
    /// Returns whether to read a blob. Ids are hashes, so a sample by id is spread evenly.
    fn includes(self, FileId(blob): FileId) -> bool {
        match self {
            Depth::Sample(chosen) => blob[0] % 16 == chosen % 16,
            _ => true,
        }
    }
}

/// Calls `visit` with each frame of an entry and its contents, and stops at its first error.
pub(super) fn walk(
    reader: &dyn SnapshotReader,
    found: &StoredEntry,
    depth: Depth,
    format: Format,
    visit: &mut dyn FnMut(&Frame) -> io::Result<()>,
) -> io::Result<()> {
    Walker { reader, format, visit, sent: BTreeSet::new() }.entry(found, depth)
}

struct Walker<'a> {
    reader: &'a dyn SnapshotReader,
    format: Format,
    visit: &'a mut dyn FnMut(&Frame) -> io::Result<()>,
    /// The hard-linked files whose data has been sent, by device and inode.
    sent: BTreeSet<(u64, u64)>,
}

/// The remaining children of an open entry, and the depth to which they are read.
type Children = (std::vec::IntoIter<StoredEntry>, Depth);

impl Walker<'_> {
    /// Traverses an entry with an explicit stack, because the depth of a snapshot is untrusted.
    fn entry(&mut self, found: &StoredEntry, depth: Depth) -> io::Result<()> {
        let mut open = vec![self.begin(found, depth)?];
        while let Some((entries, depth)) = open.last_mut() {
            let depth = *depth;
            match entries.next() {
                Some(found) => open.push(self.begin(&found, depth)?),
                None => {
                    open.pop();
                    (self.visit)(&Frame::End)?;
                }
            }
        }
        Ok(())
    }

    /// Emits an entry's frame and file data, and returns its children.
    fn begin(&mut self, found: &StoredEntry, depth: Depth) -> io::Result<Children> {
        (self.visit)(&Frame::Entry(self.format.entry(found)))?;
        let entries = match (&found.entry.kind, depth) {
            (EntryKind::Directory, Depth::All | Depth::Sample(_)) => self.directory(found)?,
            (EntryKind::Directory, Depth::Names(remaining @ 1..)) => {
                return Ok((self.directory(found)?.into_iter(), Depth::Names(remaining - 1)));
            }
            (EntryKind::File, Depth::All | Depth::Sample(_)) if self.is_first_link(found) => {
                self.file(found, depth)?;
                Vec::new()
            }
            _ => Vec::new(),
        };
        Ok((entries.into_iter(), depth))
    }

    /// Returns `false` for the second and later links to a file.
    fn is_first_link(&mut self, found: &StoredEntry) -> bool {
        found.entry.shared.is_none_or(|file| self.sent.insert(file))
    }

    /// Lists a directory. If that fails, emits [`Frame::Lost`] and returns no entries.
    fn directory(&mut self, found: &StoredEntry) -> io::Result<Vec<StoredEntry>> {
        self.reader.list(found).or_else(|error| {
            (self.visit)(&Frame::Lost { bytes: 0, why: error.to_string() })?;
            Ok(Vec::new())
        })
    }

    fn hole(&mut self, zeros: Vec<u8>, count: u64) -> io::Result<()> {
        let data = Frame::Data(zeros);
        match self.format.holes {
            Holes::AsData => (0..count).try_for_each(|_| (self.visit)(&data)),
            Holes::AsLength => (self.visit)(&Frame::Hole(count * HOLE_BYTES)),
        }
    }

    fn file(&mut self, found: &StoredEntry, depth: Depth) -> io::Result<()> {
        if found.is_dense && matches!(self.format.holes, Holes::AsLength) {
            (self.visit)(&Frame::Dense)?;
        }

        let mut left = found.entry.size;
        for run in found.pieces.chunk_by(|one, next| *one == HOLE_BLOB && one == next) {
            let blob = &run[0];
            if *blob == HOLE_BLOB
                && let Ok(zeros) = self.reader.piece(*blob)
            {
                self.hole(zeros, run.len() as u64)?;
                left = left.saturating_sub(run.len() as u64 * HOLE_BYTES);
                continue;
            }
            if !depth.includes(*blob) {
                left = left.saturating_sub(self.reader.length(*blob));
                continue;
            }
            let (frame, bytes) = match self.reader.piece(*blob) {
                Ok(data) => {
                    let bytes = data.len() as u64;
                    (Frame::Data(data), bytes)
                }
                Err(error) => {
                    // Without this blob's length the later offsets are unknown, so the rest of the
                    // file is lost.
                    let bytes = match self.reader.length(*blob) {
                        0 => left,
                        known => known * run.len() as u64,
                    };
                    (Frame::Lost { bytes, why: error.to_string() }, bytes)
                }
            };
            let has_more = bytes < left;
            left = left.saturating_sub(bytes);
            let is_lost = matches!(frame, Frame::Lost { .. });
            (self.visit)(&frame)?;
            if is_lost && !has_more {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;

    /// A chain of this many nested directories.
    struct Deep(u64);

    impl SnapshotReader for Deep {
        fn root(&self) -> StoredEntry {
            StoredEntry { links: self.0, ..StoredEntry::directory(FileId([0; 32])) }
        }

        fn root_of(&self, _snapshot: FileId) -> Result<StoredEntry, Error> {
            Ok(self.root())
        }

        fn list(&self, directory: &StoredEntry) -> Result<Vec<StoredEntry>, Error> {
            let links = directory.links - 1;
            Ok(if links == 0 { Vec::new() } else { vec![StoredEntry { links, ..self.root() }] })
        }

        fn piece(&self, _id: FileId) -> Result<Vec<u8>, Error> {
            Ok(Vec::new())
        }

        fn length(&self, _id: FileId) -> u64 {
            0
        }
    }

    #[test]
    fn a_snapshot_may_be_of_any_depth() {
        let deep = Deep(200_000);
        for (levels, expected) in [(Depth::All, 200_000), (Depth::Names(3), 4)] {
            let (mut depth, mut deepest) = (0, 0);
            let mut visit = |frame: &Frame| {
                match frame {
                    Frame::Entry(_) => depth += 1,
                    _ => depth -= 1,
                }
                deepest = deepest.max(depth);
                Ok(())
            };
            walk(&deep, &deep.root(), levels, Format::default(), &mut visit).unwrap();
            assert_eq!((depth, deepest), (0, expected));
        }
    }
}
