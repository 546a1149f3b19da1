//! Backups for a mount on a host that is no replica. That has neither repositories nor keys: it
//! calls a replica (`client.rs`), which does what it would do for its own mount (`server.rs`).
//!
//! A call is for one stream, file, listing or order. Each request has one answer; until that is
//! there the replica says now and then that it is at work, so one that hangs is told from a backup
//! that takes hours.

mod client;
mod line;
mod server;

pub use client::Remote;
pub(super) use server::offer;

use crate::cluster::snapshots::{DirectoryId, Snapshot, SnapshotEntry};
use crate::cluster::streams::Kept;
use bincode::{Decode, Encode};

/// What is called.
const SERVICE: &str = "backup";

/// Variants keep their order: it is their number on the wire.
#[derive(Clone, Encode, Decode)]
enum Request {
    /// `Write`, `Flaw` and `Finish` follow. To hang up is to abort.
    Begin {
        node: String,
        is_directory: bool,
    },
    Write {
        offset: u64,
        data: Vec<u8>,
    },
    Flaw(String),
    Finish,
    /// Which snapshot does the node's `backup` read as?
    Newest {
        node: String,
    },
    /// A file of a snapshot, or its stream. `Read` follows.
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
    Order {
        node: String,
        file: String,
        text: Vec<u8>,
    },
    Doubt {
        of: Snapshot,
        why: String,
    },
}

/// Variants keep their order.
#[derive(Encode, Decode)]
enum Answer {
    /// The answer is still to come.
    Working,
    /// A part of a listing; `Done` follows the last.
    Entries(Vec<SnapshotEntry>),
    /// An errno.
    Failed(i32),
    Done,
    Kept(Kept),
    /// And the bytes of its stream.
    Snapshot(Snapshot, u64),
    Data(Vec<u8>),
}
