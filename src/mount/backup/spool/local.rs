//! What the local copy of a spooled file holds.

use crate::tree::{DataMark, StoredData};
use crate::util::disk_reserve;
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The state of a local copy. Its lock is held while the copy is fetched, so the threads that
/// receive FUSE requests must not take it.
#[derive(Default)]
pub(crate) struct Local {
    pub holds: Holds,
    /// Counts the changes of the data.
    pub changes: u64,
    pub(super) frozen: Option<Frozen>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Holds {
    #[default]
    Nothing,
    /// An earlier daemon has left it. It counts only if the mark says that it is unstored.
    Found,
    Unstored,
    /// The version that this mark names. The tree may not have the mark yet.
    Stored(DataMark),
}

/// Where the present data of a file is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Whereabouts {
    /// Only in the local copy.
    Here,
    /// In the local copy and in a snapshot.
    Cached(StoredData),
    InSnapshot(StoredData),
    /// In another spool, or in one that is lost.
    Elsewhere,
}

impl Holds {
    /// Returns the mark that holds for the file, given the one in the tree.
    pub fn mark(self, in_tree: DataMark, spool_id: u64) -> DataMark {
        match self {
            Holds::Stored(own) if is_ours(&in_tree, spool_id) => own,
            _ => in_tree,
        }
    }

    pub fn whereabouts(self, in_tree: DataMark, spool_id: u64) -> Whereabouts {
        let current = self.mark(in_tree, spool_id).current().map(|it| it.data);
        match (self, current) {
            (Holds::Found | Holds::Unstored, _) if is_ours(&in_tree, spool_id) => Whereabouts::Here,
            (Holds::Stored(own), Some(data)) if own.stored.is_some_and(|it| it.data == data) => {
                Whereabouts::Cached(data)
            }
            (_, Some(data)) => Whereabouts::InSnapshot(data),
            (_, None) => Whereabouts::Elsewhere,
        }
    }
}

/// Returns whether a local copy is the file's present data. Until its first snapshot, a file names
/// no writer, and only its creator has a copy.
pub(super) fn is_ours(mark: &DataMark, spool_id: u64) -> bool {
    mark.writer.map_or(mark.stored.is_none(), |writer| writer == spool_id)
}

/// The version of a file that a snapshot has yet to read.
pub(super) struct Frozen {
    pub size: u64,
    /// Made before a change would overwrite that version. `Some(None)` if that has failed.
    pub copy: Option<Option<File>>,
}

impl Local {
    /// Notes a change of `file` from `offset` on, which is about to be made. Blocks on the disk.
    pub fn begin_change(&mut self, file: &Path, offset: u64) {
        self.changes += 1;
        if let Some(frozen) = self.frozen.as_mut().filter(|it| offset < it.size) {
            frozen.copy.get_or_insert_with(|| copy(file, frozen.size).ok());
        }
    }
}

/// Returns a file without a name that has the first `size` bytes.
fn copy(file: &Path, size: u64) -> io::Result<File> {
    disk_reserve::check(file, size).map_err(|_| Errno::NOSPC)?;

    let path = file.with_extension("frozen");
    let mut copy = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(&path)?;
    fs::remove_file(&path)?;

    io::copy(&mut File::open(file)?.take(size), &mut copy)?;
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{FileVersion, Time};
    use Whereabouts::*;

    const OWN: u64 = 1;
    const OTHER: u64 = 2;

    fn data(size: u64) -> StoredData {
        StoredData { size, ..StoredData::default() }
    }

    fn mark(size: u64, writer: Option<u64>) -> DataMark {
        let stored =
            Some(FileVersion { data: data(size), mtime: Time::new(0, 0), mode: 0, uid: 0, gid: 0 });
        DataMark { stored, writer, ..DataMark::default() }
    }

    #[test]
    fn a_local_copy_counts_only_while_the_mark_agrees() {
        let none = DataMark::default();
        let stored = Holds::Stored(mark(5, None));

        for (situation, holds, in_tree, expected) in [
            ("it is new", Holds::Unstored, none, Here),
            ("it is new on another host", Holds::Nothing, none, Elsewhere),
            ("it is changed", Holds::Unstored, mark(5, Some(OWN)), Here),
            ("the spool is lost", Holds::Nothing, mark(5, Some(OWN)), Elsewhere),
            ("another host has taken over", Holds::Unstored, mark(5, Some(OTHER)), Elsewhere),
            ("and has stored its own", Holds::Unstored, mark(6, None), InSnapshot(data(6))),
            ("it is stored", stored, mark(5, None), Cached(data(5))),
            ("its mark is still to come", stored, none, Cached(data(5))),
            ("another host changes it", stored, mark(5, Some(OTHER)), Elsewhere),
            ("another host has changed it", stored, mark(6, None), InSnapshot(data(6))),
            ("an earlier daemon was writing it", Holds::Found, mark(5, Some(OWN)), Here),
            ("an earlier daemon had cached it", Holds::Found, mark(5, None), InSnapshot(data(5))),
        ] {
            assert_eq!(holds.whereabouts(in_tree, OWN), expected, "{situation}");
        }
    }
}
