//! The ids and kinds of repository files.
//!
//! A file is named by the SHA-256 of its content. It is therefore immutable, and can be copied,
//! compared and checked without the key.

use crate::error::Error;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::str::FromStr;
use std::{fmt, io};

/// The SHA-256 of a file or blob, or the id of a repository (32 random bytes).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId(pub [u8; 32]);

impl FileId {
    /// Returns the SHA-256 of `content`.
    pub fn of(content: &[u8]) -> FileId {
        let mut hasher = Hasher::default();
        hasher.update(content);
        hasher.finish()
    }

    /// Returns the first eight hexadecimal digits, restic's short id.
    pub fn short(self) -> String {
        self.to_string()[..8].to_owned()
    }
}

/// Computes a [`FileId`] piece by piece. It uses ring, because sha2 has no vector code for
/// processors without SHA instructions.
#[derive(Clone)]
pub(crate) struct Hasher(Context);

impl Default for Hasher {
    fn default() -> Hasher {
        Hasher(Context::new(&SHA256))
    }
}

impl Hasher {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> FileId {
        FileId(self.0.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

impl io::Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Display for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for FileId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for FileId {
    type Err = Error;

    fn from_str(text: &str) -> Result<FileId, Error> {
        let invalid =
            || Error::Backup(format!("{text:?} is not an id of 64 lower-case hex digits"));
        let mut id = [0; 32];
        // Branch-free, because every snapshot lists directories with thousands of ids.
        let is_lower =
            |all: bool, byte: u8| all & (byte.is_ascii_digit() | matches!(byte, b'a'..=b'f'));
        if text.len() != 64 || !text.bytes().fold(true, is_lower) {
            return Err(invalid());
        }
        let value = |digit: u8| (digit & 0xf) + 9 * (digit >> 6);
        for (byte, [high, low]) in id.iter_mut().zip(text.as_bytes().as_chunks().0) {
            *byte = value(*high) << 4 | value(*low);
        }
        Ok(FileId(id))
    }
}

impl Serialize for FileId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for FileId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<FileId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The kinds of replicated files, in the order in which they must arrive: an index lists packs, and
/// a snapshot's blobs are found through indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileKind {
    /// Encrypted blobs, up to [`crate::limits::BACKUP_PACK_BYTES`] plus one blob. Stock restic's
    /// packs can be larger.
    Pack,
    /// A map from blobs to their packs and offsets.
    Index,
    /// A snapshot's time, host and root tree.
    Snapshot,
}

impl FileKind {
    pub const ALL: [FileKind; 3] = [FileKind::Pack, FileKind::Index, FileKind::Snapshot];

    /// Returns the file's path relative to the repository.
    pub fn path(self, id: FileId) -> String {
        match self {
            FileKind::Pack => format!("data/{:02x}/{id}", id.0[0]),
            FileKind::Index => format!("index/{id}"),
            FileKind::Snapshot => format!("snapshots/{id}"),
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            FileKind::Pack => "pack",
            FileKind::Index => "index",
            FileKind::Snapshot => "snapshot",
        }
    }
}

impl FromStr for FileKind {
    type Err = Error;

    fn from_str(text: &str) -> Result<FileKind, Error> {
        let kind = FileKind::ALL.into_iter().find(|kind| kind.name() == text);
        kind.ok_or_else(|| Error::Backup(format!("{text:?} is not a kind of repository file")))
    }
}

/// One file of a repository. Files sort by kind first, which is a valid replication order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RepositoryFile {
    #[serde(rename = "type")]
    pub kind: FileKind,
    pub id: FileId,
    /// The size in bytes.
    pub size: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip_and_invalid_ids_are_rejected() {
        let id = FileId::of(b"abc");
        assert!(id.to_string().starts_with("ba7816bf"));
        assert_eq!(id.to_string().parse::<FileId>().unwrap(), id);
        for wrong in
            ["", "ba78", &id.to_string().to_uppercase(), &format!("{id}0"), &"é".repeat(32)]
        {
            assert!(wrong.parse::<FileId>().is_err(), "{wrong} was accepted");
        }
    }

    #[test]
    fn files_sort_in_the_order_of_copying() {
        let file = |kind, content: &[u8]| RepositoryFile { kind, id: FileId::of(content), size: 7 };
        let mut files = [
            file(FileKind::Snapshot, b"a"),
            file(FileKind::Index, b"b"),
            file(FileKind::Pack, b"c"),
        ];
        files.sort();
        assert_eq!(files.iter().map(|file| file.kind).collect::<Vec<_>>(), FileKind::ALL);
    }
}
