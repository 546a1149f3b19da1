//! Backup RPCs for mounts on hosts that are not replicas.
//!
//! Such a host has neither repositories nor keys. Its [`Remote`] client forwards each operation to
//! a replica, which handles it as it would for a local mount.
//!
//! One connection serves one stream, file, listing or control request. Each request gets one final
//! reply. Until then the replica sends keep-alives, so the client can tell a hung replica from an
//! operation that takes hours.
//!
//! The host that writes a stream checks its producers itself.

mod as_archive;
mod call;
mod client;
mod directory;
mod room;
mod server;

pub use client::Remote;
pub(super) use server::register_service;

use crate::backup_api::snapshots::{DirectoryId, Snapshot, SnapshotEntry};
use crate::backup_api::streams::StoredStream;
use crate::peers::rpc::call::Endpoint;
use bincode::{Decode, Encode};
use std::time::Duration;

const SERVICE: Endpoint<Request, Reply> = Endpoint::new("backup", Duration::from_secs(10));

/// A client's request. Do not reorder the variants: their position is the wire tag.
#[derive(Clone, Encode, Decode)]
enum Request {
    /// Starts a stream. `Write`, `MarkSuspect` and `Finish` follow. Closing the connection aborts
    /// it.
    Begin {
        node: String,
        is_directory: bool,
    },
    Write {
        offset: u64,
        data: Vec<u8>,
    },
    /// Marks the current stream as suspect, with a reason.
    MarkSuspect(String),
    Finish,
    /// Asks which snapshot the node's `backup` file currently returns.
    LatestStream {
        node: String,
    },
    /// Opens a file in a snapshot, or its stream if `file` is `None`. `Read` requests follow.
    Open {
        of: Snapshot,
        file: Option<Box<SnapshotEntry>>,
    },
    Read {
        offset: u64,
        length: u32,
    },
    List {
        of: Snapshot,
        directory: Option<DirectoryId>,
    },
    /// Writes `text` to one of the node's control files.
    Control {
        node: String,
        file: String,
        text: Vec<u8>,
    },
    /// Marks an existing snapshot as suspect.
    ReportSuspect {
        of: Snapshot,
        reason: String,
    },
}

/// A replica's reply. Do not reorder the variants: their position is the wire tag.
#[derive(Encode, Decode)]
enum Reply {
    /// A keep-alive: the request is still in progress.
    KeepAlive,
    /// One batch of a listing. `Done` follows the last batch.
    Entries(Vec<SnapshotEntry>),
    /// The request failed with this errno.
    Failed(i32),
    Done,
    /// The result of `Finish`.
    Kept(StoredStream),
    /// A snapshot and the size of its stream, in bytes.
    Snapshot(Snapshot, u64),
    Data(Vec<u8>),
}
