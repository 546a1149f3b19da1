//! The entries of a snapshot: files, directories and special files, with their metadata.

use super::owner_names::OwnerNames;
use crate::backup::file_id::FileId;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

/// The mode of a directory above the backed-up paths, for which none was saved.
pub(crate) const ANCESTOR_MODE: u32 = 0o755;
/// The attributes in which Linux keeps an entry's ACL, and the one that new entries inherit.
pub(crate) const ACCESS_ACL: &str = "system.posix_acl_access";
pub(crate) const DEFAULT_ACL: &str = "system.posix_acl_default";

/// The metadata of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The file name, which need not be UTF-8.
    pub name: Vec<u8>,
    pub kind: EntryKind,
    /// The permissions, with set-id and sticky bits. `None` for an ancestor of the backed-up paths.
    pub mode: Option<u32>,
    /// The uid and gid.
    pub owner: Option<(u32, u32)>,
    pub owner_names: OwnerNames,
    /// The modification time, as seconds since the epoch and nanoseconds.
    pub modified: Option<(i64, u32)>,
    /// A file's size in bytes.
    pub size: u64,
    /// The original device and inode number of a file with several hard links. Entries with the
    /// same value are the same file.
    pub shared: Option<(u64, u64)>,
    /// The extended attributes, including ACLs and capabilities.
    pub attributes: Vec<(String, Vec<u8>)>,
}

/// The file type of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum EntryKind {
    File,
    Directory,
    /// A symbolic link, with its target.
    Link(Vec<u8>),
    Pipe,
    Socket,
    /// A block device, with its device number.
    Block(u64),
    /// A character device, with its device number.
    Character(u64),
}

impl Entry {
    /// Returns the entry for a snapshot's root directory, which has no name or metadata.
    pub fn root() -> Entry {
        Entry {
            name: Vec::new(),
            kind: EntryKind::Directory,
            mode: None,
            owner: None,
            owner_names: OwnerNames::default(),
            modified: None,
            size: 0,
            shared: None,
            attributes: Vec::new(),
        }
    }

    /// Returns a copy for a receiver that has not asked for the names of the owners.
    pub(crate) fn without_owner_names(&self) -> Entry {
        Entry { owner_names: OwnerNames::default(), ..self.clone() }
    }

    pub fn is_directory(&self) -> bool {
        self.kind == EntryKind::Directory
    }
}

impl Encode for Entry {
    fn encode<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        let Entry { name, kind, mode, owner, owner_names, modified, size, shared, attributes } =
            self;
        let real = attributes.iter().map(|(name, value)| (name.as_str(), value.as_slice()));
        let attributes = Vec::from_iter(real.chain(owner_names.as_attributes()));

        (name, kind, mode, owner, modified, size, shared, attributes).encode(to)
    }
}

impl<Context> Decode<Context> for Entry {
    fn decode<D: Decoder<Context = Context>>(from: &mut D) -> Result<Entry, DecodeError> {
        let (name, kind, mode, owner, modified, size, shared, mut attributes) =
            Decode::decode(from)?;
        let owner_names = OwnerNames::take_from(&mut attributes);

        Ok(Entry { name, kind, mode, owner, owner_names, modified, size, shared, attributes })
    }
}

bincode::impl_borrow_decode!(Entry);

/// Returns the mode for an entry that loses its ACL. The bits for the group and for others would
/// admit users whom the ACL kept out.
pub(crate) fn without_shared_rights(mode: u32) -> u32 {
    mode & !0o077
}

/// Returns whether `name` is a valid file name.
///
/// A holder of the repository's key can craft other names, which would escape the restore
/// directory.
pub fn is_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && !name.iter().any(|byte| matches!(byte, b'/' | 0))
}

/// An entry with references to its content in the repository.
#[derive(Clone, Debug)]
pub struct StoredEntry {
    pub entry: Entry,
    /// The original number of hard links.
    pub links: u64,
    /// A file's data blobs in order, or a directory's tree blob.
    pub pieces: Vec<FileId>,
    /// The [`hash_of_lengths`] of a file with several blobs, if keepfs stored it.
    pub lengths: Option<FileId>,
    /// Whether the file is known to have had no holes.
    pub is_dense: bool,
}

impl StoredEntry {
    /// Returns a directory for the tree blob `tree`, without the metadata that its parent records.
    pub fn directory(tree: FileId) -> StoredEntry {
        let pieces = vec![tree];
        StoredEntry { entry: Entry::root(), links: 1, pieces, lengths: None, is_dense: false }
    }
}

/// Returns the hash of a file's blob lengths, which is stored in the file's tree blob.
///
/// The lengths come from the indexes, which may be wrong, whereas a tree is authenticated by its
/// hash. If both agree, the offset of every blob is known without reading any of them.
pub fn hash_of_lengths(lengths: impl IntoIterator<Item = u64>) -> FileId {
    FileId::of(&Vec::from_iter(lengths.into_iter().flat_map(u64::to_le_bytes)))
}
