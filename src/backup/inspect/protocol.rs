//! The messages with which an observer calls a replica's `Backups`.
//!
//! A connection carries one request. The replica sends keep-alives until it has the result. After
//! the result of a download, the observer asks for each chunk with [`NextChunk`]. A report is
//! followed by the list of its annotations.

use crate::backup_api::backups::{BackupError, CompareQuery, Content};
use crate::backup_api::snapshots::Snapshot;
use crate::peers::rpc::call::Endpoint;
use bincode::{Decode, Encode};
use std::time::Duration;

/// The value in a reply depends on the request.
pub const SERVICE: Endpoint<Request, Reply<()>> =
    Endpoint::new("backup-inspect", Duration::from_secs(10));

/// The arguments of a method. Do not reorder the variants: their position is the wire tag.
#[derive(Encode, Decode)]
pub enum Request {
    Nodes,
    Snapshots { node: String },
    Files { of: Snapshot, path: Vec<u8>, from: Vec<u8> },
    Compare(CompareQuery),
    Download { of: Snapshot, content: Content },
    Start { node: String, strategy: String },
}

/// Asks for more of a download. An empty chunk ends it.
#[derive(Encode, Decode)]
pub struct NextChunk;

#[derive(Encode, Decode)]
pub enum Reply<T> {
    KeepAlive,
    Failed(BackupError),
    Done(T),
}
