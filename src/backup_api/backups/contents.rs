//! Listings, comparisons and downloads of the contents of snapshots.

use crate::backup_api::snapshots::Snapshot;
use crate::tree::Kind;
use bincode::{Decode, Encode};
use serde::Serialize;
use std::io::Read;

/// A part of a directory's listing, sorted by name.
#[derive(Encode, Decode)]
pub(crate) struct FilePage {
    pub entries: Vec<FileInfo>,
    pub total: usize,
    /// The first name of the next page.
    pub next: Option<Vec<u8>>,
}

#[derive(Encode, Decode)]
pub(crate) struct FileInfo {
    pub name: Vec<u8>,
    pub kind: Kind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub bytes: u64,
    pub modified: Option<String>,
    /// The target of a symbolic link.
    pub target: Option<Vec<u8>>,
}

#[derive(Clone, Encode, Decode)]
pub(crate) struct CompareQuery {
    pub old: Snapshot,
    /// The name of another snapshot of the same node.
    pub new: String,
    pub path: Vec<u8>,
    /// Whether to report [`ChangeKind::Metadata`].
    pub metadata: bool,
}

#[derive(Default, Encode, Decode)]
pub(crate) struct Comparison {
    pub changes: Vec<Change>,
    /// The directories that could not be compared, each with the reason.
    pub unreadable: Vec<String>,
    /// Whether the comparison stopped at a limit.
    pub truncated: bool,
}

/// A changed path. The attributes are those of the newer entry, or of the removed one.
#[derive(Encode, Decode)]
pub(crate) struct Change {
    pub kind: ChangeKind,
    pub path: Vec<u8>,
    pub entry_kind: Kind,
    pub bytes: u64,
}

/// How an entry differs between two snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ChangeKind {
    Added,
    Removed,
    /// Its contents, link target or device number differ.
    Modified,
    /// Its file type differs.
    Type,
    /// Only its owner, mode, time or extended attributes differ.
    Metadata,
}

/// The part of a snapshot to download.
#[derive(Clone, Encode, Decode)]
pub(crate) enum Content {
    Stream,
    /// A regular file, or a directory as a tar archive.
    Path(Vec<u8>),
}

pub(crate) struct Download {
    pub info: DownloadInfo,
    /// Yields exactly `info.bytes` verified bytes, or fails before the last of them.
    pub reader: Box<dyn Read + Send>,
}

#[derive(Encode, Decode)]
pub(crate) struct DownloadInfo {
    pub file_name: Vec<u8>,
    pub bytes: u64,
}
