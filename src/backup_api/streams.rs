//! The interface between the mount and the backup service for backup streams and control files.

use super::directory::DirectoryListing;
use crate::tree::{StoredData, Tree};
use bincode::{Decode, Encode};
use std::io::{self, Read};
use std::process::ExitStatus;

/// The control files in a backup node's directory. Writing to one requests an operation.
pub const ORDERS: [&str; 7] = ["run", "prune", "hold", "verify", "drill", RESTORE, COMMIT];
/// The control file that restores files onto the host. Only users who could write those files
/// themselves may use it.
pub const RESTORE: &str = "restore";
/// The control file that takes a snapshot of a `backup` directory. The mount handles it
/// itself.
pub const COMMIT: &str = "commit";

/// The completion callback of a store operation. It runs on one of the store's threads.
pub type StreamDone<T> = Box<dyn FnOnce(io::Result<T>) + Send>;

/// Starts an operation with `begin` and blocks until it completes. Returns EIO if the callback is
/// dropped without being called.
pub fn wait<T: Send + 'static>(begin: impl FnOnce(StreamDone<T>)) -> io::Result<T> {
    let (sender, receiver) = crossbeam_channel::bounded(1);
    begin(Box::new(move |result| drop(sender.send(result))));
    receiver.recv().unwrap_or_else(|_| Err(io::Error::from_raw_os_error(libc::EIO)))
}

/// The result of storing a stream.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoredStream {
    /// The snapshot's name.
    pub snapshot: String,
    /// The reason why the snapshot may be incomplete, if any.
    pub flaw: Option<String>,
}

/// The result of storing a `backup` directory.
#[derive(Debug, Encode, Decode)]
pub enum DirectoryOutcome {
    /// With the name of the data of each file that has followed the listing, or of none if a
    /// replica of 0.1.9 has stored the snapshot.
    Stored(StoredStream, Vec<StoredData>),
    /// Nothing was stored, because the replica needs this data.
    Lacks(Vec<StoredData>),
}

/// Describes how a stream's producer failed, for the manifest.
pub fn describe_failure(status: ExitStatus) -> String {
    crate::util::wait_status::describe_failure(status)
}

/// The storage behind the file `/backup/node/NAME/backup`.
pub trait StreamStore: Send + Sync {
    /// Starts a new stream for the backup node `name`. Fails with EBUSY if one is in progress.
    fn begin(&self, name: &str) -> io::Result<Box<dyn StreamSink>>;
    /// Stores a `backup` directory as one snapshot. `data` has the contents of the files that
    /// follow the listing. Blocks until the snapshot is replicated and recorded.
    fn store_directory(
        &self,
        _name: &str,
        _listing: &DirectoryListing,
        _data: &mut dyn Read,
    ) -> io::Result<DirectoryOutcome> {
        Err(io::Error::from_raw_os_error(libc::ENOTSUP))
    }
    /// Opens the newest snapshot, from the local copy or a peer's. Fails with ENODATA if there is
    /// none.
    fn open(&self, name: &str) -> io::Result<Box<dyn StreamSource>>;
    /// Runs the request `text` that was written to `/backup/node/NAME/FILE`. `file` is one of
    /// [`ORDERS`]. `done` runs when the operation has finished.
    ///
    /// Only `run`, `prune` and `drill` are forwarded to the replica that owns the node.
    fn order(&self, _name: &str, _file: &str, _text: &[u8], done: StreamDone<()>) {
        done(Err(io::Error::from_raw_os_error(libc::ENOTSUP)));
    }
    /// Validates `text` as the content of `/backup/strategy/NAME` or `/backup/node/NAME/strategy`.
    /// Invalid text fails with EINVAL, and the reason appears in `/backup/strategy/.errors`.
    fn check(&self, _path: &str, _text: &[u8], done: StreamDone<()>) {
        done(Ok(()));
    }
    /// Like [`StreamStore::check`], for a text whose last lines were appended to the stored one.
    fn check_appended(&self, path: &str, text: &[u8], done: StreamDone<()>) {
        self.check(path, text, done);
    }
    /// Returns the first error in the complete text of the strategy at `path`. Unlike
    /// [`StreamStore::check`], it records nothing and expects no further write.
    fn strategy_fault(&self, _tree: &Tree, _path: &str, _text: &[u8]) -> Option<String> {
        None
    }
    /// Marks a snapshot of the node `name` as suspect, because it may be incomplete. Blocks until
    /// the mark is recorded or has failed.
    fn doubt(&self, _name: &str, _snapshot: &str, _reason: &str) {}
    /// Returns counters and gauges in the Prometheus text format, to be appended to the replica's.
    fn metrics(&self) -> String {
        String::new()
    }
}

/// A stream being written. Operations run in order. Dropping it aborts the stream.
pub trait StreamSink: Send {
    /// Appends `data`. `offset` must be the end of the previous write, or it fails with ESPIPE.
    /// `done` runs once the store has accepted the bytes, which applies backpressure and bounds
    /// memory.
    fn write(&mut self, offset: u64, data: Vec<u8>, done: StreamDone<u32>);
    /// Marks the stream as possibly incomplete. It is still stored, as a suspect snapshot.
    fn doubt(&mut self, reason: &str);
    /// Ends the stream. `done` runs once the snapshot is stored, replicated and recorded.
    fn finish(self: Box<Self>, done: StreamDone<StoredStream>);
    /// Discards the stream and logs `reason`.
    fn abort(self: Box<Self>, reason: &str);
}

/// A snapshot being read.
pub trait StreamSource: Send + Sync {
    /// Returns the size in bytes.
    fn size(&self) -> u64;
    /// Reads up to `length` bytes at any offset. Sequential reads are fastest.
    fn read(&self, offset: u64, length: u32, done: StreamDone<Vec<u8>>);
}
