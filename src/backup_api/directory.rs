//! How a mount has its `backup` directory stored as one snapshot.
//!
//! The mount lists every entry, but sends only the data that no snapshot has. It names the other
//! data by its [`StoredData`].

use super::delivered_files::{CommandHash, NameHash};
use crate::tree::{FileVersion, Kind, StoredData};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The warning for [`Work::lacks_flag`].
pub(crate) const LACKS_FLAG: &str = "`keepfs backup store` has not emptied `backup`, because \
    something else has written there: give its line `--add` to keep such files, or `--replace` to \
    remove them";

/// The file among the versions aside that has the [`Remark`]s as JSON.
pub(crate) const REMARKS: &str = "remarks";

/// Everything of a new snapshot but the data of its files.
#[derive(Default)]
pub struct DirectoryListing {
    /// Each directory is followed by its entries, which are sorted by name.
    pub entries: Vec<ListedEntry>,
    /// The versions that the directory's marks name, but `entries` do not. The snapshot keeps them
    /// beside its files, so that the newest snapshot always has all data of the directory.
    pub aside: Vec<Data>,
    pub remarks: Vec<Remark>,
    pub work: Work,
}

#[derive(Clone, Debug, Encode, Decode)]
pub struct ListedEntry {
    /// The number of directories between it and `backup`.
    pub depth: u32,
    pub name: Vec<u8>,
    /// A file without `data` is a hard link to the first entry with its number.
    pub inode: u64,
    pub links: u32,
    pub kind: Kind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub device: u32,
    /// As Unix seconds and nanoseconds.
    pub modified: (i64, u32),
    pub target: Vec<u8>,
    pub xattrs: Vec<(String, Vec<u8>)>,
    pub data: Option<Data>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Data {
    /// This many bytes come next in the stream of data.
    Follows(u64),
    Stored(StoredData),
}

/// What a restore must say about a file.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct Remark {
    /// From `backup` down.
    pub path: String,
    pub kind: RemarkKind,
    /// The stand-in that a suspect snapshot keeps aside, so that the next finds it by its path.
    /// That is hashed, because `path` may have lost bytes that are not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stand_in: Option<(NameHash, FileVersion)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RemarkKind {
    /// The snapshot has an earlier version.
    StandIn,
    /// The snapshot has what failed work has written.
    Failed,
    /// It is left out, because its writer has gone away before its first snapshot.
    NeverStored,
    /// It is left out, because no snapshot has its data any more.
    Lost,
}

/// What has happened in the directory since its last snapshot.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct Work {
    pub ending: Ending,
    /// The names that were written without a failure.
    pub written: Vec<NameHash>,
    pub failures: Vec<NewFailure>,
    /// Why the snapshot is suspect, whatever has happened before.
    pub flaw: Option<String>,
    /// The command line, under `keepfs backup store`.
    pub command: Option<CommandHash>,
    /// Whether that line lacks a flag, and has found files that are not its own.
    pub lacks_flag: bool,
    /// Whether that line has begun in an empty directory.
    pub has_emptied: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Ending {
    /// The directory has become quiet.
    #[default]
    Pause,
    /// `commit` or `store` has asked for the snapshot.
    Request,
    /// The same, for a script whose own writes have all succeeded.
    Success,
}

#[derive(Clone, Debug, Encode, Decode)]
pub struct NewFailure {
    pub reason: String,
    /// How long ago it has happened.
    pub age_seconds: u32,
    /// The names of each file that was written with it.
    pub files: Vec<Vec<NameHash>>,
}

impl DirectoryListing {
    /// Returns the data of the entries and then that aside, which is the order of the stream.
    pub fn data(&self) -> impl Iterator<Item = Data> {
        self.entries.iter().filter_map(|it| it.data).chain(self.aside.iter().copied())
    }

    pub fn stored_data(&self) -> impl Iterator<Item = StoredData> {
        self.data().filter_map(|data| match data {
            Data::Stored(stored) => Some(stored),
            Data::Follows(_) => None,
        })
    }
}

impl Data {
    pub fn size(self) -> u64 {
        match self {
            Data::Follows(size) | Data::Stored(StoredData { size, .. }) => size,
        }
    }
}

/// Returns the name of a file's contents, given its size and the ids of its blobs.
pub(crate) fn stored_data(size: u64, blobs: &[[u8; 32]]) -> StoredData {
    let id = match blobs {
        [] => [0; 32],
        [only] => *only,
        several => Sha256::digest(several.as_flattened()).into(),
    };

    StoredData { size, blobs: blobs.len() as u64, id }
}

/// Returns the ids of the blobs if the name shows them, so that no snapshot need be searched.
pub(crate) fn known_blobs(data: StoredData) -> Option<Vec<[u8; 32]>> {
    (data.blobs <= 1).then(|| vec![data.id; data.blobs as usize])
}
