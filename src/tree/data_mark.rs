//! The mark of a file in a `backup` directory. The tree has such a file as empty, and the mark says
//! where its data is.
//!
//! To the state machine the mark is an ordinary xattr, so it needs no feature level.

use super::{Attributes, Ino, MarkedSize, Refusal, Time, Tree};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// Holds a [`DataMark`] in bincode's standard encoding.
pub(crate) const DATA_XATTR: &[u8] = b"user.keepfs-data";
/// On a `backup` directory, names the command line that has written all of its files.
pub(crate) const LABEL_XATTR: &[u8] = b"user.keepfs-left-by";
/// Marks a large file in a node's directory, whose data is on the host that wrote it. It is not
/// listed, so that no copy gets it.
pub(crate) const SPILLED_XATTR: &[u8] = b"user.keepfs-spilled";

/// Names the contents of a file in the snapshots of its node, whatever the file is called there.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode, Serialize, Deserialize,
)]
pub struct StoredData {
    pub size: u64,
    /// The number of its blobs.
    pub blobs: u64,
    /// The id of its only blob, or else the SHA-256 of the ids of all.
    pub id: [u8; 32],
}

/// One version of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub(crate) struct FileVersion {
    pub data: StoredData,
    pub mtime: Time,
    /// Who may read it. Another user's file at its path must not change that.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

impl FileVersion {
    pub fn of(file: &Attributes, data: StoredData) -> FileVersion {
        let Attributes { mtime, mode, uid, gid, .. } = *file;
        FileVersion { data, mtime, mode, uid, gid }
    }
}

/// A file without the xattr has the default: only the mount that has created it has its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct DataMark {
    /// The last version that is in a snapshot.
    pub stored: Option<FileVersion>,
    /// The id of the spool that has changed the file since then.
    pub writer: Option<u64>,
    /// Whether work that has failed was the last to write it.
    pub has_failed: bool,
    /// The last good version, if that work has overwritten one.
    pub stand_in: Option<FileVersion>,
}

impl DataMark {
    pub fn decode(bytes: &[u8]) -> Option<DataMark> {
        bincode::decode_from_slice(bytes, bincode::config::standard()).ok().map(|(mark, _)| mark)
    }

    pub fn encode(&self) -> Box<[u8]> {
        let bytes = bincode::encode_to_vec(self, bincode::config::standard());
        bytes.expect("a mark is plain data").into()
    }

    /// Returns the file's present version, or `None` if only a spool has that.
    pub fn current(&self) -> Option<FileVersion> {
        self.stored.filter(|_| self.writer.is_none())
    }

    pub(super) fn size(&self) -> MarkedSize {
        let stored = self.stored.map_or(0, |it| it.data.size);
        match self.current() {
            Some(_) => MarkedSize::Stored(stored),
            None => MarkedSize::Outdated(stored),
        }
    }
}

impl Tree {
    pub(crate) fn data_mark(&self, ino: Ino) -> DataMark {
        let mark = self.inodes.get(ino).and_then(|inode| inode.data_mark());
        mark.unwrap_or_default()
    }

    /// Like [`Tree::read`], but refuses a marked file as it does a stream, because its data is not
    /// in the tree.
    pub(crate) fn read_unmarked(
        &self,
        ino: Ino,
        offset: u64,
        length: usize,
    ) -> Result<Vec<u8>, Refusal> {
        let has_mark = self.inodes.get(ino).and_then(|inode| inode.data_mark()).is_some();

        match has_mark || self.is_spilled(ino) {
            true => Err(Refusal::Invalid),
            false => self.read(ino, offset, length),
        }
    }

    /// Returns whether the file has outgrown the tree, which then has it as empty.
    pub(crate) fn is_spilled(&self, ino: Ino) -> bool {
        self.xattr(ino, SPILLED_XATTR).is_ok()
            && self.attributes(ino).is_some_and(|it| it.size == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_of_a_mark_is_stable() {
        let data = StoredData { size: 300, blobs: 1, id: [7; 32] };
        let stored = Some(FileVersion { data, mtime: Time::new(0, 5), mode: 4, uid: 5, gid: 6 });
        let mark = DataMark { stored, writer: Some(9), has_failed: true, ..DataMark::default() };
        let expected = format!("01fb2c0101{}fd05003c31d205212604050601090100", "07".repeat(32));

        assert_eq!(hex::encode(mark.encode()), expected);
        assert_eq!(DataMark::decode(&mark.encode()), Some(mark));
    }
}
