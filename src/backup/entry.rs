//! What is in a snapshot: files, directories and others, with all that makes them up.

use super::files::FileId;
use bincode::{Decode, Encode};

/// One of them, but for its content.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Entry {
    /// Any bytes.
    pub name: Vec<u8>,
    pub kind: EntryKind,
    /// Permissions, with set-id and sticky bits. `None`: of a directory above what was backed up.
    pub mode: Option<u32>,
    /// User and group.
    pub owner: Option<(u32, u32)>,
    /// Seconds since the epoch, and nanoseconds.
    pub modified: Option<(i64, u32)>,
    /// Bytes of a file.
    pub size: u64,
    /// Device and inode it had, if it had several names there: with them it is the same file.
    pub shared: Option<(u64, u64)>,
    /// Extended attributes: access lists and capabilities among them.
    pub attributes: Vec<(String, Vec<u8>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum EntryKind {
    File,
    Directory,
    /// Where it leads.
    Link(Vec<u8>),
    Pipe,
    Socket,
    /// By the number of its device.
    Block(u64),
    Character(u64),
}

impl Entry {
    /// What holds the entries of a snapshot that are in no directory.
    pub fn root() -> Entry {
        Entry {
            name: Vec::new(),
            kind: EntryKind::Directory,
            mode: None,
            owner: None,
            modified: None,
            size: 0,
            shared: None,
            attributes: Vec::new(),
        }
    }

    pub fn is_directory(&self) -> bool {
        self.kind == EntryKind::Directory
    }
}

/// Whether something in a directory can be called so. Whoever has a repository's key can write
/// other names, which lead elsewhere.
pub fn is_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && !name.iter().any(|byte| matches!(byte, b'/' | 0))
}

/// An entry where it is stored.
#[derive(Clone, Debug)]
pub struct Found {
    pub entry: Entry,
    /// How many names it had.
    pub links: u64,
    /// Of a file, its pieces in order; of a directory, the one that lists it.
    pub pieces: Vec<FileId>,
    /// Of a file of several pieces that keepfs has stored: see [`hash_of_lengths`].
    pub lengths: Option<FileId>,
}

impl Found {
    /// The directory that this piece lists, without what its own directory says of it.
    pub fn directory(piece: FileId) -> Found {
        Found { entry: Entry::root(), links: 1, pieces: vec![piece], lengths: None }
    }
}

/// What a directory says of the lengths of a file's pieces. Indexes say what these are, and may
/// lie; a directory is known by its hash. Where both agree, each piece has its place in the file
/// before any is read.
pub fn hash_of_lengths(lengths: impl IntoIterator<Item = u64>) -> FileId {
    FileId::of(&Vec::from_iter(lengths.into_iter().flat_map(u64::to_le_bytes)))
}
